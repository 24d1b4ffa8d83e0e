//! Tests of the change log on a simulated disk.

mod model;

use crate::{ChangeLog, Cursor, EntryChanges, Item, LogRead};
use sqlrep_disk::{Disk, Fault, Loss, Operation, SimulatedDisk};
use std::ops::RangeInclusive;
use std::sync::Arc;

const LIMIT: u64 = ChangeLog::BYTES_MIN;
const LARGE: u64 = 256 << 20;

fn open(disk: &SimulatedDisk, bytes_max: u64) -> ChangeLog {
    ChangeLog::open(Arc::new(disk.clone()), bytes_max)
}

fn create(bytes_max: u64) -> (SimulatedDisk, ChangeLog) {
    let disk = SimulatedDisk::new(1);
    let log = open(&disk, bytes_max);
    log.turn_on(0);
    (disk, log)
}

fn after_power_loss(disk: &SimulatedDisk, bytes_max: u64) -> (SimulatedDisk, ChangeLog) {
    let disk = disk.crash(Loss::Everything);
    let log = open(&disk, bytes_max);
    (disk, log)
}

/// Returns an entry with one event of `size` bytes, or without events if `size` is 0.
fn entry(index: u64, size: u64) -> EntryChanges {
    let bytes = vec![index.to_le_bytes()[0]; usize::try_from(size).unwrap()];
    let item = (size > 0).then(|| Item::Transaction(bytes.into()));
    EntryChanges {
        index,
        timestamp_millis: index,
        items: item.into_iter().collect(),
    }
}

fn entries(indexes: RangeInclusive<u64>, size: u64) -> LogRead {
    LogRead::Entries {
        through: *indexes.end(),
        entries: indexes.map(|index| entry(index, size)).collect(),
    }
}

fn append(log: &ChangeLog, indexes: RangeInclusive<u64>, size: u64) {
    indexes.for_each(|index| log.append(index - 1, &entry(index, size)));
}

fn read(log: &ChangeLog, after: u64) -> LogRead {
    log.read(after, usize::MAX).unwrap()
}

fn stored_bytes(disk: &SimulatedDisk) -> u64 {
    let size = |path: &String| disk.read_file(path).unwrap().len() as u64;
    disk.list_all().iter().map(size).sum()
}

#[test]
fn nothing_is_created_while_the_feed_is_off() {
    let disk = SimulatedDisk::new(1);
    let log = open(&disk, LIMIT);
    log.turn_off(7).unwrap();
    log.adopt_floor(4);
    log.fill(0, 5, &[entry(5, 10)]).unwrap();
    log.set_delivered("5".parse().unwrap()).unwrap();
    log.truncate_after(3).unwrap();
    log.sync().unwrap();
    assert_eq!(read(&log, 0), LogRead::CaughtUp);
    assert_eq!(disk.list("").unwrap(), [""; 0]);
}

#[test]
fn appends_and_reads_of_the_tail_rarely_use_the_disk() {
    let (disk, log) = create(LARGE);
    append(&log, 1..=1_000, 100);
    append(&log, 1_001..=100_000, 0);
    assert_eq!(log.read_buffered(10, 200), Some(entries(11..=12, 100)));
    assert_eq!(disk.calls(), 1);
    append(&log, 100_001..=110_000, 1_000);
    assert!(disk.calls() < 60 && disk.syncs() + disk.dir_syncs() == 0);
    assert_eq!(log.read_buffered(100_000, 1), None);
    assert_eq!(read(&log, 100_000), entries(100_001..=110_000, 1_000));
}

#[test]
fn neither_opening_nor_seeking_scans_the_log() {
    let (disk, log) = create(16 << 20);
    append(&log, 1..=12_000, 1_000);
    log.sync().unwrap();
    let (disk, log) = after_power_loss(&disk, 16 << 20);
    assert!(disk.calls() < 70, "{}", disk.calls());
    for calls_max in [20, 3] {
        let before = disk.calls();
        assert_eq!(log.read(4_999, 1).unwrap(), entries(5_000..=5_000, 1_000));
        assert!(disk.calls() - before <= calls_max);
    }
    assert_eq!(log.status().newest_index, Some(12_000));
}

#[test]
fn the_oldest_events_expire_at_the_limit() {
    let (disk, log) = create(LIMIT);
    for index in 1..=2_000 {
        append(&log, index..=index, 300);
        if index % 500 == 250 {
            log.sync().unwrap();
        }
        assert!(stored_bytes(&disk) <= LIMIT && log.status().bytes <= LIMIT);
    }
    log.sync().unwrap();
    assert!(stored_bytes(&disk) > LIMIT * 3 / 4);
    let (_, log) = after_power_loss(&disk, LIMIT);
    let through = log.status().floor;
    assert_eq!(read(&log, 0), LogRead::Expired { through });
    assert_eq!(read(&log, through), entries(through + 1..=2_000, 300));
}

