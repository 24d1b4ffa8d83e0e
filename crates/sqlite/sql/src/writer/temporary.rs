//! TEMP tables, views and triggers, which last until the end of their request or session. They are
//! identical on all nodes, because the nodes run the same statements.

use super::WriterState;
use crate::{Rules, SqlFailure};
use sqlrep_lexer::quote;
use sqlrep_vfs::Connection;

impl WriterState {
    /// Drops the TEMP objects of the previous request or session. No transaction may be open.
    pub(super) fn drop_temporary(&mut self, connection: &Connection) -> Result<(), SqlFailure> {
        if !std::mem::take(&mut self.temporary) {
            return Ok(());
        }
        self.guard.enter_internal();
        if self.rules >= Rules::V6 {
            // A foreign key between two TEMP tables would make DROP TABLE fail.
            self.configure_enforcement(connection, false)?;
        }
        drop_all(connection.sqlite()).map_err(|error| self.local_failure(connection, error))?;
        self.clear_cache(connection);
        Ok(())
    }
}

fn drop_all(sqlite: &rusqlite::Connection) -> rusqlite::Result<()> {
    // Drop triggers first, because dropping a table or view also drops its triggers.
    let left = "SELECT type, name FROM sqlite_temp_schema WHERE type <> 'index' AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' \
                ORDER BY type = 'table', type = 'view'";
    let mut left = sqlite.prepare(left)?;
    let named = left.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?;
    let named: Vec<(String, String)> = named.collect::<rusqlite::Result<_>>()?;
    for (kind, name) in named {
        sqlite.execute_batch(&format!("DROP {kind} temp.{}", quote(&name)))?;
    }
    Ok(())
}
