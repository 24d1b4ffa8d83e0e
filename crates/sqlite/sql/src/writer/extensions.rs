//! Applies the checks of [`crate::extensions`] on the writer.

use super::{StatementCall, Writer, WriterState};
use crate::classify_error::{Halt, reject};
use crate::extensions::{check_hidden_errors, write_in_query_error};
use crate::guard::Facts;
use crate::procedure::Procedure;
use crate::{Shape, SqlFailure};
use rusqlite::ffi;
use sqlrep_vfs::Connection;

impl Writer {
    /// Replaces the connection if an extension changed it during an earlier request.
    pub(super) fn discard_extension_state(&mut self) -> Result<(), SqlFailure> {
        match &self.state.extensions {
            Some(all) if !all.is_reusable(&self.connection, &self.state.guard) => {
                self.replace_connection()
            }
            _ => Ok(()),
        }
    }
}

impl WriterState {
    /// Rejects a statement of `text` that would make the schema depend on this connection.
    pub(super) fn check_dependencies(
        &self,
        connection: &Connection,
        statement: &rusqlite::Statement<'_>,
        facts: &Facts,
        text: &str,
    ) -> Result<(), Halt> {
        let is_stored = facts.changes_schema
            && !facts.changes_only_temporary()
            && facts.table_from_select().is_none();
        let Some(extensions) = self.extensions.as_ref().filter(|_| is_stored) else {
            return Ok(());
        };
        let is_placeholder = matches!(facts.procedure, Some(Procedure::AlterColumn(_)));
        let own = statement.expanded_sql().filter(|_| !is_placeholder);
        self.guard.enter_internal();
        extensions.check_schema_change(connection, own.as_deref().unwrap_or(text))
    }

    /// Fails a successful statement if the nested statements of its functions can't take effect.
    pub(super) fn check_nested(
        &self,
        call: &StatementCall<'_, '_>,
        wrote: bool,
    ) -> Result<(), Halt> {
        if self.extensions.is_none() {
            return Ok(());
        }
        check_hidden_errors(call.connection, &self.guard)?;
        if call.connection.sqlite().is_autocommit() {
            let text = "an error in a function of an extension rolled back the transaction";
            return Err(reject(ffi::SQLITE_ABORT, text));
        }
        match wrote && call.request.shape == Shape::Query {
            true => Err(write_in_query_error()),
            false => Ok(()),
        }
    }
}
