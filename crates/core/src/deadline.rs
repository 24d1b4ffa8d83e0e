//! Deadline arithmetic that cannot overflow.

use std::time::Duration;
use tokio::time::Instant;

/// Returns `since + wait`, with `wait` capped at one year.
pub(crate) fn after(since: Instant, wait: Duration) -> Instant {
    const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
    since + wait.min(YEAR)
}
