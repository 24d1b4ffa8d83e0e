//! The meaning of SQLite's locks. See <https://sqlite.org/walformat.html#locks>.

use std::cmp::Ordering;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use sqlrep_extension::Error;
use sqlrep_pages_wire::{Level, State};

use super::cached_file::CachedFile;
use super::line::Phase;
use super::{Index, Result, View, unknown};

pub(super) const WRITE: u64 = 120;
pub(super) const CHECKPOINT: u64 = 121;
const RECOVERY: u64 = 122;
pub(super) const READ_FIRST: u64 = 123;
const READ_LAST: u64 = 127;
/// The byte that each user of the index locks, so that the first one can rebuild the index.
pub(super) const IN_USE: u64 = 128;

const PENDING: u64 = 0x4000_0000;
const RESERVED: u64 = PENDING + 1;
pub(super) const SHARED: u64 = PENDING + 2;

/// Number of committed frames that may stay in the WAL. Keeping them also keeps SQLite's cache.
const KEPT_FRAMES_MAX: u32 = 256;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Lock {
    #[default]
    None,
    Shared,
    Exclusive,
}

/// The locks that SQLite holds.
#[derive(Default)]
pub(super) struct Held {
    pub database: Lock,
    pub is_reading: bool,
    pub is_writing: bool,
    /// Whether SQLite has opened the WAL under its present lock on the database file.
    pub has_wal: bool,
    /// Whether SQLite has written the header that ends WAL mode, under its present exclusive lock.
    pub has_left_wal: bool,
    /// Whether the transaction has requested the write lock.
    is_writer: bool,
    is_checkpointing: bool,
    /// After a reset, SQLite releases its read lock and takes another one, for the same pin.
    is_relocking: bool,
    /// The file handle that has locked [`IN_USE`].
    pub user: Option<u64>,
}

impl<I: Index> View<I> {
    /// Returns whether a query through `handle` finds another user of the index. At first it must,
    /// so that SQLite keeps the index. Later SQLite asks whether it may leave WAL mode.
    pub(crate) fn has_other_user(&self, handle: u64, start: u64) -> bool {
        start == IN_USE && self.held.user != Some(handle)
    }

    /// Changes a lock on the index. SQLite takes any error for contention and retries for minutes,
    /// so an outage instead fails the read or write that follows.
    pub(crate) fn lock_index(
        &mut self,
        handle: u64,
        bytes: RangeInclusive<u64>,
        lock: Lock,
        clock: fn() -> Instant,
    ) -> Result<()> {
        self.check_cache()?;
        match ((*bytes.start(), *bytes.end()), lock) {
            ((READ_FIRST..=READ_LAST, _), Lock::Shared) => self.begin_read(clock),
            ((READ_FIRST..=READ_LAST, _), Lock::None) => self.end_read(),
            ((WRITE, WRITE), Lock::Exclusive) => self.begin_write(clock)?,
            ((WRITE, WRITE), Lock::None) => self.end_write(),
            ((CHECKPOINT, CHECKPOINT), Lock::Exclusive) if !self.held.is_reading => {
                // The checkpoint then finds nothing to do.
                self.reset();
                self.held.is_checkpointing = true;
            }
            ((CHECKPOINT, _), Lock::None) => self.held.is_checkpointing = false,
            ((IN_USE, IN_USE), Lock::Shared) => self.held.user = Some(handle),
            // Older versions try this instead of asking for other users.
            ((IN_USE, IN_USE), Lock::Exclusive) => return Err(Error::Busy),
            // These only protect a change of a read mark, or test for a recovery.
            ((READ_FIRST..=READ_LAST, _), Lock::Exclusive)
            | ((RECOVERY, RECOVERY), Lock::Shared)
            | ((RECOVERY | IN_USE, _), Lock::None) => {}
            _ => return Err(unknown(&format!("{lock:?} lock on {bytes:?} of the index"))),
        }
        Ok(())
    }

    pub(crate) fn lock_database(
        &mut self,
        start: u64,
        lock: Lock,
        clock: fn() -> Instant,
    ) -> Result<()> {
        self.check_cache()?;
        match (start, lock) {
            (SHARED, Lock::Shared) => {
                if self.held.database == Lock::None {
                    self.end();
                    self.clear_cache();
                    self.peeked = None;
                }
                self.pages.end_exclusion();
                (self.held.database, self.held.has_left_wal) = (lock, false);
            }
            (SHARED, Lock::Exclusive) if self.held.database == lock => {}
            (SHARED, Lock::Exclusive) => {
                if self.held.is_reading || !self.held.has_wal {
                    self.enter_exclusive_mode(clock)?;
                } else if !self.is_wal_hidden {
                    // SQLite is about to checkpoint.
                    self.end();
                    self.reset();
                }
                self.held.database = lock;
            }
            (0, Lock::None) => {
                self.end();
                self.held.database = lock;
                (self.held.has_wal, self.held.has_left_wal) = (false, false);
                (self.journal, self.is_wal_hidden) = (None, false);
            }
            (PENDING | RESERVED, _) | (_, Lock::None) => {}
            _ => {
                return Err(unknown(&format!(
                    "{lock:?} lock at {start} of the database"
                )));
            }
        }
        Ok(())
    }

    /// Ends a transaction whose process has lost its locks, so that the writer is free.
    pub(crate) fn abandon(&mut self) {
        let was_open = self.held.is_reading || self.keeps_transaction();
        self.end();
        self.has_failed = was_open;
    }

