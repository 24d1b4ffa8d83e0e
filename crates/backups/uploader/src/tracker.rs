//! Tracks which pages change on this node, so that any node that becomes the leader can continue
//! its predecessor's backup incrementally.

use super::changes::Changes;
use super::history::{Ancestry, History, State};
use roaring::RoaringBitmap;
use sqlrep_backup::Stamp;
use sqlrep_env::Lock;
use sqlrep_store::{PageNumber, Pin, PinKind, Store};
use std::collections::VecDeque;
use std::sync::Arc;

/// Maximum number of milestones.
const MILESTONES_MAX: usize = 64;

/// Number of recent entries whose checksums the store keeps.
const STORE_CHECKSUMS: u64 = 4096;

struct Recent {
    changes: Changes,
    state: Arc<Pin>,
    /// The log index and checksum of states that the destination is likely to contain, oldest
    /// first. The store keeps only recent checksums, which would not be enough after a long outage
    /// of the destination.
    milestones: VecDeque<(u64, u64)>,
}

impl Recent {
    fn remember(&mut self, index: u64, checksum: u64) {
        self.milestones
            .retain(|milestone| *milestone != (index, checksum));
        if self.milestones.len() == MILESTONES_MAX {
            self.milestones.pop_front();
        }
        self.milestones.push_back((index, checksum));
    }
}

/// Tracks changed pages. It is shared by the tracking task and the upload task.
pub struct Tracker {
    store: Arc<Store>,
    history: Lock<Recent>,
}

/// Returns the last log index applied to `state`.
fn index(state: &Pin) -> u64 {
    state.end().position.map_or(0, |position| position.index)
}

impl Tracker {
    /// Starts tracking changes from the current state.
    pub fn new(store: Arc<Store>) -> Self {
        let state = Arc::new(store.pin(PinKind::Backup));
        let changes = Changes::after(index(&state));
        let milestones = VecDeque::from([(index(&state), state.end().checksum.0)]);
        let history = Lock::new(Recent {
            changes,
            state,
            milestones,
        });
        Self { store, history }
    }

    /// Remembers the checksum at a log index that the leader has uploaded.
    pub(super) fn remember_index(&self, index: u64) {
        if let Some(checksum) = self.store.checksum_at(index) {
            self.history.lock().remember(index, checksum.0);
        }
    }

    /// Returns the log index and checksum of the newest known state up to the entry `index`.
    pub(super) fn state_up_to(&self, index: u64) -> Option<(u64, u64)> {
        let index = index.min(self.newest().index);
        let exact = self.store.checksum_at(index).map(|sum| (index, sum.0));
        exact.or_else(|| {
            let history = self.history.lock();
            let milestones = history.milestones.iter().copied();
            milestones.filter(|state| state.0 <= index).max()
        })
    }

    /// Returns whether the database has this checksum now, or had it at a milestone such as a load.
    pub(super) fn had_checksum(&self, checksum: u64) -> bool {
        let state = self.newest();
        let is_equal = |(_, known): &(u64, u64)| *known == checksum;
        state.checksum() == checksum || self.history.lock().milestones.iter().any(is_equal)
    }
}

impl History for Tracker {
    fn ancestry(&self, stamp: Stamp) -> Ancestry {
        let state = self.newest();
        if stamp.index > state.index {
            return Ancestry::Diverged;
        }
        let at_stamp = self.store.checksum_at(stamp.index);
        let at_stamp = at_stamp.map(|checksum| (stamp.index, checksum.0));
        let current = (state.index, state.checksum());
        let history = self.history.lock();
        let known = history.milestones.iter().copied().chain(at_stamp);
        let (mut equal, mut differs) = (None, false);
        for (index, checksum) in known.chain([current]) {
            if index >= stamp.index && checksum == stamp.checksum {
                equal = equal.max(Some(index));
            }
            differs |= index == stamp.index && checksum != stamp.checksum;
        }
        match equal {
            _ if differs => Ancestry::Diverged,
            Some(index) => Ancestry::Equal(index),
            None => Ancestry::Unknown,
        }
    }

    fn remember(&self, state: &State) {
        self.history.lock().remember(state.index, state.checksum());
    }

    fn since(&self, from: Option<u64>) -> (State, Option<RoaringBitmap>) {
        let mut history = self.history.lock();
        let newest = Arc::new(self.store.pin(PinKind::Backup));
        match newest.changed_since(&history.state) {
            Some(pages) => {
                let pages = pages.into_iter().map(PageNumber::get).collect();
                history.changes.add(index(&newest), pages);
            }
            // The database was replaced, or the previous pin was revoked to free memory.
            None => {
                let now = index(&newest);
                history.changes = Changes::after(now);
                // After a load, the oldest checksum in the store is that of the loaded database.
                let oldest = (now.saturating_sub(STORE_CHECKSUMS)..=now)
                    .find_map(|index| Some((index, self.store.checksum_at(index)?)));
                if let Some((index, checksum)) = oldest {
                    history.remember(index, checksum.0);
                }
            }
        }
        history.state = newest.clone();
        let changed = from.and_then(|from| history.changes.since(from));
        let within = |mut pages: RoaringBitmap| {
            pages.remove_range(newest.end().pages.0.saturating_add(1)..);
            pages
        };
        (State::of(newest.clone()), changed.map(within))
    }
}
