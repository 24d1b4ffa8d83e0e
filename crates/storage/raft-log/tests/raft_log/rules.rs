//! One test for each safety rule that depends only on the log.

use crate::common::{TestLog, entry, id, open, open_with, small, vote};
use sqlrep_core::{Entry, LogIndex, LogStore, StorageError};
use sqlrep_disk::{Fault, Loss, Operation, SimulatedDisk};
use sqlrep_raft_log::{LogError, Options};
use std::sync::{Arc, Mutex};

fn entries(term: u64, range: std::ops::Range<u64>, bytes: usize) -> Vec<Entry> {
    range
        .map(|index| entry(id(term, index), bytes, index))
        .collect()
}

/// Opens a new log and saves a vote, as Raft does before it writes an entry of a term.
fn voted(disk: &SimulatedDisk) -> TestLog {
    let log = open(disk).unwrap();
    log.save_vote(vote(2)).unwrap();
    log
}

fn indexes(found: &[Entry]) -> Vec<u64> {
    found.iter().map(|entry| entry.id.index.0).collect()
}

fn segments(disk: &SimulatedDisk) -> Vec<String> {
    let mut files = disk.list_all();
    files.retain(|name| name.ends_with(".seg"));
    files
}

/// Rule 6: if the only valid slot is older than an entry in the log, opening fails with an
/// explanation.
#[test]
fn vote_older_than_the_log_is_rejected() {
    let disk = SimulatedDisk::new(1);
    let log = open(&disk).unwrap();
    log.save_vote(vote(3)).unwrap();
    log.append(entries(3, 0..2, 20)).unwrap();
    let old = disk.read_file("log/vote").unwrap();
    log.save_vote(vote(4)).unwrap();
    log.append(entries(4, 2..3, 20)).unwrap();
    drop(log);
    let new = disk.read_file("log/vote").unwrap();
    // One corrupt slot is tolerated.
    disk.flip("log/vote", 20, 1);
    assert_eq!(open(&disk).unwrap().log.state().vote, Some(vote(4)));
    // The first slot reverts to the old vote, and the second is corrupt.
    disk.write_file("log/vote", &[&old[..4096], &new[4096..]].concat());
    disk.flip("log/vote", 4096 + 20, 1);
    let error = open(&disk).map(drop).unwrap_err();
    assert!(matches!(error, LogError::VoteLost { .. }), "{error}");
    assert!(error.to_string().contains("must not vote"), "{error}");
}

/// Rule 8: the durable position is lowered before `truncate_after` returns, and a batch in flight
/// doesn't raise it again.
#[test]
fn truncation_lowers_the_durable_position_immediately() {
    let disk = SimulatedDisk::new(1);
    let log = open(&disk).unwrap();
    log.append(entries(1, 0..4, 20)).unwrap();
    assert_eq!(log.log.durable(), Some(id(1, 3)));
    let quiet = || Box::new(|done: Result<(), StorageError>| done.unwrap());
    log.log.append(entries(1, 4..8, 20), quiet());
    log.log.truncate_after(Some(id(1, 1)), quiet());
    assert_eq!(
        log.log.durable(),
        Some(id(1, 1)),
        "before any worker has run"
    );
    log.log.append(entries(2, 2..3, 20), quiet());
    assert_eq!(log.log.durable(), Some(id(1, 1)));
    let seen = Arc::new(Mutex::new(None));
    let (into, inner) = (seen.clone(), log.log.clone());
    // This callback runs directly after the batch that writes entries 4..8.
    log.log.save_vote(
        vote(2),
        Box::new(move |_| *into.lock().unwrap() = inner.durable()),
    );
    log.executor.run();
    assert_eq!(*seen.lock().unwrap(), Some(id(2, 2)));
    assert_eq!(log.log.durable(), Some(id(2, 2)));
    // The truncation is durable when `done` is called, so a power loss revives no entry.
    log.truncate(Some(id(1, 0))).unwrap();
    let after = disk.crash(Loss::Everything);
    log.kill(&disk);
    assert_eq!(indexes(&open(&after).unwrap().entries().unwrap()), [0]);
}

