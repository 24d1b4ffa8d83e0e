//! The *lookahead*, which executes the committed entries of other databases while the apply worker
//! is busy with a long one (safety rule 49: lookahead).
//!
//! ```text
//!   log ─► apply worker:  a (long) ──────────────────► b, c: only their keys ─► applied position
//!       ─► lookahead:          b ─► replies, c ─► replies
//! ```
//!
//! The apply worker still passes every entry in log order, and takes the result of one that was
//! executed *early*. The applied position, the catalog and the idempotency keys therefore keep
//! their meaning. Only the reads that ask for it see a database ahead of that position.
//!
//! Invariant 1: each database finishes its entries in log order, and each entry once.
//!
//! Invariant 2: an entry starts early only while the apply worker is idle or executes requests. The
//! entry after the applied position is reserved for the apply worker.
//!
//! Invariant 3: an entry is executed early only if none of its requests can be skipped.

mod window;

use crate::state::keys::Forecast;
use crate::state::{Catalog, Key};
use crate::{DatabaseId, Entry, EntryId, LogIndex, MachineError};
use bytes::Bytes;
use sqlrep_env::Lock;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, MutexGuard};
use tokio::sync::watch;
pub(super) use window::Job;
use window::Window;

/// Number of entries that can be executed early at the same time.
pub(super) const THREADS: usize = 4;

/// Number of consecutive cuts that may fail to yield an anchor, because a database was beyond them.
const MISSED_CUTS_MAX: u32 = 16;

/// What the apply worker needs to know of an entry that was executed early.
pub(super) struct Early<M> {
    /// The reply to store for each request, or `None` if the entry recorded no keys.
    pub(super) key_replies: Option<Vec<Option<Bytes>>>,
    /// The database's machine, unless the entry left it settled.
    pub(super) unsettled: Option<Arc<M>>,
}

/// An entry's failure, and the machine that remembers it.
pub(super) struct Failure<M> {
    pub(super) error: MachineError,
    pub(super) machine: Option<Arc<M>>,
}

/// Who executes an entry that the apply worker has reached.
pub(super) enum Turn<M> {
    ApplyWorker,
    Running,
    Done(Result<Early<M>, Failure<M>>),
}

struct State<M> {
    /// Present from the start of a long entry until the apply worker has caught up.
    window: Option<Window>,
    /// The newest entry that any window has had.
    seen: Option<LogIndex>,
    /// The last entry that each database has started early.
    started: BTreeMap<DatabaseId, LogIndex>,
    running: BTreeSet<LogIndex>,
    done: BTreeMap<LogIndex, Result<Early<M>, Failure<M>>>,
    /// Whether the apply worker may be changing anything but the database of its entry.
    is_exclusive: bool,
    pauses: usize,
    missed_cuts: u32,
}

impl<M> State<M> {
    const fn may_start(&self) -> bool {
        !self.is_exclusive && self.pauses == 0
    }
}

pub(crate) struct Lookahead<M> {
    state: Lock<State<M>>,
    /// The newest entry that Raft has committed on this node.
    pub(crate) committed: watch::Sender<Option<LogIndex>>,
    /// Notified when the window has grown, or an entry has ended.
    pub(crate) progress: watch::Sender<()>,
}

impl<M> Default for Lookahead<M> {
    fn default() -> Self {
        let state = State {
            window: None,
            seen: None,
            started: BTreeMap::new(),
            running: BTreeSet::new(),
            done: BTreeMap::new(),
            is_exclusive: false,
            pauses: 0,
            missed_cuts: 0,
        };
        Self {
            state: Lock::new(state),
            committed: watch::Sender::new(None),
            progress: watch::Sender::new(()),
        }
    }
}

impl<M> Lookahead<M> {
    /// The watched values of the local state may be borrowed under this lock, but not vice versa.
    fn state(&self) -> MutexGuard<'_, State<M>> {
        self.state.lock()
    }

    /// Returns the newest committed entry that may have been executed early.
    pub(crate) fn seen(&self) -> Option<LogIndex> {
        self.state().seen
    }

    /// Returns the entry at `at` if `database` reflects all entries up to it, although the applied
    /// position may not.
    pub(crate) fn reflects(&self, database: DatabaseId, at: LogIndex) -> Option<EntryId> {
        let state = self.state();
        let window = state.window.as_ref()?;
        let term = window.end.term;
        (window.reflects(database, at)).then_some(EntryId { term, index: at })
    }

    /// Returns whether a request with `key` may have been executed early.
    pub(crate) fn has_key(&self, key: &Key) -> bool {
        let state = self.state();
        state.window.as_ref().is_some_and(|it| it.has_key(key))
    }

    /// Waits until no entry is running, and starts none until the guard is dropped.
    pub(crate) async fn pause(&self) -> Pause<'_, M> {
        let mut progress = self.progress.subscribe();
        self.state().pauses += 1;
        let pause = Pause(self);
        // This cannot fail, because `self` owns the sender.
        while !self.state().running.is_empty() && progress.changed().await.is_ok() {}
        pause
    }

    /// Waits until the entry at `index` isn't running.
    pub(crate) async fn wait_for(&self, index: LogIndex) {
        let mut progress = self.progress.subscribe();
        while self.state().running.contains(&index) && progress.changed().await.is_ok() {}
    }
}

