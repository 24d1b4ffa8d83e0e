//! Lost and damaged files, retention, leases and permissions.

use super::*;
use sqlrep_backup::{Monitor, Stamp, Upkeep};

fn id(level: u8, min: u64, max: u64) -> FileId {
    let (level, min, max) = (Level(level), Txid(min), Txid(max));
    FileId { level, min, max }
}

/// Creates a backup with one level 0 transaction per minute.
async fn replica_of(transactions: u8) -> Replica {
    let mut replica = Replica::new().await;
    for seed in 1..=transactions {
        replica.change(4, &[(2, seed)]).await;
    }
    replica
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
                let mut replica = replica_of(2).await;
                replica.snapshot().await;
                for old in [id(0, 1, 1), id(0, 2, 2)] {
                    replica.store.delete(old).await.unwrap();
                }
                replica.change(4, &[(1, 3)]).await;
                replica.change(4, &[(3, 4)]).await;
                let mut monitor = Monitor::new(replica.store.clone());
                assert_eq!(monitor.check(Txid(4)).await.unwrap(), None);
                damage(&replica.path(file));
                let found = monitor.check(Txid(4)).await.unwrap();
                replica.writer.set_damage(found.expect("the monitor detects the damage"));
                let (writer, origin) = (&mut replica.writer, Origin::default());
                let append = writer.put(source(4, &Pages::new()), 0, origin).await;
                assert!(append.unwrap_err().to_string().contains("new snapshot"));
                let whole = source(4, &replica.database);
                writer.put_whole(Txid(4), whole, 0, origin).await.unwrap();
                assert_eq!(monitor.check(Txid(4)).await.unwrap(), None);
                replica.change(4, &[(4, 5)]).await;
                // The damaged file doesn't block compaction.
                compact(&replica.store, Level(1)).await.unwrap();
                let merged = replica.store.list(Level(1)).await.unwrap();
                assert_eq!(merged.last().unwrap().id.max, Txid(5));
                let restored = replica.restored(Goal::Newest).await.unwrap();
                assert_eq!(restored, (Txid(5), replica.states[5].clone()));
            }
        }
    });
}

#[test]
fn a_writer_resumes_on_a_damaged_snapshot_and_replaces_it() {
    run(async {
        for damage in &DAMAGES[1..] {
            let replica = replica_of(2).await;
            replica.snapshot().await;
            damage(&replica.path(id(9, 1, 2)));
            let mut writer = Writer::resume(replica.store.clone()).await.unwrap();
            assert_eq!(writer.damage().unwrap().file, Some(id(9, 1, 2)));
            assert_eq!(writer.newest(), Txid(2));
            let whole = source(4, &replica.database);
            let put = writer.put_whole(Txid(2), whole, 0, Origin::default());
            put.await.unwrap();
            assert_eq!(writer.damage(), None);
            let restored = replica.restored(Goal::Newest).await.unwrap();
            assert_eq!(restored.1, replica.states[2]);
        }
    });
}