/// Rule 9: the commit mark follows the entries that it refers to, is never above the last entry,
/// and costs no sync.
#[test]
fn commit_mark_is_never_above_the_last_entry_and_costs_no_sync() {
    let disk = SimulatedDisk::new(1);
    let log = voted(&disk);
    log.append(entries(1, 0..6, 20)).unwrap();
    let syncs = disk.syncs();
    for index in 0..6 {
        log.log.save_committed(Some(id(1, index)));
        log.executor.run();
    }
    assert_eq!(disk.syncs(), syncs, "the mark alone must not cause a sync");
    log.append(entries(1, 6..7, 20)).unwrap();
    log.kill(&disk);
    let disk = disk.crash(Loss::Everything);
    let log = open(&disk).unwrap();
    assert_eq!(
        log.log.state().committed,
        Some(id(1, 5)),
        "the mark must be written with the next append"
    );
    log.truncate(Some(id(1, 2))).unwrap();
    assert_eq!(log.log.state().committed, Some(id(1, 2)));
    log.append(entries(2, 3..7, 20)).unwrap();
    assert_eq!(
        log.log.state().committed,
        Some(id(1, 2)),
        "the truncated mark must not come back"
    );
    log.log.save_committed(Some(id(2, 900)));
    assert_eq!(log.log.state().committed, Some(id(2, 6)));
    drop(log); // Closing writes the mark.
    let found = open(&disk).unwrap();
    assert_eq!(found.log.state().committed, Some(id(2, 6)));
}

/// Rule 13: an invalid frame that is followed by a later batch is reported as corruption, with file
/// and offset. In the last batch it is a torn tail.
#[test]
fn invalid_frame_is_corruption_unless_it_is_in_the_last_batch() {
    let disk = SimulatedDisk::new(1);
    let log = voted(&disk);
    log.append(entries(1, 0..3, 40)).unwrap();
    log.append(entries(1, 3..6, 40)).unwrap();
    log.kill(&disk);
    let disk = disk.crash(Loss::Nothing);
    let begin = 512 + 28 + 51;
    let frame = 28 + 16 + 40;
    for at in 0..6 {
        disk.flip("log/0000000000000001.seg", begin + at * frame + 30, 1);
        let opened = open(&disk.crash(Loss::Nothing));
        if at < 3 {
            let Err(LogError::Corrupt { file, offset, .. }) = opened else {
                panic!("frame {at} precedes the last batch and must be reported");
            };
            assert_eq!(
                (&*file, offset),
                ("log/0000000000000001.seg", begin + at * frame)
            );
        } else {
            let opened = opened.unwrap();
            assert_eq!(
                indexes(&opened.entries().unwrap()),
                (0..at).collect::<Vec<_>>()
            );
        }
        disk.flip("log/0000000000000001.seg", begin + at * frame + 30, 1);
    }
}

/// Rule 13: after a failed sync nothing is acknowledged, every operation fails, and each failure
/// callback is called once.
#[test]
fn a_failed_sync_is_final() {
    let disk = SimulatedDisk::new(1);
    let log = open(&disk).unwrap();
    let notified = Arc::new(Mutex::new(0));
    for _ in 0..2 {
        let into = notified.clone();
        log.log
            .on_failure(Box::new(move |_| *into.lock().unwrap() += 1));
    }
    disk.inject(Fault::io(1).only(Operation::Sync));
    let error = log.append(entries(1, 0..1, 20)).unwrap_err();
    assert!(matches!(error, StorageError::Failed { .. }), "{error}");
    assert_eq!(disk.injected(), 1);
    let syncs = disk.syncs();
    assert!(log.save_vote(vote(1)).is_err());
    assert!(log.append(entries(1, 1..2, 20)).is_err());
    assert!(log.truncate(None).is_err());
    assert_eq!(disk.syncs(), syncs, "the log must not sync again");
    assert!(log.log.failed().is_some());
    assert_eq!(
        *notified.lock().unwrap(),
        2,
        "each callback must be called once"
    );
    assert_eq!(log.log.durable(), None);
}

