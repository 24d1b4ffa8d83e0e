//! The checksums and changed pages of the most recent applied states.
//!
//! The checksums are compared with those of other nodes (safety rule 31: divergence). The changed
//! pages let a reader with its own cache discard only the pages that are outdated, without holding
//! a pin on the state that it has cached.

use crate::{Checksum, PageNumber};
use std::collections::VecDeque;

/// Number of applied states that are kept.
pub(crate) const STATES_MAX: usize = 4096;

/// Divides both limits for a tenant, because hundreds of tenants can be open at once.
const TENANT_SHIFT: u32 = 5;

/// Maximum total length of the lists of changed pages. The oldest lists are dropped first.
const PAGES_MAX: usize = 1 << 18;

struct Recorded {
    index: u64,
    checksum: Checksum,
    /// The pages that the entry wrote or added.
    changed: Vec<PageNumber>,
}

/// Invariant: `states` is ordered by log index, and the lists of changed pages are complete except
/// in the first `dropped` states.
#[derive(Default)]
pub(crate) struct History {
    states: VecDeque<Recorded>,
    dropped: usize,
    pages: usize,
    /// Number of bits by which the limits are shifted right.
    shift: u32,
}

impl History {
    /// Starts a history at the given state, or before the first entry.
    pub(crate) fn starting_at(index: Option<u64>, checksum: Checksum) -> Self {
        let mut history = Self::default();
        if let Some(index) = index {
            history.push(index, checksum, Vec::new());
        }
        history
    }

    /// Applies the limits of a tenant from now on.
    pub(crate) fn shorten(&mut self) {
        self.shift = TENANT_SHIFT;
    }

    pub(crate) fn push(&mut self, index: u64, checksum: Checksum, changed: Vec<PageNumber>) {
        self.pages += changed.len();
        self.states.push_back(Recorded {
            index,
            checksum,
            changed,
        });
        if self.states.len() > STATES_MAX >> self.shift
            && let Some(oldest) = self.states.pop_front()
        {
            self.pages -= oldest.changed.len();
            self.dropped = self.dropped.saturating_sub(1);
        }
        while self.pages > PAGES_MAX >> self.shift {
            self.pages -= std::mem::take(&mut self.states[self.dropped].changed).len();
            self.dropped += 1;
        }
    }

    fn find(&self, index: u64) -> Option<usize> {
        let found = self.states.binary_search_by_key(&index, |one| one.index);
        found.ok()
    }

    /// A database has no state of its own at some entries of other databases.
    pub(crate) fn checksum_at(&self, index: u64) -> Option<Checksum> {
        let after = self.states.partition_point(|one| one.index <= index);
        let state = self.states.get(after.checked_sub(1)?)?;
        (state.index == index || after < self.states.len()).then_some(state.checksum)
    }

    /// Returns the pages that the entries after `from` and up to `to` changed, with duplicates, or
    /// `None` if they are unknown or the state `from` had another checksum.
    pub(crate) fn changed(&self, from: (u64, Checksum), to: u64) -> Option<Vec<PageNumber>> {
        // A tenant has no state of its own at the entries of other databases.
        let before = self.states.partition_point(|one| one.index <= from.0);
        let (before, last) = (before.checked_sub(1)?, self.find(to)?);
        let is_known = before <= last && before + 1 >= self.dropped;
        (is_known && self.states[before].checksum == from.1).then(|| {
            let states = self.states.range(before + 1..last + 1);
            states.flat_map(|one| &one.changed).copied().collect()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pages(numbers: impl IntoIterator<Item = u32>) -> Vec<PageNumber> {
        numbers.into_iter().filter_map(PageNumber::new).collect()
    }

    #[test]
    fn changes_are_reported_only_from_a_known_state() {
        let mut history = History::starting_at(Some(1), Checksum(10));
        history.push(2, Checksum(20), pages([1, 5]));
        history.push(3, Checksum(30), pages([1, 7]));
        for (index, checksum, to, expected) in [
            (1, 10, 3, Some(pages([1, 5, 1, 7]))),
            (1, 10, 2, Some(pages([1, 5]))),
            (3, 30, 3, Some(Vec::new())),
            (1, 11, 3, None),
            (0, 10, 3, None),
            (3, 30, 2, None),
        ] {
            assert_eq!(history.changed((index, Checksum(checksum)), to), expected);
        }
    }

    #[test]
    fn old_changes_are_dropped_before_their_checksums() {
        let mut history = History::starting_at(Some(0), Checksum(0));
        history.push(1, Checksum(1), pages(1..=1 << 18));
        history.push(2, Checksum(2), pages([3]));
        assert_eq!(history.changed((0, Checksum(0)), 2), None);
        assert_eq!(history.changed((1, Checksum(1)), 2), Some(pages([3])));
        assert_eq!(history.checksum_at(0), Some(Checksum(0)));
        for index in 3..5000 {
            history.push(index, Checksum(index), pages([9]));
        }
        assert_eq!(history.checksum_at(903), None);
        let changed = history.changed((904, Checksum(904)), 4999);
        assert_eq!(changed.map(|pages| pages.len()), Some(STATES_MAX - 1));
    }
}
