//! Node-local failures. They never become part of a reply (safety rule 36: replies and failures).

use sqlrep_env::Retry;
use sqlrep_store::StoreError;
use sqlrep_vfs::{Rejection, VfsError};

/// A failure that prevented this node from executing a request. SQL errors are reported as an
/// [`Outcome`](crate::Outcome) instead.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SqlFailure {
    /// A setting has an invalid value.
    #[error("invalid setting {name} = {value}: {reason}")]
    Setting {
        /// The name of the setting.
        name: &'static str,
        /// The rejected value.
        value: u64,
        /// A description of the allowed values.
        reason: String,
    },
    /// An application-defined function could not be registered.
    #[error("failed to register the function {name:?}: {reason}")]
    Function {
        /// The name of the function.
        name: String,
        /// The reason for the rejection.
        reason: String,
    },
    /// The connection couldn't be opened or prepared for a request.
    #[error("failed to {operation}: {source}")]
    Connection {
        /// The operation that failed.
        operation: &'static str,
        /// The VFS error.
        source: VfsError,
    },
    /// The database can't be opened, on any node. A request gets this as an SQL error instead, so
    /// the message is replicated state and must never be reworded.
    #[error(
        "the schema of this database can't be opened: {reason}; load a corrected database, or \
         raise any limit that the schema exceeds"
    )]
    Schema {
        /// What is wrong with the schema.
        reason: String,
    },
    /// SQLite failed for a reason specific to this node.
    #[error("SQLite failed on this node (code {code}): {message}")]
    Sqlite {
        /// Extended result code.
        code: i32,
        /// SQLite's error message.
        message: String,
    },
    /// The page store failed while SQLite was accessing it.
    #[error("page store error during SQL execution: {source}")]
    Store {
        /// The store's error.
        source: StoreError,
    },
    /// The VFS rejected a commit for a reason specific to this node.
    #[error("commit rejected: {rejection}")]
    Commit {
        /// The reason for the rejection.
        rejection: Rejection,
    },
    /// An SQLite callback panicked. The connection is unusable.
    #[error("an SQLite callback panicked: {message}")]
    Panicked {
        /// The panic's message.
        message: String,
    },
}

impl SqlFailure {
    /// Returns whether the request can be retried on a new connection.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Setting { .. } | Self::Function { .. } | Self::Schema { .. } => Retry::Useless,
            Self::Connection { source, .. } => source.retry(),
            Self::Store { source } => source.retry(),
            Self::Sqlite { .. } | Self::Commit { .. } | Self::Panicked { .. } => Retry::Safe,
        }
    }

    /// Whether a disk write or sync failed, in which case the process must stop.
    #[must_use]
    pub fn is_final(&self) -> bool {
        match self {
            Self::Store { source }
            | Self::Connection {
                source: VfsError::Store { source, .. },
                ..
            } => source.is_final(),
            _ => false,
        }
    }
}
