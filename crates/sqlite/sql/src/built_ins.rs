//! Combines the built-in extensions with an application's functions and the operator's extensions.

use crate::{Functions, SqlFailure, classify_error};
use rusqlite::Connection;

impl Functions {
    /// Gives a plain connection everything that a node's own connections have: the built-in
    /// extensions, and then these functions, which take precedence.
    ///
    /// # Errors
    ///
    /// As [`install`](Self::install).
    pub fn install_with_built_ins(&self, sqlite: &Connection) -> Result<(), SqlFailure> {
        sqlrep_vfs::add_built_in_extensions(sqlite).map_err(|error| {
            let (code, message) = classify_error::code_and_message(error);
            SqlFailure::Sqlite { code, message }
        })?;
        self.install(sqlite)
    }
}
