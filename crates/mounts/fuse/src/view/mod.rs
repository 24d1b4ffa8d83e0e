//! One SQLite connection's database file, WAL and WAL index, as a state machine without FUSE.
//!
//! The database file shows a pinned state in WAL mode, and the WAL has only this connection's
//! frames. A *reset* empties the WAL and stores a new index header, which makes SQLite drop its
//! page cache. It also drops the [kernel's cache](cache) of the database file.
//!
//! Invariants:
//!
//! - When a transaction starts, SQLite has cached the pinned state, or the index has been reset.
//! - Only the write that completes a commit frame commits, and it returns the cluster's outcome.
//! - Every commit names the state that SQLite has read, so safety never depends on the writer.
//! - A request that isn't understood fails.
//!
//! After each write transaction, the index is compared with the committed frames, so that a commit
//! that wasn't recognized can't go unnoticed.

mod cache;
mod cached_file;
mod exclusive;
mod files;
mod line;
mod locks;
#[cfg(test)]
mod tests;
mod turn;
mod wal;

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use sqlrep_extension::Error;
use sqlrep_extension::direct::{Connection, Scratch};
use sqlrep_file_format::wal_index::IndexHeader;
use sqlrep_pages_wire::{Level, Marker, State};

use crate::program::Program;
pub(crate) use cache::{Caches, Notice};
use cached_file::CachedFile;
pub(crate) use cached_file::SizeUse;
pub(crate) use files::{available, bytes};
use line::{Line, Seat};
pub(crate) use locks::Lock;
use turn::Turn;
use wal::Wal;

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// A view's WAL index, which SQLite accesses through shared memory.
pub(crate) trait Index {
    /// Replaces the header with that of an empty WAL. `change` increases with every call.
    fn reset(&mut self, change: u32, state: &State) -> io::Result<()>;

    /// Sets a read mark, for which SQLite's next transaction would otherwise take another lock.
    fn set_read_mark(&mut self, frames: u32) -> io::Result<()>;

    /// Returns the header as SQLite has left it.
    fn header(&mut self) -> io::Result<IndexHeader>;
}

/// What all views of a mount have in common.
pub(crate) struct Shared {
    pub marker: Marker,
    /// The generation of a singleton that new connections get, unless they have their own.
    pub generation: Mutex<Option<u64>>,
    pub caches: Arc<Caches>,
    /// Whether the program must not continue, because SQLite has a stale cache or has reported a
    /// commit that the cluster didn't get.
    is_disabled: AtomicBool,
    line: Arc<Mutex<Line>>,
    /// The log index of the newest commit of any view.
    committed: AtomicU64,
}

impl Shared {
    pub(crate) fn new(marker: Marker, caches: Caches) -> Self {
        Self {
            marker,
            caches: Arc::new(caches),
            generation: Mutex::default(),
            is_disabled: AtomicBool::new(false),
            line: Arc::default(),
            committed: AtomicU64::new(0),
        }
    }

    pub(crate) fn is_disabled(&self) -> bool {
        self.is_disabled.load(SeqCst)
    }
}

/// What is known when a program opens a view.
pub(crate) struct Opening {
    /// Any recent state.
    pub shape: State,
    /// Whether the file is opened read-only, as by a program that copies it.
    pub is_read_only: bool,
    /// Whether the kernel caches the database file.
    pub is_cached: bool,
    /// The size that the program has learned from `stat`.
    pub told: Option<u64>,
    /// The ID and name of the program's process, if the daemon can see it.
    pub application: Option<(u32, String)>,
    /// The generation of a singleton that the process has, if the daemon can see one.
    pub generation: Option<u64>,
}

