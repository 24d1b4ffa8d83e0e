//! The write queue, which holds requests for the proposer and requests for exclusive use of the
//! writer, in arrival order.
//!
//! A queued request has definitely not been proposed, so it can be withdrawn or returned to its
//! caller. Both the number and the total size of requests are bounded, and a full queue rejects
//! requests immediately. While the queue is paused (safety rule 20: leadership transfer), requests
//! are accepted but none is taken out.
//!
//! Invariant: items leave the queue in FIFO order (safety rule 41: sessions). A transaction that
//! reclaims the writer after a change of the leader goes to the front, and one that is retried
//! promptly returns to its place.

mod exclusive;
mod places;
mod standing;
#[cfg(test)]
mod tests;

pub use exclusive::WriterHolder;
pub(crate) use exclusive::{Exclusive, ExclusiveRequest, Granted};
pub use places::PLACE_KEPT;

use crate::deadline::after;
use crate::state::{Client, QueueResponse};
use crate::{Settings, Term, WriteError};
use exclusive::Holder;
use places::Places;
use sqlrep_env::Lock;
use standing::Standing;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::MutexGuard;
use std::time::Duration;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, timeout_at};

/// The sequence numbers up to this one belong to the transactions that reclaim the writer.
const LAST_RECLAIM: u64 = u64::MAX / 2;

enum Waiting<Q, R, G> {
    Request {
        request: Q,
        bytes: usize,
        client: Client<Q, R>,
        /// Whether the request is taken out together with the previous request.
        follows: bool,
    },
    Exclusive(Exclusive<G>),
}

impl<Q, R, G> Waiting<Q, R, G> {
    /// Returns the size of an ordinary request, or `None` for a request for exclusive use.
    fn bytes(&self) -> Option<usize> {
        match self {
            Self::Request { bytes, .. } => Some(*bytes),
            Self::Exclusive(_) => None,
        }
    }

    fn return_request(self, error: &WriteError) {
        match self {
            Self::Request {
                request, client, ..
            } => return_request(client, request, error),
            // Sending fails only if the caller has stopped waiting.
            Self::Exclusive(exclusive) => drop(exclusive.to.send(Err(error.clone()))),
        }
    }
}

struct State<Q, R, G> {
    /// The queued items, by sequence number.
    waiting: BTreeMap<u64, Waiting<Q, R, G>>,
    /// The sequence numbers of the queued transactions.
    exclusive: BTreeSet<u64>,
    /// The transaction that has exclusive use of the writer.
    holder: Option<Holder>,
    standing: Standing<G>,
    places: Places,
    /// Number of items that have been queued.
    count: u64,
    bytes: usize,
    /// How long a new leader keeps the writer free for a transaction that reclaims it.
    reclaim_time: Duration,
    /// The term in which no transaction is going to reclaim the writer.
    unclaimed: Option<Term>,
    /// The error for new requests once the queue is closed.
    closed: Option<WriteError>,
    /// Number of active pauses. Nothing is taken out while it is nonzero.
    pauses: usize,
    /// Number of those pauses that abort the transaction that holds the writer.
    aborting_pauses: usize,
}

/// What a pause does to the transaction that holds the writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PauseKind {
    /// The transaction is aborted after its grace period.
    Aborting,
    /// The transaction may finish.
    Patient,
}

/// The write queue. `G` is the value that grants exclusive use of the writer.
pub(crate) struct Queue<Q, R, G> {
    state: Lock<State<Q, R, G>>,
    /// Notified when an item is added, and when a pause begins or ends.
    filled: Notify,
    /// Number of batches that have been taken out but are neither in flight nor completed.
    out: watch::Sender<usize>,
    requests_max: usize,
    bytes_max: usize,
    request_bytes_max: usize,
}

/// A handle to a queued request. Dropping it withdraws the request if it is still queued.
pub(crate) struct Ticket<'a, Q, R, G> {
    position: Position<'a, Q, R, G>,
    response: oneshot::Receiver<QueueResponse<Q, R>>,
}

struct Position<'a, Q, R, G> {
    queue: &'a Queue<Q, R, G>,
    number: u64,
}

impl<Q, R, G> Queue<Q, R, G> {
    pub(crate) fn new(settings: &Settings) -> Self {
        let state = State {
            waiting: BTreeMap::new(),
            exclusive: BTreeSet::new(),
            holder: None,
            standing: Standing::Absent,
            places: Places::default(),
            count: 0,
            bytes: 0,
            reclaim_time: Duration::ZERO,
            unclaimed: None,
            closed: None,
            pauses: 0,
            aborting_pauses: 0,
        };
        Self {
            state: Lock::new(state),
            filled: Notify::new(),
            out: watch::channel(0).0,
            requests_max: settings.queue_requests_max,
            bytes_max: settings.queue_bytes_max,
            request_bytes_max: settings.request_bytes_max,
        }
    }

