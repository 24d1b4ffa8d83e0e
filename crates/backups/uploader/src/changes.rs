//! Records which pages changed at which log index. Recent changes are recorded exactly, and older
//! changes with decreasing resolution.
//!
//! Invariant: the result of a lookup contains every page that changed in the requested range, and
//! covers at most 50% more changes than requested. Memory use is a small number of page bitmaps,
//! however many changes there were.

use roaring::RoaringBitmap;
use std::collections::VecDeque;

/// When this many spans have the same rank, the two oldest are merged.
const MERGE_THRESHOLD: usize = 4;

#[derive(Clone)]
struct Span {
    /// The log index of the span's last change.
    to: u64,
    pages: RoaringBitmap,
    /// Number of times the span has been merged.
    rank: u32,
}

/// The pages that changed after a log index.
#[derive(Clone)]
pub(super) struct Changes {
    from: u64,
    /// The spans from oldest to newest, and therefore in non-increasing order of rank.
    spans: VecDeque<Span>,
}

impl Changes {
    /// Creates an empty history that starts after index `from`.
    pub(super) fn after(from: u64) -> Self {
        Self {
            from,
            spans: VecDeque::new(),
        }
    }

    /// Records the pages that changed between the previous index and `to`.
    pub(super) fn add(&mut self, to: u64, pages: RoaringBitmap) {
        if pages.is_empty() {
            return;
        }
        let mut rank = 0;
        self.spans.push_back(Span { to, pages, rank });
        loop {
            let oldest = self.spans.partition_point(|span| span.rank > rank);
            let newer = self.spans.partition_point(|span| span.rank >= rank);
            if newer - oldest < MERGE_THRESHOLD {
                return;
            }
            if let Some(old) = self.spans.remove(oldest) {
                let next = &mut self.spans[oldest];
                next.pages |= old.pages;
                next.rank += 1;
            }
            rank += 1;
        }
    }

    /// Returns the pages that changed after `index`, possibly with some that changed earlier.
    /// Returns `None` if `index` predates the history.
    pub(super) fn since(&self, index: u64) -> Option<RoaringBitmap> {
        let newer = self.spans.iter().filter(|span| span.to > index);
        (index >= self.from)
            .then(|| newer.fold(RoaringBitmap::new(), |all, span| all | &span.pages))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// Each change touches a different page, so the result shows exactly which changes it
        /// covers.
        #[test]
        fn result_covers_all_requested_changes_and_few_others(
            count in 1..3000u32,
            ago in 0..3000u32,
        ) {
            let ago = ago.min(count);
            let mut changes = Changes::after(7);
            for change in 1..=count {
                changes.add(7 + u64::from(change), RoaringBitmap::from([change]));
            }
            let changed = changes.since(7 + u64::from(count - ago)).unwrap();
            prop_assert!(changed.contains_range(count - ago + 1..count + 1));
            prop_assert!(changed.len() <= u64::from(ago + ago / 2), "{} for {ago}", changed.len());
            prop_assert!(changes.spans.len() <= MERGE_THRESHOLD * 12);
        }
    }

    #[test]
    fn changes_before_the_history_are_unknown() {
        let changes = Changes::after(7);
        assert_eq!(changes.since(6), None);
        assert_eq!(changes.since(7), Some(RoaringBitmap::new()));
    }
}
