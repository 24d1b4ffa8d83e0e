//! A node in this process: started, served over HTTP, stopped in order, and its end told by an exit code.
//!
//! ```text
//!   listen for clients ─► Node::start ─► HTTP ─► SIGTERM, Ctrl-C, end of standard input ─► Node::retire ─► HTTP drains ─► Node::stop
//!                                          └───► a failure ─► the process ends at once
//! ```
//!
//! Invariant: after a failure nothing is tidied up: what was written since can't be trusted, and a restart replays the
//! log as after a crash.

use super::arguments::{Mode, Profile};
use super::automatic::AutoBackup;
use super::settings::NodeSettings;
use super::telemetry::Telemetry;
use super::{dqlite, initial, ready, watchdog};
use crate::address::Address;
use crate::exit::Exit;
use crate::signals::Signals;
use crate::terminal;
use sqlrep_access::AccessError;
use sqlrep_env::Env;
use sqlrep_http_api::{Api, Server};
use sqlrep_node::{Failure, Node, NodeError, NodeOptions};
use sqlrep_service::Role;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Handle, Runtime};

/// How long requests may go on once the node is told to stop.
const DRAIN_MAX: Duration = Duration::from_secs(5);

/// How long the others may take to go on without this node.
const LEAVE_MAX: Duration = Duration::from_secs(10);

/// Why a node ended other than by being told to.
#[derive(Debug, thiserror::Error)]
pub(super) enum RunError {
    #[error("the machine refuses: {0}")]
    Machine(io::Error),
    #[error(
        "can't listen on {flag} {address}: {source}; stop what uses it, or name another address"
    )]
    Listen {
        flag: &'static str,
        address: String,
        source: io::Error,
    },
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error("{0}")]
    Door(String),
    #[error("--ready-fd can't be written: {0}")]
    Ready(io::Error),
    #[error(transparent)]
    Access(#[from] AccessError),
    #[error("{}", told(.0))]
    Failure(Failure),
}

fn told(failure: &Failure) -> String {
    match failure {
        Failure::Disk(what) => format!("the disk failed: {what}; this node ends"),
        Failure::Corrupt(what) => format!("corruption: {what}; this node ends"),
        Failure::Raft(what) => format!("Raft stopped: {what}; this node ends"),
        Failure::Settings(what) => format!("{what}; this node ends"),
        other => format!("this node ends: {other:?}"),
    }
}

impl RunError {
    fn exit(&self) -> Exit {
        match self {
            Self::Machine(_) => Exit::Failed,
            Self::Listen { .. } => Exit::AddressInUse,
            Self::Node(error) => refused(error),
            Self::Access(_) | Self::Door(_) | Self::Ready(_) => Exit::Usage,
            Self::Failure(Failure::Disk(_)) => Exit::Disk,
            Self::Failure(Failure::Corrupt(_)) => Exit::Corrupt,
            Self::Failure(Failure::Raft(_)) => Exit::Raft,
            Self::Failure(Failure::Settings(_)) => Exit::DirectoryRefused,
            Self::Failure(_) => Exit::Failed,
        }
    }
}

/// What it means that a node can't start.
fn refused(error: &NodeError) -> Exit {
    match error {
        NodeError::Refused { .. } | NodeError::Denied { .. } => Exit::DirectoryRefused,
        NodeError::Listen { .. } => Exit::AddressInUse,
        NodeError::Disk(error) if error.is_final() => Exit::Disk,
        NodeError::Disk(_) => Exit::DirectoryRefused,
        error if error.is_foreign() => Exit::DirectoryRefused,
        error if error.is_disk_failure() => Exit::Disk,
        NodeError::Database { .. } | NodeError::Log { .. } | NodeError::Identity { .. } => {
            Exit::Corrupt
        }
        NodeError::Member(_) => Exit::Raft,
        _ => Exit::Failed,
    }
}

/// What runs the tasks. Those of Raft and of the links to other members have one thread for themselves: the steps of a write
/// follow each other on it without waking another one, and no client's request holds up a heartbeat.
struct Runtimes {
    members: Runtime,
    /// A thread for each processor, and a spare one.
    clients: Runtime,
}

impl Runtimes {
    fn start() -> io::Result<Self> {
        let mut members = Builder::new_multi_thread();
        members.worker_threads(1).thread_name("raft");
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        Ok(Self {
            members: members.enable_all().build()?,
            clients: watchdog::start_client_runtime(processors)?,
        })
    }
}