    fn state(&self) -> MutexGuard<'_, State<Q, R, G>> {
        self.state.lock()
    }

    /// Queues a request of about `bytes` bytes.
    pub(crate) fn push(&self, request: Q, bytes: usize) -> Result<Ticket<'_, Q, R, G>, WriteError> {
        self.check_size(bytes)?;
        let (client, response) = oneshot::channel();
        let position = self.enter(Waiting::Request {
            request,
            bytes,
            client,
            follows: false,
        })?;
        Ok(Ticket { position, response })
    }

    /// Rejects a request that is larger than the limit.
    pub(crate) fn check_size(&self, bytes: usize) -> Result<(), WriteError> {
        if bytes > self.request_bytes_max {
            return Err(WriteError::TooLarge {
                bytes: bytes as u64,
                limit_bytes: self.request_bytes_max as u64,
            });
        }
        Ok(())
    }

    /// Queues all requests or none; they are taken out together. The caller has checked their
    /// sizes.
    ///
    /// Returns the tickets in reverse order. Awaiting or dropping them in that order withdraws a
    /// request only after the requests that follow it.
    pub(crate) fn push_all(
        &self,
        requests: Vec<(Q, usize)>,
    ) -> Result<Vec<Ticket<'_, Q, R, G>>, WriteError> {
        let mut tickets = Vec::with_capacity(requests.len());
        let mut state = self.state();
        self.check_capacity(&state, requests.iter().map(|(_, bytes)| bytes).sum())?;
        for (request, bytes) in requests {
            let (client, response) = oneshot::channel();
            let number = state.insert(Waiting::Request {
                request,
                bytes,
                client,
                follows: !tickets.is_empty(),
            });
            let position = Position {
                queue: self,
                number,
            };
            tickets.push(Ticket { position, response });
        }
        drop(state);
        self.filled.notify_one();
        tickets.reverse();
        Ok(tickets)
    }

    fn check_capacity(&self, state: &State<Q, R, G>, bytes: usize) -> Result<(), WriteError> {
        if let Some(error) = &state.closed {
            return Err(error.clone());
        }
        let fits = state.bytes.saturating_add(bytes) <= self.bytes_max;
        if state.waiting.len() >= self.requests_max || (!fits && state.bytes > 0) {
            return Err(WriteError::Overloaded);
        }
        Ok(())
    }

    fn enter(&self, waiting: Waiting<Q, R, G>) -> Result<Position<'_, Q, R, G>, WriteError> {
        let number = {
            let mut state = self.state();
            self.check_capacity(&state, waiting.bytes().unwrap_or(0))?;
            state.insert(waiting)
        };
        self.filled.notify_one();
        Ok(Position {
            queue: self,
            number,
        })
    }

    /// Waits until an item can be taken out. Only the proposer may call this.
    pub(crate) async fn filled(&self) {
        while !self.state().may_take() {
            self.filled.notified().await;
        }
    }

    /// Pauses the queue until the returned guard is dropped. New requests are still accepted.
    pub(crate) fn pause(&self) -> QueuePause<'_, Q, R, G> {
        self.begin_pause(PauseKind::Aborting);
        QueuePause(self)
    }

    pub(super) fn begin_pause(&self, kind: PauseKind) {
        let mut state = self.state();
        state.pauses += 1;
        state.aborting_pauses += usize::from(kind == PauseKind::Aborting);
        self.filled.notify_one();
    }

    pub(super) fn end_pause(&self, kind: PauseKind) {
        let mut state = self.state();
        state.pauses -= 1;
        state.aborting_pauses -= usize::from(kind == PauseKind::Aborting);
        self.filled.notify_one();
    }

    /// Waits for a pause that aborts transactions. Only the proposer may call this.
    pub(crate) async fn wait_until_paused(&self) {
        while self.state().aborting_pauses == 0 {
            self.filled.notified().await;
        }
    }

    /// Waits until the oldest item is an ordinary request that can be taken out. Only the proposer
    /// may call this.
    pub(crate) async fn filled_with_requests(&self) {
        while !self.state().may_take_requests() {
            self.filled.notified().await;
        }
    }

    /// Waits until everything that was taken out is in flight or completed.
    pub(crate) async fn wait_until_submitted(&self) {
        // This cannot fail, because `self` owns the sender.
        self.out.subscribe().wait_for(|out| *out == 0).await.ok();
    }

    /// Like [`wait_until_submitted`](Self::wait_until_submitted), but ends at the first progress,
    /// so that the queue needn't be paused.
    pub(crate) async fn wait_for_progress(&self) {
        let mut out = self.out.subscribe();
        if *out.borrow_and_update() > 0 {
            // This cannot fail, because `self` owns the sender.
            out.changed().await.ok();
        }
    }

    /// Returns whether anything is queued, or was taken out and isn't in flight yet.
    pub(crate) fn is_busy(&self) -> bool {
        self.len() > 0 || *self.out.borrow() > 0
    }

    /// Records that a batch that was taken out is now in flight or completed. Called by the
    /// proposer.
    pub(crate) fn mark_submitted(&self) {
        self.out.send_modify(|out| *out -= 1);
    }

    /// Returns the sequence number and the result of `select` for each ordinary request that it
    /// selects. The queue is locked meanwhile.
    pub(crate) fn find<T>(&self, select: impl Fn(&Q) -> Option<T>) -> Vec<(u64, T)> {
        let selected = |(number, waiting): (&u64, &Waiting<Q, R, G>)| match waiting {
            Waiting::Request { request, .. } => Some((*number, select(request)?)),
            Waiting::Exclusive(_) => None,
        };
        self.state().waiting.iter().filter_map(selected).collect()
    }

    /// Withdraws a request that [`find`](Self::find) has returned. Returns its client, or `None` if
    /// it has left the queue.
    pub(crate) fn withdraw(&self, number: u64) -> Option<Client<Q, R>> {
        let taken = self.state().take_out(number);
        taken.map(|(client, _)| client)
    }

    pub(crate) fn len(&self) -> usize {
        self.state().waiting.len()
    }

    /// Takes the oldest requests. The batch ends at `requests_max` requests, after the request that
    /// reaches `bytes_max`, or before a request for exclusive use. A request larger than
    /// `bytes_max` forms its own batch. Requests that were queued together are never separated.
    pub(crate) fn take_batch(
        &self,
        requests_max: usize,
        bytes_max: usize,
    ) -> Vec<(Client<Q, R>, Q)> {
        let mut state = self.state();
        let (mut taken, mut bytes) = (Vec::new(), 0);
        while state.pauses == 0 {
            let Some((number, size)) = state.first_request() else {
                break;
            };
            let is_full = taken.len() >= requests_max
                || bytes >= bytes_max
                || (bytes > 0 && size > bytes_max);
            if is_full && !state.first_follows() {
                break;
            }
            bytes += size;
            taken.extend(state.take_out(number));
        }
        if !taken.is_empty() {
            // Update the count under the lock, so that a task that pauses the queue afterwards sees
            // this batch.
            self.out.send_modify(|out| *out += 1);
        }
        taken
    }

    /// Returns all queued requests to their callers with `error`.
    pub(crate) fn return_all(&self, error: &WriteError) {
        let waiting = {
            let mut state = self.state();
            state.bytes = 0;
            state.exclusive.clear();
            std::mem::take(&mut state.waiting)
        };
        for waiting in waiting.into_values() {
            waiting.return_request(error);
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state().closed.is_some()
    }

    /// Rejects new requests and returns all queued requests to their callers.
    pub(crate) fn close(&self, error: &WriteError) {
        self.state().closed.get_or_insert_with(|| error.clone());
        self.return_all(error);
    }
}

