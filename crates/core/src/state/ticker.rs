//! Aligned timers for periodic tasks.
//!
//! Waking a thread costs more than running any of these tasks. All periods are measured from the
//! same origin, so tasks whose periods are multiples of each other share a wakeup.

use sqlrep_env::Clock;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Offset of a guard timer that is used if the clock has no alarms. If a new timer is due before
/// all the timers that Tokio knew of at its last wakeup, Tokio makes a system call to wake its
/// driver, even on the driver's own thread. A guard timer that is due shortly after the tick, and
/// is then dropped, avoids that call for all timers that the periodic task sets.
const SOON: Duration = Duration::from_millis(10);

/// Produces ticks that are aligned to the node's start time.
pub(crate) struct Ticker {
    origin: Instant,
    clock: Arc<dyn Clock>,
}

impl Ticker {
    pub(crate) fn begin(clock: Arc<dyn Clock>) -> Self {
        Self {
            origin: Instant::now(),
            clock,
        }
    }

    /// Waits until the next multiple of `period`, which takes at most `period`. Missed ticks are
    /// skipped.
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
        // The tick is due whichever of the two timers fired.
        ended.await.ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_env::{Alarm, Env, Moment, UnixMillis};

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn ticks_stay_aligned_regardless_of_task_duration() {
        let ticker = Ticker::begin(Env::inline(1).clock);
        for (took, period, next) in [
            (0, 100, 100),
            (7, 100, 200),
            (3, 500, 500),
            (1250, 500, 2000),
        ] {
            tokio::time::advance(took * MS).await;
            ticker.next(period * MS).await;
            assert_eq!(ticker.origin.elapsed(), next * MS);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn zero_and_maximum_periods_are_supported() {
        let ticker = Ticker::begin(Env::inline(1).clock);
        let ends = |period| tokio::time::timeout(MS, ticker.next(period));
        assert!(ends(Duration::ZERO).await.is_ok());
        assert!(ends(Duration::MAX).await.is_err());
    }

    /// A clock whose alarms take twice as long as requested.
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
    async fn clock_alarm_is_used_for_the_remaining_time() {
        let ticker = Ticker::begin(Arc::new(Late));
        tokio::time::advance(70 * MS).await;
        ticker.next(100 * MS).await;
        assert_eq!(ticker.origin.elapsed(), 130 * MS);
    }
}
