//! Lists the bytecode of the statements that a connection is running.

use super::vector_arguments::Failure;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, Row, ffi};
use sqlrep_lexer::tokens;
use std::ffi::CStr;
use std::ptr;

/// A row of EXPLAIN. See <https://sqlite.org/opcode.html>.
pub(super) struct Instruction {
    opcode: String,
    pub(super) p1: i64,
    pub(super) p2: i64,
    pub(super) p3: i64,
    pub(super) p4: String,
}

impl Instruction {
    /// Whether the opcode is one of `opcodes`, which are separated by spaces.
    pub(super) fn is(&self, opcodes: &str) -> bool {
        opcodes.split(' ').any(|opcode| opcode == self.opcode)
    }

    fn read(row: &Row<'_>) -> rusqlite::Result<Self> {
        Ok(Self {
            opcode: row.get(1)?,
            p1: row.get(2)?,
            p2: row.get(3)?,
            p3: row.get(4)?,
            p4: match row.get_ref(5)? {
                ValueRef::Text(text) => String::from_utf8_lossy(text).into_owned(),
                _ => String::new(),
            },
        })
    }
}

/// Returns the programs of the running statements and of their triggers. Each has an `Explain`
/// instruction for every line of its query plan.
pub(super) fn list_running(sqlite: &Connection) -> Result<Vec<Vec<Instruction>>, Failure> {
    // SAFETY: the handle is only used below, while `sqlite` is borrowed.
    let connection = unsafe { sqlite.handle() };
    let mut programs = Vec::new();
    for sql in running_statements(sqlite) {
        let first = tokens(&sql).find(|token| *token != ";").unwrap_or(&sql);
        // A pragma takes effect when it is compiled.
        if ["EXPLAIN", "PRAGMA"].contains(&&*first.to_ascii_uppercase()) {
            continue;
        }
        let text = &sql[first.as_ptr().addr() - sql.as_ptr().addr()..];
        let mut explain = sqlite.prepare(&format!("EXPLAIN QUERY PLAN {text}"))?;
        // SAFETY: the connection is open. It lists its newest statement first.
        let statement = unsafe { ffi::sqlite3_next_stmt(connection, ptr::null_mut()) };
        // SAFETY: the statement is `explain`. It now lists all instructions of the same program.
        let code = unsafe { ffi::sqlite3_stmt_explain(statement, 1) };
        if code != ffi::SQLITE_OK {
            return Err(Failure::Library(code));
        }
        let mut rows = explain.raw_query();
        let mut program = Vec::new();
        while let Some(row) = rows.next()? {
            if row.get::<_, i64>(0)? == 0 && !program.is_empty() {
                programs.push(std::mem::take(&mut program));
            }
            program.push(Instruction::read(row)?);
        }
        programs.push(program);
    }
    Ok(programs)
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
