//! Errors of a connection.

use sqlrep_core::{ReadError, Retry, WriteError};
use sqlrep_service::{End, SessionError};
use sqlrep_sql::SqlError;

/// SQLite's result codes (<https://sqlite.org/rescode.html>).
pub(crate) mod code {
    pub(crate) const ERROR: i32 = 1;
    pub(crate) const READONLY: i32 = 8;
    pub(crate) const FULL: i32 = 13;
}

/// SQLite's message for `SQLITE_BUSY`, which ORMs match on to decide whether to retry.
pub const LOCKED_MESSAGE: &str = "database is locked";

/// An error from a [`Connection`](crate::Connection). The connection remains usable, except after
/// [`TempTablesLost`](Self::TempTablesLost).
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectionError {
    /// An error from SQLite, or from a server rule that uses a SQLite result code.
    #[error("{}", _0.client_message())]
    Sql(#[from] SqlError),
    /// A write was rejected, or its outcome is unknown.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// A read could not be served.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A call in an interactive transaction failed.
    #[error(transparent)]
    Session(SessionError),
    /// The SQL text contains only whitespace and comments.
    #[error("the SQL text has no statement")]
    NoStatement,
    /// The SQL text contains several statements, but only one is allowed.
    #[error("the SQL text has more than one statement; send a sequence or a batch")]
    ManyStatements,
    /// The statement follows a BEGIN that failed in the same request.
    #[error("not executed: the transaction failed to begin")]
    BeginFailed,
    /// The rows of a request exceed [`Limits::rows_bytes_max`](crate::Limits::rows_bytes_max).
    #[error(
        "the statement was executed, but its rows exceed the response limit of {limit} bytes; \
         request fewer rows"
    )]
    RowsTooLarge {
        /// The limit in bytes.
        limit: usize,
    },
    /// The saved state is older than the cluster's oldest idempotency key, so a write can't be
    /// distinguished from a retry. The write succeeds from the next saved state.
    #[error(
        "not executed: the connection was idle for so long that this request can't be \
         distinguished from a retry of an old one; send the statement again"
    )]
    StateExpired,
    /// A transaction that changed TEMP tables was or may have been committed, but the response that
    /// contained their new content was lost.
    #[error(
        "not executed: the connection's TEMP tables were lost together with the response to a \
         COMMIT; open a new connection"
    )]
    TempTablesLost,
}

impl From<SessionError> for ConnectionError {
    fn from(error: SessionError) -> Self {
        match error {
            SessionError::Write(error) => Self::Write(error),
            SessionError::Read(error) => Self::Read(error),
            SessionError::Open(error) => Self::Sql(error),
            error => Self::Session(error),
        }
    }
}

impl ConnectionError {
    /// Creates an error with a SQLite result code.
    pub(crate) fn sqlite(code: i32, message: impl Into<String>) -> Self {
        let message = message.into();
        Self::Sql(SqlError { code, message })
    }

    /// Returns SQLite's error for a write on a read-only connection.
    pub(crate) fn read_only() -> Self {
        Self::sqlite(code::READONLY, "attempt to write a readonly database")
    }

    /// Returns whether the statement, or its whole transaction, can be retried.
    #[must_use]
    pub const fn retry(&self) -> Retry {
        match self {
            Self::Write(error) => error.retry(),
            Self::Read(error) => error.retry(),
            Self::Session(error) => error.retry(),
            Self::BeginFailed | Self::StateExpired => Retry::Safe,
            Self::Sql(_)
            | Self::NoStatement
            | Self::ManyStatements
            | Self::RowsTooLarge { .. }
            | Self::TempTablesLost => Retry::Useless,
        }
    }

    /// Returns whether SQLite would report this error as [`LOCKED_MESSAGE`].
    #[must_use]
    pub const fn is_locked(&self) -> bool {
        match self {
            Self::Write(error) | Self::Session(SessionError::Ended(End::Rejected(error))) => {
                is_lock_failure(error)
            }
            Self::Session(SessionError::Outdated) => true,
            _ => false,
        }
    }
}

/// Returns whether a write conflicted with another writer or timed out waiting for one.
const fn is_lock_failure(error: &WriteError) -> bool {
    matches!(error, WriteError::Conflict | WriteError::Expired { .. })
}