/// Returns an unprocessed request to its caller, unless the caller has stopped waiting.
pub(crate) fn return_request<Q, R>(client: Client<Q, R>, request: Q, error: &WriteError) {
    client
        .send(QueueResponse::Back(request, error.clone()))
        .ok();
}

/// Keeps a [`Queue`] paused until it is dropped.
pub(crate) struct QueuePause<'a, Q, R, G>(&'a Queue<Q, R, G>);

impl<Q, R, G> Drop for QueuePause<'_, Q, R, G> {
    fn drop(&mut self) {
        self.0.end_pause(PauseKind::Aborting);
    }
}

impl<Q, R, G> State<Q, R, G> {
    fn may_take(&self) -> bool {
        self.pauses == 0 && !self.waiting.is_empty()
    }

    fn may_take_requests(&self) -> bool {
        self.pauses == 0 && self.first_request().is_some()
    }

    fn insert(&mut self, waiting: Waiting<Q, R, G>) -> u64 {
        self.count += 1;
        self.bytes += waiting.bytes().unwrap_or(0);
        let last = LAST_RECLAIM + self.count;
        let number = match &waiting {
            Waiting::Exclusive(it) if it.request.reclaims => self.count,
            Waiting::Exclusive(it) => self.places.take(&it.request.client).unwrap_or(last),
            Waiting::Request { .. } => last,
        };
        if matches!(&waiting, Waiting::Exclusive(_)) {
            self.exclusive.insert(number);
        }
        self.waiting.insert(number, waiting);
        number
    }