#[test]
fn an_entry_larger_than_the_limit_is_kept_for_a_while() {
    let (disk, log) = create(LIMIT);
    append(&log, 1..=5, 100);
    append(&log, 6..=6, 3 * LIMIT);
    append(&log, 7..=9, 100);
    log.sync().unwrap();
    assert_eq!(read(&log, 0), LogRead::Expired { through: 5 });
    assert_eq!(log.read(5, 1).unwrap(), entries(6..=6, 3 * LIMIT));
    append(&log, 10..=100, 100);
    assert!(log.status().floor >= 6 && stored_bytes(&disk) <= LIMIT);
}

#[test]
fn filling_an_old_hole_never_expires_newer_events() {
    let (_, log) = create(LIMIT);
    append(&log, 1_001..=1_150, 300);
    log.sync().unwrap();
    let old: Vec<_> = (1..=1_000).map(|index| entry(index, 300)).collect();
    log.fill(0, 1_000, &old).unwrap();
    let status = log.status();
    assert!((900..1_000).contains(&status.floor), "{status:?}");
    let expected = entries(status.floor + 1..=1_150, 300);
    assert_eq!(read(&log, status.floor), expected);
}

#[test]
fn a_hole_is_filled_or_closed_as_lost() {
    let disk = SimulatedDisk::new(1);
    let log = open(&disk, LIMIT);
    log.skip_to(20);
    append(&log, 21..=22, 10);
    assert_eq!(read(&log, 0), LogRead::Hole { through: 20 });
    log.turn_on(4);
    log.adopt_floor(6);
    log.close_as_lost(6, 10);
    log.fill(10, 12, &[entry(11, 10), entry(12, 10)]).unwrap();
    assert!(log.fill(12, 14, &[entry(15, 10)]).is_err());
    let (_, log) = after_power_loss(&disk, LIMIT);
    assert_eq!(read(&log, 0), LogRead::BeforeStart { start: 4 });
    assert_eq!(read(&log, 4), LogRead::Expired { through: 6 });
    assert_eq!(read(&log, 6), LogRead::Lost { through: 10 });
    assert_eq!(read(&log, 10), entries(11..=12, 10));
    assert_eq!(log.holes(), [(12, 20)]);
    assert_eq!(log.status().complete_after, 20);
    log.fill(6, 7, &[entry(7, 10)]).unwrap();
    assert_eq!(read(&log, 6), entries(7..=7, 10));
}

#[test]
fn a_replay_across_off_and_on_keeps_only_the_newer_events() {
    let run = |log: &ChangeLog| {
        log.turn_on(10);
        append(log, 11..=19, 10);
        log.turn_off(20).unwrap();
        log.turn_on(30);
        append(log, 31..=35, 10);
    };
    for is_synced in [false, true] {
        let (disk, log) = create(LIMIT);
        run(&log);
        append(&log, 36..=40, 10);
        if is_synced {
            log.sync().unwrap();
        }
        let (_, log) = after_power_loss(&disk, LIMIT);
        run(&log);
        assert_eq!(read(&log, 12), LogRead::BeforeStart { start: 30 });
        let through = if is_synced { 40 } else { 35 };
        assert_eq!(read(&log, 30), entries(31..=through, 10));
    }
}

#[test]
fn a_full_disk_leaves_a_hole_and_appends_resume() {
    let (disk, log) = create(LIMIT);
    append(&log, 1..=10, 300);
    log.sync().unwrap();
    disk.set_free_bytes(Some(0));
    append(&log, 11..=500, 300);
    assert!(log.sync().is_err());
    assert!(log.status().failure.unwrap().contains("the disk is full"));
    disk.heal();
    append(&log, 501..=520, 300);
    assert_eq!(log.status().failure, None);
    log.sync().unwrap();
    let (_, log) = after_power_loss(&disk, LIMIT);
    let [(10, through @ 450..=500)] = log.holes()[..] else {
        panic!("{:?}", log.holes());
    };
    assert_eq!(read(&log, through), entries(through + 1..=520, 300));
}

