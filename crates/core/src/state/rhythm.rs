//! The times at which a node does what it does every so often.
//!
//! Waking a thread costs more than any of these chores. All of them count from one origin, so those whose periods are multiples of each
//! other share a wake-up.

use std::time::Duration;
use tokio::time::Instant;

/// For each new timer that is due before all that it knew at its last wake-up, tokio wakes its driver by a system call, from the driver's own
/// thread too. A timer that is due so soon behind a chore's, and then dropped, spares that to all which the chore sets.
const SOON: Duration = Duration::from_millis(10);

/// Counts from the node's start.
pub(crate) struct Rhythm(Instant);

impl Rhythm {
    pub(crate) fn begin() -> Self {
        Self(Instant::now())
    }

    /// Waits for the next multiple of `period`, so for that long at most. Those that were missed aren't made up for.
    pub(crate) async fn next(&self, period: Duration) {
        let past_ns = self.0.elapsed().as_nanos().checked_rem(period.as_nanos());
        let left = period - Duration::from_nanos_u128(past_ns.unwrap_or(0));
        let ended = tokio::time::timeout(left.saturating_add(SOON), tokio::time::sleep(left));
        // Either timer ends it: the time has come.
        ended.await.ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn chores_meet_however_long_each_of_them_took() {
        let rhythm = Rhythm::begin();
        for (took, period, next) in [
            (0, 100, 100),
            (7, 100, 200),
            (3, 500, 500),
            (1250, 500, 2000),
        ] {
            tokio::time::advance(took * MS).await;
            rhythm.next(period * MS).await;
            assert_eq!(rhythm.0.elapsed(), next * MS);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn any_period_is_taken() {
        let rhythm = Rhythm::begin();
        let ends = |period| tokio::time::timeout(MS, rhythm.next(period));
        assert!(ends(Duration::ZERO).await.is_ok());
        assert!(ends(Duration::MAX).await.is_err());
    }
}
