//! Logs the requests that take too long.

use sqlrep_env::{Lock, Moment};
use sqlrep_service::monitor::Caller;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Maximum number of lines per second. Without a leader, every waiting write fails slowly.
const LINES_MAX: u32 = 10;

pub(super) struct SlowLog {
    /// `None` disables the log.
    threshold: Option<Duration>,
    count: AtomicU64,
    window: Lock<Window>,
}

#[derive(Default)]
struct Window {
    began: Option<Moment>,
    lines: u32,
    /// Number of requests that weren't logged since the last line.
    omitted: u64,
}

impl Window {
    /// Returns the number of omitted requests if another line may be written.
    fn admit(&mut self, now: Moment) -> Option<u64> {
        if (self.began).is_none_or(|began| now.since(began) >= Duration::from_secs(1)) {
            (self.began, self.lines) = (Some(now), 0);
        }
        if self.lines >= LINES_MAX {
            self.omitted += 1;
            return None;
        }
        self.lines += 1;
        Some(std::mem::take(&mut self.omitted))
    }
}

impl SlowLog {
    pub(super) fn new(threshold: Option<Duration>) -> Self {
        Self {
            threshold,
            count: AtomicU64::new(0),
            window: Lock::default(),
        }
    }

    pub(super) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    pub(super) fn is_slow(&self, took: Duration) -> bool {
        self.threshold.is_some_and(|threshold| took >= threshold)
    }

    pub(super) fn write(
        &self,
        now: Moment,
        took: Duration,
        caller: &Caller,
        (database, sql): (Option<&str>, &str),
        outcome: &str,
    ) {
        self.count.fetch_add(1, Ordering::Relaxed);
        let Some(omitted) = self.window.lock().admit(now) else {
            return;
        };
        tracing::warn!(
            took_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
            outcome,
            user = caller.user(),
            client = caller.client(),
            omitted = (omitted > 0).then_some(omitted),
            database,
            sql,
            "slow query"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_beyond_the_rate_are_counted_in_the_next_line() {
        let (mut window, at) = (Window::default(), |ms| Moment(Duration::from_millis(ms)));
        let admitted = (0..25).filter_map(|ms| window.admit(at(ms)));
        assert_eq!(admitted.collect::<Vec<_>>(), [0; 10]);
        assert_eq!(window.admit(at(1000)), Some(15));
    }
}
