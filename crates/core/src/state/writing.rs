//! The state that a leader keeps for each database that it is writing, and the operations that
//! concern the epochs of all databases.
//!
//! Invariant 1: while an entry is being applied, no epoch of a different term is live or can begin
//! (safety rule 24: epochs). `keep_only` first blocks new epochs, and returns once the old epochs
//! have been dropped.
//!
//! Invariant 2: no epoch runs on an untrusted state, and none begins in a term during which the
//! state was untrusted.
//!
//! Invariant 3: a database is registered before its first epoch begins, and until its last epoch
//! has been dropped.
//!
//! Invariant 4: sequence numbers and epoch numbers never repeat within a process, even if a
//! database is closed and opened again. An entry can commit after its clients have been told
//! "unknown".

use crate::state::epochs::Admission;
use crate::state::{Epochs, InFlight, Keyed, Origin};
use crate::{DatabaseId, EpochId, StateMachine, Term, WriteError};
use sqlrep_env::{Capacity, Env, Executor, InlineExecutor, Lock, PooledExecutor};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// The epochs of one database, and its proposed entries.
pub(crate) struct WriteState<M: StateMachine> {
    pub id: DatabaseId,
    pub epochs: Epochs<M>,
    pub in_flight: InFlight<Keyed<M::Request>, M::Reply>,
}

/// The [`WriteState`] of the default database and of the named databases that have one.
pub(crate) struct Writing<M: StateMachine> {
    pub default: Arc<WriteState<M>>,
    named: Lock<BTreeMap<DatabaseId, Arc<WriteState<M>>>>,
    admission: Arc<Lock<Admission>>,
    executor: Arc<dyn Executor>,
    /// The threads of the named databases, which are started for the first of them.
    pool: OnceLock<PooledExecutor>,
    origin: Origin,
    /// Number of commands sealed, and of epochs begun, by this process.
    sequence: AtomicU64,
    epochs: AtomicU64,
    /// Number of snapshots installed. Each makes the machines of the named databases outdated.
    installs: AtomicU64,
}

impl<M: StateMachine> Writing<M> {
    pub(super) fn new(env: &Env, machine: Arc<M>, origin: Origin) -> Self {
        let (id, admission) = (DatabaseId::DEFAULT, Arc::<Lock<Admission>>::default());
        let executor: &dyn Executor = match machine.executes_ahead() {
            true => &*env.executor,
            false => &InlineExecutor,
        };
        let default = WriteState {
            id,
            epochs: Epochs::start(executor, (id, machine), admission.clone()),
            in_flight: InFlight::new(origin),
        };
        Self {
            default: Arc::new(default),
            named: Lock::default(),
            admission,
            executor: env.executor.clone(),
            pool: OnceLock::new(),
            origin,
            sequence: AtomicU64::new(0),
            epochs: AtomicU64::new(0),
            installs: AtomicU64::new(0),
        }
    }

    pub(crate) const fn origin(&self) -> Origin {
        self.origin
    }

    /// Reserves `count` consecutive sequence numbers, and returns the first.
    pub(crate) fn next_sequence(&self, count: u64) -> u64 {
        self.sequence.fetch_add(count, Ordering::Relaxed) + 1
    }

