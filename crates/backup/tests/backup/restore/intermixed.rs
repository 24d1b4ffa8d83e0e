//! The files of an earlier backup are copied into one that a cluster has started since.

use super::*;
use sqlrep_backup::Stamp;
use sqlrep_backup::databases::{ManifestWriter, find_damage};
use std::ops::RangeInclusive;

/// Stores a snapshot and a file for each further log entry. An entry's time is `start_ms` plus its
/// index. Existing files are kept.
async fn add_history(
    backup: &TestBackup,
    (cluster, offset): (u64, u64),
    entries: RangeInclusive<u64>,
    start_ms: i64,
) {
    let mut other = TestBackup::new().await;
    for index in entries.clone() {
        let checksum = 0;
        let stamp = Stamp {
            cluster,
            index,
            checksum,
        };
        let (txid, origin) = (Txid(offset + index), stamp.origin());
        let pages = source(1, &[(1, vec![0; BYTES])].into());
        let (writer, time) = (&mut other.writer, start_ms + index.cast_signed());
        match index == *entries.start() {
            true => writer.put_whole(txid, pages, time, origin).await.unwrap(),
            false => writer.put_to(txid, pages, time, origin).await.unwrap(),
        }
    }
    for file in list_files(&*other.store).await.unwrap() {
        let to = backup.path(file.id);
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        if !to.exists() {
            fs::copy(other.path(file.id), to).unwrap();
        }
    }
}

async fn planned(backup: &TestBackup, goal: Goal) -> Result<u64, String> {
    let plan = Plan::find(&backup.store, goal).await;
    plan.map(|plan| plan.txid.0).map_err(|it| it.to_string())
}

#[test]
fn earlier_files_neither_hide_later_ones_nor_mix_with_them() {
    run(async {
        // Both earlier backups have the transactions 21 to 25.
        for (writer, earlier) in [((7, 20), 1..=5), ((8, 0), 21..=25)] {
            for later in [10..=12, 10..=30, 22..=23] {
                let backup = TestBackup::new().await;
                add_history(&backup, (7, 0), later.clone(), 1000).await;
                add_history(&backup, writer, earlier.clone(), 0).await;
                let found = find_damage(&backup.store, Txid(0), usize::MAX).await;
                assert!(found.unwrap().is_some(), "the check at a shutdown passes");
                for goal in [Goal::Newest, Goal::Before(2000)] {
                    let error = planned(&backup, goal).await.unwrap_err();
                    assert!(error.contains("two backups"), "{later:?}: {error}");
                }
                let resume = async || Writer::resume(backup.store.clone()).await.unwrap();
                assert!(resume().await.damage().is_some());
                add_history(&backup, (7, 30), 31..=32, 1000).await;
                assert_eq!(resume().await.damage(), None);
                assert_eq!(planned(&backup, Goal::Newest).await, Ok(62));
            }
        }
    });
}

#[test]
fn a_number_that_both_backups_have_is_refused() {
    run(async {
        let backup = TestBackup::new().await;
        add_history(&backup, (7, 20), 1..=5, 0).await;
        add_history(&backup, (7, 0), 10..=24, 1000).await;
        for goal in [Goal::Txid(Txid(24)), Goal::Until(Txid(24))] {
            let error = planned(&backup, goal).await.unwrap_err();
            assert!(error.contains("two backups"), "{error}");
        }
    });
}

#[test]
fn a_state_that_comes_from_the_right_backup_is_restored() {
    run(async {
        for later in [10..=12, 30..=32] {
            let backup = TestBackup::new().await;
            add_history(&backup, (7, 0), later.clone(), 1000).await;
            add_history(&backup, (7, 20), 1..=5, 0).await;
            assert_eq!(planned(&backup, Goal::Before(2)).await, Ok(21));
            let last = *later.end();
            assert_eq!(planned(&backup, Goal::Txid(Txid(last))).await, Ok(last));
            let newest = planned(&backup, Goal::Newest).await.ok();
            assert_eq!(newest, (last > 25).then_some(last));
        }
    });
}

#[test]
fn a_successor_with_a_slow_clock_is_not_taken_for_an_earlier_backup() {
    run(async {
        // These are a takeover, a repair, and the rollback of a data directory.
        for (cluster, entries) in [(8, 1..=2), (7, 13..=14), (7, 1..=2)] {
            let backup = TestBackup::new().await;
            add_history(&backup, (7, 0), 10..=12, 1000).await;
            add_history(&backup, (cluster, 12), entries.clone(), 0).await;
            assert_eq!(planned(&backup, Goal::Newest).await, Ok(12 + entries.end()));
        }
    });
}

#[test]
fn the_later_backup_is_found_among_many_snapshots() {
    run(async {
        let backup = TestBackup::new().await;
        for index in (0..40).map(|step| 1 + 10 * step) {
            add_history(&backup, (7, 200), index..=index, 0).await;
        }
        add_history(&backup, (7, 0), 395..=396, 1000).await;
        let error = planned(&backup, Goal::Newest).await.unwrap_err();
        assert!(error.contains("two backups"), "{error}");
    });
}

#[test]
fn a_new_manifest_is_numbered_by_its_time() {
    run(async {
        for note in [None, Some("damaged".into())] {
            let (backup, clock) = (TestBackup::new().await, Env::real().clock);
            let (root, began) = (&*backup.store, clock.wall().0);
            root.set_note("sqlrep-databases", note).await.unwrap();
            let mut first = ManifestWriter::open(root, clock.clone()).await.unwrap();
            let mut rival = ManifestWriter::open(root, clock.clone()).await.unwrap();
            first.store((7, 1), 0).await.unwrap();
            rival.store((7, 2), 0).await.unwrap_err();
            // The next leader and a late upload of the first one choose the same number.
            let mut next = ManifestWriter::open(root, clock).await.unwrap();
            next.require(root, (7, 2)).await.unwrap();
            first.require(root, (7, 1)).await.unwrap();
            assert_eq!(first.newest(), next.newest());
            assert!(next.newest().0 >= began << 20);
        }
    });
}
