//! Tests of each fsync rule and of fault injection.

use super::*;
use crate::{Disk, DiskError, File, OpenMode, Operation, SECTOR_BYTES};
use std::collections::BTreeSet;

const SEEDS: std::ops::Range<u64> = 0..200;

fn make(disk: &SimulatedDisk, path: &str, bytes: &[u8]) -> Arc<dyn File> {
    let file = disk.open(path, OpenMode::Create).unwrap();
    file.write_at(0, bytes).unwrap();
    file
}

/// Returns the distinct contents of `path` after a random power loss with each seed.
fn outcomes(disk: &SimulatedDisk, path: &str) -> BTreeSet<Option<Vec<u8>>> {
    SEEDS
        .map(|seed| disk.crash(Loss::Random { seed }).read_file(path))
        .collect()
}

/// Fsync rule 1: bytes survive only after the sync of their file.
#[test]
fn rule_1_bytes_survive_after_their_sync() {
    let disk = SimulatedDisk::new(1);
    let file = make(&disk, "a", b"old");
    disk.sync_dir("").unwrap();
    assert_eq!(disk.crash(Loss::Everything).read_file("a").unwrap(), b"");
    let disk = SimulatedDisk::new(1);
    drop(file);
    let file = make(&disk, "a", b"old");
    disk.sync_dir("").unwrap();
    file.sync().unwrap();
    file.write_at(0, b"new").unwrap();
    file.set_len(10).unwrap();
    let after = disk.crash(Loss::Everything);
    assert_eq!(after.read_file("a").unwrap(), b"old");
    assert_eq!(after.lost(), 2);
    let after = disk.crash(Loss::Nothing);
    assert_eq!(after.read_file("a").unwrap(), b"new\0\0\0\0\0\0\0");
    let again = after.crash(Loss::Everything);
    assert_eq!(
        again.read_file("a").unwrap(),
        b"old",
        "a process crash must not sync anything"
    );
}

/// Fsync rule 2: names are durable only after a sync of their directory. Before that, any subset
/// may survive.
#[test]
fn rule_2_names_survive_after_a_directory_sync() {
    let disk = SimulatedDisk::new(1);
    for path in ["a", "b"] {
        make(&disk, path, b"x").sync().unwrap();
    }
    disk.sync_dir("").unwrap();
    disk.remove("a").unwrap();
    make(&disk, "c", b"x").sync().unwrap();
    disk.rename("b", "d").unwrap();
    assert_eq!(disk.crash(Loss::Everything).list_all(), ["a", "b"]);
    assert_eq!(disk.crash(Loss::Nothing).list_all(), ["c", "d"]);
    let left: BTreeSet<Vec<String>> = SEEDS
        .map(|seed| disk.crash(Loss::Random { seed }).list_all())
        .collect();
    assert_eq!(
        left.len(),
        8,
        "each of the three changes must survive or be lost independently"
    );
    disk.crash_at(1);
    assert!(disk.sync_dir("").is_err());
}

/// Fsync rule 2 for directories: if a directory's own name is lost, so are its contents, even if
/// they were synced.
#[test]
fn rule_2_a_directory_needs_a_sync_of_its_parent() {
    let disk = SimulatedDisk::new(1);
    disk.create_dir("d").unwrap();
    make(&disk, "d/a", b"x").sync().unwrap();
    disk.sync_dir("d").unwrap();
    let lost: BTreeSet<Vec<String>> = SEEDS
        .map(|seed| disk.crash(Loss::Random { seed }).list_all())
        .collect();
    assert_eq!(lost, BTreeSet::from([vec![], vec!["d/a".to_owned()]]));
    let disk = disk.crash(Loss::Nothing);
    disk.sync_dir("").unwrap();
    disk.remove_dir("d").unwrap();
    assert_eq!(disk.crash(Loss::Everything).list_all(), ["d/a"]);
    let halves: BTreeSet<Vec<String>> = SEEDS
        .map(|seed| disk.crash(Loss::Random { seed }))
        .map(|after| after.list("d").unwrap_or(vec!["no directory".to_owned()]))
        .collect();
    assert_eq!(
        halves.len(),
        3,
        "expected a complete, an empty and a missing directory: {halves:?}"
    );
}

