//! Maintains an ordinary SQLite file in WAL mode as a page-level copy of a database. Any
//! application can read the file with its own SQLite library while it is being updated.
//!
//! ```text
//!   changed pages ─► frames in FILE-wal ─► index entries in FILE-shm ─► index header (commit)
//! ```
//!
//! All of these steps run under SQLite's write lock. Readers see either all frames of an update or
//! none. SQLite later checkpoints the frames into FILE.
//!
//! # Invariants
//!
//! 1. A reader always sees one complete state that was passed to [`Mirror::update`].
//! 2. An interrupted update, even by a process crash, preserves invariant 1, and the next
//!    [`Mirror::open`] resumes from the state that it left.
//! 3. A file is written only if it is new, empty, or marked as a mirror of the same cluster.
//!
//! Pages cannot be written through SQL, because the bundled SQLite has no writable `sqlite_dbpage`.
//! This crate therefore writes WAL frames itself, as specified in
//! <https://sqlite.org/fileformat2.html#walformat> and <https://sqlite.org/walformat.html>.
//! Locking, recovery and checkpoints are left to SQLite.
//!
//! The mirror must be on a local file system where file writes and memory mappings are coherent, as
//! on Linux and macOS. This crate does not depend on where the pages come from.
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![forbid(unsafe_code)]

#[cfg(windows)]
compile_error!("sqlrep needs Unix sockets and file descriptors; on Windows, build it in WSL 2");

mod error;
mod marker;
mod mirror;
mod page_one;
mod wal;

pub use error::{MirrorError, SourceError};
pub use mirror::{Mirror, Source};
