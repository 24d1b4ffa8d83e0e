//! Runs SQLite's integrity check on a database that may need missing functions or collations.

use crate::application::{Placeholders, without_checks};
use crate::missing::{self, PartKind};
use rusqlite::{Connection, Result};
use sqlrep_alter::rebuild::Index;
use sqlrep_lexer::quote;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The beginnings of the errors with which a check fails because of the connection's extensions.
const UNSUPPORTED: [&str; 6] = [
    "no such tokenizer",
    "unknown tokenizer",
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
/// those that need it are skipped. An index that has the right entries in an unexpected order is
/// skipped too if it has a collation, because an application may have replaced that collation.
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
    let unsupported = run(connection, pragma, &mut found.problems)?;
    if unsupported.is_none() && found.problems.is_empty() {
        return Ok(found);
    }
    let mut collated = Index::all(connection)?;
    collated.retain(Index::is_collated);
    let is_reported =
        |index: &Index, lines: &[String]| lines.iter().any(|line| index.is_subject_of(line));
    if unsupported.is_none()
        && !collated
            .iter()
            .any(|index| is_reported(index, &found.problems))
    {
        return Ok(found);
    }
    found.problems = check_structure(connection)?;
    if !found.problems.is_empty() {
        return Ok(found);
    }
    let tables = "SELECT name FROM main.sqlite_master WHERE type = 'table'";
    for table in lines(connection, tables)? {
        let (pragma, mut problems) = (format!("{pragma}({})", quote(&table)), Vec::new());
        if let Some(reason) = run(connection, &pragma, &mut problems)? {
            found
                .skipped
                .push(format!("table {table} wasn't checked: {reason}"));
        }
        for index in collated.iter().filter(|index| index.table == table) {
            if is_reported(index, &problems) && has_all_entries(connection, index)? {
                problems.retain(|line| !index.is_subject_of(line));
                found.skipped.push(format!(
                    "table {table} wasn't fully checked: index {} has an unexpected order, which \
                     is damage unless the application replaces its collation",
                    index.name
                ));
            }
        }
        found.problems.append(&mut problems);
    }
    Ok(found)
}

/// Returns the problems of the b-trees and the free list, which a check of single tables misses.
fn check_structure(sqlite: &Connection) -> Result<Vec<String>> {
    let (mut placeholders, mut problems) = (Placeholders::default(), Vec::new());
    // The quick check opens each index, but compares no keys.
    let checked = without_checks(sqlite, || {
        for part in missing::find(sqlite)? {
            if part.kind == PartKind::Collation {
                placeholders.add_collation(sqlite, part.name)?;
            }
        }
        run(sqlite, "PRAGMA main.quick_check", &mut problems)
    });
    placeholders.remove(sqlite)?;
    problems.retain(|line| line.starts_with("*** in database") || line.starts_with("wrong #"));
    checked.map(|_| problems)
}

/// Whether `index` has the same values as its table, in any order. SQL can't read the entries of a
/// computed index, so they are assumed to be right.
fn has_all_entries(sqlite: &Connection, index: &Index) -> Result<bool> {
    if index.is_computed {
        return Ok(true);
    }
    let columns = r#"SELECT group_concat(format('"%w"', coalesce(name, '_rowid_')))
                     FROM pragma_index_xinfo(?1, 'main')"#;
    let columns: String = sqlite.query_row(columns, [&index.name], |row| row.get(0))?;
    let digest = |access: &str| -> Result<u64> {
        let sql = format!(
            "SELECT {columns} FROM main.{} {access}",
            quote(&index.table)
        );
        let mut statement = sqlite.prepare(&sql)?;
        let (count, mut rows, mut sum) = (statement.column_count(), statement.raw_query(), 0_u64);
        while let Some(row) = rows.next()? {
            let mut hasher = DefaultHasher::new();
            for column in 0..count {
                let value = row.get_ref(column)?;
                let real = value.as_f64().ok().map(f64::to_bits);
                (value.as_i64().ok(), real, value.as_bytes().ok()).hash(&mut hasher);
            }
            sum = sum.wrapping_add(hasher.finish());
        }
        Ok(sum)
    };
    Ok(digest("NOT INDEXED")? == digest(&format!("INDEXED BY {}", quote(&index.name)))?)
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
            if message == "SQL logic error" {
                return Ok(Some(format!(
                    "{message}, as FTS5 reports for a missing tokenizer"
                )));
            }
            let is_unsupported = UNSUPPORTED.iter().any(|start| message.starts_with(start));
            is_unsupported.then_some(Some(message)).ok_or(error)
        }
    }
}

fn lines(sqlite: &Connection, sql: &str) -> Result<Vec<String>> {
    let mut statement = sqlite.prepare(sql)?;
    statement.query_map([], |row| row.get(0))?.collect()
}
