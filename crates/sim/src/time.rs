//! The simulated clock of a node, whose wall-clock time can be skewed.

use sqlrep_env::{Clock, Moment, SimulatedClock, Timer, UnixMillis};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

/// A node's clock. Its wall-clock time is the simulated time plus an offset that persists across
/// restarts.
pub(crate) struct NodeClock {
    process: SimulatedClock,
    booted_ms: i64,
    error_ms: Arc<AtomicI64>,
}

impl NodeClock {
    /// Creates the clock of a process that started at the simulated time `booted`.
    pub(crate) fn new(timer: Arc<dyn Timer>, booted: Duration, error_ms: Arc<AtomicI64>) -> Self {
        Self {
            process: SimulatedClock::on(timer),
            booted_ms: i64::try_from(booted.as_millis())
                .expect("the simulated time in milliseconds fits in i64"),
            error_ms,
        }
    }
}

impl Clock for NodeClock {
    fn now(&self) -> Moment {
        self.process.now()
    }

    fn wall(&self) -> UnixMillis {
        let off_ms = self.booted_ms + self.error_ms.load(Ordering::Relaxed);
        UnixMillis(self.process.wall().0.saturating_add_signed(off_ms))
    }
}
