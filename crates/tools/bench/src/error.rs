//! The error type of the benchmarks.

use sqlrep_core::{MachineError, ReadError, Retry, StorageError, WriteError};
use sqlrep_disk::DiskError;
use sqlrep_node::NodeError;
use sqlrep_raft_log::LogError;
use sqlrep_state_machine::ReplicaError;
use sqlrep_store::StoreError;
use sqlrep_vfs::{VfsError, rusqlite};

/// An error that aborted a benchmark.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BenchError {
    /// File I/O for the raw disk probe failed.
    #[error("raw disk probe failed: {0}")]
    Disk(#[from] DiskError),
    /// The log could not be opened.
    #[error("failed to open the log: {0}")]
    Log(#[from] LogError),
    /// A write to the log failed.
    #[error("failed to write to the log: {0}")]
    Storage(#[from] StorageError),
    /// The page store failed.
    #[error("page store failed: {0}")]
    Store(#[from] StoreError),
    /// A SQLite connection to the page store failed.
    #[error("connection to the page store failed: {0}")]
    Vfs(#[from] VfsError),
    /// SQLite returned an error, either on a plain file or on the page store.
    #[error("SQLite: {0}")]
    Sqlite(#[from] rusqlite::Error),
    /// The log shut down without completing a request.
    #[error("the log shut down without completing a request")]
    NoResponse,
    /// An in-process node failed.
    #[error("in-process node failed: {0}")]
    Node(#[from] NodeError),
    /// A write to an in-process node failed.
    #[error("write to the in-process node failed: {0}")]
    Write(#[from] WriteError),
    /// A state machine failed.
    #[error("state machine failed: {0}")]
    Machine(#[from] MachineError),
    /// A local read on an in-process node failed.
    #[error("local read on the in-process node failed: {0}")]
    Read(#[from] ReplicaError),
    /// A query to an in-process node failed.
    #[error("query to the in-process node failed: {0}")]
    Query(#[from] ReadError),
    /// An operation on a thread, file, directory or process failed.
    #[error("operating system error: {0}")]
    Runtime(std::io::Error),
    /// A connection to a node failed.
    #[error("HTTP request to a node failed: {0}")]
    Http(std::io::Error),
    /// A node returned an unexpected response.
    #[error("unexpected response from a node: {0}")]
    Response(String),
    /// A node is temporarily unavailable and did not execute the request.
    #[error("node is unavailable: {0}")]
    Unavailable(String),
    /// A node exited unexpectedly.
    #[error("node {node} exited unexpectedly ({status})")]
    Ended {
        /// The node ID, starting at 1.
        node: usize,
        /// The exit status of the node.
        status: std::process::ExitStatus,
    },
    /// A wait timed out.
    #[error("timed out after {waited:?} waiting for {what}")]
    Late {
        /// The event that the benchmark was waiting for.
        what: &'static str,
        /// The timeout.
        waited: std::time::Duration,
    },
    /// Acknowledged writes were lost.
    #[error("{acknowledged} rows were acknowledged, but the table contains only {found}")]
    Lost {
        /// Number of acknowledged inserts.
        acknowledged: u64,
        /// Number of rows in the table.
        found: u64,
    },
    /// Every round was discarded as unstable.
    #[error(
        "all {rounds} rounds were unstable: the machine is too busy for a reliable measurement; \
         retry, or use longer slices"
    )]
    Unsteady {
        /// Number of rounds that were run.
        rounds: usize,
    },
}

impl BenchError {
    /// Returns whether running the benchmark again may succeed.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Disk(error) => error.retry(),
            Self::Log(error) => error.retry(),
            Self::Storage(error) => error.retry(),
            Self::Store(error) => error.retry(),
            Self::Vfs(error) => error.retry(),
            Self::Node(error) => error.retry(),
            Self::Machine(error) => error.retry,
            Self::Read(error) => error.retry(),
            Self::Write(error) => error.retry(),
            Self::Query(error) => error.retry(),
            Self::Sqlite(_) | Self::NoResponse | Self::Response(_) | Self::Lost { .. } => {
                Retry::Useless
            }
            Self::Unsteady { .. }
            | Self::Runtime(_)
            | Self::Unavailable(_)
            | Self::Http(_)
            | Self::Ended { .. }
            | Self::Late { .. } => Retry::Safe,
        }
    }
}

/// Repeats `run` while the machine is too busy for a stable round. Panics if that never ends.
#[cfg(test)]
pub(crate) fn until_steady<T>(mut run: impl FnMut() -> Result<T, BenchError>) -> T {
    const ATTEMPTS: usize = 20;
    for _ in 0..ATTEMPTS {
        match run() {
            Ok(report) => return report,
            Err(BenchError::Unsteady { .. }) => {}
            Err(error) => panic!("{error}"),
        }
    }
    panic!("none of {ATTEMPTS} runs had a stable round");
}
