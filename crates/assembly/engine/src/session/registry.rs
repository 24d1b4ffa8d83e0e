//! The registry of this node's open sessions, and of the reasons why recent sessions ended.
//!
//! # Invariants
//!
//! 1. At most [`SESSIONS_MAX`] sessions are open or being opened, plus the reserve of [`Shares`].
//! 2. The reason why a session ended is kept for [`ENDED_KEPT_FOR`], unless [`ENDED_KEPT_MAX`]
//!    further sessions end first.

use super::SESSIONS_MAX;
use super::dedup::CallDedup;
use super::task::{CALLS_MAX, Call, SessionTask};
use super::transaction::Transaction;
use sqlrep_core::{Cancellation, DatabaseId, IdempotencyKey, NodeId, WriteError, access_check};
use sqlrep_env::{Env, Lock, Moment, PoolShare, Shares};
use sqlrep_service::{CallNumber, Committed, End, SessionError, SessionId, SessionOptions};
use sqlrep_sql::{Reply, Request};
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

/// Retention time for the reason why a session ended.
const ENDED_KEPT_FOR: Duration = Duration::from_secs(600);

/// Maximum number of ended sessions that are remembered.
const ENDED_KEPT_MAX: usize = 4096;

/// Session counters for metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub open: usize,
    pub opened: u64,
    /// Number of ended sessions by reason ([`End::word`]).
    pub ended: BTreeMap<&'static str, u64>,
}

/// What an operator can see of an open session, and the means to end it.
#[derive(Clone)]
pub struct OpenSession {
    pub id: SessionId,
    pub database: DatabaseId,
    pub since: Moment,
    pub holds_writer: Arc<AtomicBool>,
    pub cancellation: Cancellation,
}

#[derive(Default)]
struct State {
    /// The call queue of each open session. `None` marks an abandoned session, which ends after its
    /// queued calls.
    open: BTreeMap<SessionId, (Option<mpsc::Sender<Call>>, OpenSession)>,
    ended: BTreeMap<SessionId, End>,
    order: VecDeque<(Moment, SessionId)>,
    /// For each database, the open session that most recently obtained the writer under a name. No
    /// earlier session can still hold that writer.
    named_writers: BTreeMap<DatabaseId, (u128, SessionId)>,
    opened: u64,
    counted: BTreeMap<&'static str, u64>,
}

impl State {
    fn forget(&mut self, now: Moment) {
        while let Some((since, id)) = self.order.front().copied() {
            let fresh = now.since(since) <= ENDED_KEPT_FOR;
            if fresh && self.order.len() <= ENDED_KEPT_MAX {
                return;
            }
            self.order.pop_front();
            self.ended.remove(&id);
        }
    }
}

/// The sessions of one node.
pub struct Registry {
    owner: NodeId,
    env: Env,
    slots: Arc<Shares>,
    state: Lock<State>,
    /// Whether the node is stopping.
    stopping: watch::Sender<bool>,
    /// Number of open sessions.
    count: watch::Sender<usize>,
}

/// The place of a session that is open or being opened.
pub(super) struct Slot {
    database: DatabaseId,
    _share: PoolShare,
}

/// Records the end of a session when dropped, even if the session's task is canceled.
struct Entry {
    registry: Weak<Registry>,
    id: SessionId,
    end: End,
}

impl Drop for Entry {
    fn drop(&mut self) {
        if let Some(registry) = self.registry.upgrade() {
            registry.record_end(self.id, self.end.clone());
        }
    }
}

impl Registry {
    pub fn new(owner: NodeId, env: Env) -> Arc<Self> {
        Arc::new(Self {
            owner,
            env,
            slots: Shares::new(SESSIONS_MAX),
            state: Lock::default(),
            stopping: watch::channel(false).0,
            count: watch::channel(0).0,
        })
    }

    pub(super) fn reserve(&self, database: DatabaseId) -> Result<Slot, SessionError> {
        if *self.stopping.borrow() {
            return Err(WriteError::Stopped.into());
        }
        let full = SessionError::Full {
            limit: SESSIONS_MAX,
        };
        Ok(Slot {
            database,
            _share: self.slots.take(database, 1).ok_or(full)?,
        })
    }

    /// Starts the task of a new session in a reserved slot.
    pub(super) fn spawn(
        self: &Arc<Self>,
        slot: Slot,
        mut transaction: Box<dyn Transaction>,
        options: &SessionOptions,
    ) -> SessionId {
        let secret = || u128::from(self.env.entropy.next());
        let id = SessionId::new(self.owner, secret() << 64 | secret());
        transaction.set_id(id);
        let (sender, calls) = mpsc::channel(CALLS_MAX);
        let shown = OpenSession {
            id,
            database: slot.database,
            since: self.env.clock.now(),
            holds_writer: transaction.holds_writer(),
            cancellation: Cancellation::default(),
        };
        let mut task = SessionTask {
            cancellation: shown.cancellation.clone(),
            transaction,
            calls,
            dedup: CallDedup::default(),
            stopping: self.stopping.subscribe(),
            idle_max: options.idle_max,
            until: Instant::now() + options.total_max,
        };
        let mut entry = Entry {
            registry: Arc::downgrade(self),
            id,
            end: End::NodeStopped,
        };
        {
            let mut state = self.state.lock();
            state.open.insert(id, (Some(sender), shown));
            state.opened += 1;
            self.count.send_replace(state.open.len());
        }
        tracing::debug!(session = %id, begin = ?options.begin, "session opened");
        tokio::spawn(access_check::scope(access_check::current(), async move {
            let (end, respond) = task.run_to_end().await;
            entry.end = end;
            // Record the end and release the writer first, then respond to the last call, and then
            // fail the queued calls.
            drop((slot, entry));
            drop(task.transaction);
            respond();
            drop(task.calls);
        }));
        id
    }

