//! Rejects statements whose effects or results would be random on each node in statement mode
//! (safety rule 34: random numbers).

use super::{StatementCall, WriterState};
use crate::classify_error::Halt;
use crate::nondeterminism;
use crate::{Rows, Rules};
use rusqlite::ErrorCode;

impl WriterState {
    /// Checks the changes of a statement before they are committed.
    pub(super) fn check_changes(&self, call: &StatementCall<'_, '_>) -> Result<(), Halt> {
        if self.wrote_largest_rowid() {
            return Err(nondeterminism::largest_rowid());
        }
        let facts = call.facts;
        let table = facts.table_from_select().map(|name| ("CREATE TABLE", name));
        let view = facts
            .created_view
            .as_deref()
            .map(|name| ("CREATE VIEW", name));
        let made = table.or(view.filter(|_| self.rules >= Rules::V2));
        let Some((what, name)) = made.filter(|_| self.replayed) else {
            return Ok(());
        };
        match nondeterminism::has_random_column(call.connection.sqlite(), name, self.rules) {
            Ok(false) => Ok(()),
            Ok(true) => Err(nondeterminism::random_column_error(&format!(
                "{what} {name}"
            ))),
            // A view may refer to objects that do not exist yet.
            Err(error)
                if view.is_some() && error.sqlite_error_code() == Some(ErrorCode::Unknown) =>
            {
                Ok(())
            }
            Err(error) => Err(self.local_failure(call.connection, error).into()),
        }
    }

    /// Rejects a result set with column names that SQLite generated randomly.
    pub(super) fn check_columns(&self, rows: Option<&Rows>) -> Result<(), Halt> {
        let replayed = self.replayed && self.rules >= Rules::V2;
        match rows {
            Some(rows) if replayed && nondeterminism::has_random_name(&rows.columns) => {
                Err(nondeterminism::random_column_error("the result"))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn wrote_largest_rowid(&self) -> bool {
        self.replayed && self.rowid_monitor.largest_rowid()
    }
}