pub(crate) struct View<I> {
    shared: Arc<Shared>,
    pages: Connection,
    program: Arc<Program>,
    index: I,
    wal: Wal,
    /// Present if the kernel caches the database file.
    file: Option<CachedFile>,
    /// The rollback journal, which SQLite uses while it tries to leave WAL mode. It has no effect.
    journal: Option<Scratch>,
    held: locks::Held,
    turn: Turn,
    seat: Seat,
    /// The last pinned state. Its number of pages includes this connection's later commits.
    shape: State,
    /// The state that SQLite has cached, if it is known.
    cached: Option<State>,
    /// The state that the index was reset to outside a transaction, if SQLite has read nothing with
    /// a lock since. That index fits every state of the same size.
    blank: Option<State>,
    /// The state whose header was read without a lock. It isn't pinned, because the connection may
    /// stay idle for long.
    peeked: Option<State>,
    /// The size that the program has learned without a pin. A copy of that size must be complete.
    told: Option<u64>,
    is_read_only: bool,
    /// An upper bound for the transaction counter in the index.
    change: u32,
    /// Whether the transaction has failed in a request whose errors SQLite misreads or ignores.
    has_failed: bool,
    /// The failure to pin a state for `fstat`. The next read reports it without waiting again.
    size_error: Option<Error>,
    /// Whether SQLite has deleted the WAL. It reappears when SQLite unlocks the database.
    is_wal_hidden: bool,
    has_opened_wal: bool,
    /// Whether SQLite has checkpointed since its last commit, and may restart the WAL.
    is_checkpointed: bool,
}

impl<I: Index> View<I> {
    /// Creates a view without contacting the node. After a failure to open a file, SQLite would
    /// open it read-only.
    pub(crate) fn new(shared: Arc<Shared>, index: I, opening: Opening) -> Self {
        let (shape, generation) = (opening.shape, *crate::open_views::lock(&shared.generation));
        let process = opening.application.as_ref().map(|(process, _)| *process);
        let mut view = Self {
            program: Arc::new(Program::new(process)),
            pages: Connection::new(shared.marker.clone())
                .on_behalf_of(opening.application)
                .with_generation(opening.generation.or(generation)),
            seat: Seat::new(&shared.line, Instant::now),
            file: (opening.is_cached).then(|| CachedFile::new(shared.caches.clone())),
            shared,
            index,
            wal: Wal::new(shape.page_size),
            journal: None,
            held: locks::Held::default(),
            turn: Turn::default(),
            shape,
            cached: None,
            blank: None,
            peeked: None,
            told: opening.told,
            is_read_only: opening.is_read_only,
            change: 0,
            has_failed: false,
            size_error: None,
            is_wal_hidden: false,
            has_opened_wal: false,
            is_checkpointed: false,
        };
        view.reset();
        view.blank = Some(shape);
        view
    }

    pub(crate) fn open_wal(&mut self) {
        self.has_opened_wal = true;
        self.held.has_wal = true;
    }

    /// Records the kernel's ID for the owner of the locks.
    pub(crate) fn set_process(&mut self, process: u64) {
        self.seat.process = process;
    }

    fn pin(&mut self, level: Option<Level>) -> Result<()> {
        self.shape = self.pages.begin(level)?;
        Ok(())
    }

    fn release_writer(&mut self) {
        self.pages.release();
        self.seat.leave();
    }

    /// Releases the writer and the pin.
    fn end(&mut self) {
        self.release_writer();
        self.pages.end();
        (self.has_failed, self.size_error) = (false, None);
    }

    fn reset(&mut self) {
        self.change = self.change.wrapping_add(1);
        (self.wal, self.cached, self.blank) = (Wal::new(self.shape.page_size), None, None);
        self.clear_cache();
        if let Err(error) = self.index.reset(self.change, &self.shape) {
            // SQLite would continue with its cache, whatever this request returns.
            self.disable(&format!("failed to reset a WAL index: {error}"));
        }
    }

    /// Makes the rest of the transaction fail.
    fn fail(&mut self, error: &Error) {
        tracing::warn!(%error, "a transaction failed");
        self.has_failed = true;
    }

    fn disable(&self, reason: &str) {
        tracing::error!("{reason}; the mount now rejects all transactions");
        self.shared.is_disabled.store(true, SeqCst);
    }

    fn check_enabled(&self) -> Result<()> {
        match self.shared.is_disabled() {
            true => Err(Error::Rejected(
                "the mount was disabled by an earlier error".into(),
            )),
            false => Ok(()),
        }
    }

    fn check_usable(&self) -> Result<()> {
        self.check_enabled()?;
        self.check_cache()?;
        match self.has_failed {
            true => Err(Error::Unavailable("the transaction has failed".into())),
            false => Ok(()),
        }
    }
}

pub(crate) fn unknown(request: &str) -> Error {
    Error::Rejected(format!(
        "the program made a request that SQLite's normal locking doesn't make: {request}"
    ))
}