/// Fsync rule 3: after a rename, the name refers to either the old file or the new one, which is
/// complete if it was synced.
#[test]
fn rule_3_rename_is_atomic() {
    let disk = SimulatedDisk::new(1);
    make(&disk, "current", b"old").sync().unwrap();
    make(&disk, "temporary", b"longer and new").sync().unwrap();
    disk.sync_dir("").unwrap();
    disk.rename("temporary", "current").unwrap();
    let (mut old, mut new) = (0, 0);
    for seed in SEEDS {
        let after = disk.crash(Loss::Random { seed });
        match after.read_file("current").unwrap().as_slice() {
            b"old" => old += 1,
            b"longer and new" => new += 1,
            torn => panic!("{torn:?}"),
        }
        let renamed = after.read_file("temporary").is_none();
        assert_eq!(renamed, after.read_file("current").unwrap() != b"old");
    }
    assert!(old > 20 && new > 20, "{old} {new}");
}

/// Fsync rule 3: a surviving rename removes the old name, even if earlier directory changes were
/// lost.
#[test]
fn rule_3_a_file_never_has_two_names_in_a_directory() {
    let disk = SimulatedDisk::new(1);
    for path in ["chain1", "temporary"] {
        make(&disk, path, b"old").sync().unwrap();
    }
    disk.sync_dir("").unwrap();
    disk.rename("chain1", "chain2").unwrap();
    disk.rename("chain2", "chain3").unwrap();
    disk.remove("temporary").unwrap();
    make(&disk, "temporary", b"new").sync().unwrap();
    disk.rename("temporary", "current").unwrap();
    let left: BTreeSet<Vec<String>> = SEEDS
        .map(|seed| disk.crash(Loss::Random { seed }).list_all())
        .collect();
    for names in &left {
        let chained = names.iter().filter(|name| name.starts_with("chain"));
        assert_eq!(chained.count(), 1, "{names:?}");
        let both = ["temporary", "current"].map(|name| names.iter().any(|other| other == name));
        assert_ne!(both, [true, true], "{names:?}");
    }
    assert_eq!(
        left.len(),
        9,
        "expected 3 outcomes of the chain times 3 of the replacement: {left:?}"
    );
}

/// Fsync rule 3 covers only names: a durable name doesn't make the file's unsynced bytes durable.
#[test]
fn rule_3_a_renamed_file_that_was_not_synced_may_be_empty() {
    let disk = SimulatedDisk::new(1);
    make(&disk, "current", b"old").sync().unwrap();
    disk.sync_dir("").unwrap();
    make(&disk, "temporary", b"new");
    disk.rename("temporary", "current").unwrap();
    disk.sync_dir("").unwrap();
    assert_eq!(
        disk.crash(Loss::Everything).read_file("current").unwrap(),
        b""
    );
    assert!(outcomes(&disk, "current").contains(&Some(b"new".to_vec())));
    assert!(!outcomes(&disk, "current").contains(&Some(b"old".to_vec())));
}

/// Fsync rules 2 and 3 for a move between directories: any subset of the two names may survive.
#[test]
fn rule_2_a_move_between_directories_is_not_atomic() {
    let disk = SimulatedDisk::new(1);
    disk.create_dir("d").unwrap();
    make(&disk, "a", b"moved").sync().unwrap();
    disk.sync_dir("").unwrap();
    disk.rename("a", "d/b").unwrap();
    let left: BTreeSet<Vec<String>> = SEEDS
        .map(|seed| disk.crash(Loss::Random { seed }))
        .inspect(|after| {
            let bytes = after
                .list_all()
                .into_iter()
                .map(|path| after.read_file(&path));
            assert!(
                bytes
                    .into_iter()
                    .all(|bytes| bytes == Some(b"moved".to_vec()))
            );
        })
        .map(|after| after.list_all())
        .collect();
    assert_eq!(left.len(), 4, "{left:?}");
}

