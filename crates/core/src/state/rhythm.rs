//! The times at which a node does what it does every so often.
//!
//! Waking a thread costs more than any of these chores. All of them count from one origin, so those whose periods are multiples of each
//! other share a wake-up.

use sqlrep_env::Clock;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Where the clock has no alarms. For each new timer that is due before all that it knew at its last wake-up, tokio wakes its driver by a system call, from the driver's own
/// thread too. A timer that is due so soon behind a chore's, and then dropped, spares that to all which the chore sets.
const SOON: Duration = Duration::from_millis(10);

/// Counts from the node's start.
pub(crate) struct Rhythm {
    origin: Instant,
    clock: Arc<dyn Clock>,
}

impl Rhythm {
    pub(crate) fn begin(clock: Arc<dyn Clock>) -> Self {
        Self {
            origin: Instant::now(),
            clock,
        }
    }

    /// Waits for the next multiple of `period`, so for that long at most. Those that were missed aren't made up for.
    pub(crate) async fn next(&self, period: Duration) {
        let past_ns = self
            .origin
            .elapsed()
            .as_nanos()
            .checked_rem(period.as_nanos());
        let left = period - Duration::from_nanos_u128(past_ns.unwrap_or(0));
        if let Some(alarm) = self.clock.alarm(left) {
            return alarm.await;
        }
        let ended = tokio::time::timeout(left.saturating_add(SOON), tokio::time::sleep(left));
        // Either timer ends it: the time has come.
        ended.await.ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_env::{Alarm, Env, Moment, UnixMillis};

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn chores_meet_however_long_each_of_them_took() {
        let rhythm = Rhythm::begin(Env::inline(1).clock);
        for (took, period, next) in [
            (0, 100, 100),
            (7, 100, 200),
            (3, 500, 500),
            (1250, 500, 2000),
        ] {
            tokio::time::advance(took * MS).await;
            rhythm.next(period * MS).await;
            assert_eq!(rhythm.origin.elapsed(), next * MS);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn any_period_is_taken() {
        let rhythm = Rhythm::begin(Env::inline(1).clock);
        let ends = |period| tokio::time::timeout(MS, rhythm.next(period));
        assert!(ends(Duration::ZERO).await.is_ok());
        assert!(ends(Duration::MAX).await.is_err());
    }

    /// Its alarms take twice their time.
    struct Late;

    impl Clock for Late {
        fn now(&self) -> Moment {
            Moment::default()
        }

        fn wall(&self) -> UnixMillis {
            UnixMillis::default()
        }

        fn alarm(&self, after: Duration) -> Option<Alarm> {
            Some(Box::pin(tokio::time::sleep(2 * after)))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_clock_that_has_alarms_is_asked_for_the_time_that_is_left() {
        let rhythm = Rhythm::begin(Arc::new(Late));
        tokio::time::advance(70 * MS).await;
        rhythm.next(100 * MS).await;
        assert_eq!(rhythm.origin.elapsed(), 130 * MS);
    }
}
