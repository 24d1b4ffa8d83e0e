//! Errors from reading or writing a backup.

use sqlrep_env::Retry;
use sqlrep_ltx::{LtxError, Txid};
use std::error::Error;
use std::io;

/// An error from a backup operation, including the affected file or destination.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// A URL, setting or configuration file is invalid or unsupported.
    #[error("{what}")]
    Settings {
        /// The complete error message.
        what: String,
    },
    /// The destination is unreachable or rejected a request.
    #[error("{place}: {source}")]
    Store {
        /// Name of the destination, or of a file at the destination.
        place: String,
        /// The underlying error.
        source: Box<dyn Error + Send + Sync>,
    },
    /// A backup file is corrupt.
    #[error("{file} is damaged: {source}")]
    Damaged {
        /// Name of the file at the destination.
        file: String,
        /// The decoding or checksum error.
        source: LtxError,
    },
    /// A backup file needs another key than the configured one, or none.
    #[error("failed to read {file}: {what}")]
    Key {
        /// Name of the file.
        file: String,
        /// The cause and its remedy.
        what: String,
    },
    /// Files that a restore needs are missing.
    #[error("the backup at {place} is incomplete: transactions {from} to {to} are missing")]
    Missing {
        /// Name of the destination.
        place: String,
        /// First missing transaction.
        from: Txid,
        /// Last missing transaction.
        to: Txid,
    },
    /// The destination contains no backup.
    #[error("{place} has no backup")]
    Empty {
        /// Name of the destination.
        place: String,
    },
    /// The requested state was never backed up, or has expired.
    #[error("{what}")]
    Unknown {
        /// The error message, which describes the request and the available states.
        what: String,
    },
    /// Another writer is using the same destination.
    #[error("{place} belongs to another writer: {what}")]
    Taken {
        /// Name of the destination.
        place: String,
        /// The evidence that another writer is active.
        what: String,
    },
    /// An operation on a local file failed.
    #[error("{path}: {source}")]
    Local {
        /// Path of the file.
        path: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// The source database can't be read.
    #[error("failed to read the database: {source}")]
    Source {
        /// The underlying error.
        source: Box<dyn Error + Send + Sync>,
    },
}

impl BackupError {
    /// Returns whether the failed operation can be retried.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            // A repeated upload of the same file is detected, so a retry has no duplicate effect.
            Self::Store { .. } => Retry::Safe,
            Self::Damaged { source, .. } => source.retry(),
            _ => Retry::Useless,
        }
    }
}

/// Creates an error for invalid settings.
pub(crate) fn settings(what: impl Into<String>) -> BackupError {
    BackupError::Settings { what: what.into() }
}

/// Returns a `map_err` adapter for I/O errors on the local file at `path`.
pub(crate) fn local(path: &std::path::Path) -> impl Fn(io::Error) -> BackupError + use<> {
    let path = path.display().to_string();
    move |source| BackupError::Local {
        path: path.clone(),
        source,
    }
}
