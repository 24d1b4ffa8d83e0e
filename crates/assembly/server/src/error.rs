//! The error type of this crate.

use sqlrep_env::Retry;
use sqlrep_mount_files::MountError;
use sqlrep_node::{Failure, Mode, NodeError, OpenPorts};
use std::io;
use std::path::PathBuf;

/// The reason why a server failed to start or had to stop.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServerError {
    /// The options or a configuration file are invalid.
    #[error("{0}")]
    Options(String),
    /// Ports on network addresses don't authenticate, and the options don't allow that.
    #[error("{0}")]
    OpenPorts(OpenPorts),
    /// The operating system failed to provide threads or signal handlers.
    #[error("failed to set up the runtime or signal handlers: {0}")]
    Runtime(#[source] io::Error),
    /// The server failed to bind an address for clients.
    #[error("failed to listen on {address} for {protocol} clients: {source}")]
    Listen {
        /// `http`, or the name of a registered protocol.
        protocol: &'static str,
        /// The configured `host:port`.
        address: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// Starting would replace the data of an rqlite cluster with an empty or outdated database. The
    /// message explains how to migrate.
    #[error("{0}")]
    RqliteData(String),
    /// The data directory is rqlited's, but the node can't confirm that its database has all of the
    /// cluster's data.
    #[error(
        "rqlite's data was not taken over, and its files are unchanged: {reason}\n\
         The node with the newest data is rqlite's last leader. To choose a node, start it with \
         --init-from {} and without --join or --bootstrap-expect. Then start the other nodes with \
         their usual command lines, adding --join with the chosen node's Raft address where it \
         isn't listed. See docs/migrating/rqlite.md",
        database.display()
    )]
    RqliteUnverified {
        /// What the comparison with the other nodes found.
        reason: String,
        /// This node's copy of rqlite's database.
        database: PathBuf,
    },
    /// The options name no mode, and this new node has found that its cluster uses another mode
    /// than the default. The server has shut down, and can be run again with this mode.
    #[error("the cluster uses {0} mode; start this node in that mode")]
    ClusterMode(Mode),
    /// The initial database could not be fetched or loaded.
    #[error("{seed}: {source}")]
    Seed {
        /// The option that names the initial database.
        seed: String,
        /// The cause.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The server has shut down, but a backup lacks some of its data and no other node continues
    /// that backup.
    #[error("the node has stopped, but its backup is incomplete, so keep its data directory: {0}")]
    BackupIncomplete(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The node failed to start or to join a cluster.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The running node failed. It was not shut down, and the process should exit.
    #[error("{}; the node is stopping", describe(.0))]
    Failure(Failure),
}

impl From<MountError> for ServerError {
    fn from(error: MountError) -> Self {
        match error {
            MountError::Options(message) => Self::Options(message),
            MountError::Node(error) => Self::Node(error),
        }
    }
}

impl ServerError {
    /// Returns whether running the server again with the same options can succeed.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Runtime(_) | Self::Listen { .. } | Self::BackupIncomplete(_) => Retry::Safe,
            // A retry is safe, because the initial database is only ever loaded into an empty
            // cluster.
            Self::Seed { .. } => Retry::Safe,
            Self::Node(error) => error.retry(),
            // A new process replays the log, and may still commit the writes that were in flight.
            Self::Failure(Failure::Disk(_) | Failure::Raft(_)) => Retry::Ambiguous,
            Self::Options(_)
            | Self::OpenPorts(_)
            | Self::RqliteData(_)
            | Self::RqliteUnverified { .. }
            | Self::ClusterMode(_)
            | Self::Failure(_) => Retry::Useless,
        }
    }
}

fn describe(failure: &Failure) -> String {
    match failure {
        Failure::Disk(cause) => format!("the disk failed: {cause}"),
        Failure::Corrupt(cause) => format!("corruption: {cause}"),
        Failure::Raft(cause) => format!("Raft stopped: {cause}"),
        Failure::Settings(cause) | Failure::Superseded(cause) => cause.clone(),
        other => format!("{other:?}"),
    }
}