    /// Records that the session `id` has obtained the writer, if its transaction has a name.
    pub(super) fn name_writer(&self, name: Option<u128>, id: SessionId) {
        let mut state = self.state.lock();
        let database = state.open.get(&id).map(|(_, open)| open.database);
        state
            .named_writers
            .extend(database.zip(name.map(|name| (name, id))));
    }

    /// Returns the session that may still hold the writer under `name`.
    pub(super) fn writer_named(&self, database: DatabaseId, name: u128) -> Option<SessionId> {
        let (known, id) = *self.state.lock().named_writers.get(&database)?;
        (known == name).then_some(id)
    }

    fn record_end(&self, id: SessionId, end: End) {
        match &end {
            End::RolledBack | End::Committed(_) => {
                tracing::debug!(session = %id, %end, "session ended")
            }
            end => tracing::info!(session = %id, %end, "session ended"),
        }
        let now = self.env.clock.now();
        let mut state = self.state.lock();
        state.open.remove(&id);
        state.named_writers.retain(|_, (_, writer)| *writer != id);
        *state.counted.entry(end.word()).or_default() += 1;
        state.ended.insert(id, end);
        state.order.push_back((now, id));
        state.forget(now);
        self.count.send_replace(state.open.len());
    }

    /// Returns the error for a session that is not open.
    fn not_open_error(&self, id: SessionId) -> SessionError {
        let now = self.env.clock.now();
        let mut state = self.state.lock();
        state.forget(now);
        let end = state.ended.get(&id).cloned();
        end.map_or(SessionError::NotFound, SessionError::Ended)
    }

    async fn send_call<T>(
        &self,
        id: SessionId,
        call: impl FnOnce(oneshot::Sender<Result<T, SessionError>>) -> Call,
    ) -> Result<T, SessionError> {
        let (sender, receiver) = oneshot::channel();
        let queue = (self.state.lock().open.get(&id)).and_then(|(queue, _)| queue.clone());
        let Some(queue) = queue else {
            return Err(self.not_open_error(id));
        };
        match queue.try_send(call(sender)) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(_)) => return Err(WriteError::Overloaded.into()),
            Err(mpsc::error::TrySendError::Closed(_)) => return Err(self.not_open_error(id)),
        }
        drop(queue);
        receiver
            .await
            .unwrap_or_else(|_| Err(self.not_open_error(id)))
    }

    /// Runs a request. A numbered call runs only once, however often it is retried.
    pub(super) async fn run(
        &self,
        id: SessionId,
        request: Request,
        number: Option<CallNumber>,
    ) -> Result<Reply, SessionError> {
        self.send_call(id, |to| Call::Run(request, number, to))
            .await
    }

    pub(super) async fn commit(
        &self,
        id: SessionId,
        key: Option<IdempotencyKey>,
    ) -> Result<Committed, SessionError> {
        self.send_call(id, |to| Call::Commit(key, to)).await
    }

    /// Rolls back a session. Succeeds if the session has already ended without committing.
    pub(super) async fn rollback(&self, id: SessionId) -> Result<(), SessionError> {
        match self.send_call(id, Call::Rollback).await {
            Err(SessionError::Ended(end))
                if !matches!(end, End::Committed(_) | End::Unknown(_)) =>
            {
                Ok(())
            }
            outcome => outcome,
        }
    }

    /// Rolls back a session whose only client has disconnected, without waiting.
    pub(super) fn abandon(&self, id: SessionId) {
        if let Some((queue, _)) = self.state.lock().open.get_mut(&id) {
            *queue = None;
        }
    }

    /// Rolls back all sessions that are not committing, and rejects new sessions.
    pub fn stop(&self) {
        self.stopping.send_replace(true);
    }

    /// Waits until no session is open.
    pub async fn wait_until_empty(&self) {
        let mut count = self.count.subscribe();
        // This cannot fail, because `self` owns the sender.
        count.wait_for(|count| *count == 0).await.ok();
    }

    pub fn open_sessions(&self) -> Vec<OpenSession> {
        let state = self.state.lock();
        state.open.values().map(|(_, open)| open.clone()).collect()
    }

    pub(super) fn database_of(&self, id: SessionId) -> Option<DatabaseId> {
        Some(self.state.lock().open.get(&id)?.1.database)
    }

    /// Returns why a session has ended, if it has ended recently.
    pub fn end_of(&self, id: SessionId) -> Option<End> {
        self.state.lock().ended.get(&id).cloned()
    }

    pub fn counts(&self) -> Counts {
        let state = self.state.lock();
        let mut ended: BTreeMap<_, _> = End::WORDS.map(|word| (word, 0)).into();
        ended.extend(&state.counted);
        Counts {
            open: state.open.len(),
            opened: state.opened,
            ended,
        }
    }
}

#[cfg(test)]
mod tests;
