//! The connection that `.import` uses.

use crate::commands::shell::error::ShellError;
use crate::commands::shell::format::Rows;
use sqlrep_env::Moment;

/// The connection that receives the rows. Tests implement this trait with plain SQLite.
pub(crate) trait Database {
    /// Runs one statement with text parameters.
    fn run(&mut self, sql: &str, parameters: &[&str]) -> Result<Rows, ShellError>;
    fn supports_transactions(&self) -> bool;
    fn is_autocommit(&self) -> bool;
    /// Returns a random number, to make the name of the staging table unique.
    fn random(&self) -> u64;
    fn now(&self) -> Moment;
    fn warn(&self, text: &str);
}
