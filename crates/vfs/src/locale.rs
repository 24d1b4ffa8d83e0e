//! Makes `fts5_locale()` return the same result on every node (<https://sqlite.org/fts5.html>).
//!
//! FTS5 prefixes the function's result with a 16-byte marker, which it takes from SQLite's random
//! generator when a connection is opened. The marker never reaches a full-text table, but a
//! statement can store it elsewhere, and nodes would then diverge. The generator is therefore given
//! a fixed seed while a replicated connection is opened.
//!
//! The generator is process-wide, so another thread may consume random numbers at the same time.
//! The marker is then different, and the connection is opened again.

use crate::{Connection, VfsError};
use rusqlite::ffi;
use std::ffi::c_int;
use std::ptr;
use std::sync::{Mutex, PoisonError};

/// Held while a connection is opened, so that another thread doesn't restore the default seeding.
static OPENING: Mutex<()> = Mutex::new(());

/// The marker that results from [`SEED`] on a little-endian processor.
const MARKER: &str = "E28B907C73993236593C393E2FA9CD37";

/// Number of consecutive connections that must agree on any other marker.
const AGREEMENTS_MIN: u32 = 16;

const SEED: c_int = 1;
/// Restores SQLite's default seeding.
const UNSEEDED: c_int = 0;

/// Calls `open` repeatedly until the connection has the expected marker.
pub(crate) fn open_with_stable_marker(
    open: impl Fn() -> Result<Connection, VfsError>,
) -> Result<Connection, VfsError> {
    let _opening = OPENING.lock().unwrap_or_else(PoisonError::into_inner);
    let (mut last, mut agreements) = (String::new(), 0);
    loop {
        seed(SEED);
        let opened = open();
        seed(UNSEEDED);
        let connection = opened?;
        let found = read_marker(connection.sqlite()).map_err(|source| VfsError::Sqlite {
            operation: "read the FTS5 locale marker",
            source,
        })?;
        agreements = if found == last { agreements + 1 } else { 1 };
        if found == MARKER || agreements == AGREEMENTS_MIN {
            return Ok(connection);
        }
        last = found;
    }
}

fn read_marker(sqlite: &rusqlite::Connection) -> rusqlite::Result<String> {
    // With an empty locale, the function returns the text without a marker.
    let sql = "SELECT hex(substr(fts5_locale('en', ''), 1, 16))";
    sqlite.query_row(sql, [], |row| row.get(0))
}

fn seed(seed: c_int) {
    let no_connection = ptr::null_mut::<ffi::sqlite3>();
    // SAFETY: for this operation SQLite takes an int and a connection or null. It changes only its
    // generator, under its own lock.
    let code =
        unsafe { ffi::sqlite3_test_control(ffi::SQLITE_TESTCTRL_PRNG_SEED, seed, no_connection) };
    debug_assert_eq!(code, ffi::SQLITE_OK);
}
