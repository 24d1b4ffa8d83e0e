//! Finds the indexes whose expression or condition has another result than when it was stored, as
//! after an upgrade of SQLite.

use crate::layout::text;
use crate::rebuild::{FINDINGS_MAX, Index, Mismatch, sql_message};
use rusqlite::{Connection, Result};
use sqlrep_lexer::quote;

/// Returns the computed indexes of the selected tables that are stale or can't be verified. Other
/// tables aren't read. Each table is read in its own transaction.
///
/// # Errors
///
/// Returns SQLite's error.
pub fn find(sqlite: &Connection, is_selected: impl Fn(&str) -> bool) -> Result<Vec<Mismatch>> {
    let mut indexes = Index::all(sqlite)?;
    indexes.retain(|index| index.is_computed && is_selected(&index.table));
    let mut found = Vec::new();
    for indexes in indexes.chunk_by(|one, next| one.table == next.table) {
        let findings = match check_table(sqlite, &indexes[0].table) {
            Ok(findings) => Ok(findings),
            Err(error) => Err(sql_message(error)?),
        };
        for index in indexes {
            let unverified = match &findings {
                Err(message) => Some(message.clone()),
                Ok(lines) if lines.iter().any(|line| is_about(line, index)) => None,
                Ok(lines) if lines.len() >= FINDINGS_MAX => {
                    Some("the check of its table stopped after too many other findings".to_owned())
                }
                Ok(_) => continue,
            };
            let index = index.clone();
            found.push(Mismatch { index, unverified });
        }
    }
    Ok(found)
}

fn check_table(sqlite: &Connection, table: &str) -> Result<Vec<String>> {
    let mut pragma = sqlite.prepare(&format!("PRAGMA main.integrity_check({})", quote(table)))?;
    pragma.query_map([], |row| text(row, 0))?.collect()
}

fn is_about(finding: &str, index: &Index) -> bool {
    let name = &index.name;
    index.is_subject_of(finding)
        || finding.strip_prefix("wrong # of entries in index ") == Some(name)
        || finding.starts_with(&format!("index {name} stores an imprecise "))
}
