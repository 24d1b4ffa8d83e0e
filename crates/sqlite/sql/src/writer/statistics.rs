//! Gathers statistics for the query planner: ANALYZE and `PRAGMA optimize`.
//!
//! SQLite's `PRAGMA optimize` normally considers only the tables that the connection has queried.
//! Queries don't run on the writer, and the result must be the same on every node, so all tables
//! are considered, in the order of their names.
//!
//! A connection loads the statistics together with the schema. Gathering them therefore increments
//! the schema cookie, which SQLite itself doesn't do.

use super::procedure_limits::Limits;
use crate::{Rows, Value};
use rusqlite::{Connection, Result, Statement};
use sqlrep_alter::reload_schema;
use std::time::Duration;

/// The bits of the mask (<https://sqlite.org/pragma.html#pragma_optimize>).
const ONLY_LIST: u32 = 0x1;
const ANALYZE: u32 = 0x2;
const LIMIT_ROWS: u32 = 0x10;
const ALL_TABLES: u32 = 0x1_0000;

/// The number of rows per index that `PRAGMA optimize` samples, as in SQLite.
const SAMPLE_ROWS: u32 = 2_000;

/// Runs a client's ANALYZE statement.
pub(super) fn analyze(
    sqlite: &Connection,
    statement: &mut Statement<'_>,
    limits: &mut Limits<'_>,
) -> Result<()> {
    limits.run(statement)?;
    reload_schema(sqlite, "main")
}

/// A run of `PRAGMA optimize`.
#[derive(Clone, Copy)]
pub(super) struct Optimization {
    mask: u32,
}

impl Optimization {
    pub(super) const fn new(mask: u32) -> Self {
        Self { mask }
    }

    const fn has(self, bit: u32) -> bool {
        self.mask & bit != 0
    }

    /// Returns the value of `PRAGMA analysis_limit` with which to run.
    pub(super) const fn analysis_limit(self) -> u32 {
        if self.has(LIMIT_ROWS) { SAMPLE_ROWS } else { 0 }
    }

    /// Analyzes the tables that need it. If the mask asks only for a list, returns the statements
    /// that would run instead.
    pub(super) fn run(self, sqlite: &Connection, limits: &mut Limits<'_>) -> Result<Option<Rows>> {
        let needed = match self.has(ANALYZE) {
            true => needed_statements(sqlite)?,
            false => Vec::new(),
        };
        if self.has(ONLY_LIST) {
            let row = |sql| vec![Value::Text(sql)];
            return Ok(Some(Rows {
                columns: vec!["optimize".to_owned()],
                types: vec![None],
                tables: None,
                values: needed.into_iter().map(row).collect(),
                took: Duration::ZERO,
            }));
        }
        for sql in &needed {
            limits.run(&mut sqlite.prepare(sql)?)?;
        }
        if !needed.is_empty() {
            reload_schema(sqlite, "main")?;
        }
        Ok(None)
    }
}

/// Returns an ANALYZE statement for each table that has an index without statistics, or whose size
/// has changed tenfold.
fn needed_statements(sqlite: &Connection) -> Result<Vec<String>> {
    let list = format!("PRAGMA main.optimize({})", ONLY_LIST | ANALYZE | ALL_TABLES);
    let mut list = sqlite.prepare(&list)?;
    let listed = list.query_map([], |row| Ok(row.get_ref(0)?.as_bytes()?.to_vec()))?;
    let listed: Vec<Vec<u8>> = listed.collect::<Result<_>>()?;
    let mut needed = Vec::new();
    // A table whose name isn't valid UTF-8 can't be named in a statement.
    for sql in listed.into_iter().flat_map(String::from_utf8) {
        // ANALYZE records nothing for an empty table, so SQLite would list it every time.
        let any_row = format!("SELECT 1 FROM {}", sql.trim_start_matches("ANALYZE"));
        if sqlite.prepare(&any_row)?.exists([])? {
            needed.push(sql);
        }
    }
    needed.sort();
    Ok(needed)
}
