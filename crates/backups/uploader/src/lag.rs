//! The age of the oldest applied entry that the backup lacks.

use sqlrep_core::LogIndex;
use std::collections::VecDeque;

const RANGES_MAX: usize = 4096;

/// Consecutive ranges of log entries: the last index of each, and the Unix time in milliseconds at
/// which its first entry was applied.
#[derive(Default)]
pub(super) struct Lag(VecDeque<(LogIndex, u64)>);

impl Lag {
    /// Records that the entries up to `last` are applied, and those up to `stored` are backed up.
    pub(super) fn record(&mut self, last: LogIndex, stored: Option<LogIndex>, now_ms: u64) {
        self.0.retain(|(end, _)| Some(*end) > stored);
        if self.0.len() == RANGES_MAX {
            // Joining neighbors during an outage can only overstate the lag.
            let pairs = self.0.make_contiguous().as_chunks::<2>().0.iter();
            self.0 = pairs.map(|pair| (pair[1].0, pair[0].1)).collect();
        }
        self.0.push_back((last, now_ms));
    }

    pub(super) fn millis(&self, stored: Option<LogIndex>, now_ms: u64) -> u64 {
        let oldest = self.0.iter().find(|(end, _)| Some(*end) > stored);
        oldest.map_or(0, |(_, applied_ms)| now_ms.saturating_sub(*applied_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_keeps_its_start_in_bounded_memory() {
        let (mut lag, stored) = (Lag::default(), Some(LogIndex(4)));
        for index in 1..=5000 {
            lag.record(LogIndex(index), stored, index * 10);
        }
        assert!(lag.0.len() <= RANGES_MAX);
        assert_eq!(lag.millis(stored, 60_000), 59_950);
        assert_eq!(lag.millis(Some(LogIndex(4999)), 60_000), 10_000);
        assert_eq!(lag.millis(Some(LogIndex(5000)), 60_000), 0);
    }
}
