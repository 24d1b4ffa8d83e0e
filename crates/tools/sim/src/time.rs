//! The simulated clock of a node, whose wall-clock time can be skewed and whose leases can drift.

use sqlrep_env::{Clock, Moment, SimulatedClock, Timer, UnixMillis};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

/// A node's clock. Its wall-clock time is the simulated time plus an offset that persists across
/// restarts.
pub(crate) struct NodeClock {
    process: SimulatedClock,
    timer: Arc<dyn Timer>,
    /// The rate of the clock for leases, in percent.
    rate: u32,
    booted_ms: i64,
    error_ms: Arc<AtomicI64>,
    suspended_ms: Arc<AtomicU64>,
}

impl NodeClock {
    /// Creates the clock of a process that started at the simulated time `booted`.
    pub(crate) fn new(
        timer: Arc<dyn Timer>,
        booted: Duration,
        error_ms: Arc<AtomicI64>,
        suspended_ms: Arc<AtomicU64>,
        rate: u32,
    ) -> Self {
        Self {
            process: SimulatedClock::on(timer.clone()),
            timer,
            rate,
            booted_ms: i64::try_from(booted.as_millis())
                .expect("the simulated time in milliseconds fits in i64"),
            error_ms,
            suspended_ms,
        }
    }
}

impl Clock for NodeClock {
    fn now(&self) -> Moment {
        self.process.now()
    }

    fn continuous(&self) -> Option<Moment> {
        let suspended = Duration::from_millis(self.suspended_ms.load(Ordering::Relaxed));
        Some(Moment((self.timer.now() + suspended) * self.rate / 100))
    }

    fn wall(&self) -> UnixMillis {
        let off_ms = self.booted_ms + self.error_ms.load(Ordering::Relaxed);
        let ms = self.process.wall().0 + self.suspended_ms.load(Ordering::Relaxed);
        UnixMillis(ms.saturating_add_signed(off_ms))
    }
}
