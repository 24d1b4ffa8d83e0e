//! What a change of the schema needs from the connection that runs it.

use rusqlite::{Connection, Result, Statement};

/// The owner of the connection, which applies its restrictions to the work done for a statement.
/// Its authorizer must allow everything outside [`compile`](Self::compile).
pub trait Host {
    /// Compiles a statement that contains the client's text, and authorizes it as the client's.
    ///
    /// # Errors
    ///
    /// Returns SQLite's error.
    fn compile<'c>(&mut self, sqlite: &'c Connection, sql: &str) -> Result<Statement<'c>>;

    /// Whether indexes are verified before they are rebuilt (see `Rebuild::check`).
    fn verifies_indexes(&self) -> bool {
        false
    }

    /// Whether REINDEX may change an index whose expression has another result now.
    fn repairs_indexes(&self) -> bool {
        true
    }

    /// Called before a statement that visits every row of the table.
    fn begin_scan(&mut self, _statement: &Statement<'_>) {}

    /// Called after such a statement, even if it failed.
    ///
    /// # Errors
    ///
    /// An error fails the whole statement.
    fn end_scan(&mut self, _statement: &Statement<'_>) -> Result<()> {
        Ok(())
    }
}
