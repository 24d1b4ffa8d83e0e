//! Runs SQLite's integrity check on a database that may need missing functions or collations.

use crate::dump::quoted;
use rusqlite::{Connection, Result};

/// The beginnings of the errors with which a check fails because of the connection's extensions.
const UNSUPPORTED: [&str; 4] = [
    "no such collation sequence",
    "no such function",
    "unknown function",
    "vec0 constructor error",
];

/// The findings of [`check_integrity`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Integrity {
    /// The problems that SQLite reports. The list is empty for an intact database.
    pub problems: Vec<String>,
    /// A sentence for each table that couldn't be checked.
    pub skipped: Vec<String>,
}

/// Runs `PRAGMA integrity_check` on the main database, or `PRAGMA quick_check` if `quick` is set.
///
/// If the check needs something that the connection lacks, the tables are checked one by one, and
/// those that need it are skipped. The list of free pages isn't checked in that case.
///
/// # Errors
///
/// Returns SQLite's error if the database is too damaged for the check to run.
pub fn check_integrity(connection: &Connection, quick: bool) -> Result<Integrity> {
    let pragma = match quick {
        true => "PRAGMA main.quick_check",
        false => "PRAGMA main.integrity_check",
    };
    let mut found = Integrity::default();
    if run(connection, pragma, &mut found.problems)?.is_none() {
        return Ok(found);
    }
    let tables = "SELECT name FROM main.sqlite_master WHERE type = 'table'";
    for table in lines(connection, tables)? {
        let pragma = format!("{pragma}({})", quoted(&table));
        if let Some(reason) = run(connection, &pragma, &mut found.problems)? {
            found
                .skipped
                .push(format!("table {table} wasn't checked: {reason}"));
        }
    }
    Ok(found)
}

/// Adds the problems that `pragma` reports. Returns the reason if the connection can't run it.
fn run(sqlite: &Connection, pragma: &str, problems: &mut Vec<String>) -> Result<Option<String>> {
    match lines(sqlite, pragma) {
        Ok(lines) => {
            problems.extend(lines.into_iter().filter(|line| line != "ok"));
            Ok(None)
        }
        Err(error) => {
            let (_, message) = crate::error::code_and_message(&error);
            let is_unsupported = UNSUPPORTED.iter().any(|start| message.starts_with(start));
            is_unsupported.then_some(Some(message)).ok_or(error)
        }
    }
}

fn lines(sqlite: &Connection, sql: &str) -> Result<Vec<String>> {
    let mut statement = sqlite.prepare(sql)?;
    statement.query_map([], |row| row.get(0))?.collect()
}
