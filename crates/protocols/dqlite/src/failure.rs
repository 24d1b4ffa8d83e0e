//! Request errors and the error codes that dqlite clients match on.
//!
//! | situation | code |
//! | --- | --- |
//! | SQLite or a server rule rejected the statement | SQLite's extended result code |
//! | not executed, because this node is not the leader | 10250 |
//! | not executed, can be retried on this node | 5 |
//! | transaction conflict, can be retried as a whole | 517 |
//! | may or may not have been executed, in a transaction | 10506 |
//! | may or may not have been executed, or only in part, outside a transaction | 10 |
//! | the cluster rolled back the transaction | 516 |
//! | the message is invalid | 1005 |

use crate::request::DecodeError;
use sqlrep_connection::{ConnectionError, LOCKED_MESSAGE};
use sqlrep_core::{CatalogError, ReadError, Retry, WriteError};
use sqlrep_service::catalog::DatabaseError;
use sqlrep_service::{AdminError, End, SessionError};

/// SQLite's result codes (<https://sqlite.org/rescode.html>) and dqlite's additions.
pub(crate) mod code {
    pub(crate) const ERROR: u64 = 1;
    pub(crate) const BUSY: u64 = 5;
    pub(crate) const NO_MEMORY: u64 = 7;
    pub(crate) const READ_ONLY: u64 = 8;
    pub(crate) const IO: u64 = 10;
    pub(crate) const NOT_FOUND: u64 = 12;
    pub(crate) const FULL: u64 = 13;
    pub(crate) const TOO_BIG: u64 = 18;
    pub(crate) const AUTH: u64 = 23;
    pub(crate) const ROLLED_BACK: u64 = 516;
    pub(crate) const BUSY_SNAPSHOT: u64 = 517;
    pub(crate) const NOT_LEADER: u64 = 10_250;
    pub(crate) const LEADERSHIP_LOST: u64 = 10_506;
    pub(crate) const NO_DATABASE: u64 = 1002;
    pub(crate) const PARSE: u64 = 1005;
}

/// An error as it is sent to the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) code: u64,
    pub(crate) message: String,
}

impl Failure {
    pub(crate) fn new(code: u64, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { code, message }
    }

    pub(crate) fn no_database() -> Self {
        Self::new(code::NO_DATABASE, "database does not exists")
    }

    pub(crate) fn not_leader() -> Self {
        Self::new(code::NOT_LEADER, "not leader")
    }

    /// Adapts the failure of a request that began outside a transaction. Go's driver reports both
    /// leadership codes as a bad connection, and `database/sql` then silently repeats the request.
    pub(crate) fn without_repetition(self, is_partly_done: bool) -> Self {
        match self.code {
            code::LEADERSHIP_LOST => Self::new(code::IO, self.message),
            code::NOT_LEADER if is_partly_done => {
                let text = format!("only the first statements were executed: {}", self.message);
                Self::new(code::IO, text)
            }
            _ => self,
        }
    }
}

impl From<DecodeError> for Failure {
    fn from(error: DecodeError) -> Self {
        let code = match error {
            DecodeError::Schema { of_statement: true } => code::ERROR,
            _ => code::PARSE,
        };
        Self::new(code, error.to_string())
    }
}

impl From<ConnectionError> for Failure {
    fn from(error: ConnectionError) -> Self {
        let text = match error.is_locked() {
            true => LOCKED_MESSAGE.to_owned(),
            false => error.to_string(),
        };
        let code = match error {
            ConnectionError::Sql(error) => u64::try_from(error.code).unwrap_or(code::ERROR),
            ConnectionError::Write(error) => write_error_code(&error),
            ConnectionError::Read(error) => read_error_code(&error),
            ConnectionError::Session(error) => session_error_code(&error),
            ConnectionError::RowsTooLarge { .. } => code::TOO_BIG,
            _ => code::ERROR,
        };
        Self::new(code, text)
    }
}

impl From<DatabaseError> for Failure {
    fn from(error: DatabaseError) -> Self {
        let code = match &error {
            DatabaseError::NotFound => return Self::no_database(),
            DatabaseError::Read(error) => read_error_code(error),
            DatabaseError::Change(CatalogError::Write(error)) => write_error_code(error),
            _ => code::ERROR,
        };
        Self::new(code, error.to_string())
    }
}

impl From<AdminError> for Failure {
    fn from(error: AdminError) -> Self {
        let code = match error {
            AdminError::NoLeader => return Self::not_leader(),
            AdminError::Timeout(_) => code::LEADERSHIP_LOST,
            _ => code::ERROR,
        };
        Self::new(code, error.to_string())
    }
}

fn write_error_code(error: &WriteError) -> u64 {
    match (error, error.retry()) {
        (WriteError::Conflict, _) => code::BUSY_SNAPSHOT,
        (WriteError::TooLarge { .. }, _) => code::TOO_BIG,
        (WriteError::DiskFull, _) => code::FULL,
        (WriteError::Overloaded | WriteError::Expired { .. }, _) => code::BUSY,
        (WriteError::KeyTableFull, _) => code::BUSY,
        (WriteError::Failed { .. }, _) => code::IO,
        (_, Retry::Safe) => code::NOT_LEADER,
        (_, Retry::Ambiguous) => code::LEADERSHIP_LOST,
        (_, Retry::Useless) => code::ERROR,
    }
}

const fn read_error_code(error: &ReadError) -> u64 {
    match error {
        ReadError::Overloaded | ReadError::Stale => code::BUSY,
        ReadError::Failed { .. } => code::IO,
        // This code makes the client try another node, which may be able to serve the read.
        _ => code::NOT_LEADER,
    }
}

fn session_error_code(error: &SessionError) -> u64 {
    match error {
        SessionError::Ended(End::LeaderChanged | End::NodeStopped)
        | SessionError::Unreachable(_) => code::NOT_LEADER,
        SessionError::Ended(End::Rejected(error)) => write_error_code(error),
        SessionError::Ended(End::Unknown(_)) => code::LEADERSHIP_LOST,
        SessionError::Ended(End::Committed(_)) => code::ERROR,
        SessionError::ReadOnly => code::READ_ONLY,
        SessionError::Outdated => code::BUSY_SNAPSHOT,
        SessionError::Full { .. } => code::BUSY,
        SessionError::TooLong { .. } => code::TOO_BIG,
        _ => code::ROLLED_BACK,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn clients_learn_whether_a_write_may_have_happened() {
        let cause = String::new;
        let waited = Duration::ZERO;
        for (error, code) in [
            (WriteError::NotLeader { leader: None }.into(), 10_250),
            (WriteError::NotDone.into(), 10_250),
            (WriteError::Unknown { cause: cause() }.into(), 10_506),
            (WriteError::Conflict.into(), 517),
            (WriteError::Expired { waited }.into(), 5),
            (SessionError::Outdated.into(), 517),
            (SessionError::Ended(End::Idle).into(), 516),
            (SessionError::Ended(End::Committed(None)).into(), 1),
            (SessionError::Ended(End::LeaderChanged).into(), 10_250),
            (SessionError::Ended(End::Unknown(cause())).into(), 10_506),
            (
                SessionError::Ended(End::Rejected(WriteError::Conflict)).into(),
                517,
            ),
            (ReadError::NotLeader { leader: None }.into(), 10_250),
        ] {
            let error: ConnectionError = error;
            let failure = Failure::from(error.clone());
            assert_eq!(failure.code, code, "{error:?}");
            let is_busy = code & 0xff == code::BUSY;
            assert_eq!(
                failure.message == "database is locked",
                is_busy,
                "{error:?}"
            );
        }
    }
}
