//! `/db/execute?queue`: writes that are acknowledged before they are executed, and replicated in
//! batches in the order of their arrival.
//!
//! ```text
//!   requests ─► this node's queue ─► a batch of independent requests ─► one log entry
//!                                     └─ retried until each request has a result (`batch`)
//! ```
//!
//! Each request is executed once, even across a leader change, with its own transaction, limits and
//! idempotency key. With `wait` the response reports its outcome. Without `wait`, a node that shuts
//! down gracefully writes its queue first, and a node that is killed loses it.

mod batch;
mod counts;

pub(crate) use batch::Queued;

use crate::QueueOptions;
use batch::{Batch, Completion};
use counts::{Counted, Counts};
use serde_json::{Value, json};
use sqlrep_core::{DatabaseId, LogIndex, WriteError};
use sqlrep_env::{Backoff, Lock};
use sqlrep_service::catalog::Handle;
use sqlrep_service::{Admin, Database};
use std::collections::BTreeMap;
use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hasher};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

/// The delays between attempts that make no progress.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(200));

/// Maximum total body size of one batch. A larger request forms its own batch.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// Hard limit on the number of requests in one batch. A batch's short-lived idempotency keys must
/// be a small fraction of the keys that the cluster remembers.
const BATCH_REQUESTS_MAX: usize = 4096;

/// Maximum number of databases that have queued writes at once.
const LANES_MAX: usize = 1024;

/// Time after which an idle lane ends.
const LANE_IDLE: Duration = Duration::from_millis(100);

/// A database under one name.
type LaneKey = (DatabaseId, LogIndex);

/// Each database has its own *lane*: a channel and a task that writes. A database whose writer is
/// busy thus delays no other.
#[derive(Default)]
struct State {
    lanes: BTreeMap<LaneKey, mpsc::Sender<Queued>>,
    tasks: JoinSet<()>,
    is_closed: bool,
}

/// A node's write queue.
pub(crate) struct Queue {
    options: QueueOptions,
    state: Arc<Lock<State>>,
    /// The most recent sequence number. It is initialized from the node's start time, so that the
    /// numbers keep increasing across restarts.
    next: Lock<u64>,
    counts: Arc<Counts>,
    pub(crate) name: u64,
}

/// Returns a random number that distinguishes this process's idempotency keys from those of other
/// processes.
fn random_id() -> u64 {
    RandomState::new().build_hasher().finish()
}

impl Queue {
    pub(crate) fn new(options: QueueOptions, started_ms: u64) -> Self {
        Self {
            options,
            state: Arc::default(),
            next: Lock::new(started_ms.saturating_mul(1_000_000)),
            counts: Arc::default(),
            name: random_id(),
        }
    }

    /// Returns the sender of a database's lane, and starts the lane if there is none.
    fn sender(
        &self,
        admin: &Arc<dyn Admin>,
        database: &Handle,
    ) -> Result<mpsc::Sender<Queued>, WriteError> {
        let binding = database.admin.binding();
        let key = (binding.id, binding.since);
        let mut state = self.state.lock();
        // A lane that a request has made panic is replaced.
        match state.lanes.get(&key).filter(|lane| !lane.is_closed()) {
            Some(sender) => return Ok(sender.clone()),
            None if state.is_closed => return Err(WriteError::Stopped),
            None if state.lanes.len() >= LANES_MAX => {
                return Err(WriteError::Overloaded);
            }
            None => {}
        }
        let (sender, queued) = mpsc::channel(self.options.requests_max);
        let writer = Writer {
            database: database.sql.clone(),
            admin: admin.clone(),
            options: self.options.clone(),
            name: self.name,
            committed: LogIndex::default(),
            lane: (key, Arc::downgrade(&self.state)),
        };
        while state.tasks.try_join_next().is_some() {}
        state.tasks.spawn(writer.run(queued));
        state.lanes.insert(key, sender.clone());
        Ok(sender)
    }

    /// Waits for a free slot, appends a request, and returns its sequence number.
    pub(crate) async fn push(
        &self,
        admin: &Arc<dyn Admin>,
        database: &Handle,
        mut queued: Queued,
        until: Instant,
    ) -> Result<u64, WriteError> {
        let sender = self.sender(admin, database)?;
        let slot = timeout_at(until, sender.reserve()).await;
        let slot = slot.map_err(|_| WriteError::Overloaded)?;
        let slot = slot.map_err(|_| WriteError::Stopped)?;
        let mut next = self.next.lock();
        *next += 1;
        queued.number = *next;
        queued.counted = Some(Counted::new(self.counts.clone()));
        slot.send(queued);
        Ok(*next)
    }

    /// Stops accepting requests and writes the queued ones. Gives up after `wait_max`.
    pub(crate) async fn close(&self, wait_max: Duration) {
        let closed = State {
            is_closed: true,
            ..State::default()
        };
        let mut tasks = std::mem::replace(&mut *self.state.lock(), closed).tasks;
        let written = async { while tasks.join_next().await.is_some() {} };
        if timeout(wait_max, written).await.is_err() {
            let lost = self.counts.waiting.load(Ordering::Relaxed);
            tracing::warn!(lost, "failed to flush the write queue before shutdown");
        }
    }

