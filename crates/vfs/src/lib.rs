//! SQLite's VFS over the page store: connections whose database file is a version of the store.
//!
//! SQLite believes that it reads and writes one file. It reads pages of a pinned version, and what it writes
//! becomes the next version when it commits. There is no journal that outlives its transaction, no WAL, no shared memory, no file
//! lock: the store has versions instead, and durability is the business of whoever finishes entries on it.
//!
//! ```text
//!   SQL ── rusqlite::Connection ── pager ── io_methods (file) ──┬─ reader:  Pin::read at its version
//!                                    │                          └─ writer:  own layer, then the newest version
//!                                    │                                       └─ COMMIT_PHASETWO ─► Store::publish
//!                                    │                          └─ temporary: journal, sorts, VACUUM's own database
//!                                    └── sqlite3_vfs (register): time, and what is opened
//! ```
//!
//! # A transaction, as the VFS sees it
//!
//! | SQLite | calls | and here |
//! | --- | --- | --- |
//! | begins to read | `xLock(SHARED)` | a reader pins the newest entry end; a writer notes the newest version |
//! | spills its cache, or commits | `xWrite`, whole pages | into the transaction's layer, never into the store |
//! | has written everything | `FCNTL_SYNC` | the last point to refuse: too many pages |
//! | has cut the file | `FCNTL_COMMIT_PHASETWO` | the layer is published as one version |
//! | rolls back | `xUnlock` with a layer still there | the layer is dropped whole |
//! | has read | `xUnlock(NONE)` | the reader unpins |
//!
//! What it holds until then (the layer, the rollback journal, temporary files) is in memory up to
//! [`transaction_bytes_max`](sqlrep_store::Options::transaction_bytes_max), beyond that in scratch files of the store's disk. Where something is
//! has no say in an answer or in a byte of the database, and a scratch file that fails is a failure of this node (safety rule 36: replies and
//! failures).
//!
//! # Who may call what
//!
//! A [`Connection`] moves between threads but isn't shared by them. Any number of readers run beside a writer
//! and never wait for it. At most one writer at a time publishes on a store; a transaction whose version is no
//! longer the newest at its commit is refused ([`Refusal::Overtaken`]), so a mistake there costs no data.
//! Before pages are taken out of the store's newest versions (an abort), the writer is closed: its cache would
//! survive the test that SQLite makes.
//!
//! # Hardly anything is global
//!
//! Each connection registers a `sqlite3_vfs` of its own name, because that object is what SQLite asks for the
//! time. So time and randomness belong to a connection: [`Connection::set_time`], [`Connection::set_random`].
//! Local time is the one thing that SQLite has once in a process. Ours belongs to what runs on a thread within [`LocalTime::enter`]; all else, the
//! program's own use of SQLite included, keeps the machine's. SQLite's random numbers are the process's, too: `locale` seeds them for
//! the moment in which a connection is opened.
//!
//! SQLite's allocator is global too. Ours (`allocator`) counts only what is allocated while a
//! connection's [`Meter`] is active on the thread.
//!
//! # No flags
//!
//! SQLite is taken as `libsqlite3-sys` builds it, and what that lacks is here: the math functions, the table `sqlite_dbpage`.
//!
//! # Why unsafe
//!
//! SQLite calls us through C function pointers and hands over raw buffers: memory in `allocator`,
//! files and the VFS in `register` and `file`, functions and
//! tables in `math`, `pages`, `counters`, `locale` and `local_time`; each hands on to safe code at once. A panic never leaves an
//! `extern "C"` function: it is caught. One of a file or the VFS makes the connection answer every later call with an I/O error, one of a function is
//! that call's error. The signal handlers in `fatal` are here too, because no other crate may contain unsafe code.
//!
//! It doesn't do: deciding what SQL a client may run, Raft, durability, waiting.

mod allocator;
mod code;
mod connection;
mod context;
mod counters;
mod engine;
mod error;
mod fatal;
mod file;
mod images;
mod layer;
#[cfg_attr(
    target_env = "musl",
    allow(deprecated, reason = "musl's time_t is what it says since 1.2")
)]
mod local_time;
mod locale;
mod main_file;
mod math;
mod memory_pool;
mod meter;
mod pages;
mod pragma;
mod random;
mod reader;
mod register;
mod room;
mod settings;
mod temporary;
mod time;
mod writer;

pub use connection::{Connection, Kind};
pub use counters::COUNTERS_TABLE;
pub use engine::{Engine, check_engine};
pub use error::{Refusal, VfsError};
pub use fatal::{FatalLogFormat, log_fatal_signals};
pub use local_time::{LocalTime, LocalTimeScope};
pub use math::add_math_functions;
pub use memory_pool::MemoryPool;
pub use meter::{MemoryExceeded, Meter, read_value};
pub use room::TransactionBytes;
pub use settings::PRAGMAS;
pub use writer::PAGE_ONE_VERSION;

/// The SQLite binding that this workspace uses; programs must not link a second one.
pub use rusqlite;
