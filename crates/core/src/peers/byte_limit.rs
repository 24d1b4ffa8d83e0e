//! A limit on the total size of calls in flight. Limiting their number is not enough, because a
//! single call can be large.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// One call's share of the byte limit, released on drop.
pub(crate) struct ByteReservation {
    all: Arc<AtomicUsize>,
    own: usize,
}

impl ByteReservation {
    /// Reserves `own` bytes, or returns `None` if that would exceed `bytes_max`. The reservation
    /// always succeeds if no other bytes are reserved.
    pub(crate) fn new(all: &Arc<AtomicUsize>, own: usize, bytes_max: usize) -> Option<Self> {
        let before = all.fetch_add(own, Ordering::AcqRel);
        let held = Self {
            all: all.clone(),
            own,
        };
        let fits = before.saturating_add(own) <= bytes_max;
        (before == 0 || fits).then_some(held)
    }
}

impl Drop for ByteReservation {
    fn drop(&mut self) {
        self.all.fetch_sub(self.own, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_enforced_except_for_a_single_large_call() {
        let all = Arc::new(AtomicUsize::new(0));
        let large = ByteReservation::new(&all, 200, 100);
        assert!(large.is_some() && ByteReservation::new(&all, 1, 100).is_none());
        drop(large);
        let first = ByteReservation::new(&all, 60, 100);
        let second = ByteReservation::new(&all, 40, 100);
        assert!(first.is_some() && second.is_some());
        assert!(ByteReservation::new(&all, 1, 100).is_none());
        drop((first, second));
        assert_eq!(all.load(Ordering::Acquire), 0);
    }
}
