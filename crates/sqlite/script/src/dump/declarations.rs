//! Finds what a dump must declare so that loading it gives the same database or an error.

use super::schema::{Filter, Table};
use crate::application::{COLLATION, FUNCTION, INDEX, without_checks};
use crate::missing::{self, PartKind, needed_parts};
use rusqlite::{Connection, Result, Statement};
use sqlrep_alter::Host;
use sqlrep_alter::rebuild::{Rebuild, sql_message};
use sqlrep_lexer::{quote, tokens};
use std::collections::BTreeSet;

struct Unrestricted;

impl Host for Unrestricted {
    fn compile<'c>(&mut self, sqlite: &'c Connection, sql: &str) -> Result<Statement<'c>> {
        sqlite.prepare(sql)
    }
}

/// Returns the pragmas of [`crate::application`] for the selected tables, with their values.
pub(super) fn find(sqlite: &Connection, filter: &Filter) -> Result<Vec<(&'static str, String)>> {
    // SQLite resolves the names in views and triggers only when they are used.
    let mut definitions = sqlite.prepare(
        "SELECT tbl_name, sql FROM main.sqlite_master
         WHERE type IN ('table', 'index') AND sql IS NOT NULL",
    )?;
    let (mut needed, mut rows) = (BTreeSet::new(), definitions.raw_query());
    while let Some(row) = rows.next()? {
        if filter.has(&row.get::<_, String>(0)?) {
            needed.extend(needed_parts(&row.get::<_, String>(1)?.to_ascii_lowercase()));
        }
    }
    let mut found = Vec::new();
    for part in missing::find(sqlite)? {
        match part.kind {
            kind if !needed.contains(&(kind, part.name.to_ascii_lowercase())) => {}
            PartKind::Function => found.push((FUNCTION, part.name)),
            PartKind::Collation => found.push((COLLATION, part.name)),
            PartKind::Module => {}
        }
    }
    let verify =
        || Rebuild::Reindex(None).mismatches(sqlite, &mut Unrestricted, |table| filter.has(table));
    for mismatch in without_checks(sqlite, verify)? {
        // If a missing part prevents the verification, it also prevents the load.
        if mismatch.unverified.is_none() {
            found.push((INDEX, mismatch.index.name));
        }
    }
    Ok(found)
}

/// Whether a row of `table` violates a CHECK constraint, or a constraint can't be evaluated.
pub(super) fn may_fail_check(sqlite: &Connection, table: &Table) -> Result<bool> {
    if !tokens(&table.sql).any(|word| word.eq_ignore_ascii_case("CHECK")) {
        return Ok(false);
    }
    let pragma = format!("PRAGMA main.quick_check({})", quote(&table.name));
    match sqlite.query_row(&pragma, [], |row| row.get::<_, String>(0)) {
        Ok(finding) => Ok(finding != "ok"),
        Err(error) => sql_message(error).map(|_| true),
    }
}