/// The calls of the task that looks ahead. Their closures read the applied state.
impl<M> Lookahead<M> {
    /// Opens a window if necessary, and returns the committed entries for which it has room.
    pub(super) fn wanted(
        &self,
        applied: impl FnOnce() -> Option<EntryId>,
        keys: impl FnOnce() -> Forecast,
    ) -> Option<Range<LogIndex>> {
        let mut state = self.state();
        let applied = state.may_start().then(applied)??;
        let stops_at_cut = state.missed_cuts >= MISSED_CUTS_MAX;
        let open = || Window::new(applied, keys(), stops_at_cut);
        let window = state.window.get_or_insert_with(open);
        let range = window.end.index.next()..(*self.committed.borrow())?.next();
        (window.has_room(applied.index) && !range.is_empty()).then_some(range)
    }

    pub(super) fn add(&self, entries: &[Entry]) {
        let mut state = self.state();
        let Some(window) = &mut state.window else {
            return;
        };
        entries.iter().for_each(|entry| window.add(entry));
        let end = Some(window.end.index);
        state.seen = state.seen.max(end);
        drop(state);
        self.progress.send_replace(());
    }

    /// Takes the next entry to execute early. `next` returns the entry after the applied position,
    /// and the catalog.
    pub(super) fn start(&self, next: impl FnOnce() -> (LogIndex, Catalog)) -> Option<Job> {
        let mut state = self.state();
        let (reserved, catalog) =
            (state.may_start() && state.running.len() < THREADS).then(next)?;
        let job = state.window.as_mut()?.take_job(reserved, &catalog)?;
        state.started.insert(job.database, job.id.index);
        state.running.insert(job.id.index);
        Some(job)
    }

    /// After a failure, the database waits until the apply worker has retried the entry.
    pub(super) fn end(&self, job: &Job, result: Result<Early<M>, Failure<M>>) {
        let mut state = self.state();
        if let (Some(window), Ok(early)) = (&mut state.window, &result) {
            window.record_finished(job.database, early.unsettled.is_none());
        }
        state.running.remove(&job.id.index);
        state.done.insert(job.id.index, result);
        drop(state);
        self.progress.send_replace(());
    }
}

/// The calls of the apply worker.
impl<M> Lookahead<M> {
    pub(super) fn set_exclusive(&self, is_exclusive: bool) {
        self.state().is_exclusive = is_exclusive;
    }

    pub(super) fn turn(&self, database: DatabaseId, index: LogIndex) -> Turn<M> {
        let mut state = self.state();
        match state.done.remove(&index) {
            Some(result) => {
                if result.is_err() {
                    state.started.remove(&database);
                }
                Turn::Done(result)
            }
            None if state.running.contains(&index) => Turn::Running,
            None => Turn::ApplyWorker,
        }
    }

    /// Returns whether `database` has started the entry at `index` or a later one early. The apply
    /// worker must then leave its machine alone.
    pub(super) fn is_ahead(&self, database: DatabaseId, index: LogIndex) -> bool {
        self.state().started.get(&database) >= Some(&index)
    }

    pub(super) fn record_cut(&self, index: LogIndex) {
        let mut state = self.state();
        let is_missed = state.started.values().any(|started| *started > index);
        state.missed_cuts = if is_missed { state.missed_cuts + 1 } else { 0 };
    }

    /// Must follow the publication of the applied position.
    pub(super) fn record_applied(&self, index: LogIndex) {
        let mut state = self.state();
        let Some(window) = &mut state.window else {
            return;
        };
        window.record_applied(index);
        if window.end.index <= index {
            state.window = None;
            state.started.clear();
        }
        drop(state);
        self.progress.send_replace(());
    }

    /// Forgets all entries, because the state has been replaced. None may be running.
    pub(super) fn clear(&self) {
        let mut state = self.state();
        assert!(state.running.is_empty(), "the lookahead must be paused");
        state.window = None;
        state.started.clear();
        let _done = std::mem::take(&mut state.done);
        drop(state);
    }
}

/// Keeps entries from starting early until it is dropped.
pub(crate) struct Pause<'a, M>(&'a Lookahead<M>);

impl<M> Drop for Pause<'_, M> {
    fn drop(&mut self) {
        self.0.state().pauses -= 1;
    }
}
