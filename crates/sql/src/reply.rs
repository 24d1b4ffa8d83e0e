//! What a client gets back.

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

/// Set in the code of the last error if every outcome is an error and the request changed the
/// database nevertheless. SQLite's extended result codes use only the low 16 bits.
const PARTLY_APPLIED: i32 = 1 << 30;

/// The answer to a request: one outcome per statement that ran, in order. A statement of white space or
/// comments alone runs to no outcome.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Reply {
    /// In order.
    pub outcomes: Vec<Outcome>,
}

impl Reply {
    /// Whether `request` had no effect because other requests used up the limits of its log
    /// entry. The request can succeed in a later entry.
    #[must_use]
    pub fn is_not_started(&self, request: &Request) -> bool {
        // The older error is ambiguous for a text whose first statements were committed separately.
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

    /// The message of the only outcome, if it has a code that SQL text can't raise.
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

    pub(crate) fn not_started() -> Self {
        let error = SqlError {
            code: rusqlite::ffi::SQLITE_INTERRUPT,
            message: NOT_STARTED.to_owned(),
        };
        Self {
            outcomes: vec![Outcome::Failed(error)],
        }
    }

    pub(crate) fn mark_partly_applied(&mut self) {
        if let Some(Outcome::Failed(error)) = self.outcomes.last_mut() {
            error.code |= PARTLY_APPLIED;
        }
    }

    /// Removes the mark of [`Writer::run_marked`](crate::Writer::run_marked), which clients must
    /// not see, and returns whether it was set.
    pub fn take_partly_applied(&mut self) -> bool {
        let Some(Outcome::Failed(error)) = self.outcomes.last_mut() else {
            return false;
        };
        let marked = error.code & PARTLY_APPLIED != 0;
        error.code &= !PARTLY_APPLIED;
        marked
    }

    /// What a replay answers that gave something else than its session was shown: it was rolled back, on every node alike.
    #[must_use]
    pub(crate) fn conflict() -> Self {
        let error = SqlError {
            code: rusqlite::ffi::SQLITE_BUSY_SNAPSHOT,
            message: "what the transaction was shown has changed since; nothing was done"
                .to_owned(),
        };
        Self {
            outcomes: vec![Outcome::Failed(error)],
        }
    }
}

/// What one statement gave. An error is an answer too, equal on every node (safety rule 36: replies and failures).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    /// It ran and answers with counts.
    Written(Written),
    /// It ran and answers with rows.
    Rows(Rows),
    /// SQLite, or a rule of this server, refused it.
    Failed(SqlError),
}

/// Counts. Both are the last values that any statement of the database's writer set (safety rule 38: counters), as
/// rqlite's clients expect: a statement that sets none repeats them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// Rowid of the last INSERT.
    pub last_insert_id: i64,
    /// Rows of the last INSERT, UPDATE or DELETE.
    pub rows_affected: u64,
    /// How long it ran on the node that answered. Not part of what nodes compare.
    pub took: Duration,
}

/// A table of results.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Rows {
    /// Column names.
    pub columns: Vec<String>,
    /// Declared types in lower case; none for an expression.
    pub types: Vec<Option<String>>,
    /// The table that each column comes from, if the request asked for it; none for an expression.
    pub tables: Option<Vec<Option<String>>>,
    /// Row by row, as long as `columns` each.
    pub values: Vec<Vec<Value>>,
    /// How long it ran on the node that answered. Not part of what nodes compare.
    pub took: Duration,
}

/// Why a statement was refused: SQLite's own code and text, or a rule of this server with the code that SQLite has for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct SqlError {
    /// SQLite's extended result code (<https://sqlite.org/rescode.html>).
    pub code: i32,
    /// For the client.
    pub message: String,
}

impl SqlError {
    /// Whether SQLite reported a constraint violation, which the statement's conflict resolution
    /// handled. The server's rejection of the largest rowid has such a code, but is not one.
    #[must_use]
    pub fn is_constraint_violation(&self) -> bool {
        self.code & 0xff == rusqlite::ffi::SQLITE_CONSTRAINT
            && self.message != crate::drawn::LARGEST_ROWID
    }
}
