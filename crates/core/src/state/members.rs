//! Membership types, for the log and for the public API.

use crate::{ClusterId, NodeId, Peer};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The membership as stored in the log, the replicated metadata and snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Members {
    /// The voters. There are two sets while a change uses Raft's joint consensus.
    pub voters: Vec<BTreeSet<NodeId>>,
    /// All members. A member that is not a voter is a learner.
    pub peers: BTreeMap<NodeId, Peer>,
}

impl Members {
    pub(crate) fn votes(&self, node: NodeId) -> bool {
        self.voters.iter().any(|set| set.contains(&node))
    }

    /// Returns whether the voters that satisfy `counts` can commit an entry.
    pub(crate) fn is_quorum(&self, counts: impl Fn(&NodeId) -> bool) -> bool {
        let mut sets = self.voters.iter();
        sets.all(|set| set.iter().filter(|node| counts(node)).count() * 2 > set.len())
    }
}

/// A member's addresses and role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterMember {
    /// The member's addresses.
    pub peer: Peer,
    /// Whether the member is a voter.
    pub voter: bool,
}

/// This node's view of the cluster. A membership change is visible before it is committed, because
/// the members must be able to reach each other from that point on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cluster {
    /// The cluster id, or zero until this node has applied the genesis entry.
    pub id: ClusterId,
    /// The cluster settings.
    pub settings: Bytes,
    /// The members by node id.
    pub members: BTreeMap<NodeId, ClusterMember>,
}
