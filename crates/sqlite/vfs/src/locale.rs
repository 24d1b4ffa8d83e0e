//! Makes `fts5_locale()` return the same result on every node (<https://sqlite.org/fts5.html>).
//!
//! FTS5 prefixes the function's result with a 16-byte marker, which it takes from SQLite's random
//! generator when a connection is opened. The marker never reaches a full-text table, but a
//! statement can store it elsewhere, and nodes would then diverge. The `sqlrep` binary therefore
//! gives the generator a fixed seed while a replicated connection is opened.
//!
//! The generator is process-wide, so another thread may consume random numbers at the same time.
//! The marker is then different, and the connection is opened again. That thread gets predictable
//! numbers, so the generator is never seeded in an application that embeds a node. There, a stored
//! marker is a divergence, which is detected and repaired like any other.

use crate::{Connection, VfsError};
use rusqlite::ffi;
use sqlrep_env::Lock;
use std::ffi::c_int;
use std::ptr;
use std::sync::atomic::{AtomicBool, Ordering};

static MAY_SEED: AtomicBool = AtomicBool::new(false);

/// Held while a connection is opened, so that another thread doesn't restore the default seeding.
static OPENING: Lock<()> = Lock::new(());

/// The marker that results from [`SEED`] on a little-endian processor.
const MARKER: &str = "E28B907C73993236593C393E2FA9CD37";

/// Number of consecutive connections that must agree on any other marker.
const AGREEMENTS_MIN: u32 = 16;

const SEED: c_int = 1;
/// Restores SQLite's default seeding.
const UNSEEDED: c_int = 0;

/// Lets replicated connections seed SQLite's generator. Only a program that has no other use for
/// that generator may call this, because `random()` and `randomblob()` become predictable on its
/// ordinary connections.
pub fn allow_seeding_sqlite() {
    MAY_SEED.store(true, Ordering::Relaxed);
}

/// Calls `open` repeatedly until the connection has the expected marker, or only once if seeding
/// isn't allowed.
pub(crate) fn open_with_stable_marker(
    open: impl Fn() -> Result<Connection, VfsError>,
) -> Result<Connection, VfsError> {
    if !MAY_SEED.load(Ordering::Relaxed) {
        return open();
    }
    let _opening = OPENING.lock();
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Kind;
    use sqlrep_disk::SimulatedDisk;
    use sqlrep_env::Env;
    use sqlrep_store::{Options, Store};
    use std::sync::Arc;

    /// The marker can be stored in the database, so it must be the same on every node and in every
    /// release.
    #[test]
    fn seeding_gives_replicated_connections_a_stable_marker() {
        allow_seeding_sqlite();
        let marker = || {
            let store = Store::open(Options::new(Arc::new(SimulatedDisk::new(7)))).unwrap();
            let kind = Kind::Writer {
                normalize_version: true,
            };
            let writer = Connection::open(&store, &Env::inline(7), kind).unwrap();
            read_marker(writer.sqlite()).unwrap()
        };
        let markers = std::thread::scope(|scope| {
            let opener = scope.spawn(|| Vec::from_iter((0..200).map(|_| marker())));
            // Each plain connection takes its own marker from the same generator.
            while !opener.is_finished() {
                rusqlite::Connection::open_in_memory().unwrap();
            }
            opener.join().unwrap()
        });
        assert_eq!(markers, ["E28B907C73993236593C393E2FA9CD37"; 200]);
    }
}