    /// Returns whether a transaction continues when SQLite releases or exchanges its read lock.
    fn keeps_transaction(&self) -> bool {
        let is_open = self.pages.is_pinned() || self.has_failed;
        let is_exclusive = is_open && self.held.database == Lock::Exclusive;
        is_exclusive || self.held.is_writing || self.held.is_relocking
    }

    fn begin_read(&mut self, clock: fn() -> Instant) {
        if !self.keeps_transaction() {
            self.begin(clock, false);
            if self.pages.holds_writer() {
                // Without a cache, SQLite's reads show whether it needs the writer.
                self.cached = None;
            }
            self.held.is_relocking = self.reset_unless_cached();
        } else {
            self.held.is_relocking = false;
        }
        self.held.is_reading = true;
    }

    /// Makes SQLite see the pinned state, and returns whether that took a reset.
    fn reset_unless_cached(&mut self) -> bool {
        let size = |state: State| (state.pages, state.page_size);
        if self.blank.take().map(size) == Some(size(self.shape)) {
            self.cached = self.pages.base();
        }
        let is_cached = self.cached.is_some_and(|it| it.has_same_pages(&self.shape));
        let needs_reset = !is_cached || self.has_failed || self.wal.committed() > KEPT_FRAMES_MAX;
        if needs_reset {
            self.reset();
        }
        self.cached = self.pages.base();
        needs_reset
    }

    fn end_read(&mut self) {
        if std::mem::take(&mut self.held.is_reading) && !self.keeps_transaction() {
            self.end();
            self.reset_if_outdated();
        }
    }

    /// Resets now if the next transaction would have to, which saves it two lock requests.
    /// An idle view can't be reset, because SQLite may be reading the header.
    fn reset_if_outdated(&mut self) {
        let committed = self.shared.committed.load(Relaxed);
        let is_outdated = self.cached.is_some_and(|it| it.index < committed);
        let is_contended = self.held.is_writer && self.seat.is_behind();
        if self.held.database == Lock::Shared && (is_outdated || is_contended) {
            self.reset();
            self.blank = Some(self.shape);
        }
    }

    pub(super) fn begin(&mut self, clock: fn() -> Instant, is_writing: bool) {
        self.end();
        self.held.is_writer = false;
        if self.file.as_mut().is_some_and(CachedFile::begin) {
            self.cached = None;
        }
        if let Err(error) = self.try_begin(clock, is_writing) {
            self.end();
            self.fail(&error);
        }
    }

    fn try_begin(&mut self, clock: fn() -> Instant, is_writing: bool) -> Result<()> {
        self.check_enabled()?;
        let patience = self.turn.patience(clock(), is_writing);
        self.pin(None)?;
        let start = clock();
        if let Some(patience) = patience
            && self.seat.wait(patience)
        {
            let is_granted = match self.pages.queue(patience.saturating_sub(clock() - start)) {
                Err(Error::Busy) => false,
                queued => queued.map(|()| true)?,
            };
            match is_granted {
                true => self.seat.lead(Phase::Working),
                false => self.seat.leave(),
            }
            // The first pin has satisfied the level, and the writer shouldn't wait for a quorum.
            self.pin(Some(Level::Local))?;
            self.turn.record_wait(is_granted, self.shape);
        }
        Ok(())
    }

    fn begin_write(&mut self, clock: fn() -> Instant) -> Result<()> {
        // Builds with blocking locks take the write lock before the read lock.
        let is_first = !self.held.is_reading && !self.held.is_checkpointing;
        if is_first {
            self.begin(clock, true);
        }
        if !self.held.is_checkpointing && !self.has_failed {
            match self.reserve() {
                Ok(()) => {}
                Err(Error::Busy | Error::Outdated) => {
                    self.turn.record_rejection(clock(), self.pages.base());
                    if is_first {
                        self.end();
                    }
                    return Err(Error::Busy);
                }
                Err(error) => self.fail(&error),
            }
        }
        if is_first {
            self.reset_unless_cached();
        }
        self.held.is_writing = true;
        Ok(())
    }

    fn reserve(&mut self) -> Result<()> {
        self.held.is_writer = true;
        if !self.pages.holds_writer() && self.seat.is_behind() {
            return Err(Error::Busy);
        }
        self.pages.reserve()?;
        if let Some(file) = &mut self.file {
            file.shrink_for_writer();
        }
        self.seat.lead(Phase::Working);
        Ok(())
    }

    fn end_write(&mut self) {
        if !std::mem::take(&mut self.held.is_writing) {
            return;
        }
        self.release_writer();
        if let Err(error) = self.wal.discard().and_then(|()| self.compare_with_index()) {
            self.fail(&error);
            self.cached = None;
        } else if let Err(error) = self.index.set_read_mark(self.wal.committed()) {
            tracing::debug!(%error, "failed to set a read mark, so SQLite sets it");
        }
        if !self.held.is_reading {
            self.end();
        }
    }

    /// Checks that SQLite agrees about what is committed, without relying on how it writes frames.
    fn compare_with_index(&mut self) -> Result<()> {
        let header = self.index.header().map_err(|error| {
            self.disable(&format!("failed to read a WAL index: {error}"));
            Error::Rejected(error.to_string())
        })?;
        match header.frames.cmp(&self.wal.committed()) {
            Ordering::Equal => Ok(()),
            Ordering::Less => Err(Error::Rejected(
                "SQLite rolled back a transaction that the cluster had already committed".into(),
            )),
            Ordering::Greater => {
                self.disable(
                    "SQLite reported a commit that the cluster never received, because this SQLite \
                     writes its WAL in an unknown way",
                );
                self.check_enabled()
            }
        }
    }
}
