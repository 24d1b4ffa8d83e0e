//! The system clock, with alarms based on Linux's timerfd for a node's periodic work.
//!
//! A tokio timer that is more than 64 ms away wakes its thread twice: the first wakeup only moves
//! the timer to the finest level of the timer wheel. Wakeups account for most of the CPU use of an
//! idle node, and a timerfd needs only one.
//!
//! Invariant: an alarm always fires, and never early. If the kernel can't provide a timerfd, a
//! tokio timer is used instead.

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use sqlrep_env::{Alarm, Clock, Lock, Moment, SystemClock, UnixMillis};
use std::io;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;

/// A clock for the tasks of a single runtime, which must have an I/O driver.
pub(crate) struct TimerfdClock {
    clock: SystemClock,
    pool: Arc<TimerPool>,
}

/// Expired timers, kept for reuse. The pool never exceeds the peak number of concurrent alarms. A
/// cancelled alarm closes its timer, so no timer in the pool is armed.
#[derive(Default)]
struct TimerPool(Lock<Vec<Timer>>);

impl TimerPool {
    fn timers(&self) -> MutexGuard<'_, Vec<Timer>> {
        self.0.lock()
    }

    async fn wait(&self, time: Duration) -> io::Result<()> {
        let idle = self.timers().pop();
        let mut timer = idle.map_or_else(Timer::new, Ok)?;
        timer.wait(time).await?;
        self.timers().push(timer);
        Ok(())
    }
}

/// A timerfd. It is read as a pipe, which is tokio's only safe way to wait for a descriptor that
/// isn't a socket.
struct Timer(Receiver);

impl Timer {
    fn new() -> io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        Receiver::from_owned_fd_unchecked(timer).map(Self)
    }

    async fn wait(&mut self, time: Duration) -> io::Result<()> {
        // A value of zero would disarm the timer.
        let time = time.max(Duration::from_nanos(1));
        let once = Itimerspec {
            it_interval: Timespec::default(),
            it_value: Timespec::try_from(time).map_err(io::Error::other)?,
        };
        timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &once)?;
        // The expiration count has 8 bytes. Reading into a larger buffer gives a short read, from
        // which tokio knows that the descriptor is drained.
        self.0.read(&mut [0; 16]).await.map(drop)
    }
}

impl TimerfdClock {
    pub(crate) fn start() -> Self {
        Self {
            clock: SystemClock::start(),
            pool: Arc::default(),
        }
    }
}

impl Clock for TimerfdClock {
    fn now(&self) -> Moment {
        self.clock.now()
    }

    fn wall(&self) -> UnixMillis {
        self.clock.wall()
    }

    fn continuous(&self) -> Option<Moment> {
        self.clock.continuous()
    }

    fn alarm(&self, after: Duration) -> Option<Alarm> {
        let pool = self.pool.clone();
        Some(Box::pin(async move {
            if let Err(error) = pool.wait(after).await {
                tracing::debug!(%error, "failed to use a timerfd; falling back to a tokio timer");
                tokio::time::sleep(after).await;
            }
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use tokio::time::timeout;

    const MS: Duration = Duration::from_millis(1);

    async fn assert_not_early(clock: &TimerfdClock, after: Duration) {
        let since = clock.now();
        clock.alarm(after).unwrap().await;
        assert!(clock.now().since(since) >= after);
    }

    #[tokio::test]
    async fn consecutive_alarms_reuse_one_timer() {
        let clock = TimerfdClock::start();
        for after in [3 * MS, Duration::ZERO, 20 * MS] {
            assert_not_early(&clock, after).await;
            assert_eq!(clock.pool.timers().len(), 1);
        }
    }

    #[tokio::test]
    async fn a_cancelled_alarm_does_not_fire_the_next_one_early() {
        let clock = TimerfdClock::start();
        let mut cancelled = clock.alarm(20 * MS).unwrap();
        assert_eq!((&mut cancelled).now_or_never(), None);
        tokio::time::sleep(30 * MS).await;
        drop(cancelled);
        assert_not_early(&clock, 50 * MS).await;
    }

    #[tokio::test]
    async fn a_duration_beyond_the_kernels_range_still_waits() {
        let alarm = TimerfdClock::start().alarm(Duration::MAX).unwrap();
        timeout(5 * MS, alarm).await.unwrap_err();
    }

    #[tokio::test]
    async fn an_alarm_wakes_its_thread_once() {
        let (clock, metrics) = (
            TimerfdClock::start(),
            tokio::runtime::Handle::current().metrics(),
        );
        for _ in 0..10 {
            assert_not_early(&clock, 70 * MS).await;
        }
        // With tokio's timers, the count would be 20.
        assert!(metrics.worker_park_count(0) < 15);
    }
}
