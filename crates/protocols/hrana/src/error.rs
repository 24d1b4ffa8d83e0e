//! Request errors and the error codes that clients match on.
//!
//! | situation | code |
//! | --- | --- |
//! | SQLite or a server rule rejected the statement | SQLite's result code |
//! | not executed, can be retried | `SQLITE_BUSY` |
//! | transaction conflict, can be retried as a whole | `SQLITE_BUSY` (`SQLITE_BUSY_SNAPSHOT`) |
//! | may or may not have been executed | `OUTCOME_UNKNOWN` |
//! | the transaction was rolled back | `TRANSACTION_TIMEOUT`, `TRANSACTION_CLOSED` |
//! | the transaction was already committed | `TRANSACTION_COMMITTED` |
//! | the request is invalid | a code specific to the problem |

use crate::codes;
use sqlrep_connection::{ConnectionError, LOCKED_MESSAGE};
use sqlrep_core::{ReadError, Retry, WriteError};
use sqlrep_service::messages::SQL_ERROR;
use sqlrep_service::{End, SessionError};
use sqlrep_sql::{SqlError, shorten_message};

const BUSY: i32 = 5;
const READONLY: i32 = 8;
const FULL: i32 = 13;
const TOOBIG: i32 = 18;

/// An error from a Hrana request.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum HranaError {
    /// An error from SQLite, or from a server rule that uses a SQLite result code.
    #[error("{SQL_ERROR}{}", _0.client_message())]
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
    /// A statement or request is invalid. The stream remains usable.
    #[error("{message}")]
    Request {
        /// Machine-readable error code.
        code: &'static str,
        /// Human-readable description.
        message: String,
    },
    /// The client violated the protocol. The stream is closed.
    #[error("{message}")]
    Protocol {
        /// Machine-readable error code.
        code: &'static str,
        /// Human-readable description.
        message: String,
    },
}

impl From<SessionError> for HranaError {
    fn from(error: SessionError) -> Self {
        match error {
            SessionError::Write(error) => Self::Write(error),
            SessionError::Read(error) => Self::Read(error),
            SessionError::Open(error) => Self::Sql(error),
            error => Self::Session(error),
        }
    }
}

impl From<ConnectionError> for HranaError {
    fn from(error: ConnectionError) -> Self {
        let code = match error {
            ConnectionError::Sql(error) => return Self::Sql(error),
            ConnectionError::Write(error) => return Self::Write(error),
            ConnectionError::Read(error) => return Self::Read(error),
            ConnectionError::Session(error) => return Self::Session(error),
            ConnectionError::StateExpired => return Self::sqlite(BUSY, &error.to_string()),
            ConnectionError::NoStatement => "SQL_NO_STATEMENT",
            ConnectionError::ManyStatements => "SQL_MANY_STATEMENTS",
            ConnectionError::BeginFailed => "TRANSACTION_CLOSED",
            ConnectionError::RowsTooLarge { .. } => "RESPONSE_TOO_LARGE",
            ConnectionError::TempTablesLost => "STREAM_EXPIRED",
            _ => "UNSUPPORTED",
        };
        Self::request(code, error.to_string())
    }
}

/// A SQLite result code or a Hrana error code.
enum Code {
    Sqlite(i32),
    Word(&'static str),
}

impl HranaError {
    /// Creates an error with a SQLite result code.
    pub(crate) fn sqlite(code: i32, message: &str) -> Self {
        let message = message.to_owned();
        Self::Sql(SqlError { code, message })
    }

    pub(crate) fn request(code: &'static str, message: impl Into<String>) -> Self {
        let message = message.into();
        Self::Request { code, message }
    }

    pub(crate) fn protocol(code: &'static str, message: impl Into<String>) -> Self {
        let message = message.into();
        Self::Protocol { code, message }
    }

    /// Returns whether the request can be retried.
    #[must_use]
    pub const fn retry(&self) -> Retry {
        match self {
            Self::Write(error) => error.retry(),
            Self::Read(error) => error.retry(),
            Self::Session(error) => error.retry(),
            Self::Sql(_) | Self::Request { .. } | Self::Protocol { .. } => Retry::Useless,
        }
    }

    /// Returns the message for the client. Where SQLite has a message for the situation, drivers
    /// and ORMs expect that message.
    pub(crate) fn message(&self) -> String {
        let is_locked = match self {
            Self::Write(error) => ConnectionError::from(error.clone()).is_locked(),
            Self::Session(error) => ConnectionError::from(error.clone()).is_locked(),
            _ => false,
        };
        match is_locked {
            true => format!("{SQL_ERROR}{LOCKED_MESSAGE}"),
            false => shorten_message(self.to_string()).into_owned(),
        }
    }

