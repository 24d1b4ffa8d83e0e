//! Tracks `PRAGMA delete_database`, which takes effect when its transaction commits.

use crate::failure::{Failure, code};
use sqlrep_connection::Connection;
use sqlrep_lexer::{StatementKind, classify};

/// What the open transaction has done about deleting its database.
#[derive(Default)]
pub(crate) struct Deletion {
    /// Whether the transaction began as a write transaction.
    is_immediate: bool,
    /// If the pragma has run, the number of open savepoints that are older than it.
    requested: Option<usize>,
}

impl Deletion {
    pub(crate) fn request(&mut self, sqlite: &Connection<'_>) -> Result<(), Failure> {
        if sqlite.is_autocommit() || !(self.is_immediate || sqlite.may_have_written()) {
            let text = "PRAGMA delete_database must be run in a write transaction";
            return Err(Failure::new(code::ERROR, text));
        }
        self.requested.get_or_insert(sqlite.savepoint_count());
        Ok(())
    }

    /// Returns whether a COMMIT deletes the database. As in dqlite, any other change cancels that.
    pub(crate) fn is_due(&self, sqlite: &Connection<'_>) -> bool {
        self.requested.is_some() && !sqlite.is_autocommit() && !sqlite.may_have_written()
    }

    /// Follows a statement that has run on `sqlite`.
    pub(crate) fn follow(&mut self, sql: &str, has_succeeded: bool, sqlite: &Connection<'_>) {
        let (kind, mut words) = classify(sql);
        let has_run = |expected| has_succeeded && kind == expected;
        if sqlite.is_autocommit() {
            *self = Self::default();
        } else if has_run(StatementKind::Begin) {
            let mode = words.next().unwrap_or_default();
            let is_mode = |word: &str| word.eq_ignore_ascii_case(mode);
            self.is_immediate = is_mode("IMMEDIATE") || is_mode("EXCLUSIVE");
            // A BEGIN also succeeds if the cluster has ended the previous transaction.
            self.requested = None;
        } else if let Some(older) = self.requested {
            // ROLLBACK TO leaves its savepoint as the newest one.
            let open = sqlite.savepoint_count();
            let is_undone = has_run(StatementKind::Rollback) && open <= older;
            self.requested = (!is_undone).then_some(older.min(open));
        }
    }
}
