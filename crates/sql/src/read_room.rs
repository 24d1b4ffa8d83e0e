//! One read's reservation in the memory budget that all concurrent reads of a node share for their
//! result rows.
//!
//! The first chunk of each read is not charged to the budget. The number of readers bounds that
//! memory.

use sqlrep_env::{Room, Share};
use std::sync::Arc;

/// Minimum size of a reservation step, and the amount that each read may use without a reservation.
const PIECE_BYTES: u64 = 64 << 10;

/// Memory reserved for a read's rows. It is released on drop.
#[derive(Debug)]
pub(crate) struct Drawn {
    share: Share,
    left: u64,
}

impl Drawn {
    pub(crate) fn of(room: &Arc<Room>) -> Self {
        Self {
            share: room.share(),
            left: PIECE_BYTES,
        }
    }

    /// Accounts for `bytes` more bytes. Returns false if the shared budget is exhausted.
    pub(crate) fn take(&mut self, bytes: u64) -> bool {
        if bytes > self.left {
            let more = (bytes - self.left).max(PIECE_BYTES);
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
        let room = Room::new(usize::try_from(10 * PIECE_BYTES).unwrap());
        let draw = || Drawn::of(&room);
        let (mut one, mut other) = (draw(), draw());
        assert!(one.take(PIECE_BYTES) && one.take(8 * PIECE_BYTES));
        assert!(
            !other.take(4 * PIECE_BYTES),
            "the other read holds the memory"
        );
        assert!(other.take(2 * PIECE_BYTES) && other.take(PIECE_BYTES));
        assert!(
            draw().take(PIECE_BYTES),
            "the first chunk needs no reservation"
        );
        assert!(!draw().take(PIECE_BYTES + 1));
        drop((one, other));
        assert!(draw().take(11 * PIECE_BYTES));
        assert!(!draw().take(u64::MAX));
    }
}
