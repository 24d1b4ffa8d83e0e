//! `sqlrep cluster`: runs a trial cluster on loopback, with each node as a child process of the
//! current executable.
//!
//! ```text
//!   start: choose ports ─► spawn the nodes ─► poll /readyz ─► elect node 1 ─► print the addresses
//!   Ctrl-C, SIGTERM: close each node's stdin ─► nodes shut down ─► remove the temporary directory
//! ```
//!
//! Each node shuts down when its standard input closes, so no node keeps running even if this
//! process is killed. A node that exits is reported but not restarted.

mod arguments;
mod banner;
mod children;
mod error;
mod mounts;
mod plan;

pub(crate) use arguments::ClusterArguments;

use crate::client::{Client, ClientAuth, ClientError};
use crate::exit::Exit;
use crate::output::terminal;
use banner::banner;
use children::Children;
use error::ClusterError;
use plan::{NodePorts, Plan};
use serde_json::json;
use sqlrep_server::Signals;
use std::path::Path;
use std::time::Duration;
use tempfile::TempDir;

/// Timeout for all nodes to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Interval between two readiness probes of a node.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Number of attempts to make the first node the leader, and the interval between them.
const TRANSFER_ATTEMPTS: u32 = 10;
const TRANSFER_INTERVAL: Duration = Duration::from_millis(200);

/// Runs a cluster until this process receives SIGINT or SIGTERM, or until all nodes have exited.
pub(crate) fn run(arguments: &ClusterArguments) -> Exit {
    match run_cluster(arguments) {
        Ok(()) => Exit::Ok,
        Err(error) => {
            terminal::error(&error);
            error.exit()
        }
    }
}

fn run_cluster(arguments: &ClusterArguments) -> Result<(), ClusterError> {
    let temporary = match &arguments.data_dir {
        Some(_) => None,
        None => Some(create_temporary_directory()?),
    };
    let persistent = arguments.data_dir.as_deref();
    let directory = temporary.as_ref().map(TempDir::path).or(persistent);
    let directory = directory.expect("a temporary directory exists unless --data-dir is set");
    let (plan, _port_locks) = Plan::open(
        directory,
        arguments.nodes,
        arguments.port,
        persistent.is_some(),
    )?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .map_err(ClusterError::Start)?;
    let result = runtime.block_on(serve(arguments, &plan, directory));
    if let Some(Err(error)) = temporary.map(TempDir::close) {
        terminal::note(&format!(
            "warning: failed to remove the temporary directory: {error}\n"
        ));
    }
    result
}

fn create_temporary_directory() -> Result<TempDir, ClusterError> {
    let created = tempfile::Builder::new().prefix("sqlrep-").tempdir();
    created.map_err(|source| ClusterError::Directory {
        directory: std::env::temp_dir(),
        source,
    })
}

async fn serve(
    arguments: &ClusterArguments,
    plan: &Plan,
    directory: &Path,
) -> Result<(), ClusterError> {
    let mut signals = Signals::listen().map_err(ClusterError::Start)?;
    let program = std::env::current_exe().map_err(ClusterError::Start)?;
    let has_mounts = mounts::are_possible(directory, arguments);
    let has_mounts = has_mounts.map_err(|source| ClusterError::Directory {
        directory: directory.to_owned(),
        source,
    })?;
    let mut children = Children::default();
    for node in &plan.nodes {
        let mut command = plan.command(node, directory, arguments);
        if has_mounts {
            command = command.args(mounts::flags(directory, node.id));
        }
        children
            .start(node.id, directory, command.build(&program))
            .map_err(ClusterError::Start)?;
    }
    let banner = banner(plan, directory, arguments.data_dir.is_some(), has_mounts);
    let result = tokio::select! {
        () = signals.stop() => Ok(()),
        result = supervise(plan, &banner, &mut children) => result,
    };
    let exits = children.stop().await;
    result?;
    // The first node that failed to shut down gracefully determines the exit code.
    match exits.into_iter().find(|exit| !exit.is_graceful()) {
        Some(exit) => Err(ClusterError::NodeExited(exit)),
        None => Ok(()),
    }
}

/// Prints the addresses once the nodes are ready, then reports each node that exits. Returns when
/// startup fails or no node is left.
async fn supervise(plan: &Plan, banner: &str, children: &mut Children) -> Result<(), ClusterError> {
    let ready = tokio::time::timeout(READY_TIMEOUT, async {
        wait_until_ready(plan).await;
        elect(plan.nodes[0]).await;
        wait_until_ready(plan).await;
    });
    tokio::select! {
        ready = ready => ready.map_err(|_| ClusterError::ReadyTimeout)?,
        Some(exit) = children.next_exit() => return Err(ClusterError::NodeExited(exit)),
    }
    terminal::out(banner).map_err(ClusterError::Start)?;
    let mut last = None;
    while let Some(exit) = children.next_exit().await {
        terminal::error(format!(
            "{exit}; any remaining nodes keep running at their own addresses and mounts. To get all \
             nodes back, stop this command and run it again"
        ));
        last = Some(exit);
    }
    match last {
        Some(exit) => Err(ClusterError::NodeExited(exit)),
        None => Ok(()),
    }
}

async fn wait_until_ready(plan: &Plan) {
    for node in &plan.nodes {
        while !is_ready(node).await {
            tokio::time::sleep(READY_POLL_INTERVAL).await;
        }
    }
}

async fn is_ready(node: &NodePorts) -> bool {
    let http = node.http();
    let probe = tokio::task::spawn_blocking(move || sqlrep_launcher::is_ready(&http, "/readyz"));
    probe.await.unwrap_or(false)
}

/// Returns whether `node` is the leader, and otherwise requests that it become the leader.
fn claim_leadership(node: &NodePorts) -> Result<bool, ClientError> {
    let target = node.http().parse().expect("a loopback address is valid");
    let client = Client::with_auth(target, ClientAuth::default()).quick();
    let is_leader = client.json("/status")?["store"]["raft"]["state"] == "Leader";
    if !is_leader {
        client.send_command("POST", "/leader", &json!({ "id": node.id.to_string() }))?;
    }
    Ok(is_leader)
}

/// Makes `node` the leader, so that instructions can say which process to kill. A leader priority
/// would take 10 s, and would undo the user's own transfers.
async fn elect(node: NodePorts) {
    let mut cause = "the leadership keeps moving".to_owned();
    for _ in 0..TRANSFER_ATTEMPTS {
        match tokio::task::spawn_blocking(move || claim_leadership(&node)).await {
            Ok(Ok(true)) => return,
            Ok(Ok(false)) => {}
            Ok(Err(error)) => cause = error.to_string(),
            Err(error) => cause = error.to_string(),
        }
        tokio::time::sleep(TRANSFER_INTERVAL).await;
    }
    let id = node.id;
    terminal::note(&format!(
        "warning: failed to make node {id} the leader: {cause}\n"
    ));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn banner_lists_every_node_and_a_sample_request() {
        let directory = tempfile::tempdir().unwrap();
        let (plan, _port_locks) = Plan::open(directory.path(), 3, 0, false).unwrap();
        let text = banner(&plan, directory.path(), false, true);
        for node in &plan.nodes {
            assert!(text.contains(&format!("http://{}", node.http())), "{text}");
        }
        assert!(text.contains("curl -s http://127.0.0.1:"), "{text}");
        // The tour kills the first node.
        let console = format!("Web console: http://{}/console/\n", plan.nodes[1].http());
        assert!(text.contains(&console), "{text}");
        assert!(text.contains("removed on exit"), "{text}");
    }
}
