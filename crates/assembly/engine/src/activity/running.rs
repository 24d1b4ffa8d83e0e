//! The requests that this node's clients are waiting for.

use super::slow_log::SlowLog;
use super::statistics::Statistics;
use super::texts::Texts;
use sqlrep_core::{Cancellation, NodeId, WriteError};
use sqlrep_env::{Clock, Lock, Moment};
use sqlrep_service::monitor::{ActivityId, ActivityKind, Caller, Grouping, StatementTotals};
use sqlrep_service::{Response, SessionId};
use sqlrep_sql::{Reply, Request};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, OnceLock};
use std::time::Duration;

/// Maximum number of sessions whose last request is remembered. A session that times out on another
/// node ends without this node's knowledge.
const SESSIONS_MAX: usize = 1024;

/// A request that has arrived on this node.
pub struct Running {
    pub id: ActivityId,
    pub kind: ActivityKind,
    pub caller: Caller,
    pub database: Option<Arc<str>>,
    pub session: Option<SessionId>,
    pub texts: Texts,
    pub since: Moment,
    pub cancellation: Cancellation,
    /// Present for a write in a protocol's queue.
    pub queued: Option<Lock<Progress>>,
    /// Set when the request ends, to whether it was canceled.
    pub ended: OnceLock<bool>,
}

/// What may have happened to a queued write so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// No attempt is in progress, and none can execute the write.
    Waiting,
    /// Only the current attempt can execute the write.
    Submitted,
    /// An earlier attempt may have executed the write.
    InDoubt,
    /// The write was not executed, and never will be.
    Canceled,
}

/// The execution time of a request, and the statement that took most of it.
#[derive(Default)]
struct Cost<'a> {
    took: Duration,
    slowest: Option<&'a str>,
}

#[derive(Default)]
struct State {
    running: BTreeMap<ActivityId, Arc<Running>>,
    /// The last request in each session that was used through this node.
    sessions: BTreeMap<SessionId, Arc<Running>>,
    statistics: Statistics,
}

/// Tracks the requests of one node. Their number is bounded by the limits on connections and
/// queued writes.
#[derive(Clone)]
pub struct Tracker {
    pub clock: Arc<dyn Clock>,
    /// The named database for which new requests are listed.
    database: Option<Arc<str>>,
    next: Arc<AtomicU64>,
    state: Arc<Lock<State>>,
    slow_log: Arc<SlowLog>,
}

/// Lists a request until it is dropped.
pub struct Tracked<'a> {
    tracker: &'a Tracker,
    running: Arc<Running>,
}

impl Tracker {
    pub fn new(node: NodeId, clock: Arc<dyn Clock>, slow: Option<Duration>) -> Self {
        // IDs must differ between nodes, and between the runs of one node.
        let run = [node.get(), clock.wall().0].map(u64::to_le_bytes);
        Self {
            next: Arc::new(super::digest(run.as_flattened()).into()),
            clock,
            database: None,
            state: Arc::default(),
            slow_log: Arc::new(SlowLog::new(slow)),
        }
    }

    /// Returns a tracker that adds to the same lists, for a named database or the default one.
    pub fn for_database(&self, name: Option<String>) -> Arc<Self> {
        Arc::new(Self {
            database: name.map(Arc::from),
            ..self.clone()
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Lists a request outside a transaction.
    pub fn track(&self, kind: ActivityKind, request: &Request, caller: Caller) -> Tracked<'_> {
        self.resume(self.insert(self.describe(kind, None, Texts::of(request), caller)))
    }

    /// Lists a write while `run` executes it. Also returns whether the write was canceled.
    pub async fn track_write<F: Future<Output = Result<Response, WriteError>>>(
        &self,
        request: Request,
        caller: Caller,
        run: impl FnOnce(Request, Cancellation) -> F,
    ) -> (Result<Response, WriteError>, bool) {
        let tracked = self.track(ActivityKind::Write, &request, caller);
        let result = run(request, tracked.running.cancellation.clone()).await;
        let is_canceled = tracked.written(result.as_ref());
        (result, is_canceled)
    }

    /// Lists a call in a session.
    pub(crate) fn track_call(
        &self,
        session: SessionId,
        request: &Request,
        caller: Caller,
    ) -> Tracked<'_> {
        self.resume(self.insert(self.describe(
            ActivityKind::Transaction,
            Some(session),
            Texts::of(request),
            caller,
        )))
    }

    /// Lists a BEGIN, which has no session yet, or the COMMIT of `session`.
    pub fn track_control(
        &self,
        session: Option<SessionId>,
        sql: &str,
        caller: Caller,
    ) -> Tracked<'_> {
        self.resume(self.insert(self.describe(
            ActivityKind::Transaction,
            session,
            Texts::fixed(sql),
            caller,
        )))
    }

    pub(super) fn describe(
        &self,
        kind: ActivityKind,
        session: Option<SessionId>,
        texts: Texts,
        caller: Caller,
    ) -> Running {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        Running {
            id: ActivityId::new(number),
            kind,
            caller,
            database: self.database.clone(),
            session,
            texts,
            since: self.clock.now(),
            cancellation: Cancellation::new(number),
            queued: None,
            ended: OnceLock::new(),
        }
    }

    pub(super) fn insert(&self, running: Running) -> Arc<Running> {
        let running = Arc::new(running);
        self.state().running.insert(running.id, running.clone());
        running
    }