    pub(crate) fn status(&self) -> Value {
        let next = *self.next.lock();
        json!({ "_default": {
            "max_size": self.options.requests_max,
            "batch_size": self.options.batch_requests_max,
            "timeout": crate::format::duration::text(self.options.gather_max),
            "sequence_number": next,
        }})
    }

    /// Returns the number of queued requests and the number of failures.
    pub(crate) fn counts(&self) -> [u64; 2] {
        [&self.counts.waiting, &self.counts.failed].map(|count| count.load(Ordering::Relaxed))
    }
}

/// The task that drains one lane.
struct Writer {
    database: Arc<dyn Database>,
    admin: Arc<dyn Admin>,
    options: QueueOptions,
    name: u64,
    /// Index of the newest entry that this queue has written. The node may not have applied it yet.
    committed: LogIndex,
    lane: (LaneKey, Weak<Lock<State>>),
}

impl Writer {
    async fn run(mut self, mut queued: mpsc::Receiver<Queued>) {
        let mut leftover: Option<Queued> = None;
        loop {
            let first = match leftover.take() {
                None => self.next(&mut queued).await,
                leftover => leftover,
            };
            let Some(first) = first else { return };
            let mut batch = vec![first];
            leftover = self.fill_batch(&mut batch, &mut queued).await;
            self.write(batch).await;
        }
    }

    /// Returns the next request, or `None` once the lane has ended.
    async fn next(&self, queued: &mut mpsc::Receiver<Queued>) -> Option<Queued> {
        let (key, state) = &self.lane;
        loop {
            if let Ok(next) = timeout(LANE_IDLE, queued.recv()).await {
                return next;
            }
            // Senders are handed out under this lock, so no request can follow.
            let state = state.upgrade()?;
            let mut state = state.lock();
            if queued.sender_strong_count() == 1
                && queued.is_empty()
                && state.lanes.remove(key).is_some()
            {
                return None;
            }
        }
    }

    /// Adds queued requests to `batch` until it is full or the batching delay expires. Returns a
    /// request that was received but didn't fit, which starts the next batch.
    async fn fill_batch(
        &self,
        batch: &mut Vec<Queued>,
        queued: &mut mpsc::Receiver<Queued>,
    ) -> Option<Queued> {
        let until = Instant::now() + self.options.gather_max;
        let (mut bytes, mut client_waits) = (0, false);
        while batch.len() < self.options.batch_requests_max.min(BATCH_REQUESTS_MAX) {
            let last = batch.last()?;
            bytes += last.bytes;
            client_waits |= last.done.is_some();
            let next = match client_waits {
                true => queued.try_recv().ok()?,
                false => timeout_at(until, queued.recv()).await.ok().flatten()?,
            };
            if bytes + next.bytes > BATCH_BYTES_MAX {
                return Some(next);
            }
            batch.push(next);
        }
        None
    }

    /// Writes a batch, retrying until every request has a result.
    async fn write(&mut self, requests: Vec<Queued>) {
        let mut batch = Batch::new(requests, self.name, self.known_index());
        let mut backoff = BACKOFF;
        loop {
            while let Some((queued, result)) = batch.pop_finished() {
                Self::report(queued, result);
            }
            let writes = batch.next_attempt();
            if writes.is_empty() {
                return;
            }
            let results = self.database.execute_batch(writes).await;
            let entries = results.iter().flatten().filter_map(|done| done.entry);
            self.committed = entries.fold(self.committed, |max, entry| max.max(entry.index));
            match batch.record(results, || self.known_index()) {
                Ok(()) => backoff = BACKOFF,
                Err(error) => {
                    if backoff.is_at_max() {
                        tracing::info!(%error, "failed to write queued requests; retrying");
                    }
                    tokio::time::sleep(backoff.advance()).await;
                }
            }
        }
    }

    /// Returns a log index that is lower than the index of any future attempt.
    fn known_index(&self) -> LogIndex {
        let applied = self.admin.applied_index();
        applied.map_or(self.committed, |index| index.max(self.committed))
    }

    /// Logs and counts failures, which a client without `wait` never sees.
    fn report(queued: Queued, result: Result<Completion, WriteError>) {
        let number = queued.number;
        let failures = match &result {
            Ok(Completion { errors, .. }) => {
                if let Some(error) = errors.first() {
                    let count = errors.len();
                    tracing::warn!(number, count, %error, "statements of queued writes failed");
                }
                errors.len() as u64
            }
            Err(error) => {
                tracing::warn!(number, %error, "a queued write failed");
                1
            }
        };
        if let Some(counted) = queued.counted {
            counted.finish(failures);
        }
        drop(queued.listing);
        if let Some(done) = queued.done {
            // The client may have timed out.
            done.send(result).ok();
        }
    }
}
