//! An approximate map from log indexes to sizes, used for the retention limits in bytes.
//!
//! Entries that were in the log before startup are not counted, so after a restart the log may
//! temporarily keep more than the limit, but never less.
//!
//! Invariant 1: marks are sorted by both index and size.

use crate::{Entry, LogIndex};
use sqlrep_env::Lock;
use std::collections::VecDeque;
use std::sync::MutexGuard;

/// Minimum number of bytes between two marks.
const STEP_BYTES: u64 = 256 << 10;

/// Number of marks at which they are thinned out. Until then they cover about 16 GiB of log.
const MARKS_MAX: usize = 64 << 10;

/// Thinning leaves gaps of up to this fraction of the bytes that follow them. Even 2^64 bytes then
/// need only a third of [`MARKS_MAX`].
const THINNING_DIVISOR: u64 = 256;

#[derive(Default)]
struct State {
    /// Number of bytes appended since startup.
    total: u64,
    /// Pairs of an index and the number of bytes appended up to and including that entry.
    marks: VecDeque<(LogIndex, u64)>,
}

/// Tracks the size of the recently appended part of the log.
#[derive(Default)]
pub(crate) struct LogSize(Lock<State>);

impl LogSize {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    pub(crate) fn appended(&self, entries: &[Entry]) {
        let mut state = self.state();
        let Some(first) = entries.first() else { return };
        // Drop the marks of entries that have been truncated.
        while state
            .marks
            .back()
            .is_some_and(|mark| mark.0 >= first.id.index)
        {
            state.marks.pop_back();
        }
        for entry in entries {
            state.count(entry);
        }
    }

    /// Returns the highest index that is known to be followed by at least `bytes` bytes.
    pub(crate) fn older_than(&self, bytes: u64) -> Option<LogIndex> {
        let state = self.state();
        let limit = state.total.checked_sub(bytes)?;
        let older = state.marks.partition_point(|mark| mark.1 <= limit);
        older.checked_sub(1).map(|at| state.marks[at].0)
    }
}

impl State {
    fn count(&mut self, entry: &Entry) {
        self.total += entry.payload.size_bytes() as u64;
        let newest = self.marks.back();
        debug_assert!(newest.is_none_or(|mark| mark.0 < entry.id.index && mark.1 <= self.total));
        let last = newest.map_or(0, |mark| mark.1);
        if self.total - last < STEP_BYTES {
            return;
        }
        if self.marks.len() == MARKS_MAX {
            self.thin_out();
        }
        self.marks.push_back((entry.id.index, self.total));
    }

    /// Dropping the oldest marks instead would disable every limit that reaches beyond them.
    fn thin_out(&mut self) {
        let mut kept = VecDeque::<(LogIndex, u64)>::new();
        let mut marks = self.marks.iter().peekable();
        while let Some(mark) = marks.next() {
            let is_needed = match (kept.back(), marks.peek()) {
                (Some(before), Some(after)) => {
                    after.1 - before.1 > (self.total - after.1) / THINNING_DIVISOR
                }
                _ => true,
            };
            if is_needed {
                kept.push_back(*mark);
            }
        }
        self.marks = kept;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EntryId, Payload, Term};

    fn entry(index: u64, bytes: usize) -> Entry {
        let (term, index) = (Term(1), LogIndex(index));
        Entry {
            id: EntryId { term, index },
            payload: Payload::Command(vec![0; bytes].into()),
        }
    }

    #[test]
    fn marks_locate_old_entries_and_are_dropped_on_truncation() {
        let tail = LogSize::default();
        let step = 256 << 10;
        for index in 0..8 {
            tail.appended(&[entry(index, step)]);
        }
        let older = |bytes: usize| tail.older_than(bytes as u64).map(|index| index.0);
        assert_eq!(
            (older(0), older(step), older(8 * step)),
            (Some(7), Some(6), None)
        );
        assert_eq!(older(2 * step + 1), Some(4));
        tail.appended(&[entry(3, 1)]);
        assert_eq!(older(1), Some(2), "entries 3 to 7 were truncated");
    }

    #[test]
    fn a_limit_beyond_the_marks_still_locates_its_entries() {
        let sizes = LogSize::default();
        let mut entry = entry(0, 256 << 10);
        let last = 4 * MARKS_MAX as u64;
        for index in 0..=last {
            entry.id.index = LogIndex(index);
            sizes.appended(std::slice::from_ref(&entry));
        }
        assert!(sizes.state().marks.len() <= MARKS_MAX);
        for entries in [1, 1000, last / 2, last - 1000] {
            let older = sizes.older_than(entries * STEP_BYTES);
            let kept = last - older.expect("the log exceeds this limit").0;
            assert!(
                (entries..=entries + entries / 100).contains(&kept),
                "{kept} for {entries}"
            );
        }
    }
}
