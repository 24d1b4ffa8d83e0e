//! Memory reservations for result rows. All concurrent reads on a node share one budget.
//!
//! The first chunk of each read is not charged to the budget. The number of readers bounds that
//! memory.

use sqlrep_env::{MemoryBudget, Reservation};
use std::sync::Arc;

/// Minimum size of a reservation step, and the amount that each read may use without a reservation.
const CHUNK_BYTES: u64 = 64 << 10;

/// Memory reserved for a read's rows. It is released on drop.
#[derive(Debug)]
pub(crate) struct ResultReservation {
    share: Reservation,
    left: u64,
}

impl ResultReservation {
    pub(crate) fn new(budget: &Arc<MemoryBudget>) -> Self {
        Self {
            share: budget.reservation(),
            left: CHUNK_BYTES,
        }
    }

    /// Accounts for `bytes` more bytes. Returns false if the shared budget is exhausted.
    pub(crate) fn take(&mut self, bytes: u64) -> bool {
        if bytes > self.left {
            let more = (bytes - self.left).max(CHUNK_BYTES);
            if !usize::try_from(more).is_ok_and(|more| self.share.grow(more)) {
                return false;
            }
            self.left += more;
        }
        self.left -= bytes;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_share_the_budget_and_release_it_on_drop() {
        let budget = MemoryBudget::new(usize::try_from(10 * CHUNK_BYTES).unwrap());
        let reserve = || ResultReservation::new(&budget);
        let (mut one, mut other) = (reserve(), reserve());
        assert!(one.take(CHUNK_BYTES) && one.take(8 * CHUNK_BYTES));
        assert!(
            !other.take(4 * CHUNK_BYTES),
            "the other read holds the memory"
        );
        assert!(other.take(2 * CHUNK_BYTES) && other.take(CHUNK_BYTES));
        assert!(
            reserve().take(CHUNK_BYTES),
            "the first chunk needs no reservation"
        );
        assert!(!reserve().take(CHUNK_BYTES + 1));
        drop((one, other));
        assert!(reserve().take(11 * CHUNK_BYTES));
        assert!(!reserve().take(u64::MAX));
    }
}
