//! Access to the code of sqlite-vec.
//!
//! sqlite-vec isn't registered directly on a connection that runs a client's SQL, because it reads
//! uninitialized pointers if an allocation fails, and the memory limit makes allocations fail. Its
//! only entry point registers everything, so it is registered on private in-memory connections.
//! Functions are evaluated on these connections, and the methods of its modules are taken from one.

use crate::meter::Meter;
use rusqlite::types::{FromSql, ToSql, ValueRef};
use rusqlite::{Connection, Error, Params, Result, Row, ffi, params_from_iter};
use std::cell::OnceCell;
use std::ffi::{c_char, c_int};
use std::ptr;
use std::sync::OnceLock;

/// Enough for each function with each type of vector.
const STATEMENT_CACHE_CAPACITY: usize = 64;

type EntryPoint = unsafe extern "C" fn(
    *mut ffi::sqlite3,
    *mut *mut c_char,
    *const ffi::sqlite3_api_routines,
) -> c_int;

thread_local! {
    static PRIVATE: OnceCell<Connection> = const { OnceCell::new() };
}

/// The methods of sqlite-vec's modules.
pub(super) struct Modules {
    pub(super) vec0: &'static ffi::sqlite3_module,
    pub(super) vec_each: &'static ffi::sqlite3_module,
}

/// Opens an in-memory connection with the unmodified sqlite-vec.
pub(super) fn open() -> Result<Connection> {
    let sqlite = Connection::open_in_memory()?;
    sqlite.set_prepared_statement_cache_capacity(STATEMENT_CACHE_CAPACITY);
    let untyped: unsafe extern "C" fn() = sqlite_vec::sqlite3_vec_init;
    // SAFETY: the crate declares the function without its parameters. This is its signature in C.
    let init = unsafe { std::mem::transmute::<unsafe extern "C" fn(), EntryPoint>(untyped) };
    let mut message = ptr::null_mut();
    // SAFETY: the handle is only used for the call below, while `sqlite` is alive.
    let handle = unsafe { sqlite.handle() };
    // SAFETY: the connection is open, and a statically linked extension needs no API table.
    let code = unsafe { init(handle, &raw mut message, ptr::null()) };
    // SAFETY: the message is null or was allocated by SQLite.
    unsafe { ffi::sqlite3_free(message.cast()) };
    match code {
        ffi::SQLITE_OK => Ok(sqlite),
        code => Err(Error::SqliteFailure(ffi::Error::new(code), None)),
    }
}

/// Runs `act` without charging the active meter. What a private connection allocates depends on the
/// earlier work of its thread, which differs between nodes.
fn unmetered<T>(act: impl FnOnce() -> T) -> T {
    Meter::default().count(act)
}

/// Returns the value of a query, which runs on this thread's private connection.
pub(super) fn evaluate<T: FromSql>(sql: &str, arguments: &[ValueRef<'_>]) -> Result<T> {
    query(sql, params_from_iter(arguments), |row| row.get(0))
}

/// Passes what `value` binds to `read`. rusqlite's values reveal themselves only to a statement.
///
/// # Errors
///
/// Fails if `value` can't be bound.
pub fn with_bound_value<T>(value: &dyn ToSql, read: impl FnOnce(ValueRef<'_>) -> T) -> Result<T> {
    query("SELECT ?", [value], |row| row.get_ref(0).map(read))
}

fn query<T>(
    sql: &str,
    parameters: impl Params,
    read: impl FnOnce(&Row<'_>) -> Result<T>,
) -> Result<T> {
    let run = |private: &OnceCell<Connection>| {
        let sqlite = match private.get() {
            Some(sqlite) => sqlite,
            None => {
                let opened = open()?;
                private.get_or_init(|| opened)
            }
        };
        let mut statement = sqlite.prepare_cached(sql)?;
        in_c_locale(|| statement.query_row(parameters, read))
    };
    unmetered(|| PRIVATE.with(run))
}

pub(super) fn modules() -> Result<&'static Modules> {
    static MODULES: OnceLock<Modules> = OnceLock::new();
    if let Some(modules) = MODULES.get() {
        return Ok(modules);
    }
    let found = unmetered(|| {
        let sqlite = open()?;
        sqlite.execute_batch("CREATE VIRTUAL TABLE sample USING vec0(v float[1])")?;
        Ok::<_, Error>(Modules {
            vec0: module_of(&sqlite, "sample")?,
            vec_each: module_of(&sqlite, "vec_each('[1]')")?,
        })
    })?;
    Ok(MODULES.get_or_init(|| found))
}

/// Returns the module of one of sqlite-vec's tables. SQLite has no function for this, but EXPLAIN
/// shows the address of each virtual table that a statement opens.
fn module_of(sqlite: &Connection, table: &str) -> Result<&'static ffi::sqlite3_module> {
    let mut program = sqlite.prepare(&format!("EXPLAIN SELECT * FROM {table}"))?;
    let mut instructions = program.raw_query();
    while let Some(instruction) = instructions.next()? {
        let operand: Option<String> = instruction.get("p4")?;
        let digits = operand.as_deref().and_then(|p4| p4.strip_prefix("vtab:"));
        if let Some(address) = digits.and_then(|hex| usize::from_str_radix(hex, 16).ok()) {
            let table = ptr::with_exposed_provenance::<ffi::sqlite3_vtab>(address);
            // SAFETY: the running statement keeps the table alive.
            let module = unsafe { (*table).pModule };
            // SAFETY: sqlite-vec's modules are static variables that are never modified.
            return Ok(unsafe { &*module });
        }
    }
    Err(sql_error(
        "failed to set up sqlite-vec: the linked SQLite doesn't show virtual tables in EXPLAIN",
    ))
}

/// Runs `act` in the C locale. sqlite-vec parses numbers with `strtod`, which would expect a
/// decimal comma if an embedding application had selected such a locale.
pub(super) fn in_c_locale<T>(act: impl FnOnce() -> T) -> T {
    struct Restore(libc::locale_t);
    impl Drop for Restore {
        fn drop(&mut self) {
            // SAFETY: this was the thread's locale before.
            unsafe { libc::uselocale(self.0) };
        }
    }
    static LOCALE: OnceLock<usize> = OnceLock::new();
    let address = LOCALE.get_or_init(|| {
        // SAFETY: the name is NUL-terminated, and null requests a new object.
        let new = unsafe { libc::newlocale(libc::LC_NUMERIC_MASK, c"C".as_ptr(), ptr::null_mut()) };
        new.expose_provenance()
    });
    // SAFETY: the locale is never freed. If it is null, the call changes nothing.
    let _restore = Restore(unsafe { libc::uselocale(ptr::with_exposed_provenance_mut(*address)) });
    act()
}

/// Creates an SQL error. Its message is replicated state, and must never be reworded.
pub(super) fn sql_error(message: impl Into<String>) -> Error {
    Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_ERROR), Some(message.into()))
}
