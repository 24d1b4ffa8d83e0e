//! Address overrides for members that were found somewhere other than their replicated address.
//!
//! Invariant: an override replaces only the replicated address that it was recorded for, never a
//! newer one.

use crate::{NodeId, Peer};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

struct Found {
    instead_of: String,
    at: String,
}

/// This node's address overrides, which `cluster::address_book` maintains.
#[derive(Default)]
pub(crate) struct Addresses(Mutex<BTreeMap<NodeId, Found>>);

impl Addresses {
    fn found(&self) -> MutexGuard<'_, BTreeMap<NodeId, Found>> {
        // Ignore poisoning: no code under this lock can panic in the middle of an update.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the current address of `node`, whose record in the membership is `known`.
    pub(crate) fn of(&self, node: NodeId, known: &Peer) -> Peer {
        let mut peer = known.clone();
        let found = self.found();
        let found = found.get(&node);
        if let Some(found) = found.filter(|found| found.instead_of == known.raft) {
            peer.raft.clone_from(&found.at);
        }
        peer
    }

    /// Records that the member `node`, registered at `instead_of`, was found at `at`.
    pub(crate) fn record(&self, node: NodeId, instead_of: &str, at: &str) {
        let found = Found {
            instead_of: instead_of.to_owned(),
            at: at.to_owned(),
        };
        self.found().insert(node, found);
    }

    /// Removes the override for `node`.
    pub(crate) fn forget(&self, node: NodeId) {
        self.found().remove(&node);
    }

    /// Removes the overrides of members whose replicated address has changed.
    pub(crate) fn retain(&self, members: &BTreeMap<NodeId, Peer>) {
        self.found().retain(|node, found| {
            let known = members.get(node);
            known.is_some_and(|known| known.raft == found.instead_of)
        });
    }

    /// Returns the override for `node`.
    pub(crate) fn at(&self, node: NodeId) -> Option<String> {
        self.found().get(&node).map(|found| found.at.clone())
    }

    /// Returns all override addresses.
    pub(crate) fn all(&self) -> Vec<String> {
        self.found()
            .values()
            .map(|found| found.at.clone())
            .collect()
    }
}
