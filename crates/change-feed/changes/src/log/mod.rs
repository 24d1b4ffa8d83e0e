//! The change log, in which a node stores the events of the entries that it has applied.
//!
//! The log *covers* a log index if it knows that entry's events, even if there are none. Every
//! range in this module excludes its first bound, `after`, and includes its second, `through`.
//!
//! ```text
//!   off │ expired │ segment │ segment │ hole │ segment │ tail in memory │
//!     start     floor                                                 head
//! ```
//!
//! Other members store the same events, so damage is never fatal: it shrinks the coverage, and the
//! resulting hole can be filled or reported. `segment` and `record` specify the files.

mod durable;
mod read;
mod record;
mod recovery;
mod segment;
mod state;
mod write;

#[cfg(test)]
mod tests;

use crate::{ChangesError, Cursor, EntryChanges};
use durable::Syncer;
use segment::{Frame, LARGE_BYTES};
use sqlrep_disk::{Disk, DiskError};
use sqlrep_env::Lock;
use state::{State, Tail};
use std::fmt;
use std::sync::Arc;
use write::Writer;

const DIRECTORY: &str = "changes";

/// The result of [`ChangeLog::read`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogRead {
    /// The next entries.
    Entries {
        /// All entries with events up to `through`. There may be none.
        entries: Vec<EntryChanges>,
        /// The index after which the next read continues.
        through: u64,
    },
    /// The log knows of no later entry.
    CaughtUp,
    /// The feed was turned on later.
    BeforeStart {
        /// The index of the entry that turned the feed on.
        start: u64,
    },
    /// The next entries were deleted to keep the log within its size limit.
    Expired {
        /// The last expired index.
        through: u64,
    },
    /// The next entries were closed as lost.
    Lost {
        /// The last lost index.
        through: u64,
    },
    /// This node lacks the next entries, but another node may have them.
    Hole {
        /// The last missing index.
        through: u64,
    },
}

/// A summary of a [`ChangeLog`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogStatus {
    /// The index of the entry that turned the feed on, if it is known.
    pub start: Option<u64>,
    /// The index up to which events have expired.
    pub floor: u64,
    /// The highest index that the log knows of, or 0 if the log is empty.
    pub head: u64,
    /// The index after which the log covers every entry up to `head`.
    pub complete_after: u64,
    /// The index of the newest stored event.
    pub newest_index: Option<u64>,
    /// Size of the stored events in bytes.
    pub bytes: u64,
    /// The error of the latest attempt to write the log, if that attempt failed.
    pub failure: Option<String>,
}

/// The sizes in bytes that follow from the log's limit.
struct Sizes {
    /// The limit on all segments. The rest is left for unwritten frames and the manifest.
    files: u64,
    segment: u64,
    /// The amount of unwritten frames at which an append writes them.
    write: u64,
    /// The limit on the tail. It is several times `write`, so that a frame is evicted only after
    /// an attempt to write it has ended.
    tail: u64,
}

impl Sizes {
    fn new(bytes_max: u64) -> Self {
        let bytes_max = bytes_max.max(ChangeLog::BYTES_MIN);
        let segment = (bytes_max / 16).min(8 << 20);
        Self {
            files: bytes_max - segment,
            segment,
            write: segment.min(LARGE_BYTES),
            tail: (bytes_max / 4).min(4 << 20),
        }
    }
}

/// A node's store of events, in the directory `changes`.
///
/// One thread appends, and any number of other threads may read, fill and sync at the same time.
/// Only [`open`](Self::open), [`append`](Self::append) and the methods that return a `Result`
/// access the disk.
pub struct ChangeLog {
    disk: Arc<dyn Disk>,
    sizes: Sizes,
    // The locks are acquired in this order. Only the first two are held during I/O.
    syncer: Lock<Syncer>,
    writer: Lock<Writer>,
    state: Lock<State>,
    delivered: Lock<Option<Cursor>>,
}

impl ChangeLog {
    /// The smallest size limit. A smaller limit is raised to this one.
    pub const BYTES_MIN: u64 = 64 << 10;

    /// Opens the log without modifying the disk. Files that are damaged or can't be read leave
    /// holes.
    ///
    /// The log deletes its oldest events to stay within `bytes_max`. It exceeds that limit only to
    /// hold a single larger entry.
    #[must_use]
    pub fn open(disk: Arc<dyn Disk>, bytes_max: u64) -> Self {
        let names = recovery::list(&*disk);
        let ((state, last_number), delivered) = match &names {
            Ok(Some(names)) => (
                recovery::recover(&*disk, names),
                record::load(&*disk, record::DELIVERED_FILE, record::decode_delivered),
            ),
            Ok(None) | Err(_) => Default::default(),
        };
        let log = Self {
            disk,
            sizes: Sizes::new(bytes_max),
            syncer: Lock::default(),
            writer: Lock::new(Writer {
                last_number,
                must_wipe: names.is_err(),
            }),
            state: Lock::new(state),
            delivered: Lock::new(delivered),
        };
        log.note(names.as_ref().err());
        log
    }

