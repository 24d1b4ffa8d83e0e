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

/// Number of entries for which the delay is disabled after the first miss. It doubles with each
/// further miss, up to `PAUSE_MAX`.
const PAUSE_MIN: u64 = 64;
const PAUSE_MAX: u64 = 4096;

/// Waiting for the entry in flight pays off if its clients return within 1/N of an entry's latency.
/// An additional sync would then cost more than the wait.
const BACK_PART: u32 = 3;

/// Exponential backoff for one kind of delay.
struct Bet {
    /// Number of upcoming entries that skip the delay.
    pause: AtomicU64,
    next_pause: AtomicU64,
}

impl Default for Bet {
    fn default() -> Self {
        Self {
            pause: AtomicU64::new(0),
            next_pause: AtomicU64::new(PAUSE_MIN),
        }
    }
}

/// Only one task uses a `Backoff`, so separate loads and stores are sufficient.
impl Bet {
    /// Returns whether to use the delay for this entry.
    fn is_on(&self) -> bool {
        let left = self.pause.load(Ordering::Relaxed);
        self.pause.store(left.saturating_sub(1), Ordering::Relaxed);
        left == 0
    }

    fn ended(&self, won: bool) {
        let lost = self.next_pause.load(Ordering::Relaxed);
        let (pause, next) = match won {
            true => (0, PAUSE_MIN),
            false => (lost, PAUSE_MAX.min(lost * 2)),
        };
        self.pause.store(pause, Ordering::Relaxed);
        self.next_pause.store(next, Ordering::Relaxed);
    }
}

/// Tracks the clients that are expected to send another request, and decides whether to wait for
/// them.
#[derive(Default)]
pub(crate) struct Crowd {
    /// An upper bound on the number of clients that got a response and have not sent a new request.
    away: AtomicU64,
    all_back: Notify,
    /// Moving average of an entry's latency from proposal to response, in microseconds.
    entry_us: AtomicU64,
    /// Backoff for waiting for clients that already have their response.
    comes_back: Bet,
    /// Backoff for also waiting for the entry in flight and its clients.
    fits_one: Bet,
}

impl Crowd {
    /// Records that responses are about to be sent to this many clients.
    pub(crate) fn answered(&self, clients: usize) {
        self.away.fetch_add(clients as u64, Ordering::AcqRel);
    }

    /// Records the arrival of a request.
    pub(crate) fn came(&self) {
        let one_less = |away: u64| away.checked_sub(1);
        let before = self
            .away
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, one_less);
        if before == Ok(1) {
            self.all_back.notify_one();
        }
    }

    /// Records the latency of an entry.
    pub(crate) fn applied_within(&self, took: Duration) {
        let took = u64::try_from(took.as_micros()).unwrap_or(u64::MAX) / 8;
        let update = |us: u64| Some(us - us / 8 + took);
        self.entry_us
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, update)
            .ok();
    }

    /// Waits until the next entry should start. `in_flight` is the number of entries in flight.
    /// Only the proposer may call this.
    pub(crate) async fn gathered(&self, mut in_flight: watch::Receiver<usize>) {
        let entry = Duration::from_micros(self.entry_us.load(Ordering::Relaxed));
        if *in_flight.borrow() > 0 && self.fits_one.is_on() {
            let none = in_flight.wait_for(|count| *count == 0);
            // The timeout expires if there is no quorum or a request is slow.
            let is_free = timeout(2 * entry, none).await.is_ok();
            self.fits_one
                .ended(is_free && self.are_back_within(entry, entry / BACK_PART).await);
        } else {
            self.returned().await;
        }
    }

    /// Waits for the next requests of the clients that got a response, unless the delay is backed
    /// off. Only one task may call this.
    pub(crate) async fn returned(&self) {
        let entry = Duration::from_micros(self.entry_us.load(Ordering::Relaxed));
        if self.away.load(Ordering::Acquire) > 0 && self.comes_back.is_on() {
            self.comes_back
                .ended(self.are_back_within(entry, entry).await);
        }
    }

    /// Waits up to `patience` for all expected clients. Returns whether they arrived within `max`.
    async fn are_back_within(&self, patience: Duration, max: Duration) -> bool {
        let since = Instant::now();
        let back = async {
            while self.away.load(Ordering::Acquire) > 0 {
                self.all_back.notified().await;
            }
        };
        if timeout(patience, back).await.is_err() {
            self.away.store(0, Ordering::Release);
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
    fn crowd() -> Arc<Crowd> {
        let crowd = Arc::new(Crowd::default());
        for _ in 0..100 {
            crowd.applied_within(10 * MS);
        }
        crowd
    }

    /// Returns how long the next entry is delayed, given the number of entries in flight.
    async fn waits(crowd: &Crowd, in_flight: &watch::Sender<usize>) -> Duration {
        let since = Instant::now();
        crowd.gathered(in_flight.subscribe()).await;
        since.elapsed()
    }

    /// Schedules one request after each of these delays in milliseconds.
    fn come(crowd: &Arc<Crowd>, after: &[u32]) {
        for ms in after {
            let (crowd, after) = (crowd.clone(), *ms * MS);
            tokio::spawn(async move {
                tokio::time::sleep(after).await;
                crowd.came();
            });
        }
    }

    #[tokio::test(start_paused = true)]
    async fn waits_for_clients_that_just_got_a_response() {
        let (crowd, none) = (crowd(), watch::channel(0).0);
        assert_eq!(
            waits(&crowd, &none).await,
            Duration::ZERO,
            "no client is expected"
        );
        for _ in 0..100 {
            crowd.answered(3);
            come(&crowd, &[1, 5, 2]);
            assert_eq!(waits(&crowd, &none).await, 5 * MS);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn backs_off_if_clients_do_not_return() {
        let (crowd, none) = (crowd(), watch::channel(0).0);
        let mut waited = Duration::ZERO;
        for _ in 0..10_000 {
            crowd.answered(2);
            crowd.came();
            waited += waits(&crowd, &none).await;
        }
        assert!(waited > Duration::ZERO && waited < 100 * MS, "{waited:?}");
    }

    /// With a slow disk, one entry for all clients is faster than two in sequence, unless the
    /// clients of the first entry are slow to return.
    #[tokio::test(start_paused = true)]
    async fn waits_for_the_entry_in_flight_if_its_clients_return_quickly() {
        for (return_ms, again) in [(1, true), (4, false)] {
            let (crowd, in_flight) = (crowd(), Arc::new(watch::channel(1).0));
            let (ends, count) = (crowd.clone(), in_flight.clone());
            tokio::spawn(async move {
                tokio::time::sleep(7 * MS).await;
                ends.answered(2);
                come(&ends, &[return_ms, return_ms]);
                count.send_replace(0);
            });
            assert_eq!(waits(&crowd, &in_flight).await, (7 + return_ms) * MS);
            assert_eq!(crowd.fits_one.is_on(), again);
        }
    }

    /// Without a quorum, requests are not delayed for long.
    #[tokio::test(start_paused = true)]
    async fn does_not_wait_long_for_an_entry_that_never_completes() {
        let (crowd, in_flight) = (crowd(), watch::channel(1).0);
        assert!(waits(&crowd, &in_flight).await <= 21 * MS);
        assert_eq!(waits(&crowd, &in_flight).await, Duration::ZERO);
    }
}