/// Runs a node until it is told to stop or has to.
pub(super) fn run(settings: &NodeSettings) -> Exit {
    let runtimes = Runtimes::start().map_err(RunError::Machine);
    let done = runtimes.and_then(|Runtimes { members, clients }| {
        let done = members.block_on(Box::pin(serve(settings, clients.handle())));
        // A read of standard input may still block one of their threads.
        clients.shutdown_background();
        members.shutdown_background();
        done
    });
    match done {
        Ok(()) => Exit::Ok,
        Err(error) => {
            terminal::error(&error);
            error.exit()
        }
    }
}

/// Listens on the threads of clients.
async fn listen(
    clients: &Handle,
    flag: &'static str,
    address: &Address,
) -> Result<TcpListener, RunError> {
    let address = address.to_string();
    let bound = clients.spawn(TcpListener::bind(address.clone())).await;
    let bound = bound.expect("it doesn't panic, and its runtime ends later");
    bound.map_err(|source| RunError::Listen {
        flag,
        address,
        source,
    })
}

async fn serve(settings: &NodeSettings, clients: &Handle) -> Result<(), RunError> {
    let mut signals = Signals::listen().map_err(RunError::Machine)?;
    let listener = listen(clients, "--http-addr", &settings.http_address).await?;
    let for_dqlite = match &settings.dqlite {
        Some(port) => Some(listen(clients, "--dqlite-addr", &port.address).await?),
        None => None,
    };
    let mut http = http_options(settings);
    (http.tls, http.users) = settings.security.for_clients(&Env::real())?;
    let mut options = options(settings);
    #[cfg(target_os = "linux")]
    {
        options.clock = Some(Arc::new(super::alarms::AlarmClock::start()));
    }
    options.tls = settings.security.for_nodes()?;
    if let Some(users) = &http.users {
        let door = settings.security.door(users).map_err(RunError::Door)?;
        options.door = Some(Arc::new(door));
    }
    let node = Box::pin(Node::start(options)).await?;
    let api = Api {
        database: node.database(),
        admin: node.admin(),
        options: http,
    };
    tokio::select! {
        loaded = initial::load(&node, settings) => loaded?,
        () = signals.stop() => {
            Box::pin(node.stop()).await;
            return Ok(());
        }
    }
    let (server, for_dqlite) = {
        let _on_their_threads = clients.enter();
        let tls = api.options.tls.clone();
        let for_dqlite = for_dqlite.map(|port| dqlite::serve(port, &node, settings, tls));
        let hosts = settings.browser_hosts();
        (Server::start_with_hosts(listener, api, &hosts), for_dqlite)
    };
    tracing::info!(node = %node.id(), http = %settings.http_address, raft = node.raft_address(), "serving");
    tokio::select! {
        () = signals.stop() => {}
        () = input_ended(settings.stop_with_stdin) => {}
        failed = ready::told(&node, settings) => return Err(RunError::Ready(failed)),
        () = vacuumed(&node, settings.vacuum_every) => {}
        () = uploaded(&node, settings.auto_backup.as_ref()) => {}
        () = measured(&node, &server, settings.telemetry.as_ref()) => {}
        refused = refused_entry(&node) => return Err(refused.into()),
        failure = node.failed() => return Err(RunError::Failure(failure)),
    }
    server.end_queue(DRAIN_MAX).await;
    if settings.leaves {
        node.leave(LEAVE_MAX).await;
    }
    // Leadership is handed over while clients can still be answered and forwarded (safety rule 20: leadership
    // transfer).
    Box::pin(node.retire()).await;
    let dqlite_ends = async {
        if let Some(server) = for_dqlite {
            server.stop(DRAIN_MAX).await;
        }
    };
    tokio::join!(server.stop(DRAIN_MAX), dqlite_ends);
    // Nobody reads its files any more when the data directory is released.
    Box::pin(node.stop()).await;
    Ok(())
}

/// Returns if the node can't enter a cluster, as things are.
async fn refused_entry(node: &Node) -> NodeError {
    match node.entered().await {
        Err(error) => error,
        Ok(()) => std::future::pending().await,
    }
}

/// Sends its numbers every so often, if at all. It never returns.
async fn measured(node: &Node, server: &Server, telemetry: Option<&Telemetry>) {
    match telemetry {
        Some(telemetry) => telemetry.run(node, server).await,
        None => std::future::pending().await,
    }
}

/// Uploads every so often, if at all. It never returns.
async fn uploaded(node: &Node, backup: Option<&AutoBackup>) {
    match backup {
        Some(backup) => backup.run(node).await,
        None => std::future::pending().await,
    }
}

