//! Scheduled VACUUM and `PRAGMA optimize`. Each run is reported in the log, the status and the
//! metrics.

use crate::options::{Seed, ServerOptions};
use sqlrep_node::Node;
use sqlrep_service::{Role, Task, TaskOutcome, WriteOptions};
use sqlrep_sql::{Outcome, Request};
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
    let vacuum = async || node.vacuum().await.map_err(|error| error.to_string());
    let optimize = async || optimize(node).await;
    let (vacuum_interval, optimize_interval) = (options.vacuum_interval, options.optimize_interval);
    tokio::join!(
        repeat(node, Task::Vacuum, "VACUUM", vacuum_interval, vacuum),
        repeat(
            node,
            Task::Optimize,
            "PRAGMA optimize",
            optimize_interval,
            optimize
        ),
    );
}

/// Runs `work` once per interval while this node is the leader.
async fn repeat(
    node: &Node,
    task: Task,
    statement: &str,
    interval: Option<Duration>,
    work: impl AsyncFn() -> Result<(), String>,
) {
    let Some(interval) = interval else { return };
    loop {
        tokio::time::sleep(interval).await;
        if node.admin().role() != Role::Leader {
            node.report_task(task, TaskOutcome::Idle);
            continue;
        }
        let outcome = match work().await {
            Ok(()) => {
                tracing::info!("automatic {statement} completed");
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

async fn optimize(node: &Node) -> Result<(), String> {
    let options = WriteOptions {
        wait_max: Some(OPTIMIZE_WAIT_MAX),
        key: None,
    };
    let (database, request) = (node.database(), Request::execute("PRAGMA optimize"));
    let response = database.execute(request, options).await;
    let mut reply = response.map_err(|error| error.to_string())?.reply;
    match reply.outcomes.pop() {
        Some(Outcome::Failed(error)) => Err(error.client_message().into_owned()),
        _ => Ok(()),
    }
}
