//! The clock on which leases are measured, and the lengths of the promises that depend on it.
//!
//! ```text
//!   request ─────────────────────► 270 ms   the holder reads from its own state
//!     arrival at the leader ─────────► 300 ms   no entry commits without the holder
//!       heartbeat at a voter ────────────► 333 ms   the voter elects no other leader
//! ```
//!
//! Each period starts no earlier than the one above it and is a ninth longer, so their order holds
//! while the rates of any two clocks differ by at most 10%.

use crate::Settings;
use sqlrep_env::{Clock, Moment};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

#[derive(Clone)]
pub(crate) struct LeaseClock {
    clock: Arc<dyn Clock>,
    origin: Instant,
    granted: Duration,
}

impl LeaseClock {
    pub(crate) fn new(clock: Arc<dyn Clock>, settings: &Settings) -> Self {
        Self {
            clock,
            origin: Instant::now(),
            granted: settings.lease_duration(),
        }
    }

    pub(crate) fn now(&self) -> Moment {
        let own = self.clock.continuous();
        own.unwrap_or_else(|| Moment(self.origin.elapsed()))
    }

    /// Returns the time until `end`, or zero if it has passed.
    pub(crate) fn until(&self, end: Moment) -> Duration {
        end.since(self.now())
    }

    /// Returns how long a holder uses a read lease.
    pub(crate) fn held_time(&self) -> Duration {
        self.granted * 9 / 10
    }

    /// Returns how long the leader honors a read lease.
    pub(crate) const fn granted_time(&self) -> Duration {
        self.granted
    }

    /// Returns how long a node withholds its vote after a request from the leader.
    pub(crate) fn promised_time(&self) -> Duration {
        self.granted * 10 / 9
    }
}