    /// Returns the sequence number and size of the oldest item, if it is an ordinary request.
    fn first_request(&self) -> Option<(u64, usize)> {
        let (number, waiting) = self.waiting.first_key_value()?;
        Some((*number, waiting.bytes()?))
    }

    fn first_follows(&self) -> bool {
        let first = self.waiting.values().next();
        matches!(first, Some(Waiting::Request { follows: true, .. }))
    }

    fn take_out(&mut self, number: u64) -> Option<(Client<Q, R>, Q)> {
        match self.remove(number)? {
            Waiting::Request {
                request, client, ..
            } => Some((client, request)),
            Waiting::Exclusive(_) => None,
        }
    }

    fn remove(&mut self, number: u64) -> Option<Waiting<Q, R, G>> {
        let removed = self.waiting.remove(&number)?;
        self.exclusive.remove(&number);
        self.bytes -= removed.bytes().unwrap_or(0);
        Some(removed)
    }
}

impl<Q, R, G> Ticket<'_, Q, R, G> {
    /// Waits for the response. A request that is still queued at the deadline is withdrawn, so it
    /// is definitely not executed.
    pub(crate) async fn response(self, since: Instant, deadline: Instant) -> QueueResponse<Q, R> {
        self.response_unless_busy(since, deadline, None).await
    }

    /// Like [`response`](Self::response), but also withdraws a request that is still queued
    /// after an interactive transaction at the end of `busy_max`.
    pub(crate) async fn response_unless_busy(
        mut self,
        since: Instant,
        deadline: Instant,
        busy_max: Option<Duration>,
    ) -> QueueResponse<Q, R> {
        let position = &self.position;
        match position
            .wait(&mut self.response, since, deadline, busy_max)
            .await
        {
            Waited::Received(response) => response,
            Waited::Closed => unknown("the node stopped before the request completed"),
            Waited::Withdrawn => QueueResponse::Outcome(Err(WriteError::Expired {
                waited: since.elapsed(),
            })),
            Waited::Late => match self.response.try_recv() {
                Ok(response) => response,
                Err(_) => unknown("timed out after the request was proposed"),
            },
        }
    }
}

/// The result of waiting for the response to a queued item.
enum Waited<T> {
    Received(T),
    /// The proposer has stopped.
    Closed,
    /// The item timed out in the queue.
    Withdrawn,
    /// The item timed out after it had been taken out.
    Late,
}

impl<Q, R, G> Position<'_, Q, R, G> {
    /// Waits for `response` until `deadline`. After `busy_max`, gives up early if an interactive
    /// transaction is ahead. One check is enough, because only a transaction that has
    /// waited before can overtake this item.
    async fn wait<T>(
        &self,
        response: &mut oneshot::Receiver<T>,
        since: Instant,
        deadline: Instant,
        busy_max: Option<Duration>,
    ) -> Waited<T> {
        let received = |result: Result<T, _>| result.map_or(Waited::Closed, Waited::Received);
        let busy_until = busy_max.map(|busy_max| after(since, busy_max));
        if let Some(busy_until) = busy_until.filter(|until| *until < deadline) {
            if let Ok(result) = timeout_at(busy_until, &mut *response).await {
                return received(result);
            }
            let mut state = self.queue.state();
            if state.follows_transaction(self.number) && state.remove(self.number).is_some() {
                return Waited::Withdrawn;
            }
        }
        match timeout_at(deadline, response).await {
            Ok(result) => received(result),
            Err(_) if self.withdraw() => Waited::Withdrawn,
            Err(_) => Waited::Late,
        }
    }

    fn withdraw(&self) -> bool {
        self.queue.state().remove(self.number).is_some()
    }
}

impl<Q, R, G> Drop for Position<'_, Q, R, G> {
    fn drop(&mut self) {
        let mut state = self.queue.state();
        // Nothing else refers to the number any more, so a retry can have it.
        if let Some(Waiting::Exclusive(left)) = state.remove(self.number)
            && !left.request.reclaims
        {
            state.places.keep(left.request.client, self.number);
        }
    }
}

fn unknown<Q, R>(cause: &str) -> QueueResponse<Q, R> {
    QueueResponse::Outcome(Err(WriteError::Unknown {
        cause: cause.to_owned(),
    }))
}
