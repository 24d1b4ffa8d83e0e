//! Visits the SQL that a connection is running, which SQLite doesn't pass to a virtual table.

use super::query_text::{Span, Token, tokenize};
use super::vector_arguments::Failure;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, ffi};
use std::collections::BTreeMap;
use std::ffi::CStr;
use std::ptr;

/// Passes the text and the tokens of each running statement to `check`, and then those of the views
/// that it uses. The error of `check` rejects the call.
pub(super) fn check_running_text(
    sqlite: &Connection,
    check: impl Fn(&str, Span<'_>) -> Result<(), String>,
) -> Result<(), Failure> {
    let mut pending = running_statements(sqlite);
    let mut views = read_views(sqlite)?;
    while let Some(sql) = pending.pop() {
        let tokens = tokenize(&sql);
        check(&sql, &tokens).map_err(Failure::Rejected)?;
        let tables = tokens.windows(2).filter(|it| it[0].is("FROM JOIN IN , ."));
        let names = tables.filter_map(|pair| pair.last().and_then(Token::name));
        let used = Vec::from_iter(names.filter_map(|name| views.remove(&name)));
        pending.extend(used);
    }
    Ok(())
}

fn running_statements(sqlite: &Connection) -> Vec<String> {
    // SAFETY: the handle is only used below, while `sqlite` is borrowed.
    let connection = unsafe { sqlite.handle() };
    let mut all = Vec::new();
    let mut statement = ptr::null_mut();
    loop {
        // SAFETY: the connection is open, and `statement` is null or one of its statements.
        statement = unsafe { ffi::sqlite3_next_stmt(connection, statement) };
        if statement.is_null() {
            return all;
        }
        // SAFETY: SQLite has just returned the statement.
        let sql = unsafe { ffi::sqlite3_sql(statement) };
        // SAFETY: as above.
        if !sql.is_null() && unsafe { ffi::sqlite3_stmt_busy(statement) } != 0 {
            // SAFETY: the text is NUL-terminated.
            all.push(unsafe { CStr::from_ptr(sql) }.to_string_lossy().into());
        }
    }
}

/// Returns the definitions of the views by their names in lower case.
fn read_views(sqlite: &Connection) -> rusqlite::Result<BTreeMap<String, String>> {
    let text = |value: ValueRef<'_>| match value {
        ValueRef::Text(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        _ => String::new(),
    };
    let mut select =
        sqlite.prepare("SELECT name, sql FROM main.sqlite_schema WHERE type = 'view'")?;
    let views = select.query_map([], |row| {
        let name = text(row.get_ref(0)?).to_ascii_lowercase();
        Ok((name, text(row.get_ref(1)?)))
    });
    views?.collect()
}
