//! Protects rows after a `PRAGMA foreign_keys=OFF` that has no effect because it is inside a
//! transaction, starting with [`Rules::V6`].
//!
//! Migration tools send the pragma in that position and then rebuild a table. SQLite ignores the
//! pragma, and DROP TABLE deletes the rows that refer to the table. The server ignores the pragma
//! too, with two exceptions:
//!
//! - DROP TABLE runs without enforcement, because the references are valid again once the new table
//!   has been renamed.
//! - A statement that would lose rows through a foreign key action is rejected. That includes DROP
//!   TABLE, unless the pragma preceded all other statements of the transaction.
//!
//! Other tools send the pragma on another connection, or not at all. Their connection marks the
//! DROP TABLE instead (`control::unenforced_drop`), which then always runs without enforcement.

use super::counters::CounterSource;
use super::drop_warnings::Reference;
use super::{StatementCall, WriterState};
use crate::classify_error::{Halt, reject};
use crate::{Outcome, Rules, outline};
use rusqlite::ffi;

/// This text is frozen (see [`crate::client_message`]).
const LOSES_ROWS: &str = "PRAGMA foreign_keys=OFF has no effect within a transaction, so a \
    foreign key action would delete or change the rows that refer to this table: send the pragma \
    before the transaction begins";

/// Returns one query for each foreign key with an ON DELETE action that refers to the table `?1`
/// from another table. That query returns a row if the action would change a row.
const ACTION_QUERIES: &str = "SELECT format('SELECT 1 FROM main.\"%w\" WHERE %s AND EXISTS \
    (SELECT 1 FROM main.\"%w\")', s.name, \
    group_concat(format('\"%w\" IS NOT NULL', k.\"from\"), ' AND '), ?1) \
    FROM main.sqlite_schema AS s, pragma_foreign_key_list(s.name, 'main') AS k \
    WHERE s.type = 'table' AND s.name <> ?1 COLLATE NOCASE AND k.\"table\" = ?1 COLLATE NOCASE \
    AND k.on_delete IN ('CASCADE', 'SET NULL', 'SET DEFAULT') GROUP BY s.name, k.id";

/// The `PRAGMA foreign_keys` statements that a transaction with enforcement has ignored.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct IgnoredPragmas {
    /// Whether the last pragma was OFF.
    off: bool,
    /// Whether the first OFF came after another statement. A later ON doesn't reset this field,
    /// because some tools send ON after the first of several tables.
    late: Option<bool>,
}

impl IgnoredPragmas {
    pub(super) fn add(&mut self, on: bool, late: bool) {
        self.off = !on;
        self.late = self.late.or(self.off.then_some(late));
    }
}

impl WriterState {
    /// Suspends enforcement for a DROP TABLE that is marked or follows an ignored pragma, or
    /// rejects it if it would lose rows. Returns the references that the statement affects.
    pub(super) fn prepare_drop(
        &mut self,
        call: &StatementCall<'_, '_>,
    ) -> Result<Vec<Reference>, Halt> {
        let Some(table) = call.facts.dropped_table.as_deref() else {
            return Ok(Vec::new());
        };
        let (connection, late) = (call.connection, self.keys.ignored.late);
        let is_marked = self.rules >= Rules::V9 && call.arguments.requests_unenforced_drop();
        if !is_marked
            && late == Some(true)
            && drop_loses_rows(connection.sqlite(), table)
                .map_err(|error| self.classify(connection, error))?
        {
            return Err(reject(ffi::SQLITE_AUTH, LOSES_ROWS));
        }
        let suspends = is_marked || late.is_some();
        if suspends {
            // SQLite recompiles the statement with the new setting when it runs.
            self.configure_enforcement(connection, false)?;
        }
        Ok(self.affected_references(connection, table, !suspends)?)
    }

    /// Rejects a statement that has changed rows through an ON DELETE action. `total` is the value
    /// of `total_changes()` before the statement.
    pub(super) fn check_actions(
        &self,
        call: &StatementCall<'_, '_>,
        total: u64,
    ) -> Result<(), Halt> {
        let (connection, facts) = (call.connection, call.facts);
        let at_risk =
            self.keys.ignored.off && facts.has_delete_action && facts.dropped_table.is_none();
        // Only the total includes the rows that actions and triggers have changed.
        match at_risk && connection.total_changes() - total > connection.changes() {
            true => Err(reject(ffi::SQLITE_AUTH, LOSES_ROWS)),
            false => Ok(()),
        }
    }

    /// Reports this module's error as a rejection of the whole request, like any other pragma that
    /// cannot take effect. The request must have had no effect. A connection needs to know which
    /// statement failed, so its replies are not changed.
    pub(super) fn report_as_rejected_request(&self, outcomes: &mut Vec<Outcome>) {
        if self.counter_source == CounterSource::Zero
            && let Some(Outcome::Failed(error)) = outcomes.last()
            && (error.code, &*error.message) == (ffi::SQLITE_AUTH, LOSES_ROWS)
        {
            *outcomes = vec![Outcome::Failed(outline::request_error(LOSES_ROWS))];
        }
    }
}

fn drop_loses_rows(sqlite: &rusqlite::Connection, table: &str) -> rusqlite::Result<bool> {
    let mut list = sqlite.prepare(ACTION_QUERIES)?;
    for query in list.query_map([table], |row| row.get::<_, String>(0))? {
        if sqlite.prepare(&query?)?.exists([])? {
            return Ok(true);
        }
    }
    Ok(false)
}
