//! Tests that the optional limits and intervals of a replication take effect.

use super::faults::Status;
use super::*;
use crate::faulty_store::{Call, Fault, faulty};
use sqlrep_backup::{ReplicateControl, Tuning};
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicU32, Ordering};

fn tuned(change: impl FnOnce(&mut Tuning)) -> ReplicateControl {
    let mut control = ReplicateControl::default();
    change(&mut control.tuning);
    control
}

#[tokio::test]
async fn each_wal_limit_makes_a_short_wal_checkpoint() {
    for control in [
        tuned(|tuning| tuning.checkpoint_pages = Some(10)),
        tuned(|tuning| tuning.wal_pages_max = Some(10)),
        tuned(|tuning| tuning.checkpoint_interval = Some(Duration::from_millis(1))),
    ] {
        let fixture = Fixture::new(4096);
        let scenario = async |status: &mut Status| {
            fixture.until_awake(|| status.borrow().syncs > 0).await;
            let insert = "PRAGMA wal_autocheckpoint = 0; INSERT INTO t VALUES (1, zeroblob(90000))";
            fixture.application.execute_batch(insert).unwrap();
            let is_checkpointed = || fixture.database().metadata().unwrap().len() > 90_000;
            fixture.until_awake(is_checkpointed).await;
        };
        fixture
            .replicate_while(&fixture.database(), control, scenario)
            .await;
        assert_same_pages(&fixture.restored().await, &fixture.whole(), 4096);
    }
}

#[tokio::test]
async fn a_size_limit_splits_the_changes_into_files() {
    let fixture = Fixture::new(4096);
    let scenario = async |status: &mut Status| {
        fixture.until_awake(|| status.borrow().syncs > 0).await;
        for _ in 0..3 {
            let insert = "INSERT INTO t (x) VALUES (1)";
            fixture.application.execute_batch(insert).unwrap();
        }
    };
    let control = tuned(|tuning| tuning.upload_bytes_max = Some(1));
    fixture
        .replicate_while(&fixture.database(), control, scenario)
        .await;
    assert_eq!(fixture.store.list(Level::CHANGES).await.unwrap().len(), 4);
    assert_same_pages(&fixture.restored().await, &fixture.whole(), 4096);
}

#[tokio::test]
async fn the_shutdown_settings_determine_the_number_of_attempts() {
    for (timeout_ms, expected) in [(0, 1), (30, 4)] {
        let mut fixture = Fixture::new(4096);
        let attempts = Arc::new(AtomicU32::new(0));
        let counter = attempts.clone();
        fixture.store = faulty(&fixture.store, move |call| {
            let is_upload = matches!(call, Call::Put(_));
            counter.fetch_add(is_upload.into(), Ordering::Relaxed);
            is_upload.then_some(Fault::Outage)
        });
        let control = tuned(|tuning| {
            tuning.shutdown_timeout = Some(Duration::from_millis(timeout_ms));
            tuning.shutdown_interval = Some(Duration::from_millis(10));
        });
        assert!(fixture.run_once(Levels::default(), control).await.is_err());
        assert_eq!(attempts.load(Ordering::Relaxed), expected);
    }
}

/// The regular check doesn't read a file again if its size and time are unchanged.
#[tokio::test]
async fn validation_finds_and_repairs_silent_damage() {
    let fixture = Fixture::new(4096);
    let scenario = async |status: &mut Status| {
        fixture
            .until_awake(|| status.borrow().validations > 20 && status.borrow().syncs > 0)
            .await;
        let snapshot = fixture.store.list(Level::SNAPSHOTS).await.unwrap()[0];
        let level = fixture.directory.path().join("replica/ltx/9");
        let file = fs::File::options()
            .write(true)
            .open(level.join(snapshot.id.name()))
            .unwrap();
        let modified = file.metadata().unwrap().modified().unwrap();
        file.write_all_at(b"damage", snapshot.bytes - 6).unwrap();
        file.set_modified(modified).unwrap();
        let txid = status.borrow().txid;
        fixture.until_awake(|| status.borrow().txid > txid).await;
    };
    let control = tuned(|tuning| tuning.validation_interval = Some(Duration::from_millis(5)));
    fixture
        .replicate_while(&fixture.database(), control, scenario)
        .await;
    assert_same_pages(&fixture.restored().await, &fixture.whole(), 4096);
}
