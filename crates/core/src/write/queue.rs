//! The write queue, which holds requests for the proposer and requests for exclusive use of the
//! writer, in arrival order.
//!
//! A queued request has definitely not been proposed, so it can be withdrawn or returned to its
//! caller. Both the number and the total size of requests are bounded, and a full queue rejects
//! requests immediately. While the queue is paused (safety rule 20: leadership transfer), requests
//! are accepted but none is taken out.
//!
//! Invariant: items leave the queue in FIFO order (safety rule 41: sessions).

use crate::state::{Client, QueueResponse};
use crate::{Settings, WriteError};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

/// A request for exclusive use of the writer, for an interactive transaction.
pub(crate) struct Exclusive<G> {
    /// The version on which the transaction must begin.
    pub base: Option<u64>,
    pub to: oneshot::Sender<Result<G, WriteError>>,
}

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
    next: u64,
    bytes: usize,
    /// The error for new requests once the queue is closed.
    closed: Option<WriteError>,
    /// Number of active pauses. Nothing is taken out while it is nonzero.
    pauses: usize,
}

/// The write queue. `G` is the value that grants exclusive use of the writer.
pub(crate) struct Queue<Q, R, G> {
    state: Mutex<State<Q, R, G>>,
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

/// A handle to a queued request for exclusive use of the writer.
pub(crate) struct ExclusiveTicket<'a, Q, R, G> {
    position: Position<'a, Q, R, G>,
    response: oneshot::Receiver<Result<G, WriteError>>,
}

struct Position<'a, Q, R, G> {
    queue: &'a Queue<Q, R, G>,
    number: u64,
}

impl<Q, R, G> Queue<Q, R, G> {
    pub(crate) fn new(settings: &Settings) -> Self {
        let state = State {
            waiting: BTreeMap::new(),
            next: 0,
            bytes: 0,
            closed: None,
            pauses: 0,
        };
        Self {
            state: Mutex::new(state),
            filled: Notify::new(),
            out: watch::channel(0).0,
            requests_max: settings.queue_requests_max,
            bytes_max: settings.queue_bytes_max,
            request_bytes_max: settings.request_bytes_max,
        }
    }

    fn state(&self) -> MutexGuard<'_, State<Q, R, G>> {
        // Ignore poisoning: nothing can panic between the updates of the map and the byte count.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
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

    /// Queues a request for exclusive use of the writer.
    pub(crate) fn push_exclusive(
        &self,
        base: Option<u64>,
    ) -> Result<ExclusiveTicket<'_, Q, R, G>, WriteError> {
        let (to, response) = oneshot::channel();
        let position = self.enter(Waiting::Exclusive(Exclusive { base, to }))?;
        Ok(ExclusiveTicket { position, response })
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
        self.state().pauses += 1;
        self.filled.notify_one();
        QueuePause(self)
    }

    /// Waits until the queue is paused. Only the proposer may call this.
    pub(crate) async fn wait_until_paused(&self) {
        while self.state().pauses == 0 {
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

    /// Records that a batch that was taken out is now in flight or completed. Called by the
    /// proposer.
    pub(crate) fn mark_submitted(&self) {
        self.out.send_modify(|out| *out -= 1);
    }

    pub(crate) fn len(&self) -> usize {
        self.state().waiting.len()
    }

    /// Takes the oldest item if it is a request for exclusive use.
    pub(crate) fn next_exclusive(&self) -> Option<Exclusive<G>> {
        let mut state = self.state();
        if state.pauses > 0 {
            return None;
        }
        match state.waiting.pop_first()? {
            (_, Waiting::Exclusive(exclusive)) => {
                // Update the count under the lock, as in `take_batch`.
                self.out.send_modify(|out| *out += 1);
                Some(exclusive)
            }
            (number, request) => {
                state.waiting.insert(number, request);
                None
            }
        }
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
        self.0.state().pauses -= 1;
        self.0.filled.notify_one();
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
        self.next += 1;
        self.bytes += waiting.bytes().unwrap_or(0);
        self.waiting.insert(self.next, waiting);
        self.next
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
        self.bytes -= removed.bytes().unwrap_or(0);
        Some(removed)
    }
}

impl<Q, R, G> Ticket<'_, Q, R, G> {
    /// Waits for the response. A request that is still queued at the deadline is withdrawn, so it
    /// is definitely not executed.
    pub(crate) async fn response(
        mut self,
        since: Instant,
        deadline: Instant,
    ) -> QueueResponse<Q, R> {
        match tokio::time::timeout_at(deadline, &mut self.response).await {
            Ok(Ok(response)) => response,
            Ok(Err(_)) => unknown("the node stopped before the request completed"),
            Err(_) if self.position.withdraw() => {
                QueueResponse::Outcome(Err(WriteError::Expired {
                    waited: since.elapsed(),
                }))
            }
            Err(_) => match self.response.try_recv() {
                Ok(response) => response,
                Err(_) => unknown("timed out after the request was proposed"),
            },
        }
    }
}

