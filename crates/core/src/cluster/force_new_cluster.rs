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
use crate::raft::wait;
use crate::state::{Content, Envelope, Members, Metadata, Origin};
use crate::{
    ClusterId, ClusterMember, Entry, EntryId, LogIndex, LogStore, NodeId, Payload, Peer, Term,
    Vote, codec,
};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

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

/// Repeats the entries of a recovery after `durable`, if that state would hide them.
///
/// A node purges its log only after it has installed a snapshot. After a crash in between, a
/// recovery appends its entries to a log that ends before the state, which it can't always read.
pub(crate) async fn repeat_hidden_recovery(
    log: &dyn LogStore,
    durable: Option<EntryId>,
) -> io::Result<()> {
    let (Some(durable), Some(last)) = (durable, log.state().last) else {
        return Ok(());
    };
    let first = LogIndex(last.index.0.saturating_sub(1));
    if durable.term >= last.term || durable.index < first {
        return Ok(());
    }
    let read = async |index: LogIndex| wait(|done| log.read(index..index.next(), 0, done)).await;
    let renaming = read(last.index).await?;
    if !renaming.iter().any(|entry| is_renaming(&entry.payload)) {
        return Ok(());
    }
    let mut entries = read(first).await?;
    entries.extend(renaming);
    log.set_floor(Some(durable.index));
    wait(|done| log.purge(durable, done)).await?;
    let next = durable.index.max(last.index).next();
    for (index, entry) in (next.0..).zip(&mut entries) {
        entry.id.index = LogIndex(index);
    }
    wait(|done| log.append(entries, done)).await
}

fn is_renaming(payload: &Payload) -> bool {
    let Payload::Command(command) = payload else {
        return false;
    };
    Envelope::open(command).is_ok_and(|(it, _)| matches!(it.content, Content::Renamed { .. }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryLog;

    fn id(term: u64, index: u64) -> EntryId {
        EntryId {
            term: Term(term),
            index: LogIndex(index),
        }
    }

    /// The log has the entries 0 to 3 of term 1, and then those of a recovery.
    #[tokio::test]
    async fn the_entries_of_a_recovery_follow_any_state() {
        for (durable, expected) in [(2, 5), (3, 5), (4, 7), (5, 7), (6, 8), (60, 62)] {
            let log = MemoryLog::default();
            let blank = |index| Entry {
                id: id(1, index),
                payload: Payload::Blank,
            };
            let old = Vec::from_iter((0..4).map(blank));
            wait(|done| log.append(old, done)).await.unwrap();
            let node = NodeId::new(1).unwrap();
            let (_, added) = force_new_cluster(node, Peer::default(), ClusterId(2), &log.state());
            wait(|done| log.append(added.clone(), done)).await.unwrap();
            for _start in 0..2 {
                let repeated = repeat_hidden_recovery(&log, Some(id(1, durable)));
                repeated.await.unwrap();
                assert_eq!(log.state().last, Some(id(2, expected)), "{durable}");
                let range = LogIndex(expected - 1)..LogIndex(expected + 1);
                let read = wait(|done| log.read(range, usize::MAX, done))
                    .await
                    .unwrap();
                assert_eq!(read[0].payload, added[0].payload);
                assert_eq!(read[1].payload, added[1].payload);
            }
        }
    }
}
