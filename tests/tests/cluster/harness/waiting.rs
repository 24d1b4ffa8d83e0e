//! Polling with a deadline. Tests wait for conditions instead of sleeping for a fixed time.

use sqlrep_env::{Clock, Moment, SystemClock};
use std::sync::OnceLock;
use std::time::Duration;

/// Default timeout. It only guards against hangs, so it is long enough even for a busy machine.
pub(crate) const LIMIT: Duration = Duration::from_secs(300);

/// Interval between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) fn now() -> Moment {
    static CLOCK: OnceLock<SystemClock> = OnceLock::new();
    CLOCK.get_or_init(SystemClock::start).now()
}

/// Calls `check` until it returns a value. On timeout, panics with the description `what`. Also
/// panics as soon as a node of the test exits unexpectedly.
pub(crate) fn until<T>(what: &str, check: impl FnMut() -> Option<T>) -> T {
    until_within(LIMIT, what, check)
}

/// Like [`until`], but with an explicit timeout.
pub(crate) fn until_within<T>(
    limit: Duration,
    what: &str,
    mut check: impl FnMut() -> Option<T>,
) -> T {
    let deadline = now().after(limit);
    loop {
        crate::harness::exits::assert_none();
        if let Some(value) = check() {
            return value;
        }
        assert!(
            now() < deadline,
            "timed out after {limit:?} waiting until {what}"
        );
        pause();
    }
}

/// Sleeps for one poll interval, which leaves the CPU to the nodes.
pub(crate) fn pause() {
    std::thread::park_timeout(POLL_INTERVAL);
}
