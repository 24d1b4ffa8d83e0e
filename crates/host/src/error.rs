//! The errors of a host.

use sqlrep_core::{MemberError, ReadError, Retry, WriteError};
use sqlrep_disk::DiskError;
use std::error::Error;
use std::io;

/// An error from starting or using a [`Host`](crate::Host).
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HostError {
    /// An argument is invalid, or contradicts the data directory. The call had no effect.
    #[error("{0}")]
    Invalid(String),
    /// The node failed to listen on its address.
    #[error("failed to listen on {address}: {source}")]
    Listen {
        /// The address as configured.
        address: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// Another node has locked the data directory.
    #[error("another process uses the data directory {0}; stop it, or choose another directory")]
    Locked(String),
    /// An operation on the data directory failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The `identity` file is missing, corrupt or from a newer release.
    #[error("invalid identity file in the data directory: {0}")]
    Identity(String),
    /// The Raft log could not be opened.
    #[error("failed to open this node's Raft log: {0}")]
    Log(#[source] Box<dyn Error + Send + Sync>),
    /// The state machine's files could not be opened.
    #[error("failed to open this node's state: {0}")]
    State(#[source] Box<dyn Error + Send + Sync>),
    /// The node hasn't formed or joined a cluster yet, and keeps trying. The call had no effect.
    #[error("this node has not joined its cluster yet: {0}")]
    NotJoined(String),
    /// The member failed, or its cluster rejected it.
    #[error(transparent)]
    Member(#[from] MemberError),
    /// A write was rejected, or its outcome is unknown.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// A read failed.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The file of an export exists, or can't be written.
    #[cfg(feature = "sql")]
    #[error("failed to export the database: {0}")]
    Export(#[source] io::Error),
    /// A statement failed. Other statements may have taken effect, unless the request is a
    /// transaction.
    #[cfg(feature = "sql")]
    #[error("{}", error.client_message())]
    Sql {
        /// The first error.
        error: sqlrep_sql::SqlError,
        /// The outcomes of the request's statements.
        reply: sqlrep_sql::Reply,
    },
}

impl HostError {
    /// Returns whether the call can be retried. After [`Retry::Ambiguous`], retry a write only if
    /// it has an idempotency key.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Listen { .. } | Self::Locked(_) | Self::NotJoined(_) => Retry::Safe,
            Self::Disk(error) => error.retry(),
            Self::Member(error) => error.retry(),
            Self::Write(error) => error.retry(),
            Self::Read(error) => error.retry(),
            Self::Invalid(_) | Self::Identity(_) | Self::Log(_) | Self::State(_) => Retry::Useless,
            #[cfg(feature = "sql")]
            Self::Export(_) | Self::Sql { .. } => Retry::Useless,
        }
    }

    pub(crate) fn state(source: impl Error + Send + Sync + 'static) -> Self {
        Self::State(Box::new(source))
    }
}
