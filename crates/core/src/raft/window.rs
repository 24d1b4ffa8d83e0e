//! Limits the append requests in flight to one follower.
//!
//! The window is small, so that entries accumulate into large requests while the follower syncs.
//! But a follower can apply committed entries before it has synced them, and its clients wait for
//! that while they hold the cluster's writer. Once its responses are overdue, it therefore gets
//! further requests at intervals, and a slow disk delays nothing but its own acknowledgements.
//!
//! Invariant: beyond the window, the requests in flight are limited in number and in size.

use crate::LogIndex;
use crate::raft::proof::Sent;
use sqlrep_env::Lock;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

/// Time in flight after which a request no longer holds back the next ones.
const OVERDUE: Duration = Duration::from_millis(20);

/// Maximum number of requests in flight, which is what openraft takes from a link at once.
const REQUESTS_MAX: u32 = 64;

/// Size of the requests in flight at which no further one exceeds the window.
const BYTES_MAX: u64 = 4 << 20;

struct Request {
    proof: Sent,
    at: Instant,
    bytes: u32,
}

/// The state shared by the sending and receiving halves of a stream.
pub(super) struct Window {
    /// Number of requests that may always be in flight.
    size: usize,
    /// In the order in which their responses arrive.
    in_flight: Lock<VecDeque<Request>>,
    answered: Notify,
    /// One past the last entry that the follower has acknowledged on this stream, or zero if there
    /// is none yet.
    matched_end: AtomicU64,
    /// Set when all requests have been sent.
    complete: watch::Sender<bool>,
}

impl Window {
    pub(super) fn new(size: usize) -> Self {
        Self {
            size,
            in_flight: Lock::default(),
            answered: Notify::new(),
            matched_end: AtomicU64::new(0),
            complete: watch::channel(false).0,
        }
    }

    /// Waits until another request may be sent. Only the sending half may call this.
    pub(super) async fn wait_for_room(&self) {
        while self.in_flight.lock().len() >= self.size {
            let answered = self.answered.notified();
            match self.next_extra_request() {
                None => answered.await,
                Some(due) if timeout_at(due, answered).await.is_err() => return,
                Some(_) => {}
            }
        }
    }

    /// Returns when a request may exceed the window, unless a response has to arrive first.
    fn next_extra_request(&self) -> Option<Instant> {
        let in_flight = self.in_flight.lock();
        let bytes: u64 = in_flight.iter().map(|it| u64::from(it.bytes)).sum();
        if in_flight.len() >= REQUESTS_MAX as usize || bytes >= BYTES_MAX {
            return None;
        }
        // With this interval, the requests last for twice the time that the oldest has taken.
        let (oldest, newest) = (in_flight.front()?.at, in_flight.back()?.at);
        let interval = (newest - oldest) / (REQUESTS_MAX / 2);
        Some((oldest + OVERDUE).max(newest + interval))
    }

    /// Records a request whose size isn't known yet.
    pub(super) fn begin_request(&self, proof: Sent) {
        let (at, bytes) = (Instant::now(), 0);
        (self.in_flight.lock()).push_back(Request { proof, at, bytes });
    }

    pub(super) fn set_request_bytes(&self, bytes: usize) {
        if let Some(request) = self.in_flight.lock().back_mut() {
            request.bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        }
    }

    pub(super) fn oldest_bytes(&self) -> Option<u32> {
        self.in_flight.lock().front().map(|request| request.bytes)
    }

    /// Ends the oldest request, and returns when it was sent.
    pub(super) fn end_request(&self) -> Option<Sent> {
        let request = self.in_flight.lock().pop_front()?;
        self.answered.notify_one();
        Some(request.proof)
    }

    pub(super) fn record_match(&self, index: LogIndex) {
        let end = index.0.saturating_add(1);
        self.matched_end.fetch_max(end, Ordering::Relaxed);
    }

    pub(super) fn matched(&self) -> Option<LogIndex> {
        let end = self.matched_end.load(Ordering::Relaxed);
        end.checked_sub(1).map(LogIndex)
    }

    /// Records that all requests have been sent.
    pub(super) fn complete(&self) {
        self.complete.send_replace(true);
    }

    fn is_drained(&self) -> bool {
        self.in_flight.lock().is_empty()
    }

    /// Returns whether all requests have been sent and have a response.
    pub(super) fn is_finished(&self) -> bool {
        *self.complete.borrow() && self.is_drained()
    }

    /// Waits until all requests have been sent and have received a response. Call it again after
    /// each response.
    pub(super) async fn finished(&self) {
        let mut complete = self.complete.subscribe();
        let known = complete.wait_for(|complete| *complete).await.is_ok();
        if !known || !self.is_drained() {
            std::future::pending::<()>().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::timeout;

    #[tokio::test(start_paused = true)]
    async fn a_follower_that_never_responds_gets_a_limited_amount() {
        for (bytes, expected) in [(100, 64), (512 << 10, 8), (8 << 20, 4)] {
            let (window, mut sent) = (Window::new(4), 0);
            while timeout(100 * OVERDUE, window.wait_for_room()).await.is_ok() {
                window.begin_request(Sent::default());
                window.set_request_bytes(bytes);
                sent += 1;
            }
            assert_eq!(sent, expected);
        }
    }
}
