//! The error type of this crate.

use sqlrep_env::Retry;
use sqlrep_node::{Failure, NodeError};
use std::io;

/// The reason why a server failed to start or had to stop.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServerError {
    /// The options or a configuration file are invalid.
    #[error("{0}")]
    Options(String),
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
    /// The initial database could not be fetched or loaded.
    #[error("{seed}: {source}")]
    Seed {
        /// The option that names the initial database.
        seed: String,
        /// The cause.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The node failed to start or to join a cluster.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The running node failed. It was not shut down, and the process should exit.
    #[error("{}; the node is stopping", describe(.0))]
    Failure(Failure),
}

impl ServerError {
    /// Returns whether running the server again with the same options can succeed.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Runtime(_) | Self::Listen { .. } => Retry::Safe,
            // A retry is safe, because the initial database is only ever loaded into an empty
            // cluster.
            Self::Seed { .. } => Retry::Safe,
            Self::Node(error) => error.retry(),
            // A new process replays the log, and may still commit the writes that were in flight.
            Self::Failure(Failure::Disk(_) | Failure::Raft(_)) => Retry::Ambiguous,
            Self::Options(_) | Self::RqliteData(_) | Self::Failure(_) => Retry::Useless,
        }
    }
}

fn describe(failure: &Failure) -> String {
    match failure {
        Failure::Disk(cause) => format!("the disk failed: {cause}"),
        Failure::Corrupt(cause) => format!("corruption: {cause}"),
        Failure::Raft(cause) => format!("Raft stopped: {cause}"),
        Failure::Settings(cause) => cause.clone(),
        other => format!("{other:?}"),
    }
}