/// Rule 14: frames of a removed torn tail must not become valid again after newly written frames.
#[test]
fn frames_of_a_torn_tail_never_reappear() {
    for seed in 0..60 {
        let disk = SimulatedDisk::new(seed);
        let log = voted(&disk);
        log.append(entries(1, 0..1, 40)).unwrap();
        // The frames have equal sizes, so only batch numbers, the chain and zeroing distinguish old
        // from new.
        disk.inject(Fault::io(1).only(Operation::Sync));
        assert!(log.append(entries(1, 1..12, 40)).is_err());
        log.kill(&disk);
        let disk = disk.crash(Loss::Random { seed });
        let log = open(&disk).unwrap();
        let kept = log.log.state().last.unwrap().index.0;
        // Only zeros may follow the entries and the frame that closes a torn batch.
        let end = 512 + (28 + 51) + (usize::try_from(kept).unwrap() + 1) * (28 + 16 + 40) + 28;
        let file = disk.read_file("log/0000000000000001.seg").unwrap();
        assert!(file[end..].iter().all(|byte| *byte == 0), "seed {seed}");
        let next = entry(id(1, kept + 1), 40, 99);
        log.append(vec![next.clone()]).unwrap();
        log.kill(&disk);
        let log = open(&disk.crash(Loss::Everything)).unwrap();
        assert_eq!(log.entries().unwrap().last(), Some(&next), "seed {seed}");
        assert_eq!(log.log.state().last, Some(next.id), "seed {seed}");
    }
}

/// Rules 15 and 17: a purge never removes entries above the floor, and deletes only whole segments.
#[test]
fn a_purge_stops_at_the_floor_and_removes_whole_segments() {
    let disk = SimulatedDisk::new(1);
    let log = voted(&disk);
    for index in 0..12 {
        log.append(entries(1, index..index + 1, 900)).unwrap();
    }
    let before = segments(&disk);
    assert!(before.len() >= 4, "{before:?}");
    log.purge(id(1, 11)).unwrap();
    assert_eq!(
        log.log.state().purged,
        None,
        "nothing may be purged without a floor"
    );
    log.log.set_floor(Some(LogIndex(2)));
    log.purge(id(1, 11)).unwrap();
    assert_eq!(log.log.state().purged, Some(id(1, 2)));
    assert_eq!(
        indexes(&log.entries().unwrap()),
        (3..12).collect::<Vec<_>>()
    );
    let error = log.read(2, 5).unwrap_err();
    assert!(matches!(error, StorageError::Purged { purged } if purged == id(1, 2)));
    log.log.set_floor(Some(LogIndex(9)));
    log.purge(id(1, 9)).unwrap();
    assert!(
        segments(&disk).len() < before.len(),
        "{:?}",
        segments(&disk)
    );
    log.kill(&disk);
    let found = open(&disk.crash(Loss::Everything)).unwrap();
    assert_eq!(indexes(&found.entries().unwrap()), [10, 11]);
}

/// Rules 15 and 17: a purge keeps the newest segments that together hold the retention size.
#[test]
fn purge_retains_entries_for_lagging_followers() {
    let disk = SimulatedDisk::new(1);
    let options = Options {
        retention_bytes: 5000,
        ..small()
    };
    let log = open_with(&disk, options).unwrap();
    for index in 0..16 {
        log.append(entries(1, index..index + 1, 900)).unwrap();
    }
    log.log.set_floor(Some(LogIndex(15)));
    log.purge(id(1, 15)).unwrap();
    let kept = indexes(&log.entries().unwrap());
    assert!(kept.len() >= 5 && kept.len() <= 9, "{kept:?}");
    assert_eq!(kept.last(), Some(&15));
    // A snapshot install replaces the log regardless of retention.
    log.log.set_floor(Some(LogIndex(40)));
    log.purge(id(1, 40)).unwrap();
    assert_eq!(log.log.state().last, Some(id(1, 40)));
    assert_eq!(log.entries().unwrap(), []);
    log.append(entries(1, 41..42, 9)).unwrap();
}