    /// Returns the handle that ends a listed request.
    pub(super) fn resume(&self, running: Arc<Running>) -> Tracked<'_> {
        Tracked {
            tracker: self,
            running,
        }
    }

    /// Records that a session has ended.
    pub fn forget(&self, session: SessionId) {
        self.state().sessions.remove(&session);
    }

    pub fn running(&self) -> Vec<Arc<Running>> {
        self.state().running.values().cloned().collect()
    }

    /// Returns the last completed request of each session that may still be open.
    pub fn last_calls(&self) -> BTreeMap<SessionId, Arc<Running>> {
        self.state().sessions.clone()
    }

    pub fn statistics(&self, by: Option<Grouping>, reset: bool) -> Vec<(String, StatementTotals)> {
        self.state().statistics.read(by, reset)
    }

    pub fn slow_count(&self) -> u64 {
        self.slow_log.count()
    }
}

impl State {
    /// Adds a request to the statistics.
    fn record<'a>(
        &mut self,
        request: &'a Running,
        reply: Option<&Reply>,
        elapsed: Duration,
    ) -> Cost<'a> {
        let (mut cost, mut longest) = (Cost::default(), Duration::ZERO);
        request.texts.attribute(reply, elapsed, |text, totals| {
            cost.took += totals.total;
            // Without a reply, any of the statements may have taken the time.
            if reply.is_some() && totals.total > longest {
                (longest, cost.slowest) = (totals.total, Some(text));
            }
            self.statistics.add(&request.database, text, totals);
        });
        cost
    }

    fn remember(&mut self, session: SessionId, call: &Arc<Running>) {
        self.sessions.insert(session, call.clone());
        if self.sessions.len() > SESSIONS_MAX {
            let oldest = self.sessions.iter().min_by_key(|(_, call)| call.since);
            let oldest = oldest.map_or(session, |(session, _)| *session);
            self.sessions.remove(&oldest);
        }
    }
}

impl Tracked<'_> {
    /// Runs `work`, which must have no effect if it is dropped. Returns `None` if it is canceled.
    pub async fn unless_canceled<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.running.cancellation.canceled() => None,
        }
    }

    /// Records the end of a request that has a reply.
    pub fn replied(self, reply: &Reply) {
        let outcome = match reply.is_interrupted() {
            true => "canceled",
            false if reply.all_failed() => "failed",
            false => "completed",
        };
        self.end(outcome, |request, elapsed, state| {
            state.record(request, Some(reply), elapsed)
        });
    }

    /// Records the end of a write, and returns whether it was canceled.
    pub(super) fn written(self, result: Result<&Response, &WriteError>) -> bool {
        let is_canceled = match result {
            Ok(response) => response.reply.is_interrupted(),
            Err(error) => *error == Cancellation::withdrawn(),
        };
        match result {
            Ok(response) if response.replayed && !is_canceled => self.passed(),
            Ok(response) => self.replied(&response.reply),
            Err(_) => self.failed(is_canceled),
        }
        is_canceled
    }

    /// Records the end of a request that has no reply.
    pub fn failed(self, is_canceled: bool) {
        let outcome = if is_canceled { "canceled" } else { "failed" };
        self.end(outcome, Self::record_failure);
    }

    /// Records the end of a request that doesn't count as an execution: the COMMIT of a session, or
    /// a query that is going to run again as a write.
    pub fn passed(self) {
        self.end("completed", |_, _, _| Cost::default());
    }

    /// Records that a BEGIN has opened `session`.
    pub fn opened(self, session: SessionId) {
        self.end("completed", |_, _, state| {
            state.remember(session, &self.running);
            Cost::default()
        });
    }

    fn record_failure<'t>(request: &'t Running, elapsed: Duration, state: &mut State) -> Cost<'t> {
        state.record(request, None, elapsed)
    }

    /// A request that has only waited for another one isn't logged, so that the log shows the
    /// causes.
    fn end<'t>(
        &'t self,
        outcome: &str,
        record: impl FnOnce(&'t Running, Duration, &mut State) -> Cost<'t>,
    ) {
        let (tracker, running) = (self.tracker, &self.running);
        if running.ended.set(outcome == "canceled").is_err() {
            return;
        }
        let now = tracker.clock.now();
        let Cost { took, slowest } = {
            let mut state = tracker.state();
            state.running.remove(&running.id);
            if let Some(session) = running.session {
                state.remember(session, running);
            }
            record(running, now.since(running.since), &mut state)
        };
        if tracker.slow_log.is_slow(took) {
            let sql = slowest.map_or_else(|| running.texts.summary(), str::to_owned);
            let caller = &running.caller;
            let database = running.database.as_deref();
            tracker
                .slow_log
                .write(now, took, caller, (database, &sql), outcome);
        }
    }
}

impl Drop for Tracked<'_> {
    fn drop(&mut self) {
        self.end("abandoned", Self::record_failure);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_env::SimulatedClock;

    #[test]
    fn the_oldest_abandoned_sessions_are_forgotten() {
        let tracker = Tracker::new(NodeId::MAX, Arc::new(SimulatedClock::counting()), None);
        let session = |number: usize| SessionId::new(NodeId::MAX, number as u128);
        for number in 0..=SESSIONS_MAX {
            tracker
                .track_control(None, "BEGIN", Caller::default())
                .opened(session(number));
        }
        let sessions = &tracker.state().sessions;
        assert!(sessions.keys().copied().eq((1..=SESSIONS_MAX).map(session)));
    }
}
