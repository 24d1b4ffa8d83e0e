//! Decides when to warn about a WAL that has outgrown its limit.
//!
//! A WAL file doesn't shrink when it restarts, so only further growth is a sign of a problem.

use sqlrep_env::Moment;
use std::time::Duration;

/// Minimum interval between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

pub(super) struct WalGrowth {
    /// The size in the last warning, or else when the database was opened.
    known_bytes: u64,
    warned_at: Option<Moment>,
}

impl WalGrowth {
    pub(super) const fn new(bytes: u64) -> Self {
        Self {
            known_bytes: bytes,
            warned_at: None,
        }
    }

    /// Records the size of the WAL, and returns whether to warn about it.
    pub(super) fn observe(&mut self, bytes: u64, bytes_max: u64, now: Moment) -> bool {
        // An application can truncate the WAL.
        self.known_bytes = self.known_bytes.min(bytes);
        let is_due = self
            .warned_at
            .is_none_or(|at| now.since(at) >= WARNING_INTERVAL);
        let warns = is_due && bytes > self.known_bytes.max(bytes_max);
        if warns {
            self.known_bytes = bytes;
            self.warned_at = Some(now);
        }
        warns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_growth_beyond_the_limit_causes_a_warning_and_at_most_one_per_interval() {
        let mut growth = WalGrowth::new(150);
        let mut observe = |bytes, intervals| {
            let now = Moment::default().after(WARNING_INTERVAL * intervals);
            growth.observe(bytes, 100, now)
        };
        assert!(!observe(150, 0));
        assert!(observe(160, 0));
        assert!(!observe(170, 0));
        assert!(observe(170, 1));
        assert!(!observe(170, 2));
        assert!(!observe(0, 2));
        assert!(!observe(100, 2));
        assert!(observe(110, 2));
    }
}
