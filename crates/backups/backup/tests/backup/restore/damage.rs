//! Lost and damaged files, retention, leases and permissions.

use super::*;
use sqlrep_backup::{Compactor, Monitor, Stamp, log_index_warning};

fn id(level: u8, min: u64, max: u64) -> FileId {
    let (level, min, max) = (Level(level), Txid(min), Txid(max));
    FileId { level, min, max }
}

/// Creates a backup with one level 0 transaction per minute.
async fn backup_of(transactions: u8) -> TestBackup {
    let mut backup = TestBackup::new().await;
    for seed in 1..=transactions {
        backup.change(4, &[(2, seed)]).await;
    }
    backup
}

fn just_after(txid: i64) -> Goal {
    Goal::Before(txid * MINUTE_MS + 1)
}

/// Functions that remove, empty, truncate or corrupt a file.
const DAMAGES: [fn(&Path); 4] = [
    |path| fs::remove_file(path).unwrap(),
    |path| fs::write(path, []).unwrap(),
    |path| fs::write(path, &fs::read(path).unwrap()[..110]).unwrap(),
    |path| {
        let mut bytes = fs::read(path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(path, bytes).unwrap();
    },
];

#[test]
fn damage_to_any_file_is_detected_and_repaired_by_a_snapshot() {
    run(async {
        for damage in DAMAGES {
            for file in [id(9, 1, 2), id(0, 3, 3), id(0, 4, 4)] {
                let mut backup = backup_of(2).await;
                backup.snapshot().await;
                for old in [id(0, 1, 1), id(0, 2, 2)] {
                    backup.store.delete(old).await.unwrap();
                }
                backup.change(4, &[(1, 3)]).await;
                backup.change(4, &[(3, 4)]).await;
                let mut monitor = Monitor::new(backup.store.clone());
                assert_eq!(monitor.check(Txid(4)).await.unwrap(), None);
                damage(&backup.path(file));
                let found = monitor.check(Txid(4)).await.unwrap();
                backup
                    .writer
                    .set_damage(found.expect("the monitor detects the damage"));
                let (writer, origin) = (&mut backup.writer, Origin::default());
                let append = writer.put(source(4, &Pages::new()), 0, origin).await;
                assert!(append.unwrap_err().to_string().contains("new snapshot"));
                let whole = source(4, &backup.database);
                writer.put_whole(Txid(4), whole, 0, origin).await.unwrap();
                assert_eq!(monitor.check(Txid(4)).await.unwrap(), None);
                backup.change(4, &[(4, 5)]).await;
                // The damaged file doesn't block compaction.
                compact(&backup.store, Level(1)).await.unwrap();
                let merged = backup.store.list(Level(1)).await.unwrap();
                assert_eq!(merged.last().unwrap().id.max, Txid(5));
                let restored = backup.restored(Goal::Newest).await.unwrap();
                assert_eq!(restored, (Txid(5), backup.states[5].clone()));
            }
        }
    });
}

#[test]
fn a_writer_resumes_on_a_damaged_snapshot_and_replaces_it() {
    run(async {
        for damage in &DAMAGES[1..] {
            let backup = backup_of(2).await;
            backup.snapshot().await;
            damage(&backup.path(id(9, 1, 2)));
            let mut writer = Writer::resume(backup.store.clone()).await.unwrap();
            assert_eq!(writer.damage().unwrap().file, Some(id(9, 1, 2)));
            assert_eq!(writer.newest(), Txid(2));
            let whole = source(4, &backup.database);
            let put = writer.put_whole(Txid(2), whole, 0, Origin::default());
            put.await.unwrap();
            assert_eq!(writer.damage(), None);
            let restored = backup.restored(Goal::Newest).await.unwrap();
            assert_eq!(restored.1, backup.states[2]);
        }
    });
}

#[test]
fn compactor_reports_an_emptied_backup() {
    run(async {
        let backup = backup_of(2).await;
        let mut compactor = Compactor::new(backup.store.clone(), Levels::default());
        fs::remove_dir_all(backup.directory.path().join("ltx")).unwrap();
        let damage = loop {
            match compactor.poll_damage(Txid(2), 0) {
                Some(damage) => break damage,
                None => tokio::task::yield_now().await,
            }
        };
        assert!(damage.to_string().contains("missing"), "{damage}");
    });
}

#[test]
fn a_gap_is_an_error_for_every_goal() {
    run(async {
        let backup = backup_of(6).await;
        backup.store.delete(id(0, 3, 3)).await.unwrap();
        // A later snapshot doesn't make the states before it restorable.
        for has_snapshot in [false, true] {
            if has_snapshot {
                backup.snapshot().await;
            }
            for goal in [
                just_after(3),
                just_after(5),
                Goal::Txid(Txid(3)),
                Goal::Txid(Txid(4)),
                Goal::Until(Txid(3)),
                Goal::Until(Txid(5)),
            ] {
                let error = backup.restored(goal).await.unwrap_err();
                let (from, to) = match error {
                    BackupError::Missing { from, to, .. } => (from, to),
                    error => panic!("{goal:?}: {error}"),
                };
                assert_eq!((from, to), (Txid(3), Txid(3)), "{goal:?}");
            }
            assert_eq!(backup.restored(just_after(1)).await.unwrap().0, Txid(1));
            let exact = backup.restored(Goal::Txid(Txid(2))).await;
            assert_eq!(exact.unwrap().0, Txid(2));
        }
        assert_eq!(backup.restored(just_after(6)).await.unwrap().0, Txid(6));
    });
}

#[test]
fn an_unreadable_newest_file_is_an_error_only_for_times_that_may_need_it() {
    run(async {
        let backup = backup_of(4).await;
        fs::write(backup.path(id(0, 4, 4)), []).unwrap();
        let error = backup.restored(just_after(4)).await.unwrap_err();
        assert!(matches!(error, BackupError::Damaged { .. }), "{error}");
        assert_eq!(backup.restored(just_after(2)).await.unwrap().0, Txid(2));
    });
}

#[test]
fn lost_changes_are_a_gap_but_expired_changes_are_not() {
    run(async {
        let mut backup = backup_of(2).await;
        compact(&backup.store, Level(1)).await.unwrap();
        for seed in 3..=6 {
            backup.change(4, &[(2, seed)]).await;
        }
        compact(&backup.store, Level(1)).await.unwrap();
        backup.store.delete(id(0, 3, 3)).await.unwrap();
        let error = backup.restored(just_after(4)).await.unwrap_err();
        assert!(matches!(error, BackupError::Missing { .. }), "{error}");
        for expired in [id(0, 1, 1), id(0, 2, 2)] {
            backup.store.delete(expired).await.unwrap();
        }
        for goal in [just_after(4), Goal::Until(Txid(4))] {
            assert_eq!(backup.restored(goal).await.unwrap().0, Txid(2));
        }
    });
}

#[test]
fn every_moment_of_the_retention_window_is_restorable() {
    run(async {
        let mut backup = TestBackup::new().await;
        let levels = Levels {
            keep: Duration::from_secs(600),
            ..Levels::default()
        };
        for now in 1..=30 {
            backup.change(3, &[(2, now)]).await;
            if now % 7 == 1 {
                backup.snapshot().await;
            }
            compact(&backup.store, Level(1)).await.unwrap();
            let now = i64::from(now);
            let expired = expire(&*backup.store, &levels, now * MINUTE_MS).await;
            expired.unwrap();
            for moment in (now - 10).max(1)..=now {
                let plan = Plan::find(&backup.store, just_after(moment)).await;
                assert_eq!(plan.unwrap().txid.0, moment.unsigned_abs(), "at {now}");
            }
        }
        let snapshots = backup.store.list(Level::SNAPSHOTS).await.unwrap();
        assert_eq!(snapshots[0].id.max, Txid(15));
    });
}

/// Retention keeps the changes that follow the last expired snapshot.
#[test]
fn a_state_that_has_expired_is_not_reported_as_a_gap() {
    run(async {
        let mut backup = TestBackup::new().await;
        for now in 1..=20 {
            backup.change(3, &[(2, now)]).await;
            if now % 5 == 0 {
                backup.snapshot().await;
            }
            compact(&backup.store, Level(1)).await.unwrap();
        }
        let levels = Levels {
            keep: Duration::from_secs(4 * 60),
            ..Levels::default()
        };
        let expired = expire(&*backup.store, &levels, 20 * MINUTE_MS).await;
        expired.unwrap();
        assert!(backup.path(id(1, 12, 12)).exists());
        for txid in (1..15_u8).rev() {
            let id = Txid(txid.into());
            for goal in [just_after(txid.into()), Goal::Txid(id), Goal::Until(id)] {
                let error = backup.restored(goal).await.unwrap_err();
                assert!(matches!(error, BackupError::Unknown { .. }), "{error}");
                let oldest = "--txid 000000000000000f (1970-01-01T00:15:00";
                assert!(error.to_string().contains(oldest), "{error}");
            }
        }
        assert_eq!(backup.restored(just_after(15)).await.unwrap().0, Txid(15));
    });
}

#[tokio::test(start_paused = true)]
async fn lease_is_renewed_while_its_owner_is_idle() {
    let directory = TempDir::new().unwrap();
    let (store, clock) = (open_store(directory.path()), Env::real().clock);
    let take = |owner: &str| Lease::take(store.clone(), clock.clone(), owner.to_owned());
    let mut first = take("first").await.unwrap().keep_alive();
    let error = take("second").await.unwrap_err();
    assert!(
        error.to_string().contains("first holds the lease"),
        "{error}"
    );
    // The owner learns of a takeover without writing anything.
    store.set_note("lock.json", None).await.unwrap();
    let third = take("third").await.unwrap().keep_alive();
    assert!(
        first
            .lost()
            .await
            .to_string()
            .contains("third holds the lease")
    );
    first.end().await.unwrap();
    third.end().await.unwrap();
    assert_eq!(store.note("lock.json").await.unwrap(), None);
}

#[cfg(unix)]
#[test]
fn only_the_owner_can_read_a_backup_and_a_restored_file() {
    use std::os::unix::fs::PermissionsExt;
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    run(async {
        let backup = backup_of(1).await;
        let file = backup.path(id(0, 1, 1));
        assert_eq!((mode(&file), mode(file.parent().unwrap())), (0o600, 0o700));
        let plan = Plan::find(&backup.store, Goal::Newest).await.unwrap();
        let to = backup.directory.path().join("restored.db");
        let restored = restore(backup.store.clone(), plan, to).await.unwrap();
        assert_eq!(mode(restored.path()), 0o600);
    });
}

#[test]
fn litestream_0_3_backup_is_not_reported_as_empty() {
    run(async {
        let backup = TestBackup::new().await;
        let generations = backup.directory.path().join("generations");
        fs::create_dir_all(generations.join("unrelated")).unwrap();
        let error = backup.restored(Goal::Newest).await.unwrap_err();
        assert!(matches!(error, BackupError::Empty { .. }), "{error}");
        fs::create_dir_all(generations.join("0123456789abcdef/snapshots")).unwrap();
        let error = backup.restored(Goal::Newest).await.unwrap_err();
        assert!(error.to_string().contains("Litestream 0.3"), "{error}");
    });
}

#[test]
fn a_snapshot_of_a_cluster_does_not_hide_the_gap_before_another_file() {
    run(async {
        // The snapshot is within the file after the gap, at its end, or after it.
        for snapshot in [5, 6, 7] {
            let mut backup = backup_of(3).await;
            let pages = || source(4, &backup.database);
            let (cluster, checksum, time) = (7, 0, 6 * MINUTE_MS);
            let stamp = |index| Stamp {
                cluster,
                index,
                checksum,
            };
            let put = (backup.writer).put_to(Txid(6), pages(), time, stamp(6).origin());
            put.await.unwrap();
            fs::remove_file(backup.path(id(0, 3, 3))).unwrap();
            let origin = stamp(snapshot).origin();
            let put = (backup.writer).put_whole(Txid(snapshot), pages(), time, origin);
            put.await.unwrap();
            let planned = Plan::find(&backup.store, just_after(3)).await;
            let is_gap = matches!(planned, Err(BackupError::Missing { to: Txid(3), .. }));
            assert!(is_gap, "{snapshot}: {planned:?}");
        }
    });
}

#[test]
fn a_log_index_is_found_before_and_after_the_numbering_changes() {
    run(async {
        let mut backup = backup_of(1).await;
        let (pages, writer) = (backup.database.clone(), &mut backup.writer);
        // The snapshot of entry 8 starts a new history with another offset.
        for (txid, index) in [(2, 2), (4, 4), (6, 6), (14, 8), (16, 10)] {
            let (cluster, checksum) = (7, 0);
            let stamp = Stamp {
                cluster,
                index,
                checksum,
            };
            let (txid, pages, origin) = (Txid(txid), source(4, &pages), stamp.origin());
            if [2, 8].contains(&index) {
                writer.put_whole(txid, pages, 0, origin).await.unwrap();
            } else {
                writer.put_to(txid, pages, 0, origin).await.unwrap();
            }
        }
        // The entries after 10 changed no page.
        let later = [(10, 16), (11, 16), (u64::MAX, 16)];
        let earlier = [(2, 2), (3, 2), (4, 4), (7, 6), (8, 14), (9, 14)];
        for (index, txid) in earlier.into_iter().chain(later) {
            let goal = Goal::at_log_index(&*backup.store, index).await.unwrap();
            let plan = Plan::find(&backup.store, goal).await.unwrap();
            assert_eq!(plan.txid, Txid(txid), "entry {index}");
        }
        for (index, txid, expected) in [
            (4, 4, None),
            (10, 16, None),
            (7, 6, Some("log entry 6, not 7: the backup stores")),
            (9, 14, Some("log entry 8, not 9: the backup stores")),
            (99, 16, Some("log entry 10, not 99: the backup ends there")),
        ] {
            let warning = log_index_warning(&*backup.store, index, Txid(txid));
            match (warning.await.unwrap(), expected) {
                (Some(warning), Some(text)) => assert!(warning.contains(text), "{warning}"),
                (warning, _) => assert_eq!(warning.as_deref(), expected),
            }
        }
    });
}

#[test]
fn a_log_index_never_selects_a_state_of_a_previous_owner() {
    run(async {
        for previous in [None, Some(7)] {
            let mut backup = backup_of(3).await;
            // Cluster 8 takes over at its entry 5.
            let previous = previous.map(|cluster| (4, cluster, 4));
            for (txid, cluster, index) in previous.into_iter().chain([(9, 8, 5)]) {
                let checksum = 0;
                let stamp = Stamp {
                    cluster,
                    index,
                    checksum,
                };
                let pages = source(4, &backup.database);
                let put = backup
                    .writer
                    .put_whole(Txid(txid), pages, 0, stamp.origin());
                put.await.unwrap();
            }
            let goal = Goal::at_log_index(&*backup.store, 5).await.unwrap();
            assert_eq!(goal, Goal::Until(Txid(9)));
            let error = Goal::at_log_index(&*backup.store, 4).await.unwrap_err();
            assert!(error.to_string().contains("before log entry 5"), "{error}");
        }
    });
}

#[test]
fn uncompacted_changes_are_kept_until_a_snapshot_predates_the_window() {
    run(async {
        let backup = backup_of(20).await;
        backup.snapshot().await;
        let levels = Levels {
            keep: Duration::from_secs(600),
            ..Levels::default()
        };
        let expired = expire(&*backup.store, &levels, 20 * MINUTE_MS).await;
        assert_eq!(expired.unwrap(), 0);
        assert_eq!(backup.restored(just_after(12)).await.unwrap().0, Txid(12));
        let expired = expire(&*backup.store, &levels, 31 * MINUTE_MS).await;
        assert_eq!(expired.unwrap(), 19);
    });
}