impl<Q, R, G> ExclusiveTicket<'_, Q, R, G> {
    /// Waits until exclusive use is granted, or withdraws the request at the deadline. A grant that
    /// arrives too late is released by being dropped.
    pub(crate) async fn granted(
        mut self,
        since: Instant,
        deadline: Instant,
    ) -> Result<G, WriteError> {
        match tokio::time::timeout_at(deadline, &mut self.response).await {
            Ok(response) => response.unwrap_or(Err(WriteError::Stopped)),
            Err(_) => {
                self.position.withdraw();
                let waited = since.elapsed();
                let late = |_| Err(WriteError::Expired { waited });
                self.response.try_recv().unwrap_or_else(late)
            }
        }
    }
}

impl<Q, R, G> Position<'_, Q, R, G> {
    fn withdraw(&self) -> bool {
        self.queue.state().remove(self.number).is_some()
    }
}

impl<Q, R, G> Drop for Position<'_, Q, R, G> {
    fn drop(&mut self) {
        self.withdraw();
    }
}

fn unknown<Q, R>(cause: &str) -> QueueResponse<Q, R> {
    QueueResponse::Outcome(Err(WriteError::Unknown {
        cause: cause.to_owned(),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    type Small = Queue<u32, u32, &'static str>;

    fn queue(requests_max: usize, bytes_max: usize) -> Small {
        let settings = Settings {
            queue_requests_max: requests_max,
            queue_bytes_max: bytes_max,
            ..Settings::default()
        };
        Queue::new(&settings)
    }

    fn requests(taken: Vec<(Client<u32, u32>, u32)>) -> Vec<u32> {
        taken.into_iter().map(|(_, request)| request).collect()
    }

    #[test]
    fn count_and_bytes_are_bounded() {
        let queue = queue(2, 100);
        let _first = queue.push(1, 60).unwrap();
        assert!(matches!(queue.push(2, 60), Err(WriteError::Overloaded)));
        let _second = queue.push(2, 40).unwrap();
        assert!(matches!(queue.push(3, 0), Err(WriteError::Overloaded)));
        let limit = Settings::default().request_bytes_max;
        let error = queue.push(3, limit + 1).err().unwrap();
        assert!(matches!(error, WriteError::TooLarge { .. }), "{error}");
    }

    #[test]
    fn byte_limit_ends_a_batch_and_a_large_request_is_alone() {
        let queue = queue(100, 1000);
        let sizes = [10, 30, 5, 200, 5, 5];
        let tickets: Vec<_> = (0..)
            .zip(sizes)
            .map(|(n, bytes)| queue.push(n, bytes))
            .collect();
        assert!(tickets.iter().all(Result::is_ok));
        assert_eq!(requests(queue.take_batch(100, 40)), [0, 1]);
        assert_eq!(
            requests(queue.take_batch(100, 40)),
            [2],
            "the large request forms the next batch"
        );
        assert_eq!(requests(queue.take_batch(100, 40)), [3]);
        assert_eq!(requests(queue.take_batch(1, 40)), [4]);
        drop(tickets);
        assert_eq!(queue.len(), 0, "a dropped ticket withdraws its request");
    }

    #[test]
    fn requests_that_are_queued_together_are_taken_out_together() {
        let queue = queue(100, 1000);
        let _first = queue.push(0, 10);
        let _batch = queue.push_all(vec![(1, 10), (2, 500), (3, 10)]).unwrap();
        let _last = queue.push(4, 10);
        assert!(queue.push_all(vec![(5, 10), (6, 500)]).is_err());
        assert_eq!(requests(queue.take_batch(2, 40)), [0, 1, 2, 3]);
        assert_eq!(requests(queue.take_batch(2, 40)), [4]);
    }

    #[tokio::test(start_paused = true)]
    async fn request_still_queued_at_the_deadline_is_definitely_not_executed() {
        let queue = queue(10, 1000);
        let since = Instant::now();
        let deadline = since + Duration::from_secs(3);
        let waits = queue.push(1, 1).unwrap().response(since, deadline).await;
        let expired = WriteError::Expired {
            waited: Duration::from_secs(3),
        };
        assert!(matches!(waits, QueueResponse::Outcome(Err(error)) if error == expired));
        assert_eq!(queue.len(), 0);
        let ticket = queue.push(2, 1).unwrap();
        let taken = queue.take_batch(1, 1);
        let waits = ticket.response(since, deadline).await;
        assert!(matches!(
            waits,
            QueueResponse::Outcome(Err(WriteError::Unknown { .. }))
        ));
        drop(taken);
    }

    /// Rule 20: requests that arrive during a transfer wait in the queue, and none is lost.
    #[tokio::test(start_paused = true)]
    async fn paused_queue_accepts_requests_but_releases_none() {
        let queue = queue(10, 1000);
        let _first = queue.push(1, 1);
        assert_eq!(queue.take_batch(1, 10).len(), 1);
        let _in_line = queue.push(1, 1);
        assert_eq!(queue.take_batch(1, 10).len(), 1);
        let pause = queue.pause();
        for left in [2, 1] {
            let over = tokio::time::timeout(Duration::from_secs(1), queue.wait_until_submitted());
            assert!(
                over.await.is_err(),
                "{left} batches are still being submitted"
            );
            queue.mark_submitted();
        }
        queue.wait_until_submitted().await;
        let _second = queue.push(2, 1).unwrap();
        assert!(queue.take_batch(10, 100).is_empty());
        drop(pause);
        queue.filled().await;
        assert_eq!(requests(queue.take_batch(10, 100)), [2]);
    }

    /// Rule 41: ordinary and exclusive requests share one FIFO queue, and a withdrawn exclusive
    /// request does not block it.
    #[tokio::test(start_paused = true)]
    async fn exclusive_request_is_served_in_arrival_order() {
        let queue = queue(10, 1000);
        let _first = queue.push(1, 1);
        let exclusive = queue.push_exclusive(Some(7)).unwrap();
        let withdrawn = queue.push_exclusive(None).unwrap();
        let _second = queue.push(2, 1);
        assert!(
            queue.next_exclusive().is_none(),
            "an ordinary request arrived first"
        );
        assert_eq!(requests(queue.take_batch(10, 100)), [1]);
        assert!(
            queue.take_batch(10, 100).is_empty(),
            "an exclusive request is next"
        );
        let taken = queue.next_exclusive().unwrap();
        assert_eq!(taken.base, Some(7));
        taken.to.send(Ok("granted")).unwrap();
        let now = Instant::now();
        assert_eq!(exclusive.granted(now, now).await, Ok("granted"));
        let expired = WriteError::Expired {
            waited: Duration::from_secs(3),
        };
        let deadline = now + Duration::from_secs(3);
        assert_eq!(withdrawn.granted(now, deadline).await, Err(expired));
        assert_eq!(requests(queue.take_batch(10, 100)), [2]);
    }

    #[tokio::test(start_paused = true)]
    async fn closed_queue_returns_requests_and_accepts_none() {
        let queue = queue(10, 1000);
        let ticket = queue.push(1, 1).unwrap();
        queue.close(&WriteError::Stopped);
        let now = Instant::now();
        let back = ticket.response(now, now).await;
        assert!(matches!(back, QueueResponse::Back(1, WriteError::Stopped)));
        assert!(matches!(queue.push(1, 1), Err(WriteError::Stopped)));
        assert!(matches!(
            queue.push_exclusive(None),
            Err(WriteError::Stopped)
        ));
    }
}
