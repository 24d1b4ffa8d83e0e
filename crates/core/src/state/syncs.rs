//! The operations that wait for the log's disk (safety rule 52: stalled disks).
//!
//! A disk is *slow* while no operation has completed for about half of the limit, and *stalled*
//! once the limit is reached. Time is counted in checks, so that a pause of this process isn't
//! taken for a pause of its disk.

use crate::{Done, Settings};
use sqlrep_env::Lock;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// Interval between two calls of [`Syncs::check`].
pub(crate) const SYNC_CHECK_INTERVAL: Duration = Duration::from_millis(CHECK_MS);
const CHECK_MS: u64 = 500;

/// The time after which a disk is stalled, unless the profile allows slower syncs.
const STALLED_MS: u64 = 5_000;

/// The same in election timeouts. A vote takes two syncs, each of which may last for one timeout.
const STALLED_TIMEOUTS: u64 = 3;

#[derive(Default)]
struct State {
    operations: u64,
    /// Size of the entries in those operations.
    bytes: usize,
    is_purging: bool,
    /// Whether an operation has completed since the last check.
    has_completed: bool,
    /// Number of consecutive checks at which the same operation was waiting.
    waited: u64,
    /// Number of checks until a disk that was slow counts as healthy again.
    recovery: u64,
}

/// Tracks the log's operations from their submission until they are durable.
pub(crate) struct Syncs {
    state: Lock<State>,
    /// Number of checks after which the disk is stalled.
    waited_max: u64,
    bytes_max: usize,
    has_room: Notify,
    is_stalled: watch::Sender<bool>,
}

impl Syncs {
    pub(crate) fn new(settings: &Settings) -> Self {
        let timeouts_ms = STALLED_TIMEOUTS.saturating_mul(settings.election_timeout_max_ms);
        Self {
            state: Lock::default(),
            waited_max: timeouts_ms.max(STALLED_MS).div_ceil(CHECK_MS),
            bytes_max: settings.unsynced_bytes_max,
            has_room: Notify::new(),
            is_stalled: watch::Sender::new(false),
        }
    }

    /// Records an operation that keeps `bytes` in memory. Pass the returned callback to the log.
    pub(crate) fn track(self: &Arc<Self>, bytes: usize, done: Done<()>) -> Done<()> {
        let mut state = self.state.lock();
        state.operations += 1;
        state.bytes += bytes;
        let syncs = self.clone();
        Box::new(move |result| {
            syncs.complete(bytes);
            done(result);
        })
    }

    /// Like [`track`](Self::track), for a purge.
    pub(crate) fn track_purge(self: &Arc<Self>, done: Done<()>) -> Done<()> {
        self.state.lock().is_purging = true;
        let syncs = self.clone();
        let done: Done<()> = Box::new(move |result| {
            syncs.state.lock().is_purging = false;
            done(result);
        });
        self.track(0, done)
    }

    fn complete(&self, bytes: usize) {
        let mut state = self.state.lock();
        if state.bytes > self.bytes_max {
            self.has_room.notify_waiters();
        }
        if state.waited > self.waited_max {
            self.is_stalled.send_replace(false);
        }
        state.operations -= 1;
        state.bytes -= bytes;
        state.has_completed = true;
        state.waited = 0;
    }

    /// Lets one interval pass. Returns whether the log was idle throughout that interval.
    pub(crate) fn check(&self) -> bool {
        let mut state = self.state.lock();
        let has_completed = std::mem::take(&mut state.has_completed);
        if state.operations > 0 {
            state.waited += 1;
        }
        state.recovery = match state.waited > self.waited_max / 2 {
            true => self.waited_max / 2,
            false => state.recovery.saturating_sub(1),
        };
        if state.waited == self.waited_max + 1 {
            self.is_stalled.send_replace(true);
        }
        state.operations == 0 && !has_completed
    }

    pub(crate) fn is_purging(&self) -> bool {
        self.state.lock().is_purging
    }

    pub(crate) fn is_slow(&self) -> bool {
        self.state.lock().waited > self.waited_max / 2
    }

    /// Returns whether the disk is slow, or was slow a few seconds ago. It may then be merely
    /// between two slow syncs.
    pub(crate) fn was_slow(&self) -> bool {
        self.state.lock().recovery > 0
    }

    pub(crate) fn is_stalled(&self) -> bool {
        *self.is_stalled.borrow()
    }

    /// Subscribes to the result of [`is_stalled`](Self::is_stalled).
    pub(crate) fn stalls(&self) -> watch::Receiver<bool> {
        self.is_stalled.subscribe()
    }

    /// Returns the size of the entries that aren't durable yet.
    pub(crate) fn unsynced_bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// Returns whether those entries are within their limit.
    pub(crate) fn has_room(&self) -> bool {
        self.unsynced_bytes() <= self.bytes_max
    }

    pub(crate) async fn wait_for_room(&self) {
        loop {
            // Created first, so that it receives a notification that follows the check.
            let notified = self.has_room.notified();
            if self.has_room() {
                return;
            }
            notified.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checks_until(syncs: &Syncs, condition: impl Fn(&Syncs) -> bool) -> usize {
        let checks = (1..100).find(|_| {
            syncs.check();
            condition(syncs)
        });
        checks.unwrap()
    }

    #[test]
    fn disk_is_slow_and_then_stalled_until_an_operation_completes() {
        for (settings, until_slow, until_stalled) in [
            (Settings::fast(), 6, 5),
            (Settings::default(), 6, 5),
            (Settings::wide(), 7, 6),
        ] {
            let syncs = Arc::new(Syncs::new(&settings));
            let done = syncs.track(0, Box::new(drop));
            assert_eq!(checks_until(&syncs, Syncs::is_slow), until_slow);
            assert_eq!(checks_until(&syncs, Syncs::is_stalled), until_stalled);
            done(Ok(()));
            assert!(!syncs.is_stalled() && !syncs.is_slow());
            assert_eq!(checks_until(&syncs, |it| !it.was_slow()), until_stalled);
        }
    }

    #[test]
    fn disk_that_is_always_busy_is_neither_slow_nor_idle() {
        let syncs = Arc::new(Syncs::new(&Settings::default()));
        let mut waiting = syncs.track(1, Box::new(drop));
        for _ in 0..100 {
            assert!(!syncs.check() && !syncs.was_slow());
            let next = syncs.track(1, Box::new(drop));
            std::mem::replace(&mut waiting, next)(Ok(()));
        }
        waiting(Ok(()));
        assert_eq!([syncs.check(), syncs.check()], [false, true]);
        assert_eq!(syncs.unsynced_bytes(), 0);
    }
}
