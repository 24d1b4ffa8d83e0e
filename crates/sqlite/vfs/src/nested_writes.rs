//! Detects the writes that functions and virtual tables run within another statement.
//!
//! SQLite reports `SELECT f()` as read-only even if `f` runs an INSERT, and `f` may hide the
//! failure of that INSERT. The authorizer can't tell either: it sees statements that are compiled
//! but never run, and misses those that were compiled earlier.

use rusqlite::{Connection, ffi};
use std::ffi::{CStr, c_int, c_uint, c_void};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The statement that logs a call in `SpatiaLite`. `CheckSpatialIndex()` writes nothing else, and
/// its result is correct if the statement fails, so it must work in a query.
const SPATIALITE_LOG: &[u8] = b"INSERT INTO spatialite_history (event_id, table_name, ";

/// Makes `sqlite` count the nested write statements that it starts, whether or not they succeed.
pub(crate) fn install(sqlite: &Connection, count: &Arc<AtomicU64>) -> rusqlite::Result<()> {
    // SAFETY: the handle is only used for the calls below, while `sqlite` is borrowed.
    let handle = unsafe { sqlite.handle() };
    let (name, count) = (c"sqlrep_nested_writes", Arc::into_raw(count.clone()));
    let count = count.cast_mut().cast();
    // SAFETY: the connection takes over the reference, and releases it also after a failure.
    let mut code =
        unsafe { ffi::sqlite3_set_clientdata(handle, name.as_ptr(), count, Some(release)) };
    if code == ffi::SQLITE_OK {
        let events = ffi::SQLITE_TRACE_STMT | ffi::SQLITE_TRACE_ROW;
        // SAFETY: the connection holds a reference to `count` until it has been closed.
        code = unsafe { ffi::sqlite3_trace_v2(handle, events, Some(trace), count) };
    }
    match code {
        ffi::SQLITE_OK => Ok(()),
        code => Err(rusqlite::Error::SqliteFailure(ffi::Error::new(code), None)),
    }
}

unsafe extern "C" fn release(count: *mut c_void) {
    // SAFETY: SQLite passes the reference from `install`, once.
    drop(unsafe { Arc::from_raw(count.cast::<AtomicU64>()) });
}

unsafe extern "C" fn trace(
    event: c_uint,
    count: *mut c_void,
    statement: *mut c_void,
    text: *mut c_void,
) -> c_int {
    // SAFETY: the argument of both events is a running statement.
    let reads = unsafe { ffi::sqlite3_stmt_readonly(statement.cast()) } != 0;
    // SAFETY: as above.
    let sql = unsafe { ffi::sqlite3_sql(statement.cast()) };
    let is_write = match event {
        _ if reads => false,
        // `sqlite3_blob_open` runs a statement without text, which reports only its row.
        ffi::SQLITE_TRACE_ROW => sql.is_null(),
        // Only the outermost statement is traced with its own text.
        _ if sql.is_null() || sql == text.cast_const().cast() => false,
        _ => {
            // SAFETY: the text is a C string that lives as long as its statement.
            let sql = unsafe { CStr::from_ptr(sql) }.to_bytes();
            !reads_journal_mode(sql) && !sql.starts_with(SPATIALITE_LOG)
        }
    };
    if is_write {
        // SAFETY: see `install`.
        unsafe { &*count.cast::<AtomicU64>() }.fetch_add(1, Ordering::Relaxed);
    }
    0
}

/// SQLite reports this pragma as a write, and `pragma_journal_mode` runs it within a query.
fn reads_journal_mode(sql: &[u8]) -> bool {
    let mut words = sql
        .split(|byte| b" .;".contains(byte))
        .filter(|word| !word.is_empty());
    let is =
        |word: Option<&[u8]>, name: &[u8]| word.is_some_and(|it| it.eq_ignore_ascii_case(name));
    is(words.next(), b"PRAGMA") && is(words.next_back(), b"journal_mode")
}
