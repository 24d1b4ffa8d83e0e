//! Address overrides for members that were found somewhere other than their replicated address.
//!
//! Invariant: an override replaces only the replicated address that it was recorded for, never a
//! newer one.

use crate::{NodeId, Peer};
use sqlrep_env::Lock;
use std::collections::BTreeMap;

struct Found {
    instead_of: String,
    at: String,
}

/// This node's address overrides, which `cluster::address_book` maintains.
#[derive(Default)]
pub(crate) struct Addresses(Lock<BTreeMap<NodeId, Found>>);

impl Addresses {
    /// Returns the current address of `node`, whose record in the membership is `known`.
    pub(crate) fn of(&self, node: NodeId, known: &Peer) -> Peer {
        let mut peer = known.clone();
        let found = self.0.lock();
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
        self.0.lock().insert(node, found);
    }

    /// Removes the override for `node`.
    pub(crate) fn forget(&self, node: NodeId) {
        self.0.lock().remove(&node);
    }

    /// Removes the overrides of members whose replicated address has changed.
    pub(crate) fn retain(&self, members: &BTreeMap<NodeId, Peer>) {
        self.0.lock().retain(|node, found| {
            let known = members.get(node);
            known.is_some_and(|known| known.raft == found.instead_of)
        });
    }

    /// Returns the override for `node`.
    pub(crate) fn at(&self, node: NodeId) -> Option<String> {
        self.0.lock().get(&node).map(|found| found.at.clone())
    }

    /// Returns all override addresses.
    pub(crate) fn all(&self) -> Vec<String> {
        self.0
            .lock()
            .values()
            .map(|found| found.at.clone())
            .collect()
    }
}