/// Fsync rule 4: unsynced data survives completely, as any subset of its sectors, or not at all.
#[test]
fn rule_4_writes_tear_at_sectors() {
    let sector = usize::try_from(SECTOR_BYTES).unwrap();
    let disk = SimulatedDisk::new(1);
    let file = make(&disk, "a", &vec![1; 3 * sector]);
    file.sync().unwrap();
    disk.sync_dir("").unwrap();
    file.write_at(0, &vec![2; 3 * sector]).unwrap();
    let mut patterns = BTreeSet::new();
    for left in outcomes(&disk, "a") {
        let left = left.unwrap();
        assert_eq!(left.len(), 3 * sector);
        let pattern: Vec<u8> = left.chunks(sector).map(|sector| sector[0]).collect();
        let whole = left
            .chunks(sector)
            .all(|sector| sector.iter().all(|byte| *byte == sector[0]));
        assert!(whole, "a single sector must not be torn");
        patterns.insert(pattern);
    }
    assert_eq!(
        patterns.len(),
        8,
        "every subset of the three sectors must occur"
    );
}

/// Fsync rule 4: sector boundaries are aligned to the file, regardless of where a write starts.
#[test]
fn rule_4_unaligned_writes_tear_at_sector_boundaries() {
    let disk = SimulatedDisk::new(1);
    let file = make(&disk, "a", &[1; 1536]);
    file.sync().unwrap();
    disk.sync_dir("").unwrap();
    file.write_at(100, &[2; 1000]).unwrap();
    let mut tears = BTreeSet::new();
    for left in outcomes(&disk, "a") {
        let left = left.unwrap();
        tears.extend((1..left.len()).filter(|at| left[*at] != left[at - 1]));
    }
    assert_eq!(tears, BTreeSet::from([100, 512, 1024, 1100]));
}

/// Fsync rule 4: a later write may survive without an earlier one, and the length without the
/// bytes.
#[test]
fn rule_4_writes_survive_in_any_order() {
    let disk = SimulatedDisk::new(1);
    let file = disk.open("a", OpenMode::New).unwrap();
    disk.sync_dir("").unwrap();
    file.write_at(0, b"first").unwrap();
    file.write_at(1024, b"later").unwrap();
    let left = outcomes(&disk, "a");
    let has = |bytes: &'static [u8], at: usize| {
        move |left: &Option<Vec<u8>>| left.as_ref().unwrap().get(at..at + 5) == Some(bytes)
    };
    let (first, later) = (has(b"first", 0), has(b"later", 1024));
    assert!(left.iter().any(|left| first(left) && !later(left)));
    assert!(left.iter().any(|left| !first(left) && later(left)));
    assert!(left.iter().any(|left| first(left) && later(left)));
    assert!(left.contains(&Some(vec![])));
    assert!(
        left.contains(&Some(vec![0; 5])),
        "the length must be able to survive without the data"
    );
}

/// Fsync rule 5: after a failed sync, reads still return the data and a later sync succeeds, but
/// the data is lost at power loss.
#[test]
fn rule_5_a_failed_sync_loses_data_permanently() {
    let disk = SimulatedDisk::new(1);
    let file = make(&disk, "a", b"....");
    file.sync().unwrap();
    disk.sync_dir("").unwrap();
    disk.inject(Fault::io(1).only(Operation::Sync));
    file.write_at(0, b"12").unwrap();
    let error = file.sync().unwrap_err();
    assert!(error.is_final(), "{error:?}");
    assert_eq!(disk.injected(), 1);
    file.write_at(2, b"34").unwrap();
    file.sync().unwrap();
    assert_eq!(disk.read_file("a").unwrap(), b"1234");
    assert_eq!(disk.crash(Loss::Nothing).read_file("a").unwrap(), b"1234");
    assert_eq!(
        disk.crash(Loss::Everything).read_file("a").unwrap(),
        b"..34"
    );
    let left = outcomes(&disk, "a");
    let wanted = [b"..34", b"1234"].map(|bytes| Some(bytes.to_vec()));
    assert_eq!(
        left,
        BTreeSet::from(wanted),
        "the data that the second sync covered must survive"
    );
    let survivor = disk.crash(Loss::Nothing);
    survivor
        .open("a", OpenMode::Existing)
        .unwrap()
        .sync()
        .unwrap();
    let lost = survivor.crash(Loss::Everything).read_file("a").unwrap();
    assert_eq!(
        lost, b"..34",
        "a sync by the next process must not recover the data"
    );
}

