//! Applies [`crate::schema`] and [`crate::shadow_tables`] on the writer.

use super::{Effect, StatementCall, Writer, WriterState};
use crate::classify_error::{Halt, reject};
use crate::guard::Facts;
use crate::shadow_tables::VirtualTables;
use crate::{OpenTransaction, Rules, SqlFailure, Stop, schema};
use rusqlite::ffi;
use sqlrep_vfs::{COUNTERS_TABLE, Connection};

/// Describes a part of the schema that SQLite accepts and a writer doesn't, if there is one. The
/// messages are replicated state, and must never be reworded.
pub(super) fn find_obstacle(sqlite: &rusqlite::Connection) -> rusqlite::Result<Option<String>> {
    // Such a table would hide the server's own, and lose its rows at the next request.
    if sqlite.table_exists(Some("main"), COUNTERS_TABLE)? {
        let reason = format!("the name of the table {COUNTERS_TABLE} is reserved for the server");
        return Ok(Some(reason));
    }
    VirtualTables::read(sqlite)?.find_trigger(sqlite, "main")
}

impl Writer {
    /// Fails if the connection that the current entry needs couldn't be opened.
    pub(super) fn check_open(&mut self) -> Result<(), SqlFailure> {
        if let Some(failure) = self.open_failure.take() {
            return Err(failure);
        }
        let Some(reason) = self.state.schema_problem.clone() else {
            return Ok(());
        };
        self.state.effect = Effect::None;
        Err(SqlFailure::Schema { reason })
    }

    /// Runs the server's own statements that precede every write.
    pub(crate) fn try_transaction(&mut self) -> Result<(), SqlFailure> {
        let begun = OpenTransaction::begin(self, Stop::default());
        begun.map_err(schema::attribute)?.roll_back(self)
    }
}

impl WriterState {
    /// Rejects the statement that has just been compiled if it changes a shadow table.
    pub(super) fn check_targets(
        &mut self,
        connection: &Connection,
        statement: &rusqlite::Statement<'_>,
        facts: &Facts,
    ) -> Result<(), Halt> {
        if facts.explains {
            return Ok(());
        }
        let sqlite = connection.sqlite();
        let mut found = self.find_shadow_target(sqlite);
        // When a statement first uses an R-Tree, the module compiles its own writes, which the
        // authorizer can't tell from the client's. They don't recur in a second compilation.
        if let Ok(Some(_)) = found
            && let Some(sql) = statement.expanded_sql()
        {
            self.guard.compile();
            let compiled = sqlite.prepare(&sql).map(drop);
            found = compiled.and_then(|()| self.find_shadow_target(sqlite));
        }
        self.reject_finding(connection, found)
    }

    /// Returns the rejection of the first target of the last compilation that is a shadow table.
    fn find_shadow_target(
        &mut self,
        sqlite: &rusqlite::Connection,
    ) -> rusqlite::Result<Option<String>> {
        let targets = self.guard.take_targets();
        if targets.is_empty() {
            return Ok(None);
        }
        self.guard.while_internal(|| {
            let tables = match &mut self.virtual_tables {
                Some(known) => known,
                unknown => unknown.insert(VirtualTables::read(sqlite)?),
            };
            for target in targets {
                if tables.is_shadow(sqlite, &target.table)? {
                    return Ok(Some(target.rejection()));
                }
            }
            Ok(None)
        })
    }

    /// Rejects a statement that has just run if no writer would open the new schema. A table that
    /// has a trigger can become a shadow table through a new name or a new virtual table.
    pub(super) fn check_new_schema(&self, call: &StatementCall<'_, '_>) -> Result<(), Halt> {
        if self.rules < Rules::V11 || !(call.facts.alters || call.facts.creates_virtual_table) {
            return Ok(());
        }
        let sqlite = call.connection.sqlite();
        let find = || match find_obstacle(sqlite)? {
            None if self.temporary => VirtualTables::read(sqlite)?.find_trigger(sqlite, "temp"),
            found => Ok(found),
        };
        self.reject_finding(call.connection, find())
    }

    fn reject_finding(
        &self,
        connection: &Connection,
        found: rusqlite::Result<Option<String>>,
    ) -> Result<(), Halt> {
        match found.map_err(|error| self.classify(connection, error))? {
            Some(message) => Err(reject(ffi::SQLITE_ERROR, message)),
            None => Ok(()),
        }
    }
}
