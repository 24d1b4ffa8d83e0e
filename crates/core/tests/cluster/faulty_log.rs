//! An in-memory log that can be made to fail, stall, fill up, or report that it is syncing.

use sqlrep_core::memory::MemoryLog;
use sqlrep_core::{Done, Entry, EntryId, LogIndex, LogState, LogStore, StorageError, Vote};
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// A log with fault injection. Clones share the log.
#[derive(Clone, Default)]
pub(crate) struct FaultyLog {
    log: MemoryLog,
    /// Whether appends and votes fail permanently.
    pub(crate) broken: Arc<AtomicBool>,
    /// Whether the next check for space panics, and whether the next read does.
    pub(crate) panics: Arc<[AtomicBool; 2]>,
    /// Number of upcoming `is_syncing` calls that return `true`.
    pub(crate) syncing_checks: Arc<AtomicU64>,
    /// While the log is full, the number of appends that still succeed.
    left: Arc<Mutex<Option<u8>>>,
    /// The end of a stall. Appends complete only after this time.
    stalled_until: Arc<Mutex<Option<Instant>>>,
    /// If set, the last entry that would survive a power loss.
    pub(crate) synced: Arc<Mutex<Option<EntryId>>>,
    /// The time of one sync, in milliseconds.
    pub(crate) sync_ms: Arc<AtomicU64>,
    /// While the disk hangs, the operations that wait for it.
    held: Arc<Mutex<Option<Vec<Completion>>>>,
}

type Completion = Box<dyn FnOnce() + Send>;

/// Number of appends that a full log still accepts, for a new leader's first entries and for
/// entries in flight.
const LEFT: u8 = 12;

impl FaultyLog {
    /// Makes the log report a full disk.
    pub(crate) fn fill(&self) {
        *self.left.lock().unwrap() = Some(LEFT);
    }

    pub(crate) fn empty(&self) {
        *self.left.lock().unwrap() = None;
    }

    /// Stalls the disk for `time`.
    pub(crate) fn stall(&self, time: Duration) {
        *self.stalled_until.lock().unwrap() = Some(Instant::now() + time);
    }

    /// Keeps every operation from completing until [`resume`](Self::resume) is called.
    pub(crate) fn hang(&self) {
        *self.synced.lock().unwrap() = self.log.durable();
        *self.held.lock().unwrap() = Some(Vec::new());
    }

    pub(crate) fn resume(&self) {
        *self.synced.lock().unwrap() = None;
        let held = self.held.lock().unwrap().take().unwrap();
        held.into_iter().for_each(|complete| complete());
    }

    pub(crate) fn unsynced_bytes(&self) -> u64 {
        self.log.bytes_behind(self.durable().map(|id| id.index))
    }

    /// Delays `done` while the disk hangs.
    fn unless_hung(&self, done: Done<()>) -> Done<()> {
        let held = self.held.clone();
        Box::new(move |result| {
            if let Some(held) = &mut *held.lock().unwrap() {
                return held.push(Box::new(move || done(result)));
            }
            done(result);
        })
    }

    /// Rejects an append without changing anything if there is no space, as a log on disk does.
    fn check_space(&self) -> Result<(), StorageError> {
        match &mut *self.left.lock().unwrap() {
            None => Ok(()),
            Some(0) => Err(StorageError::Full {
                source: Arc::new(io::Error::other("injected")),
            }),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
        }
    }

    /// Queues this many syncs after the earlier ones, and delays `done` until they have ended.
    fn after_syncs(&self, syncs: u64, done: Done<()>) -> Done<()> {
        let done = self.unless_hung(done);
        let time = Duration::from_millis(syncs * self.sync_ms.load(Ordering::Relaxed));
        if time.is_zero() {
            return done;
        }
        let (now, busy_until) = (Instant::now(), *self.stalled_until.lock().unwrap());
        self.stall(busy_until.map_or(time, |end| end.duration_since(now) + time));
        self.later(done)
    }

    /// Delays `done` until the stall has ended.
    fn later(&self, done: Done<()>) -> Done<()> {
        let until = *self.stalled_until.lock().unwrap();
        match until.filter(|until| Instant::now() < *until) {
            None => done,
            Some(until) => Box::new(move |result| {
                tokio::spawn(async move {
                    tokio::time::sleep_until(until).await;
                    done(result);
                });
            }),
        }
    }

    fn result(&self) -> Result<(), StorageError> {
        if self.broken.load(Ordering::Acquire) {
            let source = Arc::new(io::Error::other("injected"));
            return Err(StorageError::Failed { source });
        }
        Ok(())
    }
}

impl LogStore for FaultyLog {
    fn state(&self) -> LogState {
        self.log.state()
    }
    fn read(&self, range: Range<LogIndex>, bytes_max: usize, done: Done<Vec<Entry>>) {
        assert!(!self.panics[1].swap(false, Ordering::Relaxed), "on purpose");
        self.log.read(range, bytes_max, done);
    }
    fn append(&self, entries: Vec<Entry>, done: Done<()>) {
        match self.result().and_then(|()| self.check_space()) {
            Ok(()) => self
                .log
                .append(entries, self.after_syncs(1, self.later(done))),
            Err(error) => done(Err(error)),
        }
    }
    fn save_vote(&self, vote: Vote, done: Done<()>) {
        match self.result() {
            Ok(()) => self.log.save_vote(vote, self.after_syncs(2, done)),
            Err(error) => done(Err(error)),
        }
    }
    fn truncate_after(&self, last: Option<EntryId>, done: Done<()>) {
        self.log.truncate_after(last, self.unless_hung(done));
    }
    fn purge(&self, upto: EntryId, done: Done<()>) {
        self.log.purge(upto, self.unless_hung(done));
    }
    fn save_committed(&self, committed: Option<EntryId>) {
        self.log.save_committed(committed);
    }
    fn set_floor(&self, floor: Option<LogIndex>) {
        self.log.set_floor(floor);
    }
    fn durable(&self) -> Option<EntryId> {
        self.synced.lock().unwrap().or(self.log.durable())
    }
    fn is_full(&self) -> bool {
        assert!(!self.panics[0].swap(false, Ordering::Relaxed), "on purpose");
        self.left.lock().unwrap().is_some()
    }
    fn fits(&self, _: u64) -> bool {
        *self.left.lock().unwrap() != Some(0)
    }
    fn probe(&self, done: Done<()>) {
        self.unless_hung(done)(Ok(()));
    }
    fn is_syncing(&self) -> bool {
        let fewer = |syncing_checks: u64| syncing_checks.checked_sub(1);
        let previous = self
            .syncing_checks
            .try_update(Ordering::AcqRel, Ordering::Acquire, fewer);
        previous.is_ok()
    }
}
