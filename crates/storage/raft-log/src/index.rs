//! The log's index, which records the live entries and the locations of their frames. It doesn't
//! hold payloads.
//!
//! Recovery and normal operation update the index through the same methods, so both produce the
//! same state.
//!
//! Invariants:
//!
//! 1. The indexes of live entries are consecutive, starting after `purged` if that is set.
//! 2. `last` is the newest live entry, or `purged` if there is none.
//! 3. `committed` is never above `last` (safety rule 9: commit mark).

use sqlrep_core::{EntryId, LogIndex};
use std::collections::{BTreeMap, VecDeque};

/// The location of an entry's frame within its segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    pub(crate) offset: u32,
    pub(crate) bytes: u32,
}

/// Live entries of one segment.
#[derive(Default)]
struct SegmentEntries {
    first: LogIndex,
    locations: VecDeque<Location>,
    bytes: u64,
}

#[derive(Default)]
pub(crate) struct Index {
    /// Live entries by segment number. A segment without live entries stays here until it is
    /// deleted.
    segments: BTreeMap<u64, SegmentEntries>,
    /// The first live entry of each term.
    terms: VecDeque<EntryId>,
    purged: Option<EntryId>,
    last: Option<EntryId>,
    committed: Option<EntryId>,
}

/// Returns whichever of `id` and `limit` has the lower index. `None` is lower than any entry.
fn at_most(id: Option<EntryId>, limit: Option<EntryId>) -> Option<EntryId> {
    match (id, limit) {
        (Some(id), Some(limit)) if id.index <= limit.index => Some(id),
        (Some(_), limit) => limit,
        (None, _) => None,
    }
}

impl Index {
    /// Initializes the state from the begin frame of the log's first segment.
    pub(crate) fn start_at(
        &mut self,
        purged: Option<EntryId>,
        last: Option<EntryId>,
        committed: Option<EntryId>,
    ) {
        (self.purged, self.last, self.committed) = (purged, last, committed);
    }

    pub(crate) fn purged(&self) -> Option<EntryId> {
        self.purged
    }

    pub(crate) fn last(&self) -> Option<EntryId> {
        self.last
    }

    pub(crate) fn committed(&self) -> Option<EntryId> {
        self.committed
    }

    /// Returns the index of the first live entry.
    pub(crate) fn first(&self) -> Option<LogIndex> {
        self.terms.front().map(|id| id.index)
    }

    /// Registers a segment, so that it is eventually deleted even if it never holds an entry.
    pub(crate) fn add_segment(&mut self, number: u64) {
        self.segments.entry(number).or_default();
    }

    pub(crate) fn remove_segment(&mut self, number: u64) {
        self.segments.remove(&number);
    }

    /// Returns the oldest segment if it has no live entries.
    pub(crate) fn obsolete(&self) -> Option<u64> {
        let (number, locations) = self.segments.first_key_value()?;
        locations.locations.is_empty().then_some(*number)
    }

    /// Returns whether `id` may directly follow `last`.
    pub(crate) fn fits(last: Option<EntryId>, id: EntryId) -> bool {
        last.is_none_or(|last| id.index == last.index.next() && id.term >= last.term)
    }

    /// Adds an entry that [`fits`](Self::fits).
    pub(crate) fn push(&mut self, id: EntryId, segment: u64, location: Location) {
        let locations = self.segments.entry(segment).or_default();
        if locations.locations.is_empty() {
            locations.first = id.index;
        }
        locations.locations.push_back(location);
        locations.bytes += u64::from(location.bytes);
        if self.terms.back().is_none_or(|run| run.term != id.term) {
            self.terms.push_back(id);
        }
        self.last = Some(id);
    }

    /// Returns the id of the live entry at `index`.
    pub(crate) fn id_at(&self, index: LogIndex) -> Option<EntryId> {
        if self.last.is_none_or(|last| index > last.index) {
            return None;
        }
        let run = self.terms.iter().rev().find(|run| run.index <= index)?;
        Some(EntryId {
            term: run.term,
            index,
        })
    }

    /// Returns the segment and location of the live entry at `index`.
    pub(crate) fn location(&self, index: LogIndex) -> Option<(u64, Location)> {
        let mut newest = self.segments.iter().rev();
        let holds = |locations: &SegmentEntries| {
            !locations.locations.is_empty() && locations.first <= index
        };
        let (number, locations) = newest.find(|(_, locations)| holds(locations))?;
        let at = usize::try_from(index.0 - locations.first.0).ok()?;
        Some((*number, *locations.locations.get(at)?))
    }

    /// Returns the total frame size of the live entries after `index`, or of all live entries for
    /// `None`.
    pub(crate) fn bytes_behind(&self, index: Option<LogIndex>) -> u64 {
        let next = index.map_or(0, |index| index.next().0);
        let after = |locations: &SegmentEntries| {
            let skipped = usize::try_from(next.saturating_sub(locations.first.0));
            let live = locations
                .locations
                .iter()
                .skip(skipped.unwrap_or(usize::MAX));
            live.map(|location| u64::from(location.bytes)).sum::<u64>()
        };
        self.segments.values().map(after).sum()
    }