/// VACUUMs every so often while this node leads. It never returns.
async fn vacuumed(node: &Node, every: Option<Duration>) {
    let Some(every) = every else {
        return std::future::pending().await;
    };
    let admin = node.admin();
    loop {
        tokio::time::sleep(every).await;
        if admin.role() != Role::Leader {
            continue;
        }
        match node.vacuum().await {
            Ok(()) => tracing::info!("the database was vacuumed"),
            Err(error) => tracing::warn!(%error, "automatic VACUUM failed"),
        }
    }
}

/// Returns when standard input has ended, if that matters.
async fn input_ended(matters: bool) {
    if !matters {
        return std::future::pending().await;
    }
    let mut input = tokio::io::stdin();
    let mut dropped = [0; 256];
    // An input that can't be read has ended too.
    while let Ok(1..) = input.read(&mut dropped).await {}
}

pub(super) fn http_options(settings: &NodeSettings) -> sqlrep_http_api::Options {
    let mut options = sqlrep_http_api::Options::default();
    if let Some(memory) = settings.memory {
        memory.bound_clients(&mut options);
        if settings.dqlite.is_some() {
            options.traffic_bytes_max -= memory.for_dqlite();
        }
    }
    if let Some(connections) = settings.connections {
        options.connections_max = connections;
    }
    options.allow_origin.clone_from(&settings.allow_origin);
    options.queue = settings.write_queue.clone();
    options.caller = settings.caller.clone();
    options.apply_timeout = settings.write_timeout;
    options
}

pub(super) fn options(settings: &NodeSettings) -> NodeOptions {
    let mut options = NodeOptions::new(&settings.directory);
    options.mode = settings.mode.map(Mode::of_node);
    options.node_id = settings.node_id;
    options.raft_address = settings.raft_address.to_string();
    options.raft_advertised = Some(settings.raft_advertised.to_string());
    options.http_advertised = settings.http_advertised.to_string();
    let dqlite = settings.dqlite.as_ref();
    options.dqlite_advertised = dqlite.map(|port| port.advertised.to_string());
    options.join = settings.join.iter().map(ToString::to_string).collect();
    options.bootstrap_expect = settings.bootstrap_expect;
    options.voter = settings.voter;
    [options.reap_voter_after, options.reap_learner_after] = settings.reap_after;
    options.cluster_settings = settings.cluster.clone();
    options.profile = match settings.profile {
        Profile::Standard => sqlrep_node::Profile::Standard,
        Profile::Fast => sqlrep_node::Profile::Fast,
        Profile::Wide => sqlrep_node::Profile::Wide,
    };
    if let Some(memory) = settings.memory {
        memory.bound_node(&mut options);
    }
    if let Some(bytes) = settings.version_bytes_max {
        options.version_bytes_max = bytes;
    }
    if let Some(bytes) = settings.transaction_bytes_max {
        options.transaction_bytes_max = bytes;
    }
    if let Some(bytes) = settings.spill_bytes_max {
        options.spill_bytes_max = bytes;
    }
    if let Some(entries) = settings.log_retention_entries {
        options.log_retention_entries = entries;
    }
    if let Some(bytes) = settings.log_retention_bytes {
        options.log_retention_bytes = bytes;
    }
    if let Some(bytes) = settings.log_retention_max_bytes {
        options.log_retention_max_bytes = bytes;
    }
    options.sync_floor = settings.sync_floor;
    options.mirror.clone_from(&settings.mirror);
    options.backup.clone_from(&settings.backup);
    options
        .backup_takeover
        .clone_from(&settings.backup_takeover);
    if let Some(wait_max) = settings.enter_wait_max {
        options.enter_wait_max = wait_max;
    }
    options.rejoin_wait = settings.rejoin_wait.unwrap_or(options.rejoin_wait);
    if let Some(readers) = settings.readers {
        options.readers = readers;
    }
    if let Some(queries) = settings.read_queue {
        options.read_queue_max = queries;
    }
    if let Some(writes) = settings.queue {
        options.queue_requests_max = writes;
    }
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failure_has_its_code() {
        for (failure, exit) in [
            (Failure::Disk("x".to_owned()), Exit::Disk),
            (Failure::Corrupt("x".to_owned()), Exit::Corrupt),
            (Failure::Raft("x".to_owned()), Exit::Raft),
        ] {
            let error = RunError::Failure(failure);
            assert_eq!(error.exit(), exit);
            assert!(error.to_string().contains('x'));
        }
        let refused_by_name = NodeError::Refused {
            what: "x".to_owned(),
        };
        assert_eq!(refused(&refused_by_name), Exit::DirectoryRefused);
        let listen = NodeError::Listen {
            address: "a:1".to_owned(),
            source: io::ErrorKind::AddrInUse.into(),
        };
        assert_eq!(refused(&listen), Exit::AddressInUse);
    }
}
