//! The error type.

use sqlrep_connection::ConnectionError;
use sqlrep_core::{Retry, WriteError};
use sqlrep_service::{End, SessionError};

/// A result whose error is [`Error`] by default.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The reason why a call failed. Messages are meant for people, and may change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The statement failed, with the same effects as in SQLite.
    #[error("{message}")]
    #[non_exhaustive]
    Sql {
        /// SQLite's [extended result code](https://sqlite.org/rescode.html).
        code: i32,
        /// SQLite's message.
        message: String,
    },
    /// The statement of `query_row` returned no rows.
    #[error("the query returned no rows")]
    NoRows,
    /// A parameter or a column's value can't be converted.
    #[error("{0}")]
    Conversion(String),
    /// The call is invalid, for example because a parameter is missing or a column doesn't exist.
    #[error("{0}")]
    Misuse(String),
    /// The cluster rejected the call, for example because of a limit or a full disk.
    #[error("{0}")]
    Rejected(String),
    /// The transaction was rolled back by one of its statements or by a time limit.
    #[error("the transaction was rolled back: {0}")]
    RolledBack(String),
    /// The cluster had no leader or was busy. The call had no effect, and a retry is safe.
    #[error("the database is unavailable: {0}")]
    Unavailable(String),
    /// The write may have been committed, or may still be. A retry could apply it twice.
    #[error("{0}")]
    UnknownOutcome(String),
    /// The write was executed once, but its rows or its error were lost in a failover.
    #[error("the statement was executed, but its result was lost in a failover")]
    ResultLost,
    /// A failover or a shutdown ended a batch after a part of it was executed.
    #[error("only the first {completed} statements of the batch were executed: {cause}")]
    #[non_exhaustive]
    IncompleteBatch {
        /// Number of statements that must not be repeated.
        completed: usize,
        /// The reason why the batch stopped.
        cause: String,
    },
    /// The file of an export or a load can't be used. The database is unchanged.
    #[error("{0}")]
    File(String),
    /// The [`Node`](crate::Node) was shut down or dropped. The call had no effect.
    #[error("the node was shut down or dropped")]
    Stopped,
    /// The node failed to start or to join its cluster, or has stopped because of a fault.
    #[error("the node failed: {0}")]
    Node(String),
}

impl Error {
    /// Returns whether the call had no effect and may succeed if it is repeated.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Unavailable(_))
    }

    /// Returns whether a statement violated a constraint, such as UNIQUE, CHECK or a foreign key.
    #[must_use]
    pub fn is_constraint_violation(&self) -> bool {
        matches!(self, Self::Sql { code, .. } if code & 0xff == rusqlite::ffi::SQLITE_CONSTRAINT)
    }

    pub(crate) fn node(cause: impl ToString) -> Self {
        Self::Node(cause.to_string())
    }

    pub(crate) fn misuse(message: &str) -> Self {
        Self::Misuse(message.to_owned())
    }

    /// Returns the error of a write whose task ended without a result.
    pub(crate) fn interrupted(cause: &Self) -> Self {
        Self::UnknownOutcome(format!("the outcome is unknown: {cause}"))
    }

    // Not a `From` implementation, which would make `ConnectionError` part of the API.
    pub(crate) fn from_connection(error: ConnectionError) -> Self {
        use ConnectionError::{Session, Sql, Write};
        use SessionError::{Ended, NotFound, ReadOnly};
        let message = error.to_string();
        let rolled_back = |cause: &str| Self::RolledBack(cause.to_owned());
        match error {
            Sql(error) => Self::Sql {
                code: error.code,
                message,
            },
            Write(WriteError::ReplyNotKept { .. }) => Self::ResultLost,
            Write(WriteError::DiskFull | WriteError::Failed { .. }) => Self::Rejected(message),
            Session(Ended(End::Rejected(error))) => Self::from_connection(Write(error)),
            Session(Ended(End::Idle)) => rolled_back("it ran no statement for 10 seconds"),
            Session(Ended(End::Total)) => rolled_back("it took more than 5 minutes"),
            Session(Ended(End::Statement | End::RolledBack)) => rolled_back("a statement failed"),
            // The leader has restarted. A COMMIT reports this only if it didn't take effect.
            Session(NotFound) => Self::Unavailable(message),
            Session(ReadOnly) => Self::misuse("read_transaction can't write; use transaction"),
            error => Self::by_retry(error.retry(), message),
        }
    }

    pub(crate) const fn by_retry(retry: Retry, message: String) -> Self {
        match retry {
            Retry::Safe => Self::Unavailable(message),
            Retry::Ambiguous => Self::UnknownOutcome(message),
            Retry::Useless => Self::Rejected(message),
        }
    }
}
