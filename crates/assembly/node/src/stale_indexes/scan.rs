//! Checks the indexes of one database on a worker.

use sqlrep_alter::rebuild::Mismatch;
use sqlrep_engine::lazy_worker::LazyWorker;
use sqlrep_sql::Cancel;
use sqlrep_state_machine::Replica;
use sqlrep_vfs::{Connection, Kind};
use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;

/// Number of SQLite's steps after which a scan notices that it has been canceled.
const PROGRESS_INTERVAL_STEPS: i32 = 10_000;

/// The reason why a check has to be repeated. It is only logged.
pub(super) type Failure = Box<dyn Error + Send + Sync>;

/// Ends a scan when the node stops, and drops the future that waits for it.
struct CancelOnDrop(Cancel);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

/// Runs a blocking `job`.
pub(super) async fn run<T: Send + 'static, E: Into<Failure> + Send + 'static>(
    worker: &LazyWorker,
    job: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, Failure> {
    let result = worker.submit(job).await.ok_or("the worker has stopped")?;
    result.map_err(Into::into)
}

/// Checks `tables`, or all tables.
pub(super) async fn scan(
    worker: &LazyWorker,
    replica: Arc<Replica>,
    tables: Option<BTreeSet<String>>,
) -> Result<Vec<Mismatch>, Failure> {
    let guard = CancelOnDrop(Cancel::default());
    let cancel = guard.0.clone();
    run(worker, move || find(&replica, tables.as_ref(), cancel)).await
}

fn find(
    replica: &Replica,
    tables: Option<&BTreeSet<String>>,
    cancel: Cancel,
) -> Result<Vec<Mismatch>, Failure> {
    let mut reader = Connection::open(replica.store(), replica.env(), Kind::Reader)?;
    let sqlite = reader.sqlite_mut();
    replica.functions().install(sqlite)?;
    sqlite.progress_handler(PROGRESS_INTERVAL_STEPS, Some(move || cancel.is_cancelled()))?;
    // A constraint may need a function that only an application has.
    sqlite.pragma_update(None, "ignore_check_constraints", true)?;
    let is_selected = |table: &str| tables.is_none_or(|tables| tables.contains(table));
    Ok(sqlrep_alter::stale::find(sqlite, is_selected)?)
}
