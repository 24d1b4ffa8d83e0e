//! Tracks whether clients may reuse their pins for linearizable reads (safety rule 48: read
//! leases).
//!
//! Raft's thread consults this record for every entry. It is kept apart from the boards' state,
//! whose lock is held while their files are written.

use sqlrep_core::EntryId;
use sqlrep_pages_wire::board;
use tokio::time::Instant;

#[derive(Default)]
pub(super) struct Reuse {
    /// The newest entry that any node may have exposed.
    pub(super) frontier: Option<EntryId>,
    /// The oldest position that a board may offer to linearizable reads.
    pub(super) offered: Option<EntryId>,
    /// The time until which a client may reuse a pin for linearizable reads.
    pub(super) until: Option<Instant>,
}

impl Reuse {
    /// Records that `position` is about to be offered. Returns false if it is outdated.
    pub(super) fn offer(&mut self, position: Option<EntryId>) -> bool {
        if position < self.frontier {
            return false;
        }
        self.offered = self.offered.into_iter().chain(position).min();
        self.until = Some(Instant::now() + board::LEASE);
        true
    }

    /// Raises the frontier, and returns whether a board may offer a state that lacks `entry`.
    pub(super) fn raise_frontier(&mut self, entry: EntryId) -> bool {
        self.frontier = Some(entry);
        self.offered.is_some_and(|offered| offered < entry)
    }
}
