//! Errors of a node's replicated state.

use sqlrep_core::{MachineError, Retry};
use sqlrep_sql::SqlFailure;
use sqlrep_store::{Checksum, PageNumber, StoreError};
use sqlrep_vfs::VfsError;

/// A local failure that prevents this node from applying entries or serving reads. It is never
/// returned as the result of a SQL statement.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReplicaError {
    /// An error from the page store.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// An error from the SQLite VFS.
    #[error(transparent)]
    Vfs(#[from] VfsError),
    /// A reader connection failed.
    #[error(transparent)]
    Sql(#[from] SqlFailure),
    /// The reader pool was closed before the read could start.
    #[error("this node's reader pool is closed")]
    Closed,
    /// A snapshot is malformed or corrupt.
    #[error("invalid snapshot: {what}")]
    Snapshot {
        /// The reason why the snapshot is invalid.
        what: String,
    },
    /// A forwarded request or its reply could not be decoded by this release.
    #[error("failed to decode a message from a peer: {what}")]
    Message {
        /// The reason why the message is invalid.
        what: String,
    },
    /// Pages of the base file failed checksum verification.
    #[error("{count} pages of main.db are corrupt; the first is page {first}")]
    Damaged {
        /// The first corrupt page.
        first: PageNumber,
        /// Number of corrupt pages.
        count: usize,
    },
    /// A load copies pages from a state that this node doesn't have.
    #[error("the load copies pages from a database with the checksum {base}, but found {found}")]
    OtherBase {
        /// The checksum that the load requires.
        base: Checksum,
        /// The checksum of this node's database.
        found: Checksum,
    },
    /// The pages of the durable state are no longer available. Only the newest snapshot can be
    /// sent.
    #[error(
        "the state at the durable position is no longer available; only the newest snapshot can \
         be sent"
    )]
    NotHeld,
}

impl ReplicaError {
    /// Returns whether the operation can be retried.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Store(error) => error.retry(),
            Self::Vfs(error) => error.retry(),
            Self::Sql(error) => error.retry(),
            Self::Snapshot { .. } | Self::NotHeld => Retry::Safe,
            Self::Closed | Self::Message { .. } | Self::Damaged { .. } | Self::OtherBase { .. } => {
                Retry::Useless
            }
        }
    }

    /// Returns whether this node's own pages are corrupt, in which case it must stop serving them
    /// (safety rule 7: page hashes).
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged { .. }) || self.of_store().is_some_and(StoreError::is_damage)
    }

    /// Returns whether reading local data failed. The data itself may be intact.
    #[must_use]
    pub fn is_unreadable(&self) -> bool {
        self.of_store().is_some_and(StoreError::is_unreadable)
    }

    fn of_store(&self) -> Option<&StoreError> {
        match self {
            Self::Store(error)
            | Self::Vfs(VfsError::Store { source: error, .. })
            | Self::Sql(
                SqlFailure::Store { source: error }
                | SqlFailure::Connection {
                    source: VfsError::Store { source: error, .. },
                    ..
                },
            ) => Some(error),
            _ => None,
        }
    }

    /// Returns whether a write or sync failed, in which case the process must stop.
    #[must_use]
    pub fn is_final(&self) -> bool {
        match self {
            Self::Store(error) | Self::Vfs(VfsError::Store { source: error, .. }) => {
                error.is_final()
            }
            Self::Sql(error) => error.is_final(),
            Self::Vfs(_)
            | Self::Snapshot { .. }
            | Self::Damaged { .. }
            | Self::OtherBase { .. }
            | Self::NotHeld
            | Self::Closed
            | Self::Message { .. } => false,
        }
    }
}

impl From<ReplicaError> for MachineError {
    fn from(error: ReplicaError) -> Self {
        let (retry, is_final) = (error.retry(), error.is_final());
        Self::new(error, retry).with_final(is_final)
    }
}
