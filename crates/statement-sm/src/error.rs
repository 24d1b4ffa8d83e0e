//! Node-local errors of statement mode.

use sqlrep_core::{MachineError, Retry};
use sqlrep_sql::SqlFailure;
use sqlrep_state_machine::ReplicaError;
use sqlrep_vfs::VfsError;
use std::sync::Arc;

/// An error that keeps this node from applying the log. It is never returned to a client (safety
/// rule 36: replies and failures).
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StatementError {
    /// This release cannot decode a committed entry.
    #[error("failed to decode the body of a log entry: {what}")]
    Body {
        /// A description of the problem.
        what: String,
    },
    /// This release cannot decode the replicated metadata of statement mode.
    #[error("invalid statement mode metadata: {what}")]
    Side {
        /// A description of the problem.
        what: String,
    },
    /// SQLite failed for a reason unrelated to the statement.
    #[error(transparent)]
    Sql(#[from] SqlFailure),
    /// The replica or its page store failed.
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    /// The apply connection was closed between two reset points, so its history no longer matches
    /// that of the other nodes (safety rule 33: reset points). A restart recovers by replaying from
    /// a reset point.
    #[error(
        "the apply connection was lost between two reset points; restart this node to replay from the last one ({cause})"
    )]
    HistoryLost {
        /// The error that closed the connection.
        #[source]
        cause: Arc<StatementError>,
    },
}

impl StatementError {
    /// Returns whether the call can be retried. Transient conditions, such as a full disk, are
    /// [`Retry::Safe`]. A failure of SQLite itself is [`Retry::Useless`], which `core` retries at
    /// most once (safety rule 36: replies and failures).
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Sql(SqlFailure::Store { source })
            | Self::Sql(SqlFailure::Connection {
                source: VfsError::Store { source, .. },
                ..
            }) => source.retry(),
            Self::Sql(_) => Retry::Useless,
            Self::Replica(error) => error.retry(),
            Self::Body { .. } | Self::Side { .. } | Self::HistoryLost { .. } => Retry::Useless,
        }
    }

    /// Whether a disk write or sync failed, in which case the process must stop.
    #[must_use]
    pub fn is_final(&self) -> bool {
        match self {
            Self::Sql(error) => error.is_final(),
            Self::Replica(error) => error.is_final(),
            Self::HistoryLost { cause } => cause.is_final(),
            Self::Body { .. } | Self::Side { .. } => false,
        }
    }
}

impl From<StatementError> for MachineError {
    fn from(error: StatementError) -> Self {
        let (retry, is_final) = (error.retry(), error.is_final());
        Self::new(error, retry).with_final(is_final)
    }
}