    pub(crate) fn next_epoch(&self) -> u64 {
        self.epochs.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub(crate) fn installs(&self) -> u64 {
        self.installs.load(Ordering::SeqCst)
    }

    /// Registers a named database, whose machine was opened after `installs` snapshots. Returns
    /// `None` if that machine is outdated.
    pub(crate) fn open(
        &self,
        id: DatabaseId,
        machine: Arc<M>,
        installs: u64,
    ) -> Option<Arc<WriteState<M>>> {
        let mut named = self.named.lock();
        if installs != self.installs() {
            return None;
        }
        let threads = self.executor.capacity(Capacity::WriterThreads);
        let pool = || PooledExecutor::start(&*self.executor, "writer", threads);
        let executor: &dyn Executor = match machine.executes_ahead() {
            true => self.pool.get_or_init(pool),
            false => &InlineExecutor,
        };
        let state = Arc::new(WriteState {
            id,
            epochs: Epochs::start(executor, (id, machine), self.admission.clone()),
            in_flight: InFlight::new(self.origin),
        });
        let former = named.insert(id, state.clone());
        assert!(former.is_none(), "database {id} has two writers");
        Some(state)
    }

    /// Unregisters a named database that has no epoch.
    pub(crate) fn close(&self, state: &Arc<WriteState<M>>) {
        state.epochs.forbid();
        let mut named = self.named.lock();
        if named
            .get(&state.id)
            .is_some_and(|it| Arc::ptr_eq(it, state))
        {
            named.remove(&state.id);
        }
    }

    /// Unregisters all named databases, because a snapshot has replaced them. Epochs are blocked.
    pub(super) fn close_outdated(&self) {
        let mut named = self.named.lock();
        self.installs.fetch_add(1, Ordering::SeqCst);
        for state in std::mem::take(&mut *named).into_values() {
            state.epochs.forbid();
        }
    }

    pub(crate) fn get(&self, id: DatabaseId) -> Option<Arc<WriteState<M>>> {
        match id {
            DatabaseId::DEFAULT => Some(self.default.clone()),
            _ => self.named.lock().get(&id).cloned(),
        }
    }

    pub(crate) fn all(&self) -> Vec<Arc<WriteState<M>>> {
        let named = self.named.lock();
        [&self.default]
            .into_iter()
            .chain(named.values())
            .cloned()
            .collect()
    }

    /// Ends the live epochs that satisfy `wanted`, and returns once they have been dropped.
    pub(crate) async fn end_if(&self, wanted: impl Fn(EpochId) -> bool + Copy) {
        let all = self.all();
        // A running statement holds a thread that the end of another epoch may need.
        for state in &all {
            state.epochs.mark_and_queue(&wanted);
        }
        for state in &all {
            state.epochs.end_if(wanted).await;
        }
    }

    /// Ends all live epochs and blocks new epochs until entries are applied again.
    pub(crate) async fn block(&self) {
        self.admission.lock().applying = None;
        self.end_if(|_| true).await;
    }

    /// Like [`block`](Self::block), for one database.
    pub(crate) async fn block_one(&self, id: DatabaseId) {
        self.admission.lock().blocked = Some(id);
        if let Some(state) = self.get(id) {
            state.epochs.end_if(|_| true).await;
        }
    }

    /// Ends the live epochs without waiting, and blocks new epochs until [`reopen`](Self::reopen).
    /// Called when the state becomes untrusted (invariant 2), and when the member stops.
    pub(crate) fn shut(&self) {
        {
            let mut admission = self.admission.lock();
            admission.shut = true;
            admission.shut_in = (admission.shut_in.max(admission.applying)).max(admission.begun_in);
        }
        for state in self.all() {
            state.epochs.mark_and_queue(&|_| true);
        }
    }

    /// Allows epochs again after the state has been replaced with a trusted one.
    pub(crate) fn reopen(&self) {
        self.admission.lock().shut = false;
    }

    /// Ends any epoch of a different term. Called before entries of `term` are applied (invariant
    /// 1).
    pub(crate) async fn keep_only(&self, term: Term) {
        {
            let mut admission = self.admission.lock();
            admission.is_swept &= admission.applying == Some(term);
            (admission.applying, admission.blocked) = (Some(term), None);
            if admission.is_swept {
                return;
            }
        }
        self.end_if(|live| live.term != term).await;
        let mut admission = self.admission.lock();
        admission.is_swept |= admission.applying == Some(term);
    }

    /// Fails all commands in flight.
    pub(crate) fn fail_all(&self, error: &WriteError) {
        for state in self.all() {
            state.in_flight.fail_all(error);
        }
    }
}
