//! Backups whose writer had a wrong clock for some time.

use super::*;
use sqlrep_backup::Compactor;

/// Stores one transaction at each time, each with a new writer.
async fn write_at(backup: &mut TestBackup, minutes: &[i64]) {
    backup.database = Pages::from([(1, vec![1; BYTES])]);
    for minute in minutes {
        backup.writer = Writer::open(backup.store.clone()).await.unwrap();
        let pages = source(1, &backup.database);
        let put = backup
            .writer
            .put(pages, minute * MINUTE_MS, Origin::default());
        put.await.unwrap();
    }
}

async fn txid_at(backup: &TestBackup, minute: i64) -> Result<u64, String> {
    let restored = backup.restored(Goal::Before(minute * MINUTE_MS + 1)).await;
    restored
        .map(|(txid, _)| txid.0)
        .map_err(|error| error.to_string())
}

async fn expire_at(backup: &TestBackup, minute: i64) {
    let levels = Levels {
        keep: Duration::from_secs(3600),
        ..Levels::default()
    };
    expire(&*backup.store, &levels, minute * MINUTE_MS)
        .await
        .unwrap();
}

#[tokio::test]
async fn a_time_that_occurred_twice_is_rejected_with_both_transactions() {
    let mut backup = TestBackup::new().await;
    write_at(&mut backup, &[10]).await;
    backup.snapshot().await;
    write_at(&mut backup, &[130, 12, 13]).await;
    compact(&backup.store, Level(1)).await.unwrap();
    write_at(&mut backup, &[14, 140, 150]).await;
    // The second pass has lost the file with the wrong time.
    for now in [0, 150] {
        expire_at(&backup, now).await;
        let error = txid_at(&backup, 13).await.unwrap_err();
        for part in [
            "clock",
            "--txid",
            &Txid(1).to_string(),
            &Txid(4).to_string(),
        ] {
            assert!(error.contains(part), "{error}");
        }
        for (minute, txid) in [(10, 1), (135, 5), (145, 6)] {
            assert_eq!(txid_at(&backup, minute).await, Ok(txid));
        }
    }
}

#[tokio::test]
async fn files_from_the_future_expire_and_leave_no_effect() {
    let mut backup = TestBackup::new().await;
    write_at(&mut backup, &[10, 9_000_000]).await;
    for minute in [12, 13, 100] {
        backup.snapshot().await;
        write_at(&mut backup, &[minute]).await;
    }
    write_at(&mut backup, &[101]).await;
    for _ in 0..2 {
        expire_at(&backup, 102).await;
    }
    let files = list_files(&*backup.store).await.unwrap();
    assert!(files.iter().all(|file| file.id.max > Txid(2)), "{files:?}");
    assert_eq!(txid_at(&backup, 100).await, Ok(5));
}

#[tokio::test]
async fn a_snapshot_from_a_slow_clock_expires_no_history() {
    let mut backup = TestBackup::new().await;
    for minute in [1000, 1001, 1, 1003] {
        write_at(&mut backup, &[minute]).await;
        backup.snapshot().await;
    }
    expire_at(&backup, 1004).await;
    assert_eq!(backup.store.list(Level::SNAPSHOTS).await.unwrap().len(), 4);
    assert!(txid_at(&backup, 1000).await.unwrap_err().contains("clock"));
}

#[tokio::test]
async fn snapshots_continue_after_the_clock_is_corrected() {
    let mut backup = TestBackup::new().await;
    write_at(&mut backup, &[9_000_000]).await;
    backup.snapshot().await;
    let new = || Compactor::new(backup.store.clone(), Levels::default());
    let mut running = new();
    assert!(
        !running
            .is_time_for_snapshot(Txid(1), 9_000_000 * MINUTE_MS)
            .await
    );
    assert!(!running.is_time_for_snapshot(Txid(2), MINUTE_MS).await);
    for mut compactor in [running, new()] {
        assert!(
            compactor
                .is_time_for_snapshot(Txid(2), 2000 * MINUTE_MS)
                .await
        );
    }
}

#[tokio::test]
async fn evidence_of_a_wrong_clock_produces_a_warning() {
    let mut backup = TestBackup::new().await;
    write_at(&mut backup, &[10, 130]).await;
    let store = backup.store.clone();
    let plan = Plan::find(&store, Goal::Before(11 * MINUTE_MS))
        .await
        .unwrap();
    let warning_at =
        async |minute: u64| plan.clock_warning(&*store, minute * 60_000).await.unwrap();
    assert!(warning_at(12).await.unwrap().contains("was ahead"));
    assert_eq!(warning_at(131).await, None);
    write_at(&mut backup, &[13]).await;
    assert!(warning_at(131).await.unwrap().contains("went back"));
}