#[test]
fn full_disk_rejects_entries_without_changes_and_recovers() {
    let disk = SimulatedDisk::new(1);
    let log = open(&disk).unwrap();
    disk.set_free_bytes(Some(0));
    let mut accepted = 0;
    let error = loop {
        let has_room = log.log.has_room(300 + 64);
        match log.append(entries(1, accepted..accepted + 1, 300)) {
            Ok(()) => accepted += 1,
            Err(error) => {
                assert!(!has_room, "has_room must predict the rejection");
                break error;
            }
        }
        assert!(accepted < 1000);
    };
    assert!(matches!(error, StorageError::Full { .. }), "{error}");
    assert_eq!(error.retry(), sqlrep_core::Retry::Safe);
    assert!(log.log.is_full());
    let last = accepted.checked_sub(1).map(|index| id(1, index));
    assert_eq!((log.log.state().last, log.log.durable()), (last, last));
    assert!(log.log.failed().is_none());
    // Votes, truncations and purges still succeed.
    log.save_vote(vote(2)).unwrap();
    log.truncate(Some(id(1, accepted - 2))).unwrap();
    log.log.set_floor(Some(LogIndex(0)));
    log.purge(id(1, 0)).unwrap();
    disk.set_free_bytes(None);
    // Each rejected append makes the segment allocator retry.
    let again = (0..3).find(|_| log.append(entries(2, accepted - 1..accepted, 300)).is_ok());
    assert!(again.is_some(), "appends must succeed once there is space");
    assert!(!log.log.is_full());
    log.kill(&disk);
    let found = open(&disk.crash(Loss::Everything)).unwrap();
    assert_eq!(found.log.state().last, Some(id(2, accepted - 1)));
    assert_eq!(found.log.state().vote, Some(vote(2)));
}

#[test]
fn queued_appends_share_one_write_and_one_sync() {
    let disk = SimulatedDisk::new(1);
    let log = open(&disk).unwrap();
    log.append(entries(1, 0..1, 20)).unwrap();
    let (syncs, batches) = (disk.syncs(), log.log.stats().batches);
    let done = Arc::new(Mutex::new(Vec::new()));
    for index in 1..20 {
        let done = done.clone();
        let note = move |result: Result<(), StorageError>| {
            result.unwrap();
            done.lock().unwrap().push(index);
        };
        log.log
            .append(entries(1, index..index + 1, 20), Box::new(note));
    }
    assert_eq!(
        indexes(&log.read(10, 20).unwrap()),
        (10..20).collect::<Vec<_>>(),
        "queued entries must be readable immediately"
    );
    assert_eq!(log.log.durable(), Some(id(1, 19)));
    assert_eq!(disk.syncs(), syncs + 1);
    assert_eq!(log.log.stats().batches, batches + 1);
    let times = log.log.sync_times();
    assert_eq!(
        times.counts.last(),
        Some(&(batches + 1)),
        "each sync is timed"
    );
    assert_eq!(*done.lock().unwrap(), (1..20).collect::<Vec<_>>());
}

/// Rule 12: `is_syncing` is true from the submission of an append or vote until its sync ends, and
/// never stays true permanently.
#[test]
fn is_syncing_covers_queued_and_running_operations() {
    let disk = SimulatedDisk::new(1);
    let log = open(&disk).unwrap();
    assert!(!log.log.is_syncing());
    let (own, during) = (log.log.clone(), Arc::new(Mutex::new(Vec::new())));
    let note = |during: &Arc<Mutex<Vec<bool>>>| -> sqlrep_core::Done<()> {
        let (own, during) = (own.clone(), during.clone());
        Box::new(move |_| during.lock().unwrap().push(own.is_syncing()))
    };
    log.log.append(entries(1, 0..1, 20), note(&during));
    assert!(log.log.is_syncing(), "the append is queued");
    log.executor.run();
    assert!(!log.log.is_syncing());
    log.log.save_vote(vote(2), note(&during));
    assert!(log.log.is_syncing(), "the vote is queued");
    log.executor.run();
    assert_eq!(
        *during.lock().unwrap(),
        [true, true],
        "the writer is busy during both callbacks"
    );
    assert!(!log.log.is_syncing());
    disk.inject(Fault::io(1).only(Operation::Sync));
    log.append(entries(1, 1..2, 20)).unwrap_err();
    assert!(!log.log.is_syncing(), "a failed log must not report a sync");
}

