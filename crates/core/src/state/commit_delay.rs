//! Adaptive group-commit delay.
//!
//! Closed-loop clients send their next request as soon as they get a response. If the proposer
//! waits briefly for them, one entry serves all of them with a single sync and one round of
//! messages. Read confirmation rounds use the same technique.
//!
//! ```text
//!   an entry is applied ─► N responses are sent ─► N new requests arrive ─► the next entry starts
//! ```
//!
//! If the clients do not return in time, the delay is disabled for a number of entries that grows
//! exponentially. Clients that pause between requests, or send only one, therefore see almost no
//! extra latency.
//!
//! The delay affects only when an entry or a round starts, never what it contains.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

/// Number of entries for which the delay is disabled after clients first fail to return in time. It
/// doubles with each further failure, up to `PAUSE_MAX`.
const PAUSE_MIN: u64 = 64;
const PAUSE_MAX: u64 = 4096;

/// Waiting for the entry in flight pays off if its clients return within 1/N of an entry's latency.
/// An additional sync would then cost more than the wait.
const RETURN_FRACTION: u32 = 3;

/// Exponential backoff for one kind of delay.
struct Backoff {
    /// Number of upcoming entries that skip the delay.
    pause: AtomicU64,
    next_pause: AtomicU64,
}

impl Default for Backoff {
    fn default() -> Self {
        Self {
            pause: AtomicU64::new(0),
            next_pause: AtomicU64::new(PAUSE_MIN),
        }
    }
}

/// Only one task uses a `Backoff`, so separate loads and stores are sufficient.
impl Backoff {
    /// Returns whether to use the delay for this entry.
    fn is_enabled(&self) -> bool {
        let left = self.pause.load(Ordering::Relaxed);
        self.pause.store(left.saturating_sub(1), Ordering::Relaxed);
        left == 0
    }

    fn record(&self, hit: bool) {
        let backoff = self.next_pause.load(Ordering::Relaxed);
        let (pause, next) = match hit {
            true => (0, PAUSE_MIN),
            false => (backoff, PAUSE_MAX.min(backoff * 2)),
        };
        self.pause.store(pause, Ordering::Relaxed);
        self.next_pause.store(next, Ordering::Relaxed);
    }
}

/// Tracks the clients that are expected to send another request, and decides whether to wait for
/// them.
#[derive(Default)]
pub(crate) struct CommitDelay {
    /// An upper bound on the number of clients that got a response and have not sent a new request.
    expected: AtomicU64,
    all_arrived: Notify,
    /// Moving average of an entry's latency from proposal to response, in microseconds.
    entry_us: AtomicU64,
    /// Backoff for waiting for clients that already have their response.
    client_wait: Backoff,
    /// Backoff for also waiting for the entry in flight and its clients.
    entry_wait: Backoff,
}

impl CommitDelay {
    /// Records that responses are about to be sent to this many clients.
    pub(crate) fn record_responses(&self, clients: usize) {
        self.expected.fetch_add(clients as u64, Ordering::AcqRel);
    }

    /// Records the arrival of a request.
    pub(crate) fn record_request(&self) {
        let one_less = |expected: u64| expected.checked_sub(1);
        let before = self
            .expected
            .try_update(Ordering::AcqRel, Ordering::Acquire, one_less);
        if before == Ok(1) {
            self.all_arrived.notify_one();
        }
    }

    /// Records the latency of an entry.
    pub(crate) fn record_latency(&self, took: Duration) {
        let took = u64::try_from(took.as_micros()).unwrap_or(u64::MAX) / 8;
        let update = |us: u64| Some(us - us / 8 + took);
        self.entry_us
            .try_update(Ordering::Relaxed, Ordering::Relaxed, update)
            .ok();
    }

    /// Waits until the next entry should start. `in_flight` is the number of entries in flight.
    /// Only the proposer may call this.
    pub(crate) async fn wait_for_batch(&self, mut in_flight: watch::Receiver<usize>) {
        let entry = Duration::from_micros(self.entry_us.load(Ordering::Relaxed));
        if *in_flight.borrow() > 0 && self.entry_wait.is_enabled() {
            let none = in_flight.wait_for(|count| *count == 0);
            // The timeout expires if there is no quorum or a request is slow.
            let is_free = timeout(2 * entry, none).await.is_ok();
            self.entry_wait.record(
                is_free
                    && self
                        .wait_for_clients_within(entry, entry / RETURN_FRACTION)
                        .await,
            );
        } else {
            self.wait_for_clients().await;
        }
    }

