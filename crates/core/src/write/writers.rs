//! The writer of each database: its queue, its proposer and its [`WriteState`].
//!
//! The default database always has a writer. A named database gets one when this node has to
//! propose a write to it, and loses it when it has been idle for a while.
//!
//! Invariant 1: a database has at most one writer that can begin an epoch.
//!
//! Invariant 2: a writer is removed only if nothing refers to it, and it has neither an epoch nor
//! an entry in flight.

use crate::raft::{Raft, StepDown, Tasks};
use crate::read::Rounds;
use crate::state::WriteState;
use crate::write::queue::PauseKind;
use crate::write::requests::Requests;
use crate::write::{Counters, Proposer};
use crate::{DatabaseId, StateMachine, WriteError};
use sqlrep_env::{Capacity, Lock};
use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

/// Maximum number of named databases that are being written at the same time.
const WRITERS_MAX: usize = 1024;

/// Time after which an idle writer is removed, up to [`Capacity::IdleWriters`] and above it.
const IDLE_MAX: Duration = Duration::from_secs(5);
const CROWDED_IDLE_MAX: Duration = Duration::from_millis(2);

/// The writer of one database.
pub(crate) struct Writer<M: StateMachine> {
    pub(crate) database: Arc<WriteState<M>>,
    pub(crate) queue: Arc<Requests<M>>,
}

impl<M: StateMachine> Writer<M> {
    fn is_among(&self, only: Option<DatabaseId>) -> bool {
        only.is_none_or(|id| id == self.database.id)
    }

    /// Waits until no proposal for this database is in flight. The queue must be paused.
    pub(crate) async fn drained(&self) {
        self.queue.wait_until_submitted().await;
        let mut in_flight = self.database.in_flight.count();
        // This cannot fail, because `database` owns the sender.
        in_flight.wait_for(|count| *count == 0).await.ok();
    }

    /// Waits for the requests that are running now, unless they belong to a transaction.
    pub(crate) async fn wait_for_running_requests(&self) {
        if self.queue.holder().is_none() {
            self.queue.wait_for_progress().await;
            // They have ended whether or not they were applied.
            self.database.in_flight.after_newest().is_applied().await;
        }
    }
}

/// One pause of the queues.
#[derive(Clone, Copy, PartialEq, Eq)]
struct PauseScope {
    /// The database, or `None` for all. That includes the writers that start meanwhile.
    only: Option<DatabaseId>,
    kind: PauseKind,
}

struct State<M: StateMachine> {
    named: BTreeMap<DatabaseId, Arc<Writer<M>>>,
    pauses: Vec<PauseScope>,
    is_closed: bool,
}

/// The writers of all databases, and what their proposers share.
pub(crate) struct Writers<M: StateMachine> {
    pub(crate) default: Arc<Writer<M>>,
    state: Lock<State<M>>,
    pub(super) raft: Raft<M>,
    pub(crate) counters: Arc<Counters>,
    pub(super) confirmations: Rounds,
    pub(super) step_down: StepDown,
    pub(super) tasks: Tasks,
    /// Held while the parts of a split set are submitted, and while a cut is, so that no cut lies
    /// between two parts. It also bounds the memory for parts in flight.
    pub(super) split_set: tokio::sync::Mutex<()>,
}

impl<M: StateMachine> Writers<M> {
    /// Starts the writer of the default database.
    pub(crate) fn start(
        raft: Raft<M>,
        counters: Arc<Counters>,
        confirmations: Rounds,
        step_down: StepDown,
        tasks: Tasks,
    ) -> Arc<Self> {
        let default = Writer {
            database: raft.state().writing.default.clone(),
            queue: Arc::new(Requests::<M>::new(&raft.state().settings)),
        };
        let writers = Arc::new(Self {
            default: Arc::new(default),
            state: Lock::new(State {
                named: BTreeMap::new(),
                pauses: Vec::new(),
                is_closed: false,
            }),
            raft,
            counters,
            confirmations,
            step_down,
            tasks,
            split_set: tokio::sync::Mutex::new(()),
        });
        (writers.tasks).spawn(Proposer::new(&writers, &writers.default).run());
        writers
    }