/// Fsync rule 5 for directory entries.
#[test]
fn rule_5_a_failed_directory_sync_loses_names_permanently() {
    let disk = SimulatedDisk::new(1);
    make(&disk, "a", b"").sync().unwrap();
    disk.inject(Fault::full(1).only(Operation::SyncDir));
    let error = disk.sync_dir("").unwrap_err();
    assert!(
        error.is_final(),
        "a sync that fails with a full disk must be final: {error:?}"
    );
    make(&disk, "b", b"").sync().unwrap();
    disk.sync_dir("").unwrap();
    assert_eq!(disk.list_all(), ["a", "b"]);
    assert_eq!(disk.crash(Loss::Everything).list_all(), ["b"]);
}

/// Fsync rule 6: a write to a full disk is partly applied, and writes succeed again once space is
/// freed.
#[test]
fn rule_6_a_full_disk_is_not_final() {
    let disk = SimulatedDisk::new(1);
    let file = make(&disk, "a", b"1234");
    make(&disk, "b", &[7; 100]);
    disk.set_free_bytes(Some(3));
    let error = file.write_at(4, b"5678").unwrap_err();
    assert!(matches!(
        error,
        DiskError::Full {
            operation: Operation::Write,
            ..
        }
    ));
    assert!(!error.is_final() && error.retry() == sqlrep_env::Retry::Safe);
    assert_eq!(disk.read_file("a").unwrap(), b"1234567");
    assert_eq!(disk.free_bytes().unwrap(), 0);
    file.write_at(0, b"no growth").unwrap_err();
    assert_eq!(disk.read_file("a").unwrap(), b"no grow");
    file.write_at(0, b"IN-PLCE").unwrap();
    assert!(matches!(file.set_len(8), Err(DiskError::Full { .. })));
    assert!(matches!(file.preallocate(8), Err(DiskError::Full { .. })));
    assert!(matches!(
        file.write_at(90, b"x"),
        Err(DiskError::Full { .. })
    ));
    assert_eq!(file.size().unwrap(), 7);
    disk.remove("b").unwrap();
    assert_eq!(disk.free_bytes().unwrap(), 100);
    assert!(matches!(file.preallocate(200), Err(DiskError::Full { .. })));
    assert_eq!(
        file.size().unwrap(),
        107,
        "the remaining free space must have been allocated"
    );
    file.set_len(0).unwrap();
    assert_eq!(disk.free_bytes().unwrap(), 107);
    make(&disk, "c", &[8; 50]);
    disk.rename("a", "c").unwrap();
    assert_eq!(
        disk.free_bytes().unwrap(),
        107,
        "replacing a file must free its space"
    );
    disk.create_dir("d").unwrap();
    make(&disk, "d/e", &[9; 7]);
    disk.remove_dir("d").unwrap();
    assert_eq!(disk.free_bytes().unwrap(), 107);
    disk.set_free_bytes(None);
    file.preallocate(1 << 30).unwrap();
}

/// Fsync rule 6: every other write error is fatal, and leaves the contents of the range unknown.
#[test]
fn rule_6_a_failed_write_is_final() {
    let mut left = BTreeSet::new();
    for seed in 0..50 {
        let disk = SimulatedDisk::new(seed);
        let file = make(&disk, "a", b"....");
        disk.inject(Fault::io(1).only(Operation::Write));
        let error = file.write_at(0, b"1234").unwrap_err();
        assert!(error.is_final(), "{error:?}");
        assert_eq!(disk.injected(), 1);
        left.insert(disk.read_file("a").unwrap());
    }
    let parts = [&b"...."[..], b"1...", b"12..", b"123.", b"1234"];
    assert_eq!(left, parts.iter().map(|part| part.to_vec()).collect());
}

