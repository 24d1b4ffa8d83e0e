//! Warns about a dump that may not restore its database, while another backup can still be made.

use super::schema::Table;
use crate::application::without_checks;
use crate::error::code_and_message;
use flate2::read::GzDecoder;
use rusqlite::{Connection, Result};
use sqlrep_lexer::{quote, tokens};
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};

/// The start of the comment that carries the warning.
pub(super) const PREFIX: &str = "-- sqlrep warning: ";

/// Maximum length of the cause, which contains names from the schema.
const CAUSE_CHARS_MAX: usize = 500;

/// Returns the warning in the first bytes of a dump, which may be compressed.
#[must_use]
pub fn dump_warning(start: &[u8]) -> Option<String> {
    let text: Box<dyn BufRead> = match start {
        [0x1f, 0x8b, ..] => Box::new(BufReader::new(GzDecoder::new(start))),
        _ => Box::new(start),
    };
    // The input is truncated, so a read error is its end.
    let mut lines = text.lines().map_while(std::io::Result::ok);
    let line = lines.find(|line| !line.starts_with("PRAGMA ") && !line.starts_with("BEGIN "))?;
    line.strip_prefix(PREFIX).map(str::to_owned)
}

/// Returns one line about the first problem. `mismatch` is an index that the load would reject.
pub(super) fn find(
    sqlite: &Connection,
    tables: &[Table],
    mismatch: Option<&str>,
) -> Result<Option<String>> {
    let cause = match mismatch {
        Some(index) => Some(format!(
            "index {index} doesn't match the node's collations and functions"
        )),
        // The dump turns off CHECK constraints that would fail.
        None => without_checks(sqlite, || first_problem(sqlite, tables))?,
    };
    Ok(cause.map(|cause| {
        // A line break would end the comment.
        let cause = cause.replace(char::is_control, " ");
        format!(
            "sqlrep may be unable to restore this dump ({cause:.CAUSE_CHARS_MAX$}); back up the \
             database as a SQLite file"
        )
    }))
}

fn first_problem(sqlite: &Connection, tables: &[Table]) -> Result<Option<String>> {
    let sql = "SELECT tbl_name FROM main.sqlite_master
               WHERE type = 'index' AND instr(lower(sql), 'regexp')";
    let mut select = sqlite.prepare(sql)?;
    let with_pattern = select.query_map([], |row| row.get(0))?;
    let with_pattern = with_pattern.collect::<Result<BTreeSet<String>>>()?;
    let mut tables = tables.iter().filter(|table| !table.is_virtual);
    Ok(tables.find_map(|table| {
        let found = problem(sqlite, table, with_pattern.contains(&table.name));
        let found = found.unwrap_or_else(|error| Some(code_and_message(&error).1))?;
        Some(format!("table {}: {found}", table.name))
    }))
}

/// Tries what a load would compute for `table`. An error is a problem too.
fn problem(sqlite: &Connection, table: &Table, indexes_pattern: bool) -> Result<Option<String>> {
    let name = quote(&table.name);
    // Compiling is enough to find the missing parts of indexes, but not an unsupported pattern.
    sqlite.prepare(&format!("REINDEX main.{name}"))?;
    let constrains = |word: &str| matches!(&*word.to_ascii_uppercase(), "NULL" | "STRICT");
    if indexes_pattern || tokens(&table.sql).any(constrains) {
        let pragma = match indexes_pattern {
            true => format!("PRAGMA main.integrity_check({name})"),
            false => format!("PRAGMA main.quick_check({name})"),
        };
        let finding: String = sqlite.query_row(&pragma, [], |row| row.get(0))?;
        if finding != "ok" {
            return Ok(Some(finding));
        }
    }
    for (column, expression) in generated_columns(&table.sql) {
        // The comparison applies the column's affinity. A REAL column also rounds large integers.
        let differs = format!(
            "SELECT 1 FROM main.{name} NOT INDEXED WHERE {name}.{column} COLLATE BINARY IS NOT
             iif(typeof({name}.{column}) = 'real', CAST({expression} AS REAL), {expression})"
        );
        if sqlite.prepare(&differs)?.exists([])? {
            return Ok(Some(format!(
                "the node computes other values for the generated column {column}"
            )));
        }
    }
    Ok(None)
}

/// Returns the name and the parenthesized expression of each generated column, as SQL text.
fn generated_columns(sql: &str) -> Vec<(&str, &str)> {
    let (mut found, mut depth, mut start) = (Vec::new(), 0, None);
    let (mut column, mut previous) = ("", "");
    for token in tokens(sql) {
        let at = token.as_ptr().addr() - sql.as_ptr().addr();
        match (depth, token) {
            (1, _) if matches!(previous, "(" | ",") => column = token,
            (1, "(") if previous.eq_ignore_ascii_case("AS") => start = Some(at),
            (2, ")") => found.extend(start.take().map(|start| (column, &sql[start..=at]))),
            _ => {}
        }
        depth += i32::from(token == "(") - i32::from(token == ")");
        previous = token;
    }
    found
}
