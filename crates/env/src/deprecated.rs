//! Former names of public items.

use crate::{MemoryBudget, Reservation};
use std::sync::Arc;

/// The former name of [`MemoryBudget`].
#[deprecated(note = "renamed to `MemoryBudget`")]
pub type Room = MemoryBudget;

/// The former name of [`Reservation`].
#[deprecated(note = "renamed to `Reservation`")]
pub type Share = Reservation;

impl MemoryBudget {
    /// The former name of [`reservation`](Self::reservation).
    #[deprecated(note = "renamed to `reservation`")]
    #[must_use]
    pub fn share(self: &Arc<Self>) -> Reservation {
        self.reservation()
    }

    /// The former name of [`reservation_within`](Self::reservation_within).
    #[deprecated(note = "renamed to `reservation_within`")]
    #[must_use]
    pub fn share_within(self: &Arc<Self>, other: &Arc<Self>) -> Reservation {
        self.reservation_within(other)
    }
}

impl Reservation {
    /// The former name of [`release`](Self::release).
    #[deprecated(note = "renamed to `release`")]
    pub fn give_back(&mut self) {
        self.release();
    }
}