#[test]
fn faults_affect_only_matching_calls() {
    let disk = SimulatedDisk::new(1);
    disk.create_dir("log").unwrap();
    let log = make(&disk, "log/1", b"x");
    let other = make(&disk, "other", b"x");
    disk.inject(Fault::io(2).only(Operation::Write).under("log/"));
    disk.inject(
        Fault::full(3)
            .only(Operation::Write)
            .under("other")
            .forever(),
    );
    log.write_at(0, b"x").unwrap();
    log.sync().unwrap();
    other.write_at(0, b"x").unwrap();
    assert!(matches!(log.write_at(0, b"x"), Err(DiskError::Io { .. })));
    log.write_at(0, b"x").unwrap();
    other.write_at(0, b"x").unwrap();
    assert_eq!(disk.injected(), 1);
    for injected in 2..5 {
        assert!(matches!(
            other.write_at(0, b"x"),
            Err(DiskError::Full { .. })
        ));
        assert_eq!(disk.injected(), injected);
    }
    disk.heal();
    other.write_at(0, b"x").unwrap();
    assert_eq!(disk.injected(), 4);
}

type Call = fn(&SimulatedDisk, &dyn File) -> Result<(), DiskError>;

#[test]
fn every_call_can_fail_and_reports_its_operation() {
    let calls: [(Operation, Call); 13] = [
        (Operation::Open, |disk, _| {
            disk.open("new", OpenMode::New).map(drop)
        }),
        (Operation::Read, |_, file| {
            file.read_at(0, &mut [0]).map(drop)
        }),
        (Operation::Write, |_, file| file.write_at(0, b"x")),
        (Operation::Write, |_, file| file.preallocate(100)),
        (Operation::SetLen, |_, file| file.set_len(1)),
        (Operation::Sync, |_, file| file.sync()),
        (Operation::Size, |_, file| file.size().map(drop)),
        (Operation::Rename, |disk, _| disk.rename("a", "b")),
        (Operation::Remove, |disk, _| disk.remove("a")),
        (Operation::Remove, |disk, _| disk.remove_dir("d")),
        (Operation::CreateDir, |disk, _| disk.create_dir("e")),
        (Operation::List, |disk, _| disk.list("").map(drop)),
        (Operation::SyncDir, |disk, _| disk.sync_dir("")),
    ];
    for (number, (wanted, call)) in calls.into_iter().enumerate() {
        for seed in 0..8 {
            let disk = SimulatedDisk::new(seed);
            disk.create_dir("d").unwrap();
            let file = make(&disk, "a", b"some bytes");
            let before = disk.calls();
            disk.inject(Fault::io(1).only(wanted));
            let error = call(&disk, &*file).unwrap_err();
            let named = matches!(&error, DiskError::Io { operation, .. } if *operation == wanted);
            assert!(named, "call {number}: {error:?}");
            assert_eq!(
                (disk.injected(), disk.calls()),
                (1, before + 1),
                "call {number}"
            );
            // The fault has triggered, so the retry succeeds unless the failed call took effect.
            if let Err(again) = call(&disk, &*file) {
                let done = matches!(again, DiskError::NotFound { .. } | DiskError::Exists { .. });
                assert!(done, "call {number}: {again:?}");
            }
        }
    }
    let disk = SimulatedDisk::new(1);
    disk.inject(Fault::io(1));
    assert!(disk.free_bytes().is_err());
    disk.inject(Fault::io(1));
    assert!(disk.lock().is_err());
    assert!(disk.lock().is_ok(), "a failed call must not take the lock");
}

#[test]
fn all_calls_fail_after_a_crash_in_the_nth_call() {
    let mut parts = BTreeSet::new();
    for seed in 0..50 {
        let disk = SimulatedDisk::new(seed);
        let file = make(&disk, "a", b"....");
        disk.crash_at(2);
        file.size().unwrap();
        assert!(!disk.is_dead());
        assert!(file.write_at(0, b"1234").is_err());
        assert!(disk.is_dead());
        let calls = disk.calls();
        assert!(file.size().is_err() && disk.list("").is_err() && disk.lock().is_err());
        assert_eq!((disk.calls(), disk.injected()), (calls, 1));
        let after = disk.crash(Loss::Nothing);
        assert_eq!(
            (after.calls(), after.injected(), after.is_dead()),
            (0, 0, false)
        );
        assert_eq!(after.read_file("a"), disk.read_file("a"));
        assert!(
            file.sync().is_err(),
            "handles of the crashed process must keep failing"
        );
        parts.insert(after.read_file("a").unwrap());
    }
    assert_eq!(
        parts.len(),
        5,
        "the write must be able to stop after any byte"
    );
}

