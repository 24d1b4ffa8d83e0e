//! Decides how long a download is retried.

use sqlrep_env::Backoff;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Time after its first failure for which a download is retried.
const RETRY_TIME: Duration = Duration::from_secs(30);

/// The first and the longest delay between two attempts.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));

/// A series of failed attempts without progress between them.
pub(super) struct Outage {
    first_failure: Option<Instant>,
    backoff: Backoff,
}

impl Outage {
    pub(super) const fn new() -> Self {
        Self {
            first_failure: None,
            backoff: BACKOFF,
        }
    }

    /// Waits after a failure. Returns false at once if there is no time for another attempt.
    pub(super) async fn wait(&mut self) -> bool {
        let first_failure = self.first_failure.get_or_insert_with(Instant::now);
        if first_failure.elapsed() >= RETRY_TIME {
            return false;
        }
        sleep(self.backoff.advance()).await;
        true
    }
}
