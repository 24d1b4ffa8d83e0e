//! The machine's clock, with alarms of the kernel's for what a node does every so often.
//!
//! A timer of tokio's that is more than 64 ms ahead wakes its thread twice, first to move to the finest level of the wheel. Wake-ups are
//! most of what an idle node takes, and a timerfd needs one.
//!
//! Invariant: an alarm rings, and never early; where the kernel has none to give, tokio's timer stands in.

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use sqlrep_env::{Alarm, Clock, Moment, SystemClock, UnixMillis};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;

/// For the tasks of one runtime, which has an I/O driver.
pub(crate) struct TimerfdClock {
    clock: SystemClock,
    pool: Arc<TimerPool>,
}

/// Timers that have rung: no more than were ever set at once. One that is given up is closed, so none of these is set.
#[derive(Default)]
struct TimerPool(Mutex<Vec<Timer>>);

impl TimerPool {
    fn timers(&self) -> MutexGuard<'_, Vec<Timer>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn wait(&self, time: Duration) -> io::Result<()> {
        let idle = self.timers().pop();
        let mut timer = idle.map_or_else(Timer::new, Ok)?;
        timer.wait(time).await?;
        self.timers().push(timer);
        Ok(())
    }
}

/// tokio's only safe way to wait for a descriptor that is no socket is to read it as a pipe.
struct Timer(Receiver);

impl Timer {
    fn new() -> io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        Receiver::from_owned_fd_unchecked(timer).map(Self)
    }

    async fn wait(&mut self, time: Duration) -> io::Result<()> {
        // Zero would unset it.
        let time = time.max(Duration::from_nanos(1));
        let once = Itimerspec {
            it_interval: Timespec::default(),
            it_value: Timespec::try_from(time).map_err(io::Error::other)?,
        };
        timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &once)?;
        // Its count has eight bytes; a read that comes short tells tokio that nothing is left.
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

    fn alarm(&self, after: Duration) -> Option<Alarm> {
        let pool = self.pool.clone();
        Some(Box::pin(async move {
            if let Err(error) = pool.wait(after).await {
                tracing::debug!(%error, "the kernel sets no alarm");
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
    async fn one_timer_serves_alarms_that_follow_each_other() {
        let clock = TimerfdClock::start();
        for after in [3 * MS, Duration::ZERO, 20 * MS] {
            assert_not_early(&clock, after).await;
            assert_eq!(clock.pool.timers().len(), 1);
        }
    }

    #[tokio::test]
    async fn an_alarm_that_was_cancelled_rings_for_no_other() {
        let clock = TimerfdClock::start();
        let mut cancelled = clock.alarm(20 * MS).unwrap();
        assert_eq!((&mut cancelled).now_or_never(), None);
        tokio::time::sleep(30 * MS).await;
        drop(cancelled);
        assert_not_early(&clock, 50 * MS).await;
    }

    #[tokio::test]
    async fn a_time_that_the_kernel_cannot_name_is_waited_for_too() {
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
        // With tokio's timers it is 20.
        assert!(metrics.worker_park_count(0) < 15);
    }
}
