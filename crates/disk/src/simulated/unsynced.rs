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
enum Standing {
    Pending,
    Synced,
    Doomed,
}

/// Changes in the order in which they were made.
///
/// Invariant 1: once the list contains a `Doomed` change, nothing is removed from it, because later
/// synced changes must be replayed on top of that change.
#[derive(Clone)]
pub(super) struct Unsynced<C>(Vec<(C, Standing)>);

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
        self.0.push((change, Standing::Pending));
    }

    /// Adds a change that is durable immediately, regardless of earlier changes.
    pub(super) fn push_synced(&mut self, change: C) {
        self.0.push((change, Standing::Synced));
    }

    /// Records a successful sync, and returns the changes to apply to the durable state.
    pub(super) fn sync(&mut self) -> Vec<C> {
        let doomed = |(_, standing): &(C, Standing)| *standing == Standing::Doomed;
        if !self.0.iter().any(doomed) {
            return self.0.drain(..).map(|(change, _)| change).collect();
        }
        self.restate(Standing::Synced);
        Vec::new()
    }

    pub(super) fn fail_sync(&mut self) {
        self.restate(Standing::Doomed);
    }

    fn restate(&mut self, to: Standing) {
        for (_, standing) in &mut self.0 {
            if *standing == Standing::Pending {
                *standing = to;
            }
        }
    }

    /// Returns the effect of a power loss on each change, in order. Without `luck`, every change
    /// that isn't durable is lost.
    ///
    /// The survival probability is chosen once for the whole list, so that outcomes in which nearly
    /// all changes are lost or kept also occur.
    pub(super) fn fates(&self, luck: Option<&SimulatedEntropy>) -> Vec<(&C, Fate)> {
        let kept_of_16 = luck.map_or(0, |luck| 1 + luck.next() % 15);
        let fate = |standing| match luck {
            _ if standing == Standing::Synced => Fate::Kept,
            Some(luck) if luck.next() % 16 < kept_of_16 => Fate::Kept,
            Some(luck) if luck.next().is_multiple_of(2) => Fate::Torn,
            _ => Fate::Lost,
        };
        self.0
            .iter()
            .map(|(change, standing)| (change, fate(*standing)))
            .collect()
    }

    /// Maps each change through `change`, preserving its state.
    pub(super) fn translate<D>(&self, mut change: impl FnMut(&C) -> D) -> Unsynced<D> {
        let translated = self
            .0
            .iter()
            .map(|(old, standing)| (change(old), *standing));
        Unsynced(translated.collect())
    }
}