/// Otherwise the next open of the directory could find a segment that is still being created.
#[test]
fn close_waits_for_the_segment_allocator() {
    let log = open(&SimulatedDisk::new(1)).unwrap();
    let closed = Arc::new(Mutex::new(false));
    let into = closed.clone();
    log.log
        .close(Box::new(move || *into.lock().unwrap() = true));
    log.executor.run_only(|worker| worker != "log-files");
    assert!(!*closed.lock().unwrap());
    log.executor.run();
    assert!(*closed.lock().unwrap());
}

#[test]
fn closed_log_and_log_of_another_node_are_rejected() {
    let disk = SimulatedDisk::new(1);
    let log = open(&disk).unwrap();
    log.append(entries(1, 0..1, 20)).unwrap();
    let closed = Arc::new(Mutex::new(0));
    for _ in 0..2 {
        let into = closed.clone();
        log.log.close(Box::new(move || *into.lock().unwrap() += 1));
        log.executor.run();
    }
    assert_eq!(*closed.lock().unwrap(), 2);
    let error = log.append(entries(1, 1..2, 20)).unwrap_err();
    assert!(error.to_string().contains("closed"), "{error}");
    drop(log);
    let mut other = crate::common::identity();
    other.directory.0 += 1;
    let env = sqlrep_env::Env::inline(1);
    let again = sqlrep_raft_log::RaftLog::open(Arc::new(disk), &env, small(), other);
    let error = again.map(drop).unwrap_err();
    assert!(matches!(error, LogError::Foreign { .. }), "{error}");
}

#[test]
#[should_panic(expected = "leaves a gap")]
fn append_with_a_gap_panics() {
    let log = open(&SimulatedDisk::new(1)).unwrap();
    log.append(entries(1, 0..1, 20)).unwrap();
    let _never = log.append(entries(1, 2..3, 20));
}

/// Recent entries are served from memory up to the cache's size limit, and older entries from
/// files.
#[test]
fn the_cache_of_recent_entries_is_bounded_by_bytes() {
    let disk = SimulatedDisk::new(1);
    let options = Options {
        cache_bytes_max: 10_000,
        ..small()
    };
    let opened = open_with(&disk, options).unwrap();
    for index in 0..100 {
        let written = entry(id(1, index), 500, index);
        opened.append(vec![written]).unwrap();
    }
    let from_files = |index: u64| {
        let before = opened.log.stats().entries_read;
        let found = opened.read(index, index + 1).unwrap();
        assert_eq!(found[0].id.index.0, index);
        opened.log.stats().entries_read - before
    };
    let kept = (0..100).filter(|index| from_files(*index) == 0).count();
    assert!((10..=20).contains(&kept), "{kept} entries of 500 bytes");
    assert_eq!((from_files(99), from_files(100 - kept as u64 - 1)), (0, 1));
}

/// A simulated disk has no cheaper way to reserve space, but that way takes only one sync.
#[test]
fn a_bulk_write_only_reserves_its_segments_and_later_small_writes_fill_them() {
    const MIB: u64 = 1 << 20;
    let disk = SimulatedDisk::new(1);
    let options = Options {
        segment_bytes: 8 * MIB,
        ..Options::default()
    };
    let log = open_with(&disk, options).unwrap();
    log.save_vote(vote(2)).unwrap();
    let syncs = disk.syncs();
    for index in 0..8 {
        log.append(entries(2, index..index + 1, 2 << 20)).unwrap();
    }
    assert_eq!(segments(&disk).len(), 4);
    // Each append, each seal and each new segment takes one.
    assert_eq!(disk.syncs() - syncs, 8 + 2 + 2);

    let written = disk.written_bytes();
    for index in 8..100 {
        log.append(entries(2, index..index + 1, 100)).unwrap();
    }
    assert_eq!((disk.written_bytes() - written) / MIB, 1);
    log.kill(&disk);
    let recovered = open_with(&disk.crash(Loss::Everything), options).unwrap();
    assert_eq!(
        indexes(&recovered.entries().unwrap()),
        Vec::from_iter(0..100)
    );
}
