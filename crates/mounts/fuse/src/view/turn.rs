//! Decides when a connection waits for the cluster's writer.
//!
//! SQLite requests the write lock after it has its snapshot, which is outdated by the end of any
//! wait. That request therefore fails at once, and the next transaction, which is probably the busy
//! handler's retry, waits in the writer's queue before it gets its snapshot.

use std::time::{Duration, Instant};

use sqlrep_pages_wire::State;

/// The longest pause after which a transaction counts as a retry. Some builds of SQLite sleep in
/// whole seconds.
const PAUSE_MAX: Duration = Duration::from_millis(1200);

/// The wait in a queue that moves. If its turn came during a sleep, the writer would be idle.
const PATIENCE: Duration = Duration::from_secs(1);

/// The longest wait while nothing commits. SQLite counts only its own sleeps toward
/// `busy_timeout`, so a wait that is no longer than the last sleep at most doubles that time.
const STALLED_PATIENCE_MAX: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct Turn {
    rejected: Option<Instant>,
    /// The newest state at the last refusal.
    state: Option<State>,
    is_stalled: bool,
}

impl Turn {
    pub(super) fn record_rejection(&mut self, now: Instant, state: Option<State>) {
        (self.rejected, self.state) = (Some(now), state);
    }

    /// Returns how long a transaction that begins `now` waits for the writer, if it does.
    pub(super) fn patience(&mut self, now: Instant, is_writing: bool) -> Option<Duration> {
        let pause = self.rejected.take().map(|rejected| now - rejected);
        match pause.filter(|pause| *pause < PAUSE_MAX) {
            Some(pause) if self.is_stalled => Some(pause.min(STALLED_PATIENCE_MAX)),
            Some(_) => Some(PATIENCE),
            None => {
                *self = Self::default();
                is_writing.then_some(STALLED_PATIENCE_MAX)
            }
        }
    }

    /// Records the end of a wait, and the newest state at that time.
    pub(super) fn record_wait(&mut self, is_granted: bool, state: State) {
        self.is_stalled = !is_granted && self.state.is_some_and(|old| old.has_same_pages(&state));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retry_waits_long_only_while_the_queue_moves() {
        let (mut turn, start) = (Turn::default(), Instant::now());
        let state = |checksum| State {
            checksum,
            ..State::default()
        };
        assert_eq!(turn.patience(start, false), None);
        let mut retry = |pause, before, after| {
            turn.record_rejection(start, Some(state(before)));
            let patience = turn.patience(start + Duration::from_millis(pause), false);
            turn.record_wait(false, state(after));
            patience.map(|patience| patience.as_millis())
        };
        assert_eq!(retry(1, 1, 2), Some(1000));
        assert_eq!(retry(2, 2, 2), Some(1000));
        assert_eq!(retry(5, 2, 2), Some(5));
        assert_eq!(retry(100, 2, 3), Some(50));
        assert_eq!(retry(100, 3, 3), Some(1000));
        assert_eq!(retry(2000, 3, 3), None);
    }
}
