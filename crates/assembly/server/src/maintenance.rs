//! Scheduled VACUUM and `PRAGMA optimize`. Each run is reported in the log, the status and the
//! metrics.

use crate::options::{Seed, ServerOptions};
use sqlrep_core::DatabaseId;
use sqlrep_node::Node;
use sqlrep_service::catalog::{DEFAULT_DATABASE, DatabaseError, DatabaseInfo, NamedDatabase};
use sqlrep_service::{Database, QueryOptions, Role, Task, TaskOutcome, WriteOptions};
use sqlrep_sql::{Outcome, Request, Value};
use std::collections::BTreeMap;
use std::time::Duration;

/// Timeout for `PRAGMA optimize`. No client waits for it, and it may be queued after a VACUUM.
const OPTIMIZE_WAIT_MAX: Duration = Duration::from_secs(600);

/// Lists the configured tasks in the node's status, so that their metrics exist before their first
/// run.
pub(crate) fn register_tasks(node: &Node, options: &ServerOptions) {
    let restores = matches!(options.seed, Some(Seed::AutoRestore(_)));
    for (task, is_configured) in [
        (Task::Backup, options.auto_backup.is_some()),
        (Task::Restore, restores),
        (Task::Vacuum, options.vacuum_interval.is_some()),
        (Task::Optimize, options.optimize_interval.is_some()),
    ] {
        if is_configured {
            node.report_task(task, TaskOutcome::Idle);
        }
    }
}

/// Runs VACUUM and `PRAGMA optimize` at their intervals. Returns only if neither is configured.
pub(crate) async fn run(node: &Node, options: &ServerOptions) {
    tokio::join!(
        repeat(node, Job::Vacuum, options.vacuum_interval),
        repeat(node, Job::Optimize, options.optimize_interval),
    );
}

#[derive(Clone, Copy)]
enum Job {
    Vacuum,
    Optimize,
}

impl Job {
    async fn run_on(self, database: &dyn NamedDatabase) -> Result<(), String> {
        match self {
            Self::Vacuum => database.vacuum().await.map_err(|error| error.to_string()),
            Self::Optimize => optimize(database).await,
        }
    }
}

/// The checksum at which each named database needs no further run of a job.
type Visited = BTreeMap<DatabaseId, u64>;

/// Runs `job` once per interval while this node is the leader.
async fn repeat(node: &Node, job: Job, interval: Option<Duration>) {
    let Some(interval) = interval else { return };
    let (task, statement) = match job {
        Job::Vacuum => (Task::Vacuum, "VACUUM"),
        Job::Optimize => (Task::Optimize, "PRAGMA optimize"),
    };
    let mut visited = Visited::new();
    loop {
        tokio::time::sleep(interval).await;
        if node.admin().role() != Role::Leader {
            node.report_task(task, TaskOutcome::Idle);
            continue;
        }
        // As in rqlite, the default database is visited even if it hasn't changed.
        let default = match node.catalog().open(DEFAULT_DATABASE).await {
            Ok(database) => job.run_on(&*database).await,
            Err(error) => Err(error.to_string()),
        };
        let outcome = match default.and(run_on_named(node, job, &mut visited).await) {
            Ok(()) => {
                tracing::debug!("automatic {statement} completed");
                TaskOutcome::Succeeded
            }
            Err(error) => {
                tracing::warn!(%error, "automatic {statement} failed");
                TaskOutcome::Failed(error)
            }
        };
        node.report_task(task, outcome);
    }
}

/// Runs `job` on each named database that has changed since its last run, so that an idle one
/// causes no writes or uploads. Continues after a failure, and returns the first one.
async fn run_on_named(node: &Node, job: Job, visited: &mut Visited) -> Result<(), String> {
    let admin = node.admin();
    let Some(catalog) = admin.catalog().filter(|it| it.is_enabled_here()) else {
        return Ok(());
    };
    let rows = catalog.list().await.map_err(|error| error.to_string())?;
    let has_data = |row: &DatabaseInfo| row.deleted_ms.is_none() && row.bytes > 0;
    let (before, mut result) = (std::mem::take(visited), Ok(()));
    for row in rows.into_iter().filter(has_data) {
        if before.get(&row.id) == Some(&row.checksum) {
            visited.insert(row.id, row.checksum);
        } else if row.id != DatabaseId::DEFAULT && admin.role() == Role::Leader {
            let run = async {
                let database = catalog.open(&row.name).await?;
                let ran = job.run_on(&*database).await;
                // A write can follow the job at once, and must not count as visited.
                let settled = match job {
                    // This run's own change causes one more, which has nothing to write.
                    Job::Optimize => Some(row.checksum),
                    // Every VACUUM changes the checksum.
                    Job::Vacuum => {
                        let after = catalog.describe(&row.name).await?.checksum;
                        (!has_free_pages(&*database).await?).then_some(after)
                    }
                };
                Ok((ran, settled))
            };
            let error = match run.await {
                Ok((Ok(()), settled)) => {
                    visited.extend(settled.map(|checksum| (row.id, checksum)));
                    continue;
                }
                Err(DatabaseError::NotFound | DatabaseError::Reserved) => continue,
                Err(error) => error.to_string(),
                Ok((Err(error), _)) => error,
            };
            result = result.and(Err(format!("database {:?}: {error}", row.name)));
        }
    }
    result
}

async fn has_free_pages(database: &dyn Database) -> Result<bool, DatabaseError> {
    let request = Request::query("PRAGMA freelist_count");
    let response = database
        .query(request, QueryOptions::linearizable())
        .await?;
    let outcomes = &response.reply.outcomes[..];
    Ok(!matches!(outcomes, [Outcome::Rows(rows)] if rows.values == [[Value::Integer(0)]]))
}

async fn optimize(database: &dyn Database) -> Result<(), String> {
    let options = WriteOptions {
        wait_max: Some(OPTIMIZE_WAIT_MAX),
        ..WriteOptions::default()
    };
    let request = Request::execute("PRAGMA optimize");
    let response = database.execute(request, options).await;
    let mut reply = response.map_err(|error| error.to_string())?.reply;
    match reply.outcomes.pop() {
        Some(Outcome::Failed(error)) => Err(error.client_message().into_owned()),
        _ => Ok(()),
    }
}
