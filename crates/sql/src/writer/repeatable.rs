//! Rejects statements whose effects or results would be random on each node in statement mode
//! (safety rule 34: random numbers).

use super::{Call, Run};
use crate::drawn;
use crate::verdict::Halt;
use crate::{Rows, Rules};
use rusqlite::ErrorCode;

impl Run {
    /// Checks the changes of a statement before they are committed.
    pub(super) fn check_bytes(&self, call: &Call<'_, '_>) -> Result<(), Halt> {
        if self.refused_rowid() {
            return Err(drawn::largest_rowid());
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
        match drawn::has_drawn_column(call.connection.sqlite(), name, self.rules) {
            Ok(false) => Ok(()),
            Ok(true) => Err(drawn::drawn_column(&format!("{what} {name}"))),
            // A view may refer to objects that do not exist yet.
            Err(error)
                if view.is_some() && error.sqlite_error_code() == Some(ErrorCode::Unknown) =>
            {
                Ok(())
            }
            Err(error) => Err(self.local(call.connection, error).into()),
        }
    }

    /// Rejects a result set with column names that SQLite generated randomly.
    pub(super) fn check_columns(&self, rows: Option<&Rows>) -> Result<(), Halt> {
        let replayed = self.replayed && self.rules >= Rules::V2;
        match rows {
            Some(rows) if replayed && drawn::has_drawn(&rows.columns) => {
                Err(drawn::drawn_column("the result"))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn refused_rowid(&self) -> bool {
        self.replayed && self.marks.largest_rowid()
    }
}