#[test]
fn compactor_reports_an_emptied_backup() {
    run(async {
        let replica = replica_of(2).await;
        let mut upkeep = Upkeep::new(replica.store.clone(), Levels::default());
        fs::remove_dir_all(replica.folder.path().join("ltx")).unwrap();
        let damage = loop {
            match upkeep.poll_damage(Txid(2), 0) {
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
        let replica = replica_of(6).await;
        replica.store.delete(id(0, 3, 3)).await.unwrap();
        // A later snapshot doesn't make the states before it restorable.
        for has_snapshot in [false, true] {
            if has_snapshot {
                replica.snapshot().await;
            }
            for goal in [
                just_after(3),
                just_after(5),
                Goal::Txid(Txid(3)),
                Goal::Txid(Txid(4)),
                Goal::Until(Txid(3)),
                Goal::Until(Txid(5)),
            ] {
                let error = replica.restored(goal).await.unwrap_err();
                let (from, to) = match error {
                    BackupError::Missing { from, to, .. } => (from, to),
                    error => panic!("{goal:?}: {error}"),
                };
                assert_eq!((from, to), (Txid(3), Txid(3)), "{goal:?}");
            }
            assert_eq!(replica.restored(just_after(1)).await.unwrap().0, Txid(1));
            let exact = replica.restored(Goal::Txid(Txid(2))).await;
            assert_eq!(exact.unwrap().0, Txid(2));
        }
        assert_eq!(replica.restored(just_after(6)).await.unwrap().0, Txid(6));
    });
}

#[test]
fn an_unreadable_newest_file_is_an_error_only_for_times_that_may_need_it() {
    run(async {
        let replica = replica_of(4).await;
        fs::write(replica.path(id(0, 4, 4)), []).unwrap();
        let error = replica.restored(just_after(4)).await.unwrap_err();
        assert!(matches!(error, BackupError::Damaged { .. }), "{error}");
        assert_eq!(replica.restored(just_after(2)).await.unwrap().0, Txid(2));
    });
}

#[test]
fn lost_changes_are_a_gap_but_expired_changes_are_not() {
    run(async {
        let mut replica = replica_of(2).await;
        compact(&replica.store, Level(1)).await.unwrap();
        for seed in 3..=6 {
            replica.change(4, &[(2, seed)]).await;
        }
        compact(&replica.store, Level(1)).await.unwrap();
        replica.store.delete(id(0, 3, 3)).await.unwrap();
        let error = replica.restored(just_after(4)).await.unwrap_err();
        assert!(matches!(error, BackupError::Missing { .. }), "{error}");
        for expired in [id(0, 1, 1), id(0, 2, 2)] {
            replica.store.delete(expired).await.unwrap();
        }
        for goal in [just_after(4), Goal::Until(Txid(4))] {
            assert_eq!(replica.restored(goal).await.unwrap().0, Txid(2));
        }
    });
}

#[test]
fn every_moment_of_the_retention_window_is_restorable() {
    run(async {
        let mut replica = Replica::new().await;
        let levels = Levels {
            keep: Duration::from_secs(600),
            ..Levels::default()
        };
        for now in 1..=30 {
            replica.change(3, &[(2, now)]).await;
            if now % 7 == 1 {
                replica.snapshot().await;
            }
            compact(&replica.store, Level(1)).await.unwrap();
            let now = i64::from(now);
            let expired = expire(&*replica.store, &levels, now * MINUTE_MS).await;
            expired.unwrap();
            for moment in (now - 10).max(1)..=now {
                let plan = Plan::find(&replica.store, just_after(moment)).await;
                assert_eq!(plan.unwrap().txid.0, moment.unsigned_abs(), "at {now}");
            }
        }
        let snapshots = replica.store.list(Level::SNAPSHOTS).await.unwrap();
        assert_eq!(snapshots[0].id.max, Txid(15));
    });
}

#[tokio::test(start_paused = true)]
async fn lease_is_renewed_while_its_owner_is_idle() {
    let folder = TempDir::new().unwrap();
    let (store, clock) = (opened(folder.path()), Env::real().clock);
    let take = |owner: &str| Lease::take(store.clone(), clock.clone(), owner.to_owned());
    let mut first = take("first").await.unwrap().keep_alive();
    let error = take("second").await.unwrap_err();
    assert!(error.to_string().contains("first holds the lease"), "{error}");
    // The owner learns of a takeover without writing anything.
    store.set_note("lock.json", None).await.unwrap();
    let third = take("third").await.unwrap().keep_alive();
    assert!(first.lost().await.to_string().contains("third holds the lease"));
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
        let replica = replica_of(1).await;
        let file = replica.path(id(0, 1, 1));
        assert_eq!((mode(&file), mode(file.parent().unwrap())), (0o600, 0o700));
        let plan = Plan::find(&replica.store, Goal::Newest).await.unwrap();
        let to = replica.folder.path().join("restored.db");
        let restored = restore(replica.store.clone(), plan, to).await.unwrap();
        assert_eq!(mode(restored.path()), 0o600);
    });
}

#[test]
fn litestream_0_3_backup_is_not_reported_as_empty() {
    run(async {
        let replica = Replica::new().await;
        let generations = replica.folder.path().join("generations");
        fs::create_dir_all(generations.join("unrelated")).unwrap();
        let error = replica.restored(Goal::Newest).await.unwrap_err();
        assert!(matches!(error, BackupError::Empty { .. }), "{error}");
        fs::create_dir_all(generations.join("0123456789abcdef/snapshots")).unwrap();
        let error = replica.restored(Goal::Newest).await.unwrap_err();
        assert!(error.to_string().contains("Litestream 0.3"), "{error}");
    });
}

#[test]
fn a_log_index_is_found_before_and_after_the_numbering_changes() {
    run(async {
        let mut replica = replica_of(1).await;
        let (pages, writer) = (replica.database.clone(), &mut replica.writer);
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
        for (index, txid) in [(2, 2), (3, 2), (4, 4), (7, 6), (8, 14), (9, 14), (10, 16)] {
            let goal = Goal::at_log_index(&*replica.store, index).await.unwrap();
            let plan = Plan::find(&replica.store, goal).await.unwrap();
            assert_eq!(plan.txid, Txid(txid), "entry {index}");
        }
    });
}

#[test]
fn uncompacted_changes_are_kept_until_a_snapshot_predates_the_window() {
    run(async {
        let replica = replica_of(20).await;
        replica.snapshot().await;
        let levels = Levels {
            keep: Duration::from_secs(600),
            ..Levels::default()
        };
        let expired = expire(&*replica.store, &levels, 20 * MINUTE_MS).await;
        assert_eq!(expired.unwrap(), 0);
        assert_eq!(replica.restored(just_after(12)).await.unwrap().0, Txid(12));
        let expired = expire(&*replica.store, &levels, 31 * MINUTE_MS).await;
        assert_eq!(expired.unwrap(), 19);
    });
}
