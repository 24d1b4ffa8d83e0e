//! The list of changes since the last sync, used for both file contents and directory entries.
//!
//! A change is in one of three states, which a power loss treats differently:
//!
//! ```text
//!   pending ── sync ──► durable           (the list is emptied)
//!      └────── failed sync ──► doomed     (fsync rule 5: marked clean, but never written)
//!   pending after a doomed change ── sync ──► synced    (durable; replayed after the doomed one)
//! ```

use sqlrep_env::{Entropy, SimulatedEntropy};

#[derive(Clone, Copy, PartialEq, Eq)]
enum SyncState {
    Pending,
    Synced,
    Doomed,
}

/// Changes in the order in which they were made.
///
/// Invariant 1: once the list contains a `Doomed` change, nothing is removed from it, because later
/// synced changes must be replayed on top of that change.
#[derive(Clone)]
pub(super) struct Unsynced<C>(Vec<(C, SyncState)>);

/// The effect of a power loss on a change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Kept,
    Torn,
    Lost,
}

impl<C> Default for Unsynced<C> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<C> Unsynced<C> {
    pub(super) fn push(&mut self, change: C) {
        self.0.push((change, SyncState::Pending));
    }

    /// Adds a change that is durable immediately, regardless of earlier changes.
    pub(super) fn push_synced(&mut self, change: C) {
        self.0.push((change, SyncState::Synced));
    }

    /// Records a successful sync, and returns the changes to apply to the durable state.
    pub(super) fn sync(&mut self) -> Vec<C> {
        let doomed = |(_, state): &(C, SyncState)| *state == SyncState::Doomed;
        if !self.0.iter().any(doomed) {
            return self.0.drain(..).map(|(change, _)| change).collect();
        }
        self.transition(SyncState::Synced);
        Vec::new()
    }

    pub(super) fn fail_sync(&mut self) {
        self.transition(SyncState::Doomed);
    }

    fn transition(&mut self, to: SyncState) {
        for (_, state) in &mut self.0 {
            if *state == SyncState::Pending {
                *state = to;
            }
        }
    }

    /// Returns the effect of a power loss on each change, in order. Without `random`, every change
    /// that isn't durable is lost.
    ///
    /// The survival probability is chosen once for the whole list, so that outcomes in which nearly
    /// all changes are lost or kept also occur.
    pub(super) fn fates(&self, random: Option<&SimulatedEntropy>) -> Vec<(&C, Fate)> {
        let kept_of_16 = random.map_or(0, |random| 1 + random.next() % 15);
        let fate = |state| match random {
            _ if state == SyncState::Synced => Fate::Kept,
            Some(random) if random.next() % 16 < kept_of_16 => Fate::Kept,
            Some(random) if random.next().is_multiple_of(2) => Fate::Torn,
            _ => Fate::Lost,
        };
        self.0
            .iter()
            .map(|(change, state)| (change, fate(*state)))
            .collect()
    }

    /// Maps each change through `change`, preserving its state.
    pub(super) fn translate<D>(&self, mut change: impl FnMut(&C) -> D) -> Unsynced<D> {
        let translated = self.0.iter().map(|(old, state)| (change(old), *state));
        Unsynced(translated.collect())
    }
}
