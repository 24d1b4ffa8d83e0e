//! Replies and statement outcomes.

use crate::{Request, Value};
use serde::{Deserialize, Serialize};
use sqlrep_lexer::statements;
use std::time::Duration;

/// The error of a request that was not started because its log entry had reached its limits.
pub(crate) const NOT_STARTED: &str = "earlier requests in the same log entry used up the entry's limits (steps_max, \
     transaction_pages_max, reply_bytes_max); nothing of this request was done, send it again";

/// The same error before [`Rules::V5`](crate::Rules::V5), which could also occur between two
/// statements of a request. Idempotency records store it, so its text is replicated state.
pub(crate) const NOT_STARTED_BEFORE_V5: &str = "what stands before it in the same log entry used up what one entry may do (steps_max, \
     transaction_pages_max); it wasn't begun, send it again";

/// The error of a replay whose results differ from those that its session saw. This text is frozen
/// (see [`crate::client_message`]).
pub(crate) const CONFLICT: &str =
    "what the transaction was shown has changed since; nothing was done";

/// The end of the error for a transaction that ends with an open savepoint. This text is frozen
/// too.
pub(crate) const OPEN_SAVEPOINT: &str = "is still open at the end of the transaction; RELEASE it";

/// The error of a statement that hit an internal error. This text is frozen too.
pub(crate) const INTERNAL_ERROR: &str = "the server failed inside while it ran this statement; \
     nothing of it was done. The server's log tells more; please report it";

/// SQLite's error for a canceled statement.
pub(crate) const INTERRUPTED: &str = "interrupted";

/// The response to a request, with one outcome per executed statement. A statement that contains
/// only whitespace and comments has no outcome.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Reply {
    /// The outcomes, in statement order.
    pub outcomes: Vec<Outcome>,
}

impl Reply {
    /// Whether `request` had no effect because other requests used up the limits of its log
    /// entry. The request can succeed in a later entry.
    #[must_use]
    pub fn is_not_started(&self, request: &Request) -> bool {
        // The older error doesn't prove that nothing ran: the first statements of a multi-statement
        // text may have been committed separately.
        let mut counts = request
            .statements
            .iter()
            .map(|one| statements(&one.sql).count());
        match self.only_interrupt() {
            Some(NOT_STARTED) => true,
            Some(NOT_STARTED_BEFORE_V5) => {
                request.is_transaction() || counts.find(|count| *count > 0) == Some(1)
            }
            _ => false,
        }
    }

    pub(crate) fn has_not_started_error(&self) -> bool {
        self.only_interrupt() == Some(NOT_STARTED)
    }

    /// Returns the error message if the only outcome is an `SQLITE_INTERRUPT` error. SQL text can't
    /// raise that code.
    fn only_interrupt(&self) -> Option<&str> {
        match &self.outcomes[..] {
            [Outcome::Failed(error)] if error.code == rusqlite::ffi::SQLITE_INTERRUPT => {
                Some(&error.message)
            }
            _ => None,
        }
    }

    /// Whether there is at least one outcome and all outcomes are errors.
    #[must_use]
    pub fn all_failed(&self) -> bool {
        let failed = |outcome| matches!(outcome, &Outcome::Failed(_));
        !self.outcomes.is_empty() && self.outcomes.iter().all(failed)
    }

    /// Returns the reply to a request that was canceled, and had no effect.
    #[must_use]
    pub fn interrupted() -> Self {
        let error = SqlError {
            code: rusqlite::ffi::SQLITE_INTERRUPT,
            message: INTERRUPTED.to_owned(),
        };
        Self {
            outcomes: vec![Outcome::Failed(error)],
        }
    }

    /// Whether a statement of the request was canceled.
    #[must_use]
    pub fn is_interrupted(&self) -> bool {
        self.outcomes.iter().any(|outcome| {
            matches!(outcome, Outcome::Failed(error)
                if error.code & 0xff == rusqlite::ffi::SQLITE_INTERRUPT
                    && error.message == INTERRUPTED)
        })
    }

    pub(crate) fn not_started() -> Self {
        let error = SqlError {
            code: rusqlite::ffi::SQLITE_INTERRUPT,
            message: NOT_STARTED.to_owned(),
        };
        Self {
            outcomes: vec![Outcome::Failed(error)],
        }
    }

    /// Returns the reply to a replay whose results differ from those that the session saw. Every
    /// node has rolled the transaction back.
    #[must_use]
    pub(crate) fn conflict() -> Self {
        let error = SqlError {
            code: rusqlite::ffi::SQLITE_BUSY_SNAPSHOT,
            message: CONFLICT.to_owned(),
        };
        Self {
            outcomes: vec![Outcome::Failed(error)],
        }
    }
}

/// The result of one statement. SQL errors are outcomes too, and are identical on every node
/// (safety rule 36: replies and failures).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    /// The statement succeeded and returns counters.
    Written(Written),
    /// The statement succeeded and returns rows.
    Rows(Rows),
    /// SQLite or the server rejected the statement.
    Failed(SqlError),
}

/// The counters of a statement that returns no rows. As rqlite clients expect, each holds the last
/// value that any write to the database set, so a statement that does not set a counter repeats the
/// previous value (safety rule 38: counters).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// Rowid of the last INSERT.
    pub last_insert_id: i64,
    /// Number of rows changed by the last INSERT, UPDATE or DELETE.
    pub rows_affected: u64,
    /// Execution time on the responding node. Nodes do not compare it.
    pub took: Duration,
}

/// A result set.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Rows {
    /// Column names.
    pub columns: Vec<String>,
    /// The declared type of each column, in lower case. `None` for an expression.
    pub types: Vec<Option<String>>,
    /// The source table of each column, present if the request set `qualify_columns`. An element is
    /// `None` for an expression.
    pub tables: Option<Vec<Option<String>>>,
    /// The rows. Each has one value per column.
    pub values: Vec<Vec<Value>>,
    /// Execution time on the responding node. Nodes do not compare it.
    pub took: Duration,
}

/// An SQL error. It comes either from SQLite or from a server restriction, which uses the closest
/// SQLite result code.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct SqlError {
    /// SQLite's extended result code (<https://sqlite.org/rescode.html>).
    pub code: i32,
    /// The message as it is replicated. Show [`client_message`](Self::client_message) to clients.
    pub message: String,
}

impl SqlError {
    /// Whether a COMMIT was rejected because a savepoint is still open.
    #[must_use]
    pub fn is_open_savepoint(&self) -> bool {
        self.code == rusqlite::ffi::SQLITE_ERROR && self.message.ends_with(OPEN_SAVEPOINT)
    }

    /// Whether SQLite reported a constraint violation and applied the statement's conflict
    /// resolution. The server's rejection of the largest rowid has a constraint error code too, but
    /// doesn't count as a violation.
    #[must_use]
    pub fn is_constraint_violation(&self) -> bool {
        self.code & 0xff == rusqlite::ffi::SQLITE_CONSTRAINT
            && self.message != crate::nondeterminism::LARGEST_ROWID
    }
}
