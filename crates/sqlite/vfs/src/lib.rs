//! An SQLite VFS on top of the page store. Each connection sees a version of the store as its
//! database file.
//!
//! SQLite reads the pages of a pinned version, and each commit becomes the store's next version.
//! Versions replace the WAL, shared memory and file locks, and no journal outlives its transaction.
//! The code that finishes log entries on the store is responsible for durability.
//!
//! ```text
//!   SQL ── pager ─┬─ io_methods (file) ─┬─ reader:    reads its pinned version
//!                 │                     ├─ writer:    reads its layer, then the latest version;
//!                 │                     │             publishes the layer at COMMIT_PHASETWO
//!                 │                     └─ temporary: journals, sorts, VACUUM's database
//!                 └─ sqlite3_vfs (register): opens files and provides the time
//! ```
//!
//! # A transaction from the VFS's point of view
//!
//! | SQLite | call | effect |
//! | --- | --- | --- |
//! | starts reading | `xLock(SHARED)` | a reader pins a version; a writer records the latest one |
//! | spills its cache, or commits | `xWrite` | whole pages go to the transaction's layer |
//! | has written all pages | `FCNTL_SYNC` | the last chance to reject a transaction as too large |
//! | has truncated the file | `FCNTL_COMMIT_PHASETWO` | the layer is published as one version |
//! | rolls back | `xUnlock` while a layer exists | the whole layer is discarded |
//! | finishes reading | `xUnlock(NONE)` | a reader releases its pin |
//!
//! A transaction's layer, rollback journal and temporary files stay in memory up to
//! [`transaction_bytes_max`](sqlrep_store::Options::transaction_bytes_max). The excess goes to
//! scratch files on the store's disk. Spilling never changes a result or a byte of the database,
//! and the failure of a scratch file is a node-local failure (safety rule 36: replies and
//! failures).
//!
//! # Concurrency
//!
//! A [`Connection`] can move between threads but cannot be shared. Any number of readers run
//! concurrently with a writer and never wait for it.
//!
//! Only one writer at a time may publish to a store. As a safeguard against data loss, a commit is
//! rejected if its base is no longer the latest version ([`Rejection::Overtaken`]).
//!
//! The writer must be closed before the store's latest versions are aborted, because SQLite would
//! not notice that its page cache is stale.
//!
//! # Process-wide state
//!
//! Each connection registers its own `sqlite3_vfs`, because SQLite gets the current time from the
//! VFS. Time and randomness are therefore per connection: see [`Connection::set_time`] and
//! [`Connection::set_random`]. Three things in SQLite are process-wide:
//!
//! - The local time function. This crate's replacement applies only on a thread that is within
//!   [`LocalTime::enter`]. All other code, including the application's own use of SQLite, gets the
//!   host's local time.
//! - SQLite's internal random generator. Only the `sqlrep` binary lets the `locale` module seed it,
//!   while a connection is being opened.
//! - The memory allocator. This crate's allocator counts only the allocations made while a
//!   connection's [`Meter`] is active on the thread.
//!
//! # Build options
//!
//! This crate uses SQLite as `libsqlite3-sys` builds it by default. It implements the two features
//! that this build lacks: the math functions and the `sqlite_dbpage` table. It also adds the
//! [built-in extensions](BuiltIns).
//!
//! # Unsafe code
//!
//! SQLite calls this crate through C function pointers and passes raw buffers. The callbacks are in
//! `allocator` (memory), `register` and `file` (the VFS and its files), and `math`, `pages`,
//! `counters`, `locale`, `local_time` and `built_in` (functions and tables). Each callback
//! immediately delegates to safe code or to sqlite-vec.
//!
//! Panics are caught and never unwind out of an `extern "C"` function. After a panic in a file or
//! VFS method, every later call on the connection fails with an I/O error. A panic in an SQL
//! function fails only that call.
//!
//! The signal handlers in `fatal`, the loading of shared libraries in `loadable`, and the file
//! lease in `file_lease` are here because no other crate may contain unsafe code.
//!
//! This crate does not decide which SQL is allowed, is independent of Raft, and never waits for a
//! lock held by another connection.
//!
//! Only the names that the manual shows are stable. The rest of this crate is internal to sqlrep.

#[cfg(windows)]
compile_error!("sqlrep needs Unix sockets and file descriptors; on Windows, build it in WSL 2");

#[cfg(not(target_pointer_width = "64"))]
compile_error!("a sqlrep node needs a 64-bit system; build it for x86_64 or aarch64");

mod allocator;
mod budget;
mod built_in;
mod code;
mod connection;
mod context;
mod counters;
mod engine;
mod error;
mod fatal;
mod file;
mod file_lease;
mod images;
#[cfg(target_os = "linux")]
mod jemalloc;
mod layer;
mod loadable;
#[cfg_attr(
    target_env = "musl",
    allow(
        deprecated,
        reason = "time_t has had the declared width since musl 1.2"
    )
)]
mod local_time;
mod locale;
mod machine_zone;
mod main_file;
mod math;
mod memory_pool;
mod meter;
mod nested_writes;
mod observer;
mod page_source;
mod pages;
mod pragma;
mod random;
mod reader;
mod register;
mod settings;
mod temporary;
mod time;
mod writer;

pub use budget::TransactionBytes;
pub use built_in::{
    BUILT_IN_EXTENSIONS, BuiltIns, add_built_in_extensions, built_in_argument_count,
    with_bound_value,
};
pub use connection::{Connection, Kind};
pub use counters::{COUNTERS_TABLE, ConnectionCounters};
pub use engine::{Engine, check_engine};
pub use error::{Rejection, VfsError};
pub use fatal::flush_before_fatal_signal;
pub use fatal::{FatalLogFormat, log_fatal_signals};
pub use file_lease::{has_known_writer, has_writer};
#[cfg(target_os = "linux")]
pub use jemalloc::release_freed_pages;
pub use loadable::Library;
pub use local_time::{LocalTime, LocalTimeScope};
pub use locale::allow_seeding_sqlite;
pub use math::add_math_functions;
pub use memory_pool::MemoryPool;
pub use meter::{MemoryExceeded, Meter, read_value};
pub use observer::{Commit, CommitObserver};
pub use page_source::PageSource;
pub use settings::{Dialect, PRAGMAS};
pub use writer::PAGE_ONE_VERSION;

/// The SQLite binding that sqlrep uses. An application must not link a second copy.
pub use rusqlite;
