//! Tests that replication outlasts transient faults, and that single runs maintain their backup.

use super::*;
use crate::faulty_store::{Call, Fault, faulty};
use sqlrep_backup::{BackupError, ReplicateControl, ReplicateStatus, replicate_with};
use tokio::time::timeout;

fn options(once: bool, levels: Levels) -> ReplicateOptions {
    ReplicateOptions {
        interval: Duration::from_millis(1),
        levels,
        once,
        log_bytes_max: 1 << 30,
    }
}

pub(super) type Status = watch::Receiver<ReplicateStatus>;

async fn until_status(status: &mut Status, condition: impl FnMut(&ReplicateStatus) -> bool) {
    let reached = timeout(Duration::from_secs(60), status.wait_for(condition)).await;
    reached.unwrap().unwrap();
}

impl Fixture {
    /// Waits until `condition` holds, and meanwhile keeps an idle replication awake.
    pub(super) async fn until_awake(&self, condition: impl Fn() -> bool) {
        let reached = async {
            while !condition() {
                // An event for the directory itself wakes all of its databases.
                let directory = self.directory.path();
                let permissions = directory.metadata().unwrap().permissions();
                fs::set_permissions(directory, permissions).unwrap();
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(Duration::from_secs(60), reached).await.unwrap();
    }

    /// Replicates the database at `path` while `scenario` runs, and then until it is stored.
    pub(super) async fn replicate_while(
        &self,
        path: &Path,
        control: ReplicateControl,
        scenario: impl AsyncFnOnce(&mut Status),
    ) {
        let (stop, stopped) = watch::channel(false);
        let mut status = control.status.subscribe();
        let (store, settings) = (self.store.clone(), options(false, Levels::default()));
        let replicating = async {
            let done = replicate_with(path, store, settings, control, Env::real(), stopped);
            done.await.unwrap();
        };
        let driving = async {
            scenario(&mut status).await;
            until_status(&mut status, |status| status.txid > Txid(0)).await;
            stop.send_replace(true);
        };
        tokio::join!(replicating, driving);
    }

    pub(super) async fn run_once(
        &self,
        levels: Levels,
        control: ReplicateControl,
    ) -> Result<(), BackupError> {
        let (_stop, stopped) = watch::channel(false);
        let (path, store, settings) = (self.database(), self.store.clone(), options(true, levels));
        replicate_with(&path, store, settings, control, Env::real(), stopped).await
    }

    /// Replicates through a store with faults, and checks that the backup is complete.
    async fn assert_outlasts(mut self, decide: impl FnMut(Call) -> Option<Fault> + Send + 'static) {
        self.store = faulty(&self.store, decide);
        let failed = async |status: &mut Status| until_status(status, |now| now.errors > 0).await;
        self.replicate_while(&self.database(), ReplicateControl::default(), failed)
            .await;
        assert_same_pages(&self.restored().await, &self.whole(), 4096);
    }
}

#[tokio::test]
async fn a_destination_that_is_unavailable_at_the_start_is_retried() {
    for failing in [Call::Note, Call::List] {
        let mut faults = vec![Fault::Outage; 2];
        let decide = move |call| (call == failing).then(|| faults.pop())?;
        Fixture::new(4096).assert_outlasts(decide).await;
    }
}

#[tokio::test]
async fn a_conflict_without_a_file_is_retried() {
    let mut conflict = Some(Fault::Conflict);
    let decide = move |call| conflict.take_if(|_| matches!(call, Call::Put(_)));
    Fixture::new(4096).assert_outlasts(decide).await;
}

/// An object store rejects the second upload of a large file before it has read the file.
#[tokio::test]
async fn a_large_upload_is_recognized_after_a_lost_response() {
    let fixture = Fixture::new(4096);
    let insert = "INSERT INTO t VALUES (1, randomblob(7000000))";
    fixture.application.execute_batch(insert).unwrap();
    let mut faults = [Fault::LostResponse, Fault::Conflict].into_iter();
    let decide = move |call| matches!(call, Call::Put(_)).then(|| faults.next())?;
    fixture.assert_outlasts(decide).await;
}

#[tokio::test]
async fn an_upload_that_cannot_be_compared_is_retried() {
    let (mut lost, mut outage) = (Some(Fault::LostResponse), Some(Fault::Outage));
    let decide = move |call| match call {
        Call::Put(_) => lost.take(),
        Call::Read(_) => outage.take(),
        _ => None,
    };
    Fixture::new(4096).assert_outlasts(decide).await;
}

#[tokio::test]
async fn a_database_that_is_locked_at_the_start_is_retried() {
    let fixture = Fixture::new(4096);
    let begin = "PRAGMA journal_mode = delete; BEGIN IMMEDIATE; INSERT INTO t VALUES (1, 1)";
    fixture.application.execute_batch(begin).unwrap();
    let migrate = async |status: &mut Status| {
        until_status(status, |status| status.errors > 0).await;
        fixture.application.execute_batch("COMMIT").unwrap();
    };
    let (path, control) = (fixture.database(), ReplicateControl::default());
    fixture.replicate_while(&path, control, migrate).await;
    assert_same_pages(&fixture.restored().await, &fixture.whole(), 4096);
}

#[tokio::test]
async fn a_file_that_is_no_database_is_retried_only_on_request() {
    let fixture = Fixture::new(4096);
    let path = fixture.directory.path().join("notes.txt");
    fs::write(&path, "not a database ".repeat(100)).unwrap();
    let (store, settings) = (fixture.store.clone(), options(false, Levels::default()));
    let (_stop, stopped) = watch::channel(false);
    let error = replicate(&path, store, settings, Env::real(), stopped).await;
    let error = error.unwrap_err().to_string();
    assert!(error.contains("file is not a database"), "{error}");

    let mut control = ReplicateControl::default();
    control.keep_trying = true;
    let replace = async |status: &mut Status| {
        until_status(status, |status| status.failing.is_some()).await;
        fs::write(&path, fixture.whole()).unwrap();
    };
    fixture.replicate_while(&path, control, replace).await;
    assert_same_pages(&fixture.restored().await, &fixture.whole(), 4096);
}

#[tokio::test]
async fn a_lease_that_cannot_be_released_does_not_fail_the_run() {
    let mut fixture = Fixture::new(4096);
    let (store, mut has_uploaded) = (fixture.store.clone(), false);
    fixture.store = faulty(&store, move |call| {
        has_uploaded |= matches!(call, Call::Put(_));
        (has_uploaded && matches!(call, Call::Note | Call::SetNote)).then_some(Fault::Outage)
    });
    fixture.replicate_once().await;
    assert!(store.note("lock.json").await.unwrap().is_some());
}

/// Without a notification, the commit would be stored only after an idle timeout of 10 s.
#[cfg(unix)]
#[tokio::test]
async fn a_database_behind_a_symbolic_link_is_watched() {
    let (fixture, links) = (Fixture::new(4096), TempDir::new().unwrap());
    let link = links.path().join("link.db");
    std::os::unix::fs::symlink(fixture.database(), &link).unwrap();
    let write = async |status: &mut Status| {
        until_status(status, |status| status.txid > Txid(0)).await;
        // Wait until the replicator has stopped polling.
        let quiet = Duration::from_millis(300);
        while timeout(quiet, status.changed()).await.is_ok() {}
        let insert = "INSERT INTO t VALUES (1, 1)";
        fixture.application.execute_batch(insert).unwrap();
        let stored = until_status(status, |status| status.txid > Txid(2));
        timeout(Duration::from_secs(8), stored).await.unwrap();
    };
    let control = ReplicateControl::default();
    fixture.replicate_while(&link, control, write).await;
}

/// The WAL is truncated between the runs, so each of them must upload the whole database.
#[tokio::test]
async fn single_runs_keep_one_copy_to_restore_and_enforce_retention() {
    let fixture = Fixture::new(4096);
    let insert = "INSERT INTO t (x) VALUES (randomblob(100000))";
    let levels = Levels {
        keep: Duration::ZERO,
        keep_changes: Duration::ZERO,
        ..Levels::default()
    };
    for _ in 0..6 {
        fixture.application.execute_batch(insert).unwrap();
        let whole = fixture.whole();
        let control = ReplicateControl::default();
        fixture.run_once(levels.clone(), control).await.unwrap();
        let plan = Plan::find(&fixture.store, Goal::Newest).await.unwrap();
        let read: u64 = plan.files.iter().map(|file| file.bytes).sum();
        assert!(read < whole.len() as u64 * 11 / 10, "{plan:?}");
        assert_same_pages(&fixture.restored().await, &whole, 4096);
        let snapshots = fixture.store.list(Level::SNAPSHOTS).await.unwrap();
        assert!(snapshots.len() <= 2, "{snapshots:?}");
    }
}

#[tokio::test]
async fn a_single_run_stores_a_snapshot_that_is_due_or_forced() {
    let fixture = Fixture::new(4096);
    let no_checkpoints = "PRAGMA wal_autocheckpoint = 0";
    fixture.application.execute_batch(no_checkpoints).unwrap();
    let (never, always) = (Duration::MAX, Duration::ZERO);
    let runs = [
        (never, false, 1),
        (never, false, 1),
        (never, true, 2),
        (always, false, 3),
    ];
    for (snapshot, is_forced, expected) in runs {
        let insert = "INSERT INTO t (x) VALUES (1)";
        fixture.application.execute_batch(insert).unwrap();
        let mut control = ReplicateControl::default();
        control.force_snapshot = is_forced;
        let levels = Levels {
            snapshot,
            ..Levels::default()
        };
        fixture.run_once(levels, control).await.unwrap();
        let snapshots = fixture.store.list(Level::SNAPSHOTS).await.unwrap();
        assert_eq!(snapshots.len(), expected);
    }
    assert_same_pages(&fixture.restored().await, &fixture.whole(), 4096);
}

/// The upload of transaction 3 fails and is abandoned, because the WAL has grown. It arrives just
/// before the next upload, which is a snapshot if the WAL was truncated in the meantime.
#[tokio::test]
async fn an_abandoned_upload_that_arrives_late_does_no_harm() {
    for is_truncated in [false, true] {
        let mut fixture = Fixture::new(4096);
        let prepare = "PRAGMA wal_autocheckpoint = 0";
        fixture.application.execute_batch(prepare).unwrap();
        fixture.replicate_once().await;
        let insert = "INSERT INTO t VALUES (1, 1)";
        fixture.application.execute_batch(insert).unwrap();

        let application = Connection::open(fixture.database()).unwrap();
        let level = fixture.directory.path().join("replica/ltx/0");
        let in_transit = fixture.directory.path().join("in-transit");
        let (mut step, mut late) = (0, PathBuf::new());
        fixture.store = faulty(&fixture.store, move |call| {
            match (step, call) {
                (0, Call::Put(file)) => {
                    late = level.join(file.name());
                    let grow = "INSERT INTO t VALUES (2, randomblob(2000000))";
                    application.execute_batch(grow).unwrap();
                }
                (1, Call::List) => {
                    fs::rename(&late, &in_transit).unwrap();
                    if is_truncated {
                        let truncate = "PRAGMA wal_checkpoint(TRUNCATE)";
                        application.execute_batch(truncate).unwrap();
                    }
                }
                (2, Call::Put(_)) => fs::rename(&in_transit, &late).unwrap(),
                _ => return None,
            }
            step += 1;
            (step == 1).then_some(Fault::LostResponse)
        });
        fixture.replicate_once().await;

        let snapshots = fixture.store.list(Level::SNAPSHOTS).await.unwrap();
        let newest = snapshots.last().unwrap().id.max;
        assert_eq!(newest, Txid(if is_truncated { 4 } else { 1 }));
        assert_same_pages(&fixture.restored().await, &fixture.whole(), 4096);
    }
}
