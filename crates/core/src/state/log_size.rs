//! An approximate map from log indexes to sizes, used for the retention limits in bytes.
//!
//! Entries that were in the log before startup are not counted, so after a restart the log may
//! temporarily keep more than the limit, but never less.
//!
//! Invariant 1: marks are sorted by both index and size.

use crate::{Entry, LogIndex};
use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Minimum number of bytes between two marks.
const STEP_BYTES: u64 = 256 << 10;

/// Maximum number of marks, which covers about 16 GiB of log. Older marks are dropped.
const MARKS_MAX: usize = 64 << 10;

#[derive(Default)]
struct State {
    /// Number of bytes appended since startup.
    total: u64,
    /// Pairs of an index and the number of bytes appended up to and including that entry.
    marks: VecDeque<(LogIndex, u64)>,
}

/// Tracks the size of the recently appended part of the log.
#[derive(Default)]
pub(crate) struct LogSize(Mutex<State>);

impl LogSize {
    fn state(&self) -> MutexGuard<'_, State> {
        // Ignore poisoning: no code under this lock can panic in the middle of an update.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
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
            self.marks.pop_front();
        }
        self.marks.push_back((entry.id.index, self.total));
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
}