    /// Returns whether the error closes the stream.
    pub(crate) const fn is_fatal(&self) -> bool {
        matches!(self, Self::Protocol { .. })
    }

    fn error_code(&self) -> Code {
        match self {
            Self::Sql(error) => Code::Sqlite(error.code),
            Self::Write(error) => write_error_code(error),
            Self::Read(ReadError::OtherCluster { .. }) => Code::Word("REPLICATION_INDEX_INVALID"),
            Self::Read(_) => Code::Sqlite(BUSY),
            Self::Session(error) => session_error_code(error),
            Self::Request { code, .. } | Self::Protocol { code, .. } => Code::Word(code),
        }
    }

    /// Returns the code that clients match on: the name of SQLite's primary result code, or a Hrana
    /// error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self.error_code() {
            Code::Sqlite(code) => codes::primary(code),
            Code::Word(word) => word,
        }
    }

    /// Returns the number and name of SQLite's extended result code, or `None` if the error has no
    /// SQLite equivalent.
    #[must_use]
    pub fn extended_code(&self) -> Option<(i32, &'static str)> {
        match self.error_code() {
            Code::Sqlite(code) => Some((code, codes::extended(code))),
            Code::Word(_) => None,
        }
    }
}

fn write_error_code(error: &WriteError) -> Code {
    match (error, error.retry()) {
        (WriteError::Conflict, _) => Code::Sqlite(codes::BUSY_SNAPSHOT),
        (WriteError::TooLarge { .. }, _) => Code::Sqlite(TOOBIG),
        (WriteError::DiskFull, _) => Code::Sqlite(FULL),
        (WriteError::KeyReused, _) => Code::Word("BATON_REUSED"),
        (WriteError::ReplyNotKept { .. }, _) => Code::Word("REPLY_NOT_KEPT"),
        (_, Retry::Safe) => Code::Sqlite(BUSY),
        (_, Retry::Ambiguous) => Code::Word("OUTCOME_UNKNOWN"),
        (_, Retry::Useless) => Code::Word("UNSUPPORTED"),
    }
}

fn session_error_code(error: &SessionError) -> Code {
    match error {
        SessionError::Ended(End::Idle | End::Total) => Code::Word("TRANSACTION_TIMEOUT"),
        SessionError::Ended(End::Rejected(error)) => write_error_code(error),
        SessionError::Ended(End::Unknown(_)) => Code::Word("OUTCOME_UNKNOWN"),
        SessionError::Ended(End::Committed(_)) => Code::Word("TRANSACTION_COMMITTED"),
        SessionError::ReplyNotKept => Code::Word("REPLY_NOT_KEPT"),
        SessionError::ReadOnly => Code::Sqlite(READONLY),
        SessionError::Outdated => Code::Sqlite(codes::BUSY_SNAPSHOT),
        SessionError::Full { .. } => Code::Sqlite(BUSY),
        SessionError::TooLong { .. } => Code::Sqlite(TOOBIG),
        _ => Code::Word("TRANSACTION_CLOSED"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_map_to_the_codes_that_clients_expect() {
        let text = || "why".to_owned();
        for (error, code, extended) in [
            (
                HranaError::sqlite(2067, "x"),
                "SQLITE_CONSTRAINT",
                Some("SQLITE_CONSTRAINT_UNIQUE"),
            ),
            (
                WriteError::Conflict.into(),
                "SQLITE_BUSY",
                Some("SQLITE_BUSY_SNAPSHOT"),
            ),
            (
                SessionError::Outdated.into(),
                "SQLITE_BUSY",
                Some("SQLITE_BUSY_SNAPSHOT"),
            ),
            (
                WriteError::NotDone.into(),
                "SQLITE_BUSY",
                Some("SQLITE_BUSY"),
            ),
            (
                WriteError::Unknown { cause: text() }.into(),
                "OUTCOME_UNKNOWN",
                None,
            ),
            (
                SessionError::Ended(End::Idle).into(),
                "TRANSACTION_TIMEOUT",
                None,
            ),
            (
                SessionError::Ended(End::LeaderChanged).into(),
                "TRANSACTION_CLOSED",
                None,
            ),
            (
                SessionError::Ended(End::Committed(None)).into(),
                "TRANSACTION_COMMITTED",
                None,
            ),
            (
                SessionError::Ended(End::Rejected(WriteError::Conflict)).into(),
                "SQLITE_BUSY",
                Some("SQLITE_BUSY_SNAPSHOT"),
            ),
            (
                HranaError::request("ARGS_INVALID", "x"),
                "ARGS_INVALID",
                None,
            ),
        ] {
            let extended_name = error.extended_code().map(|(_, name)| name);
            assert_eq!((error.code(), extended_name), (code, extended), "{error:?}");
        }
    }
}