#[test]
fn a_crash_frees_the_lock_and_leaves_an_independent_disk() {
    let disk = SimulatedDisk::new(1);
    let lock = disk.lock().unwrap();
    make(&disk, "a", b"x");
    let after = disk.crash(Loss::Nothing);
    let held = after.lock().unwrap();
    drop(lock);
    assert!(
        after.lock().is_err(),
        "the crashed process's guard must not release the new lock"
    );
    drop(held);
    make(&after, "a", b"y");
    assert_eq!(disk.read_file("a").unwrap(), b"x");
    assert_eq!(after.read_file("a").unwrap(), b"y");
}

#[test]
fn same_seed_gives_the_same_outcome() {
    let script = || {
        let disk = SimulatedDisk::new(9);
        for number in 0..20_u8 {
            let file = make(&disk, &format!("f{}", number % 7), &[number; 3000]);
            if number.is_multiple_of(5) {
                file.sync().unwrap();
                disk.sync_dir("").unwrap();
            }
        }
        disk
    };
    let state = |disk: &SimulatedDisk| -> Vec<_> {
        let paths = disk.list_all().into_iter();
        paths.map(|path| (disk.read_file(&path), path)).collect()
    };
    let outcomes: BTreeSet<_> = SEEDS
        .map(|seed| {
            let loss = Loss::Random { seed };
            let (one, other) = (script().crash(loss), script().crash(loss));
            assert_eq!(state(&one), state(&other));
            assert_eq!(one.lost(), other.lost());
            state(&one)
        })
        .collect();
    assert!(
        outcomes.len() > 100,
        "{} different outcomes",
        outcomes.len()
    );
}

#[test]
fn flipped_bytes_and_write_file_survive_power_loss() {
    let disk = SimulatedDisk::new(1);
    disk.write_file("a", b"abc");
    let file = disk.open("a", OpenMode::Existing).unwrap();
    disk.flip("a", 1, 0x20);
    let mut buf = [0; 3];
    file.read_exact_at(0, &mut buf).unwrap();
    assert_eq!(&buf, b"aBc");
    assert_eq!(disk.crash(Loss::Everything).read_file("a").unwrap(), b"aBc");
    let disk = disk.crash(Loss::Nothing);
    disk.remove("a").unwrap();
    make(&disk, "b", b"unsynced");
    disk.write_file("a", b"cut");
    assert_eq!(disk.calls(), 3);
    let after = disk.crash(Loss::Everything);
    assert_eq!(after.read_file("a").unwrap(), b"cut");
    assert_eq!(
        after.read_file("b"),
        None,
        "only the file from write_file must be durable"
    );
    assert!(
        SEEDS
            .map(|seed| disk.crash(Loss::Random { seed }))
            .all(|after| { after.read_file("a").unwrap() == b"cut" })
    );
}

#[test]
fn counters_track_calls_syncs_and_bytes() {
    let disk = SimulatedDisk::new(1);
    let file = make(&disk, "a", &[1; 100]);
    file.preallocate(1000).unwrap();
    file.sync().unwrap();
    file.sync().unwrap();
    disk.sync_dir("").unwrap();
    let counters = (
        disk.calls(),
        disk.syncs(),
        disk.dir_syncs(),
        disk.written_bytes(),
    );
    assert_eq!(counters, (6, 2, 1, 1000));
}

#[test]
fn crashing_with_a_large_preallocated_file_is_cheap() {
    let disk = SimulatedDisk::new(1);
    let file = disk.open("segment", OpenMode::New).unwrap();
    file.preallocate(64 << 20).unwrap();
    file.sync().unwrap();
    disk.sync_dir("").unwrap();
    let mut after = disk.clone();
    for seed in 0..2000 {
        let file = after.open("segment", OpenMode::Existing).unwrap();
        file.write_at(seed * 1000, &[1; 1000]).unwrap();
        after = after.crash(Loss::Random { seed });
    }
    let file = after.open("segment", OpenMode::Existing).unwrap();
    assert_eq!(file.size().unwrap(), 64 << 20);
}
