//! Errors from opening or using the log.

use sqlrep_core::{Retry, StorageError, Term};
use sqlrep_disk::DiskError;
use std::sync::Arc;

/// An error from the Raft log.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LogError {
    /// A file operation failed.
    #[error("Raft log: {0}")]
    Disk(#[from] DiskError),
    /// Durable data is corrupt.
    #[error("{file} is damaged at offset {offset}: {what}")]
    Corrupt {
        /// Path of the file, relative to the data directory.
        file: String,
        /// Byte offset at which the corruption starts.
        offset: u64,
        /// A description of the corruption.
        what: String,
    },
    /// A segment file is missing.
    #[error("{file} is missing, so the log is incomplete")]
    Missing {
        /// Path of the file, relative to the data directory.
        file: String,
    },
    /// A file has a format version that this release doesn't support.
    #[error("{file} has unsupported format {found}; this release reads format {known}")]
    Format {
        /// Path of the file, relative to the data directory.
        file: String,
        /// The format version of the file.
        found: u8,
        /// The format version that this release supports.
        known: u8,
    },
    /// A file belongs to another node or data directory.
    #[error("{file} belongs to {found}, but should belong to {expected}")]
    Foreign {
        /// Path of the file, relative to the data directory.
        file: String,
        /// The owner recorded in the file.
        found: String,
        /// The owner of this log.
        expected: String,
    },
    /// The stored vote is older than an entry in the log, so a later vote of this node was lost
    /// (safety rule 6: two slots).
    #[error(
        "log/vote is damaged: its newest vote is for term {vote}, but the log has an entry of \
         term {log}; this node must not vote, so replace it with a new node"
    )]
    VoteLost {
        /// Term of the newest valid vote, or 0 if there is none.
        vote: Term,
        /// Highest term of an entry.
        log: Term,
    },
    /// An option is out of range.
    #[error("{what}")]
    Options {
        /// The error message, which names the option and its valid range.
        what: String,
    },
    /// The log was closed before the call.
    #[error("the log is closed")]
    Closed,
}

impl LogError {
    /// Returns whether the failed call can be retried.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Disk(error) => error.retry(),
            _ => Retry::Useless,
        }
    }
}

impl From<LogError> for StorageError {
    fn from(error: LogError) -> Self {
        let full = matches!(error, LogError::Disk(DiskError::Full { .. }));
        let corrupt = matches!(error, LogError::Corrupt { .. });
        let source = Arc::new(error);
        match (full, corrupt) {
            (true, _) => Self::Full { source },
            (_, true) => Self::Corrupt { source },
            _ => Self::Failed { source },
        }
    }
}
