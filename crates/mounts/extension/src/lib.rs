//! `libsqlrep`, a SQLite extension that stores an application's database in a sqlrep cluster.
//!
//! The extension becomes SQLite's default VFS. If a database file is a
//! [marker](sqlrep_pages_wire::Marker), the extension reads the pages from the node on the same
//! machine and sends the changed pages to that node at COMMIT. It passes every other file to the
//! previous default VFS. It starts no threads and installs no signal handlers.
//!
//! SQLite stays in rollback mode, with a private journal, and its locks have these meanings:
//!
//! | SQLite's call | Effect |
//! | --- | --- |
//! | `SHARED` lock | Pins a state of the database, and first obtains the writer for a write. |
//! | `RESERVED` lock | Waits for the cluster's writer, by calling the application's busy handler. |
//! | write | Stores the page in a private overlay. |
//! | `COMMIT_PHASETWO` | Commits the overlay, and returns once the local node has applied it. |
//! | `SYNC` | Commits instead, if another file of the transaction would otherwise commit first. |
//! | unlock | Discards the overlay, and releases the writer and the pin. |
//!
//! A commit that certainly had no effect fails with `SQLITE_IOERR_WRITE`, or with `SQLITE_FULL` if
//! it was too large. A commit with an unknown outcome fails with `SQLITE_IOERR_FSYNC`.
//! `PRAGMA sqlrep_status` and SQLite's error log give the reason.
//!
//! | Environment variable | Meaning |
//! | --- | --- |
//! | `SQLREP_MARKERS` | Files or directories, separated by colons, that must be mounted. |
//! | `SQLREP_LIBRARY_LOG` | If it is `1`, errors and warnings are written to standard error. |
//! | `SQLREP_LIBRARY_EAGER` | If it is `1`, a preloaded library loads SQLite at startup. |
//!
//! A Rust program calls [`register`]. Other programs load or preload the shared library
//! [`LIBRARY`], which the build script compiles from the same source with `--cfg shared_library`.
//! SQLite must have version 3.34 or later. All unsafe code is in the module `ffi`.
//!
//! Only the names that the manual shows are stable. The rest of this crate is internal to sqlrep.

#![deny(unsafe_code)]
#![allow(
    clippy::disallowed_methods,
    reason = "this crate runs in the application's process, never in the simulation"
)]

mod application;
mod board;
mod cache;
mod checkpoint;
mod client;
mod commit;
#[cfg(not(shared_library))]
mod control;
#[cfg(not(shared_library))]
#[allow(
    missing_docs,
    clippy::missing_errors_doc,
    reason = "the module is internal to sqlrep"
)]
pub mod direct;
mod direct_reads;
mod directory;
mod error;
#[allow(
    unsafe_code,
    reason = "SQLite and the C library are called through FFI"
)]
mod ffi;
mod generation;
mod hashes;
mod header;
#[cfg(target_os = "linux")]
mod held;
mod link;
mod markers;
mod neighbors;
mod overlay;
mod pragma;
mod process;
#[cfg(all(any(shared_library, test), target_os = "linux"))]
#[cfg_attr(test, allow(dead_code, reason = "compiled only to be linted"))]
mod removal;
mod scans;
mod scratch;
mod session;
mod sleep;
mod snapshot;
mod steps;
mod wal_mode;
mod warnings;

pub use error::Error;
#[cfg(not(shared_library))]
pub use ffi::linked::register;

/// The contents of the shared library. It is empty if the build's toolchain can't link shared
/// libraries for its target.
#[cfg(not(shared_library))]
pub static LIBRARY: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/library"));

/// Returns the Rust target and the contents of each embedded library, starting with [`LIBRARY`].
#[cfg(not(shared_library))]
pub fn libraries() -> Vec<(&'static str, &'static [u8])> {
    static SECOND: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/second-library"));
    let mut all = vec![
        (env!("LIBRARY_TARGET"), LIBRARY),
        (env!("SECOND_LIBRARY_TARGET"), SECOND),
    ];
    all.retain(|(_, contents)| !contents.is_empty());
    all
}
