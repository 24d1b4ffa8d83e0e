//! Runs the server of `sqlrep node`, and maps its result to an exit code.

use super::first_start::{FirstStart, FormError};
use super::settings::NodeSettings;
use super::sources::NodeCommand;
use super::{allocator, choose_data, mistakes, ready, security};
use crate::exit::Exit;
use crate::output::version::VERSION;
use crate::output::{logging, terminal};
use sqlrep_access::AccessError;
use sqlrep_core::NodeId;
use sqlrep_node::{Failure, NodeError, listen_remedy};
use sqlrep_server::{Server, ServerError};
use std::io;
use std::path::Path;
use tokio::io::AsyncReadExt;
use tokio::runtime::Builder;

/// Returns the definition of all commands, whose environment variables a node must not warn about.
pub(crate) type Program = fn() -> clap::Command;
use tokio::signal::unix::{SignalKind, signal};

/// The reason why a node stopped without being asked to.
#[derive(Debug, thiserror::Error)]
enum RunError {
    #[error("{}", describe(.0))]
    Server(#[from] ServerError),
    #[error("failed to write to --ready-fd: {0}")]
    Ready(io::Error),
    #[error(transparent)]
    Access(#[from] AccessError),
    #[error(transparent)]
    Form(#[from] FormError),
}

/// Formats a server error. If an address can't be bound, the message names its flag.
fn describe(error: &ServerError) -> String {
    match error {
        ServerError::Listen {
            protocol,
            address,
            source,
        } => format!(
            "failed to listen on --{protocol}-addr {address}: {source}; {}",
            listen_remedy(source)
        ),
        ServerError::OpenPorts(ports) => security::describe_open_ports(ports),
        ServerError::RqliteUnverified { database, .. } => {
            let words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
            let command = choose_data::command(words, database);
            format!("{error}\nTo choose this node's data, run:\n  {command}")
        }
        other => other.to_string(),
    }
}

impl RunError {
    fn exit(&self) -> Exit {
        let error = match self {
            Self::Server(error) => error,
            Self::Form(FormError::HasBackup(_)) => return Exit::DirectoryRejected,
            Self::Form(FormError::Unchecked(_)) => return Exit::Failed,
            Self::Ready(_) | Self::Access(_) => return Exit::Usage,
        };
        match error {
            ServerError::Options(_) | ServerError::OpenPorts(_) => Exit::Usage,
            ServerError::Listen { .. } => Exit::AddressInUse,
            ServerError::Node(error) => startup_exit(error),
            ServerError::Failure(Failure::Disk(_)) => Exit::Disk,
            ServerError::Failure(Failure::Corrupt(_)) => Exit::Corrupt,
            ServerError::Failure(Failure::Raft(_)) => Exit::Raft,
            ServerError::Failure(Failure::Settings(_) | Failure::Superseded(_))
            | ServerError::RqliteData(_)
            | ServerError::RqliteUnverified { .. }
            | ServerError::Seed { .. } => Exit::DirectoryRejected,
            _ => Exit::Failed,
        }
    }
}

/// Returns the exit code for a node that failed to start.
fn startup_exit(error: &NodeError) -> Exit {
    match error {
        NodeError::Rejected { .. } | NodeError::Denied { .. } => Exit::DirectoryRejected,
        NodeError::Listen { .. } => Exit::AddressInUse,
        NodeError::Disk(error) if error.is_final() => Exit::Disk,
        NodeError::Disk(_) => Exit::DirectoryRejected,
        error if error.is_foreign() => Exit::DirectoryRejected,
        error if error.is_disk_failure() => Exit::Disk,
        NodeError::Database { .. } | NodeError::Log { .. } | NodeError::Identity { .. } => {
            Exit::Corrupt
        }
        NodeError::Member(_) => Exit::Raft,
        _ => Exit::Failed,
    }
}

/// Runs a node until it is asked to stop or fails.
pub(crate) fn run(command: &NodeCommand, program: Program) -> Exit {
    run_with(
        command,
        program,
        |_| (),
        |settings| {
            let node = &mut settings.server.node;
            // An operator who has nodes removed automatically doesn't mean them to stay away.
            let reap_after = [node.reap_voter_after, node.reap_learner_after];
            node.rejoin_after_removal = reap_after.iter().flatten().any(|time| !time.is_zero());
            Ok(())
        },
    )
}

/// Like [`run`], with rqlited's defaults for what has no flag. `default_id` replaces the advertised
/// Raft address as the id of a new node.
pub(crate) fn run_as_rqlited(
    command: &NodeCommand,
    program: Program,
    default_id: Option<&str>,
) -> Exit {
    run_with(command, program, create_raft_directory, |settings| {
        // rqlited serves anyone under any name. Only a browser that calls a loopback address under
        // a public name is rejected, because that is DNS rebinding.
        let server = &mut settings.server;
        server.node.allow_unauthenticated = true;
        server.checks_only_browsers = true;
        if !settings.http_address.is_loopback() {
            server.allowed_hosts.push("*".to_owned());
        }
        let node = &mut server.node;
        node.rejoin_after_removal = true;
        let address = default_id.or(node.raft_advertised.as_deref());
        if let (None, Some(address)) = (node.node_id, address) {
            let id =
                NodeId::named(address).map_err(|error| format!("-node-id is missing: {error}"))?;
            node.default_node_id = Some(id);
        }
        Ok(())
    })
}

/// rqlite's recovery procedure writes `raft/peers.json`, and expects the directory to exist.
fn create_raft_directory(data: &Path) {
    if let Err(error) = std::fs::create_dir_all(data.join("raft")) {
        tracing::warn!(%error, "failed to create the directory for raft/peers.json");
    }
}

/// `started` is called with the data directory once the node has accepted it.
fn run_with(
    command: &NodeCommand,
    program: Program,
    started: fn(&Path),
    adapt: impl FnOnce(&mut NodeSettings) -> Result<(), String>,
) -> Exit {
    let prepared = NodeSettings::read(command).and_then(|mut settings| {
        adapt(&mut settings)?;
        logging::start(settings.log_format, &settings.log_level)?;
        Ok(settings)
    });
    let settings = match prepared {
        Ok(settings) => settings,
        Err(error) => {
            terminal::error(error);
            return Exit::Usage;
        }
    };
    let variables = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let unknown = mistakes::unknown_variables(&program(), variables);
    for warning in settings.warnings.iter().chain(&unknown) {
        terminal::note(&format!("warning: {warning}\n"));
    }
    if let Some(limit_bytes) = settings.memory_limit_bytes {
        allocator::release_freed_pages(limit_bytes);
    }
    let directory = settings.server.node.directory.display();
    tracing::info!(version = *VERSION, %directory, "starting sqlrep");
    match serve(settings, started) {
        Ok(()) => {
            tracing::info!("stopped");
            Exit::Ok
        }
        Err(error) => {
            terminal::error(&error);
            error.exit()
        }
    }
}

fn serve(settings: NodeSettings, started: fn(&Path)) -> Result<(), RunError> {
    survive_hangups().map_err(ServerError::Runtime)?;
    let mut options = settings.server;
    settings.security.load_into(&mut options)?;
    if let Some(first) = &settings.first_start {
        let runtime = Builder::new_current_thread().enable_all().build();
        runtime
            .map_err(ServerError::Runtime)?
            .block_on(first.guard(&mut options))?;
    }
    let node_options = options.node.clone();
    let application = async |server: &Server| {
        started(&node_options.directory);
        let report_ready = async {
            let reported = ready::report(server.node(), &node_options, settings.ready_fd).await;
            reported.map_err(RunError::Ready)?;
            if settings.first_start.is_some()
                && let Err(error) = FirstStart::remove(&node_options.directory)
            {
                tracing::warn!("{error}");
            }
            std::future::pending().await
        };
        tokio::select! {
            result = report_ready => result,
            error = log_hangups() => Err(ServerError::Runtime(error).into()),
            () = wait_for_end_of_input(), if settings.stop_with_stdin => Ok(()),
        }
    };
    match sqlrep_server::run(options.clone(), application) {
        Err(RunError::Server(ServerError::ClusterMode(mode))) => {
            tracing::info!(%mode, "the cluster uses another mode; starting again in that mode");
            options.node.mode = Some(mode);
            sqlrep_server::run(options, application)
        }
        result => result,
    }
}

/// Operators and log rotation send SIGHUP to reload a server, and don't expect it to stop, also not
/// during a long start. tokio never uninstalls a handler, so this one outlasts its runtime.
fn survive_hangups() -> io::Result<()> {
    let runtime = Builder::new_current_thread().enable_io().build()?;
    runtime.block_on(async { signal(SignalKind::hangup()).map(drop) })
}

/// Returns only if the handler can't be installed.
async fn log_hangups() -> io::Error {
    let mut hangups = match signal(SignalKind::hangup()) {
        Ok(hangups) => hangups,
        Err(error) => return error,
    };
    while hangups.recv().await.is_some() {
        tracing::warn!(
            "ignoring SIGHUP: certificates, keys and users are reloaded when their files change, \
             and other settings need a restart"
        );
    }
    std::future::pending().await
}

async fn wait_for_end_of_input() {
    let mut input = tokio::io::stdin();
    let mut discarded = [0; 256];
    // A read error counts as the end of the input.
    while let Ok(1..) = input.read(&mut discarded).await {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_address_in_use_is_blamed_on_another_process() {
        let message = |kind: io::ErrorKind| {
            let (address, source) = ("a:1".to_owned(), kind.into());
            NodeError::Listen { address, source }.to_string()
        };
        assert!(message(io::ErrorKind::AddrInUse).contains("stop the process"));
        assert!(message(io::ErrorKind::AddrNotAvailable).ends_with("that this machine has"));
    }

    #[test]
    fn each_failure_has_its_exit_code() {
        for (failure, exit) in [
            (Failure::Disk("x".to_owned()), Exit::Disk),
            (Failure::Corrupt("x".to_owned()), Exit::Corrupt),
            (Failure::Raft("x".to_owned()), Exit::Raft),
            (Failure::Superseded("x".to_owned()), Exit::DirectoryRejected),
        ] {
            let error = RunError::Server(ServerError::Failure(failure));
            assert_eq!(error.exit(), exit);
            assert!(error.to_string().contains('x'));
        }
        let rejected = NodeError::Rejected {
            what: "x".to_owned(),
        };
        assert_eq!(startup_exit(&rejected), Exit::DirectoryRejected);
        let listen = NodeError::Listen {
            address: "a:1".to_owned(),
            source: io::ErrorKind::AddrInUse.into(),
        };
        assert_eq!(startup_exit(&listen), Exit::AddressInUse);
    }
}
