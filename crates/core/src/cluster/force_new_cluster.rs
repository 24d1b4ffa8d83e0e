//! Recovery from quorum loss: the log records that turn a surviving node into a new single-node
//! cluster. They are written while the node is stopped.
//!
//! ```text
//!   … ─ last entry ─► membership: only this node ─► new cluster id     (both in a new term)
//! ```
//!
//! On the next start the node elects itself and commits its entire log. Entries that other members
//! have after this node's last entry are never accepted. The former members still use the old
//! cluster id, so the handshake rejects them until they rejoin with empty data directories.

use crate::log_store::LogState;
use crate::state::{Content, Envelope, Members, Metadata, Origin};
use crate::{
    ClusterId, ClusterMember, Entry, EntryId, LogIndex, NodeId, Payload, Peer, Term, Vote, codec,
};
use std::collections::{BTreeMap, BTreeSet};

/// Returns the members if `payload` is a membership entry.
#[must_use]
pub fn members_in_payload(payload: &Payload) -> Option<BTreeMap<NodeId, ClusterMember>> {
    let Payload::Membership(members) = payload else {
        return None;
    };
    Some(with_roles(&codec::decode(members).ok()?))
}

/// Returns the members in the encoded metadata of an applied state.
#[must_use]
pub fn members_in_metadata(side: &[u8]) -> Option<BTreeMap<NodeId, ClusterMember>> {
    Some(with_roles(&Metadata::open(side).ok()?.members))
}

fn with_roles(members: &Members) -> BTreeMap<NodeId, ClusterMember> {
    let member = |(node, peer): (&NodeId, &Peer)| {
        let (peer, voter) = (peer.clone(), members.votes(*node));
        (*node, ClusterMember { peer, voter })
    };
    members.peers.iter().map(member).collect()
}

/// Returns the addresses of `node` if `payload` is a membership entry that includes it.
#[must_use]
pub fn peer_in_payload(payload: &Payload, node: NodeId) -> Option<Peer> {
    Some(members_in_payload(payload)?.remove(&node)?.peer)
}

/// Returns the addresses of `node` from the encoded metadata of an applied state.
#[must_use]
pub fn peer_in_metadata(side: &[u8], node: NodeId) -> Option<Peer> {
    Some(members_in_metadata(side)?.remove(&node)?.peer)
}

/// Returns the vote and the entries that make `node`, at `peer`, the only member of a new cluster
/// with id `cluster`. The vote must be saved first.
#[must_use]
pub fn force_new_cluster(
    node: NodeId,
    peer: Peer,
    cluster: ClusterId,
    log: &LogState,
) -> (Vote, Vec<Entry>) {
    let voted = log.vote.map_or(Term(0), |vote| vote.term);
    let written = log.last.map_or(Term(0), |last| last.term);
    let term = Term(voted.max(written).0 + 1);
    let first = log.last.map_or(0, |last| last.index.0 + 1);
    let id = |index| EntryId {
        term,
        index: LogIndex(index),
    };
    let members = Members {
        voters: vec![BTreeSet::from([node])],
        peers: [(node, peer)].into(),
    };
    let named = Envelope {
        origin: Origin { node, boot: 0 },
        sequence: 0,
        content: Content::Renamed { cluster },
    };
    let vote = Vote {
        term,
        node: Some(node),
        committed: false,
    };
    let payloads = [
        Payload::Membership(codec::encode(&members)),
        Payload::Command(named.seal(&[])),
    ];
    let entries = (first..).zip(payloads).map(|(index, payload)| Entry {
        id: id(index),
        payload,
    });
    (vote, entries.collect())
}
