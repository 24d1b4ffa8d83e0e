//! Information that a node reports about itself in response to a probe.

use crate::{ClusterId, DirectoryId, EntryId, NodeId, Peer, Term};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A member's election state, reported to another member that cannot find a leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ElectionState {
    pub term: Term,
    /// The candidate that the member voted for in `term`.
    pub votes_for: Option<NodeId>,
    /// The last entry of the member's log.
    pub last: Option<EntryId>,
    /// The leader that the member is in contact with, which may be the member itself.
    pub follows: Option<NodeId>,
    pub out_of_service: Option<String>,
}

/// The configuration that a node was started with. Founding members must agree on it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BootstrapConfig {
    pub peer: Peer,
    pub mode: String,
    pub settings: Bytes,
    pub expect: Option<u32>,
    /// The data directories that the node has found at its join addresses, including its own.
    pub seen: BTreeSet<DirectoryId>,
}

/// A node's identity and its view of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeInfo {
    pub node: NodeId,
    pub directory: DirectoryId,
    /// Whether the node's log is empty.
    pub empty: bool,
    /// The cluster id, or zero before the genesis entry.
    pub cluster: ClusterId,
    /// The cluster settings, which are empty before the genesis entry.
    pub settings: Bytes,
    pub leader: Option<NodeId>,
    /// The last applied membership, with each member's current address as far as the node knows.
    /// A leader also lists the members that it is adding.
    pub members: BTreeMap<NodeId, Peer>,
    pub members_at: Option<EntryId>,
    /// `None` until the node has been given its bootstrap plan.
    pub config: Option<BootstrapConfig>,
}

impl NodeInfo {
    /// Returns whether the node advertises `address`, or is registered there.
    pub(crate) fn owns_address(&self, address: &str) -> bool {
        let advertised = self.config.iter().map(|config| &config.peer);
        let mut own = advertised.chain(self.members.get(&self.node));
        own.any(|peer| peer.raft == address)
    }

    /// Returns whether the node is part of a cluster.
    pub(crate) fn is_in_cluster(&self) -> bool {
        !self.empty || !self.members.is_empty()
    }
}