    fn state(&self) -> MutexGuard<'_, State<M>> {
        self.state.lock()
    }

    /// Returns the writer of a database, if it has one.
    pub(crate) fn find(&self, id: DatabaseId) -> Option<Arc<Writer<M>>> {
        match id {
            DatabaseId::DEFAULT => Some(self.default.clone()),
            _ => self.state().usable(id),
        }
    }

    /// Returns the writer of a database, and starts it if necessary.
    pub(crate) async fn get(
        self: &Arc<Self>,
        id: DatabaseId,
    ) -> Result<Arc<Writer<M>>, WriteError> {
        match self.find(id) {
            Some(writer) => Ok(writer),
            None => Box::pin(self.open(id)).await,
        }
    }

    async fn open(self: &Arc<Self>, id: DatabaseId) -> Result<Arc<Writer<M>>, WriteError> {
        let local = self.raft.state();
        if local.catalog.borrow().get(id).is_none() {
            return Err(WriteError::Unbound);
        }
        let (machine, installs) = local.open_machine(id).await?;
        let mut state = self.state();
        match state.usable(id) {
            Some(writer) => return Ok(writer),
            None if state.is_closed => return Err(WriteError::Stopped),
            None if state.named.len() >= WRITERS_MAX => return Err(WriteError::Overloaded),
            None => {}
        }
        let writer = Arc::new(Writer {
            database: (local.writing.open(id, machine, installs)).ok_or(WriteError::Unbound)?,
            queue: Arc::new(Requests::<M>::new(&local.settings)),
        });
        writer.queue.copy_reclaims(&self.default.queue);
        let pauses = state.pauses.iter().filter(|it| writer.is_among(it.only));
        pauses.for_each(|it| writer.queue.begin_pause(it.kind));
        if let Some(outdated) = state.named.insert(id, writer.clone()) {
            outdated.queue.close(&WriteError::Unbound);
        }
        self.tasks.spawn(Proposer::new(self, &writer).run());
        Ok(writer)
    }

    /// Returns the time after which an idle writer of a named database is removed.
    pub(super) fn idle_max(&self) -> Duration {
        let executor = &self.raft.state().env.executor;
        match executor.exceeds(Capacity::IdleWriters, self.state().named.len()) {
            true => CROWDED_IDLE_MAX,
            false => IDLE_MAX,
        }
    }

    /// Removes the writer of `database` if it is unused, and returns whether it is gone. Only its
    /// proposer may call this.
    pub(super) async fn retire(&self, database: &Arc<WriteState<M>>) -> bool {
        let is_own = |writer: &&Arc<Writer<M>>| Arc::ptr_eq(&writer.database, database);
        let is_unused = |state: &State<M>| {
            let own = state.named.get(&database.id).filter(is_own);
            own.is_none_or(|own| Arc::strong_count(own) == 1 && own.queue.len() == 0)
                && *database.in_flight.count().borrow() == 0
        };
        if !is_unused(&self.state()) {
            return false;
        }
        database.epochs.end_if(|_| true).await;
        let mut state = self.state();
        if !is_unused(&state) {
            return false;
        }
        if state.named.get(&database.id).filter(is_own).is_some() {
            state.named.remove(&database.id);
        }
        self.raft.state().writing.close(database);
        true
    }

    pub(crate) fn all(&self) -> Vec<Arc<Writer<M>>> {
        self.with(&self.state()).cloned().collect()
    }

    /// Changes all queues, under the lock under which a new one copies the default database's.
    pub(crate) fn for_each_queue(&self, change: impl Fn(&Requests<M>)) {
        self.with(&self.state()).for_each(|it| change(&it.queue));
    }

    fn with<'a>(&'a self, state: &'a State<M>) -> impl Iterator<Item = &'a Arc<Writer<M>>> {
        [&self.default].into_iter().chain(state.named.values())
    }

    /// Pauses the queues of all databases until the returned guard is dropped.
    pub(crate) fn pause(&self) -> Pause<'_, M> {
        self.begin_pause(None, PauseKind::Aborting)
    }

    /// Like [`pause`](Self::pause), for one database. It isn't opened, as its files may be lost.
    pub(crate) fn pause_one(&self, id: DatabaseId) -> Pause<'_, M> {
        self.begin_pause(Some(id), PauseKind::Aborting)
    }

    /// Pauses the queue of one database or of all, but lets open transactions finish.
    pub(crate) fn pause_patiently(&self, only: Option<DatabaseId>) -> Pause<'_, M> {
        self.begin_pause(only, PauseKind::Patient)
    }

    fn begin_pause(&self, only: Option<DatabaseId>, kind: PauseKind) -> Pause<'_, M> {
        let scope = PauseScope { only, kind };
        let mut state = self.state();
        state.pauses.push(scope);
        let writers = self.with(&state).filter(|it| it.is_among(only));
        writers.for_each(|it| it.queue.begin_pause(kind));
        Pause(self, scope)
    }

    /// Returns whether any write is waiting, running or in flight.
    pub(crate) fn are_busy(&self) -> bool {
        let is_busy = |writer: &Arc<Writer<M>>| {
            writer.queue.is_busy() || *writer.database.in_flight.count().borrow() > 0
        };
        self.with(&self.state()).any(is_busy)
    }

    /// Waits until no proposal of this node is in flight. The caller must have paused all queues.
    pub(crate) async fn drained(&self) {
        for writer in self.all() {
            writer.drained().await;
        }
    }

    /// Rejects new requests and returns all queued requests to their callers.
    pub(crate) fn close(&self) {
        self.state().is_closed = true;
        for writer in self.all() {
            writer.queue.close(&WriteError::Stopped);
        }
    }
}

impl<M: StateMachine> State<M> {
    /// Returns the writer of a named database, unless a snapshot has replaced its machine.
    fn usable(&self, id: DatabaseId) -> Option<Arc<Writer<M>>> {
        let writer = self.named.get(&id)?;
        (!writer.database.epochs.is_forbidden()).then(|| writer.clone())
    }
}

/// Keeps the queue of one database, or all queues, paused until it is dropped.
pub(crate) struct Pause<'a, M: StateMachine>(&'a Writers<M>, PauseScope);

impl<M: StateMachine> Drop for Pause<'_, M> {
    fn drop(&mut self) {
        let scope = self.1;
        let mut state = self.0.state();
        let own = state.pauses.iter().position(|it| *it == scope);
        state
            .pauses
            .swap_remove(own.expect("every pause is listed"));
        let writers = self.0.with(&state).filter(|it| it.is_among(scope.only));
        writers.for_each(|it| it.queue.end_pause(scope.kind));
    }
}