    /// Adds an applied entry. `previous` is the index of the entry that was applied before it; the
    /// entries in between have no events. An entry that is already covered is ignored.
    ///
    /// Most calls only copy the events, and none syncs. If a write fails, [`status`](Self::status)
    /// reports the failure, and the entries become a hole unless a later write succeeds while they
    /// are still in memory.
    pub fn append(&self, previous: u64, changes: &EntryChanges) {
        self.append_for(0, previous, changes);
    }

    /// Like [`append`](Self::append), for the database with this ID. Only the encoded reads return
    /// the entries of databases other than 0.
    pub fn append_for(&self, database: u64, previous: u64, changes: &EntryChanges) {
        let (index, frame) = (changes.index, Frame::of(database, changes));
        let mut state = self.state.lock();
        let is_missing = |(after, ..): (u64, u64, bool)| after < index;
        if index <= state.head && !state.missing(previous).next().is_some_and(is_missing) {
            return;
        }
        if state.tail.through != previous {
            drop(state);
            self.write_tail();
            state = self.state.lock();
            state.tail = Tail::at(previous.min(index.saturating_sub(1)));
        }
        let is_large = frame.as_ref().map(Frame::size) > Some(LARGE_BYTES);
        state.tail.push(index, frame);
        state.head = state.head.max(index);
        if state.tail.unwritten >= self.sizes.write {
            drop(state);
            self.write_tail();
            state = self.state.lock();
        }
        // A slow consumer would keep a large frame in memory, so it must find the frame on disk.
        if is_large && state.first_unwritten(state.tail.after, index).is_none() {
            state.tail = Tail::at(index);
        }
        state.tail.evict(self.sizes.tail);
    }

    /// Records that the entry at `index` turned the feed on, and drops all earlier events. Does
    /// nothing if the feed is known to have been turned on later.
    pub fn turn_on(&self, index: u64) {
        self.state.lock().raise_start(index);
    }

    /// Records that the feed is off after the entry at `index`, and [clears](Self::clear) the log.
    /// Does nothing if the feed is known to have been turned on again later, as in a replay.
    ///
    /// # Errors
    ///
    /// See [`clear`](Self::clear).
    pub fn turn_off(&self, index: u64) -> Result<(), ChangesError> {
        if self.state.lock().start > Some(index) {
            return Ok(());
        }
        self.clear()
    }

    /// Records that the node has reached `index` without applying the entries, so that everything
    /// up to `index` that isn't covered is a hole.
    pub fn skip_to(&self, index: u64) {
        let mut state = self.state.lock();
        state.head = state.head.max(index);
    }

    /// Expires the events up to `index`. Does nothing while the feed is off.
    pub fn adopt_floor(&self, index: u64) {
        let mut state = self.state.lock();
        if state.is_on() {
            state.raise_floor(index);
        }
    }

    /// Returns the holes as pairs of `after` and `through`, oldest first.
    #[must_use]
    pub fn holes(&self) -> Vec<(u64, u64)> {
        let state = self.state.lock();
        let holes = state.missing(0).filter(|(_, _, is_lost)| !is_lost);
        holes.map(|(after, through, _)| (after, through)).collect()
    }

    /// Records that no node has the entries that are missing in a range. They are then no longer a
    /// hole, but can still be filled.
    pub fn close_as_lost(&self, after: u64, through: u64) {
        self.state.lock().mark_lost(after, through);
    }

    /// Returns the cursor that was last passed to [`set_delivered`](Self::set_delivered).
    #[must_use]
    pub fn delivered(&self) -> Option<Cursor> {
        *self.delivered.lock()
    }

    /// Returns a summary of the log.
    #[must_use]
    pub fn status(&self) -> LogStatus {
        self.state.lock().status()
    }

    fn write_tail(&self) {
        let written = self.flush(&mut self.writer.lock());
        self.note(written.as_ref().err());
    }

    /// Publishes the outcome of a write, and logs the first of consecutive failures.
    fn note(&self, error: Option<&DiskError>) {
        let failure = error.map(DiskError::to_string);
        let earlier = std::mem::replace(&mut self.state.lock().failure, failure);
        if let (None, Some(error)) = (earlier, error) {
            tracing::warn!(%error, "failed to store changes; the change log may have holes");
        }
    }

    fn report(&self, result: Result<(), DiskError>) -> Result<(), ChangesError> {
        self.note(result.as_ref().err());
        Ok(result?)
    }
}

impl fmt::Debug for ChangeLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ChangeLog").field(&self.status()).finish()
    }
}
