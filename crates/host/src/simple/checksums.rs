//! The recent checksums of a state, which the other members ask for.

use sqlrep_core::LogIndex;
use std::collections::VecDeque;

/// Number of checksums that are kept. A member asks for the entry that it has applied last, so
/// this is how far it may lag.
const KEPT_MAX: usize = 16_384;

/// The checksums after consecutive entries.
#[derive(Default)]
pub(super) struct Checksums {
    /// The index of the first of `values`.
    first: u64,
    values: VecDeque<u64>,
}

impl Checksums {
    pub(super) fn record(&mut self, index: LogIndex, checksum: Option<u64>) {
        let follows = index.0 == self.first + self.values.len() as u64;
        if !follows || checksum.is_none() {
            self.values.clear();
            self.first = index.0;
        }
        self.values.extend(checksum);
        if self.values.len() > KEPT_MAX {
            self.values.pop_front();
            self.first += 1;
        }
    }

    pub(super) fn at(&self, index: LogIndex) -> Option<u64> {
        let position = usize::try_from(index.0.checked_sub(self.first)?).ok()?;
        self.values.get(position).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_and_consecutive_entries_are_known() {
        let mut checksums = Checksums::default();
        let last = KEPT_MAX as u64 + 5;
        for index in 1..=last {
            checksums.record(LogIndex(index), Some(index * 10));
        }
        let found = [5, 6, last, last + 1].map(|index| checksums.at(LogIndex(index)));
        assert_eq!(found, [None, Some(60), Some(last * 10), None]);

        checksums.record(LogIndex(last + 1), None);
        checksums.record(LogIndex(last + 2), Some(7));
        let found = [0, 1, 2].map(|ahead| checksums.at(LogIndex(last + ahead)));
        assert_eq!(found, [None, None, Some(7)]);
    }
}