    /// Waits for the clients that got a response to send their next requests, unless backoff has
    /// disabled the delay. Only one task may call this.
    pub(crate) async fn wait_for_clients(&self) {
        let entry = Duration::from_micros(self.entry_us.load(Ordering::Relaxed));
        if self.expected.load(Ordering::Acquire) > 0 && self.client_wait.is_enabled() {
            self.client_wait
                .record(self.wait_for_clients_within(entry, entry).await);
        }
    }

    /// Waits up to `patience` for all expected clients. Returns whether they arrived within `max`.
    async fn wait_for_clients_within(&self, patience: Duration, max: Duration) -> bool {
        let since = Instant::now();
        let back = async {
            while self.expected.load(Ordering::Acquire) > 0 {
                self.all_arrived.notified().await;
            }
        };
        if timeout(patience, back).await.is_err() {
            self.expected.store(0, Ordering::Release);
            return false;
        }
        since.elapsed() <= max
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    const MS: Duration = Duration::from_millis(1);

    /// Returns a delay whose average entry latency is 10 ms.
    fn commit_delay() -> Arc<CommitDelay> {
        let commit_delay = Arc::new(CommitDelay::default());
        for _ in 0..100 {
            commit_delay.record_latency(10 * MS);
        }
        commit_delay
    }

    /// Returns how long the next entry is delayed, given the number of entries in flight.
    async fn measure_delay(
        commit_delay: &CommitDelay,
        in_flight: &watch::Sender<usize>,
    ) -> Duration {
        let since = Instant::now();
        commit_delay.wait_for_batch(in_flight.subscribe()).await;
        since.elapsed()
    }

    /// Schedules one request after each of these delays in milliseconds.
    fn schedule_arrivals(commit_delay: &Arc<CommitDelay>, after: &[u32]) {
        for ms in after {
            let (commit_delay, after) = (commit_delay.clone(), *ms * MS);
            tokio::spawn(async move {
                tokio::time::sleep(after).await;
                commit_delay.record_request();
            });
        }
    }

    #[tokio::test(start_paused = true)]
    async fn waits_for_clients_that_just_got_a_response() {
        let (commit_delay, none) = (commit_delay(), watch::channel(0).0);
        assert_eq!(
            measure_delay(&commit_delay, &none).await,
            Duration::ZERO,
            "no client is expected"
        );
        for _ in 0..100 {
            commit_delay.record_responses(3);
            schedule_arrivals(&commit_delay, &[1, 5, 2]);
            assert_eq!(measure_delay(&commit_delay, &none).await, 5 * MS);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn backs_off_if_clients_do_not_return() {
        let (commit_delay, none) = (commit_delay(), watch::channel(0).0);
        let mut waited = Duration::ZERO;
        for _ in 0..10_000 {
            commit_delay.record_responses(2);
            commit_delay.record_request();
            waited += measure_delay(&commit_delay, &none).await;
        }
        assert!(waited > Duration::ZERO && waited < 100 * MS, "{waited:?}");
    }

    /// With a slow disk, one entry for all clients is faster than two in sequence, unless the
    /// clients of the first entry are slow to return.
    #[tokio::test(start_paused = true)]
    async fn waits_for_the_entry_in_flight_if_its_clients_return_quickly() {
        for (return_ms, again) in [(1, true), (4, false)] {
            let (commit_delay, in_flight) = (commit_delay(), Arc::new(watch::channel(1).0));
            let (ends, count) = (commit_delay.clone(), in_flight.clone());
            tokio::spawn(async move {
                tokio::time::sleep(7 * MS).await;
                ends.record_responses(2);
                schedule_arrivals(&ends, &[return_ms, return_ms]);
                count.send_replace(0);
            });
            assert_eq!(
                measure_delay(&commit_delay, &in_flight).await,
                (7 + return_ms) * MS
            );
            assert_eq!(commit_delay.entry_wait.is_enabled(), again);
        }
    }

    /// Without a quorum, requests are not delayed for long.
    #[tokio::test(start_paused = true)]
    async fn does_not_wait_long_for_an_entry_that_never_completes() {
        let (commit_delay, in_flight) = (commit_delay(), watch::channel(1).0);
        assert!(measure_delay(&commit_delay, &in_flight).await <= 21 * MS);
        assert_eq!(
            measure_delay(&commit_delay, &in_flight).await,
            Duration::ZERO
        );
    }
}