#[test]
fn events_are_written_again_after_a_failed_sync() {
    let (disk, log) = create(LARGE);
    append(&log, 1..=10, 300);
    disk.inject(Fault::io(1).only(Operation::Sync));
    assert!(log.sync().is_err());
    log.sync().unwrap();
    let (_, log) = after_power_loss(&disk, LARGE);
    assert_eq!(read(&log, 0), entries(1..=10, 300));
}

#[test]
fn a_failed_truncation_still_hides_the_abandoned_entries() {
    let (disk, log) = create(LIMIT);
    append(&log, 1..=40, 300);
    log.sync().unwrap();
    for call in 1.. {
        let (disk, log) = after_power_loss(&disk, LIMIT);
        disk.inject(Fault::io(call));
        let is_complete = log.truncate_after(15).is_ok() && disk.injected() == 0;
        disk.heal();
        append(&log, 16..=100, 200);
        log.sync().unwrap();
        assert_eq!(read(&log, 15), entries(16..=100, 200), "call {call}");
        if is_complete {
            assert_eq!(log.holes(), []);
            break;
        }
    }
}

#[test]
fn no_failed_call_prevents_opening() {
    let (disk, log) = create(LIMIT);
    append(&log, 1..=40, 300);
    log.sync().unwrap();
    for call in 1.. {
        let disk = disk.crash(Loss::Everything);
        disk.inject(Fault::io(call));
        let log = open(&disk, LIMIT);
        if disk.injected() == 0 {
            assert!(call > 10);
            break;
        }
        append(&log, 1..=41, 300);
        log.sync().unwrap();
        let (_, log) = after_power_loss(&disk, LIMIT);
        assert_eq!(read(&log, 0), entries(1..=41, 300), "call {call}");
    }
}

#[test]
fn the_delivered_cursor_is_replaced_atomically_and_outlives_the_events() {
    let [old, new] = ["7.1@0000abcd", "9"].map(|text| text.parse::<Cursor>().unwrap());
    for call in 1.. {
        let (disk, log) = create(LIMIT);
        log.set_delivered(old).unwrap();
        disk.crash_at(call);
        if log.set_delivered(new).is_ok() {
            disk.heal();
            log.turn_off(10).unwrap();
            assert_eq!(after_power_loss(&disk, LIMIT).1.delivered(), Some(new));
            break;
        }
        for seed in 0..10 {
            let found = open(&disk.crash(Loss::Random { seed }), LIMIT).delivered();
            assert!(found == Some(old) || found == Some(new));
        }
    }
}

#[test]
fn readers_and_syncs_run_concurrently_with_appends() {
    const LAST: u64 = 20_000;
    let (_, log) = create(LIMIT);
    let follow = || {
        let mut after = 0;
        while after < LAST {
            after = match log.read(after, 2_000).unwrap() {
                LogRead::CaughtUp => log.sync().map(|()| after).unwrap(),
                LogRead::Expired { through } => through,
                read @ LogRead::Entries { through, .. } => {
                    assert_eq!(read, entries(after + 1..=through, 50));
                    through
                }
                other => panic!("{other:?} after {after}"),
            };
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(follow);
        scope.spawn(follow);
        append(&log, 1..=LAST, 50);
    });
}

#[test]
fn file_formats_are_stable() {
    let (disk, log) = create(LIMIT);
    log.turn_on(2);
    log.append(3, &entry(4, 1));
    append(&log, 5..=5, 0);
    log.close_as_lost(2, 3);
    log.sync().unwrap();
    let (disk, log) = after_power_loss(&disk, LIMIT);
    log.sync().unwrap();
    log.set_delivered("4.1@00000007".parse().unwrap()).unwrap();
    let hex = |path: &String| {
        let digits = disk.read_file(path).unwrap().into_iter();
        let digits: Vec<_> = digits.map(|byte| format!("{byte:02x}")).collect();
        format!("{path} {}", digits.concat())
    };
    let files: Vec<_> = disk.list_all().iter().map(hex).collect();
    let expected = [
        "changes/0000000000000001.seg \
         53514c524353454701000000010000000000000003000000000000000000000000000000a95ac790\
         0d0000000000000004000000000000008cc37e770400000000000000010100010400000000000000\
         00050000000000000063a1046a",
        "changes/delivered \
         53514c5243444c560100000004000000000000000100000000000000010000000000000007000000\
         00000000f200f5ae",
        "changes/manifest \
         53514c52434d414e0100000001000000000000000200000000000000000000000000000001000000\
         00000000010000000000000002000000000000000300000000000000010000000000000003000000\
         0000000005000000000000005d00000000000000040000000000000067bf1045",
    ];
    assert_eq!(files, expected);
}
