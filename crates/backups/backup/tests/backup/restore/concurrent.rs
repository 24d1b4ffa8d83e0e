//! Restores and snapshots while the backup is maintained or its destination fails.

use super::*;
use crate::faulty_store::{Call, Fault, faulty};
use sqlrep_backup::{Compactor, Job, read_back, restore_goal};
use std::sync::mpsc;
use tokio::runtime::Builder;

/// Plans a restore of `goal` at transaction 4. Then the writer continues to transaction 6, and
/// compacts and deletes level 0, optionally after a new snapshot.
async fn restore_late(goal: Goal, has_new_snapshot: bool) -> Result<Txid, BackupError> {
    let mut backup = TestBackup::new().await;
    backup.change(4, &[(1, 1)]).await;
    backup.snapshot().await;
    for seed in 2..=4 {
        backup.change(4, &[(u32::from(seed), seed)]).await;
    }
    let plan = Plan::find(&backup.store, goal).await.unwrap();
    backup.change(3, &[(2, 5)]).await;
    if has_new_snapshot {
        backup.snapshot().await;
    }
    backup.change(5, &[(5, 6)]).await;
    compact(&backup.store, Level(1)).await.unwrap();
    for file in &plan.files[2..] {
        backup.store.delete(file.id).await.unwrap();
    }
    let (base, mut base_reads) = (plan.files[0].id, 0);
    let store = faulty(&backup.store, move |call| {
        base_reads += usize::from(call == Call::Read(base));
        (base_reads > 1).then_some(Fault::Outage)
    });
    let to = backup.directory.path().join("restored.db");
    let restored = restore_goal(store, plan, goal, to).await?;
    let expected = &backup.states[usize::try_from(restored.txid.0).unwrap()];
    assert_eq!(&fs::read(restored.path()).unwrap(), expected);
    Ok(restored.txid)
}

#[tokio::test]
async fn a_restore_continues_after_its_files_were_compacted() {
    for has_new_snapshot in [false, true] {
        let restored = restore_late(Goal::Newest, has_new_snapshot).await;
        assert_eq!(restored.unwrap(), Txid(6));
    }
}

#[tokio::test]
async fn a_late_restore_never_passes_the_requested_transaction() {
    let error = restore_late(Goal::Txid(Txid(4)), false).await.unwrap_err();
    assert!(error.to_string().contains("transaction"), "{error}");
}

#[tokio::test]
async fn a_failed_snapshot_is_due_again_until_one_is_stored() {
    let mut backup = TestBackup::new().await;
    backup.change(2, &[]).await;
    let levels = Levels {
        merge: Vec::new(),
        ..Levels::default()
    };
    let mut compactor = Compactor::new(backup.store.clone(), levels);
    let mut due = Vec::new();
    for second in 100_000..100_100 {
        while compactor.is_busy() {
            tokio::task::yield_now().await;
        }
        if compactor.is_time_for_snapshot(Txid(1), second * 1000).await {
            due.push(second);
            if due.len() == 3 {
                backup.snapshot().await;
            }
        }
    }
    assert_eq!(due, [100_000, 100_006, 100_017]);
}

#[tokio::test]
async fn the_result_of_each_job_is_reported() {
    let mut backup = TestBackup::new().await;
    backup.change(2, &[]).await;
    backup.snapshot().await;
    backup.change(2, &[(1, 1)]).await;
    let mut outage = Some(Fault::Outage);
    let decide = move |call| outage.take_if(|_| matches!(call, Call::Put(_)));
    let levels = Levels {
        snapshot: Duration::MAX,
        ..Levels::default()
    };
    let (report, reports) = mpsc::channel();
    let mut compactor = Compactor::new(faulty(&backup.store, decide), levels)
        .with_observer(move |job, error| report.send((job, error.is_some())).unwrap());
    let place = backup.store.name();
    compactor.begin_snapshot(async { Err(BackupError::Empty { place }) });
    for now_ms in [1_000, 30_000, 60_000, 60_000] {
        while compactor.is_busy() {
            tokio::task::yield_now().await;
        }
        assert!(!compactor.is_time_for_snapshot(Txid(2), now_ms).await);
    }
    let expected = [
        (Job::Snapshot, true),
        (Job::Compaction, true),
        (Job::Retention, false),
        (Job::Compaction, false),
        (Job::Retention, false),
    ];
    assert_eq!(reports.try_iter().collect::<Vec<_>>(), expected);
}

/// The next snapshot is always due when one has ended, as with a large database and a slow link.
#[test]
fn files_are_compacted_and_expire_although_snapshots_take_their_whole_interval() {
    run(async {
        let mut backup = TestBackup::new().await;
        let levels = Levels {
            snapshot: Duration::from_secs(60),
            keep: Duration::from_secs(180),
            ..Levels::default()
        };
        let mut compactor = Compactor::new(backup.store.clone(), levels);
        let mut snapshots = 0;
        for minute in 1..=20_u8 {
            backup.change(1, &[(1, minute)]).await;
            let now_ms = i64::from(minute) * MINUTE_MS;
            if compactor
                .is_time_for_snapshot(Txid(minute.into()), now_ms)
                .await
            {
                backup.snapshot().await;
                snapshots += 1;
            }
            while compactor.is_busy() {
                tokio::task::yield_now().await;
            }
        }
        let count = async |level| backup.store.list(level).await.unwrap().len();
        assert!(snapshots >= 10, "{snapshots} snapshots were stored");
        assert!(count(Level::SNAPSHOTS).await <= 4, "no snapshot expired");
        assert!(count(Level(1)).await > 0, "nothing was compacted");
        assert_eq!(
            backup.restored(Goal::Txid(Txid(20))).await.unwrap().1,
            backup.states[20]
        );
    });
}

/// Reports whether its owner was dropped by a panic.
struct PanicReport(mpsc::Sender<bool>);

impl Drop for PanicReport {
    fn drop(&mut self) {
        self.0.send(std::thread::panicking()).unwrap();
    }
}

#[test]
fn a_verification_that_outlives_its_runtime_does_not_panic() {
    const FIRST_PAUSE: u32 = 256;
    let (report, has_panicked) = mpsc::channel();
    let (resume, resumed) = mpsc::channel();
    let (reach, mut reached) = tokio::sync::mpsc::channel(1);
    let report = PanicReport(report);
    let visit = move |page, _: &[u8]| {
        let _owned = &report;
        if page == FIRST_PAUSE {
            reach.try_send(()).unwrap();
            resumed.recv().unwrap()
        }
    };
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let _backup = runtime.block_on(async {
        let mut backup = TestBackup::new().await;
        backup.change(2 * FIRST_PAUSE, &[]).await;
        let (store, clock) = (backup.store.clone(), Env::real().clock);
        let plan = Plan::find(&store, Goal::Newest).await.unwrap();
        tokio::spawn(read_back(store, plan, clock, visit));
        reached.recv().await.unwrap();
        backup
    });
    runtime.shutdown_background();
    resume.send(()).unwrap();
    assert_eq!(has_panicked.recv(), Ok(false));
}
