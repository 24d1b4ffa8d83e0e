//! The log storage interface, which is synchronous and object-safe. Results are delivered through
//! [`Done`] callbacks, so that a log needs only a worker and no async runtime, and the simulation
//! can run the production implementation.

use crate::{Entry, EntryId, LogIndex, Retry, Vote};
use std::error::Error;
use std::ops::Range;
use std::sync::Arc;

/// Maximum number of bytes that a log writes per entry in addition to the payload.
pub(crate) const ENTRY_FRAME_BYTES: u64 = 64;

/// A completion callback. It is called exactly once, from any thread, and must do nothing but
/// forward the result.
pub type Done<T> = Box<dyn FnOnce(Result<T, StorageError>) + Send>;

/// A log storage error. One failure is reported to many callers, so the source is shared.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// The disk is full. Nothing was changed, and the log recovers when space becomes available.
    #[error("the log's disk is full: free some space and writes will resume automatically")]
    Full {
        /// The underlying error, which names the file and the operation.
        source: Arc<dyn Error + Send + Sync>,
    },
    /// A write or sync failed, in this call or an earlier one. The process must stop.
    #[error("the log failed and the process must stop: {source}")]
    Failed {
        /// The underlying error, which names the file and the operation.
        source: Arc<dyn Error + Send + Sync>,
    },
    /// Data that had been synced was corrupt when read back.
    #[error("the log is damaged: {source}")]
    Corrupt {
        /// The underlying error, which names the file and the offset.
        source: Arc<dyn Error + Send + Sync>,
    },
    /// The requested range starts with entries that have been purged.
    #[error("entries up to {purged} have been purged")]
    Purged {
        /// The last purged entry.
        purged: EntryId,
    },
}

impl StorageError {
    /// Returns whether the call can be retried.
    #[must_use]
    pub const fn retry(&self) -> Retry {
        match self {
            Self::Full { .. } => Retry::Safe,
            Self::Failed { .. } | Self::Corrupt { .. } | Self::Purged { .. } => Retry::Useless,
        }
    }
}

/// A summary of a log's contents. Invariant: `purged <= committed <= last` for the values that are
/// known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogState {
    /// Last entry deleted by [`LogStore::purge`].
    pub purged: Option<EntryId>,
    /// The last entry, or `purged` if the log has no entry after that.
    pub last: Option<EntryId>,
    /// Newest durable vote.
    pub vote: Option<Vote>,
    /// The saved commit position, never greater than `last` (safety rule 9: commit mark).
    pub committed: Option<EntryId>,
}

/// The durable log and vote of one node.
///
/// Contract:
/// 1. Operations on votes and entries share one queue and take effect in call order.
/// 2. Appended entries are readable when `append` returns, and durable when its `done` is called.
/// 3. `save_vote` and `truncate_after` are durable when `done` is called. Truncation lowers the
///    durable position before it returns (safety rule 8: flushed position).
/// 4. The log has no gaps: `append` panics unless the new entries directly follow the last entry.
/// 5. After a [`StorageError::Failed`], every later call fails with that error.
/// 6. `purge` is a hint. It never deletes entries after the index set by `set_floor` (safety rules
///    15 (snapshot position) and 17 (log retention)), and it may keep whole files that it could
///    have deleted. Raft may continue before its `done` is called.
/// 7. `read` calls `done` before it returns if the entries are in memory. Older entries are read on
///    a worker. For a non-empty range it returns at least one entry, and at most about `bytes_max`
///    bytes.
/// 8. `state().last` and the set of readable entries change only as a result of an operation.
pub trait LogStore: Send + Sync {
    /// Returns the current state of the log.
    fn state(&self) -> LogState;

    /// Reads the entries of `range` in order, starting with the first.
    fn read(&self, range: Range<LogIndex>, bytes_max: usize, done: Done<Vec<Entry>>);

    /// Appends entries after the last entry.
    fn append(&self, entries: Vec<Entry>, done: Done<()>);

    /// Saves the vote.
    fn save_vote(&self, vote: Vote, done: Done<()>);

    /// Removes all entries after `last`, or all entries if `last` is `None`.
    fn truncate_after(&self, last: Option<EntryId>, done: Done<()>);

    /// Allows all entries up to `upto` to be deleted. After a snapshot is installed, `upto` may be
    /// greater than the last entry, and the log then continues after `upto`.
    fn purge(&self, upto: EntryId, done: Done<()>);

    /// Records the commit position. It is written lazily and never triggers a sync.
    fn save_committed(&self, committed: Option<EntryId>);

    /// Sets the purge floor: the highest index that may be purged. `None` prevents all purging. The
    /// caller raises the floor before the purge that follows a snapshot installation.
    fn set_floor(&self, floor: Option<LogIndex>);

    /// Returns the last entry that would survive a power loss. Checkpoints must not go beyond it.
    fn durable(&self) -> Option<EntryId>;

    /// Returns the size in bytes of the entries after `index`, or of all entries if `index` is
    /// `None`. An in-memory log may return 0.
    fn bytes_behind(&self, index: Option<LogIndex>) -> u64 {
        let _ = index;
        0
    }

    /// Returns whether a sync is pending or in progress. Checkpoints yield to log syncs (safety
    /// rule 12: paced checkpoints).
    fn is_syncing(&self) -> bool {
        false
    }

    /// Returns whether the log has no space for more entries. While it is full, this node proposes
    /// nothing and accepts no entries from a leader, so that no append fails halfway. Entries
    /// already in flight still fit, votes are still saved, and reads continue. The condition clears
    /// automatically when space becomes available.
    fn is_full(&self) -> bool {
        false
    }

    /// Returns whether entries with a total size of `bytes`, including 64 bytes of overhead per
    /// entry, can be appended now. A single large entry may not fit even if the log is not full.
    fn has_room(&self, bytes: u64) -> bool {
        let _ = bytes;
        !self.is_full()
    }

    /// Like [`has_room`](Self::has_room), but includes the space that a full log keeps in reserve.
    #[doc(hidden)]
    fn fits(&self, bytes: u64) -> bool {
        self.has_room(bytes)
    }

    /// Syncs the log even if nothing has changed, to find out whether its disk responds.
    #[doc(hidden)]
    fn probe(&self, done: Done<()>) {
        done(Ok(()));
    }
}