    /// Removes all entries after `last`.
    pub(crate) fn truncate(&mut self, last: Option<EntryId>) {
        let Some(newest) = self.last else { return };
        let limit = last.map_or(0, |last| last.index.next().0);
        if limit > newest.index.0 {
            return;
        }
        for locations in self.segments.values_mut() {
            let keep = limit.saturating_sub(locations.first.0);
            while locations.locations.len() as u64 > keep {
                let removed = locations
                    .locations
                    .pop_back()
                    .expect("the loop condition found an entry");
                locations.bytes -= u64::from(removed.bytes);
            }
        }
        while self.terms.back().is_some_and(|run| run.index.0 >= limit) {
            self.terms.pop_back();
        }
        let kept = self.terms.back().map(|run| EntryId {
            term: run.term,
            index: LogIndex(limit - 1),
        });
        self.last = kept.or(self.purged);
        self.committed = at_most(self.committed, self.last);
    }

    /// Removes all entries up to and including `upto`, which may be beyond the last entry.
    pub(crate) fn purge(&mut self, upto: EntryId) {
        let next = upto.index.next();
        if self.first().is_some_and(|first| next <= first) {
            self.purged = Some(upto);
            return;
        }
        for locations in self.segments.values_mut() {
            while locations.first < next {
                let Some(removed) = locations.locations.pop_front() else {
                    break;
                };
                locations.bytes -= u64::from(removed.bytes);
                locations.first = locations.first.next();
            }
        }
        let after = self.id_at(next);
        self.terms.retain(|run| run.index > next);
        match after {
            Some(first) => self.terms.push_front(first),
            None => self.last = Some(upto),
        }
        self.purged = Some(upto);
        if self.committed.is_some_and(|id| id.index < upto.index) {
            self.committed = self.purged;
        }
        self.committed = at_most(self.committed, self.last);
    }

    pub(crate) fn mark(&mut self, committed: Option<EntryId>) {
        self.committed = at_most(committed, self.last);
    }

    /// Finds the newest segments that together hold at least `bytes`, and returns the index of
    /// their first entry. Returns `None` if the whole log is smaller.
    pub(crate) fn retained_from(&self, bytes: u64) -> Option<LogIndex> {
        let mut held = 0;
        for locations in self.segments.values().rev() {
            held += locations.bytes;
            if held >= bytes && !locations.locations.is_empty() {
                return Some(locations.first);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use sqlrep_core::Term;

    #[derive(Clone, Debug)]
    enum Step {
        Push { term_up: bool, rotate: bool },
        Truncate(u64),
        Purge(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            6 => (any::<bool>(), any::<bool>()).prop_map(|(term_up, rotate)| Step::Push { term_up, rotate }),
            1 => (0..4u64).prop_map(Step::Truncate),
            1 => (0..8u64).prop_map(Step::Purge),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]

        /// After any sequence of steps, the index agrees with a plain list of entry ids.
        #[test]
        fn index_matches_a_list_model(steps in proptest::collection::vec(step(), 0..60)) {
            let (mut index, mut model, mut purged) = (Index::default(), Vec::<EntryId>::new(), None);
            let (mut term, mut segment) = (1, 1);
            for step in steps {
                let last: Option<EntryId> = model.last().copied().or(purged);
                match step {
                    Step::Push { term_up, rotate } => {
                        term += u64::from(term_up);
                        segment += u64::from(rotate);
                        let id = EntryId { term: Term(term), index: last.map_or(LogIndex(3), |last| last.index.next()) };
                        index.push(id, segment, Location { offset: u32::try_from(id.index.0).unwrap(), bytes: 1 });
                        model.push(id);
                    }
                    Step::Truncate(back) => {
                        let keep = model.len().saturating_sub(usize::try_from(back).unwrap());
                        let upto = if keep == 0 { purged } else { Some(model[keep - 1]) };
                        model.truncate(keep);
                        index.truncate(upto);
                    }
                    Step::Purge(ahead) => {
                        let Some(first) = model.first() else { continue };
                        let at = LogIndex(first.index.0 + ahead);
                        let upto = model.iter().find(|id| id.index == at).copied()
                            .unwrap_or(EntryId { term: Term(term), index: at });
                        model.retain(|id| id.index > at);
                        purged = Some(upto);
                        index.purge(upto);
                    }
                }
                prop_assert_eq!(index.last(), model.last().copied().or(purged));
                prop_assert_eq!(index.first(), model.first().map(|id| id.index));
                prop_assert_eq!(index.bytes_behind(None), model.len() as u64); // 1 byte per entry
                for (before, id) in model.iter().enumerate() {
                    prop_assert_eq!(index.bytes_behind(Some(id.index)), (model.len() - before - 1) as u64);
                    prop_assert_eq!(index.id_at(id.index), Some(*id));
                    let (_, location) = index.location(id.index).unwrap();
                    prop_assert_eq!(u64::from(location.offset), id.index.0);
                }
            }
        }
    }
}
