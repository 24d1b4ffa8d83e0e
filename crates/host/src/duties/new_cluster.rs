//! Turns the log of a stopped member into that of a new cluster, whose only member it is.
//!
//! The caller then stores the new cluster ID in the `identity` file. If it is interrupted before
//! that, the next start reads the ID from the log.

use super::lineage::Lineage;
use sqlrep_core::{ClusterId, Done, LogIndex, LogStore, NodeId, Payload, Peer, StorageError};
use sqlrep_env::Entropy;
use sqlrep_raft_log::RaftLog;
use std::sync::mpsc;

/// The error for a node without a stored cluster ID or a genesis entry. If it was installing its
/// first snapshot, a start completes that.
pub const NOT_JOINED: &str = "this node stopped before it had joined a cluster; recover another \
    node. If none is left, start and stop this node, and try again. If that fails too, empty all \
    data directories, and form the cluster again";

/// Returns whether the log has reached the genesis entry, which is a cluster's first command.
///
/// A stored cluster ID doesn't prove that, because a node can apply an entry before it has synced
/// it. Without the entry, a new cluster would have no settings, and no node could join it.
pub fn has_genesis(log: &RaftLog) -> Result<bool, StorageError> {
    let state = log.state();
    if state.purged.is_some() {
        return Ok(true);
    }
    let end = state.last.map_or(0, |last| last.index.0 + 1);
    for index in (0..end).map(LogIndex) {
        let entries = wait_for_log(|done| log.read(index..index.next(), 0, done))?;
        let payload = entries.first().map(|entry| &entry.payload);
        if matches!(payload, Some(Payload::Command(_))) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Appends the entries of a cluster that succeeds `former`, and returns that cluster's ID. Every
/// entry in the log becomes committed. The caller must first check [`has_genesis`].
pub fn append_new_cluster(
    log: &RaftLog,
    node: NodeId,
    peer: Peer,
    former: ClusterId,
    entropy: &dyn Entropy,
) -> Result<ClusterId, StorageError> {
    let cluster = Lineage(former).new_survivor(entropy.next());
    let (vote, entries) = sqlrep_core::force_new_cluster(node, peer, cluster, &log.state());
    wait_for_log(|done| log.save_vote(vote, done))?;
    wait_for_log(|done| log.append(entries, done))?;
    Ok(cluster)
}

/// Runs an asynchronous log operation and blocks until it completes.
pub fn wait_for_log<T: Send + 'static>(operation: impl FnOnce(Done<T>)) -> Result<T, StorageError> {
    let (sender, receiver) = mpsc::channel();
    operation(Box::new(move |done| {
        // The receiver waits below.
        sender.send(done).ok();
    }));
    receiver.recv().expect("the log completes every operation")
}

/// Closes `log`, and blocks until it has finished with its files.
pub fn close_log(log: &RaftLog) {
    let (sender, closed) = mpsc::channel();
    log.close(Box::new(move || {
        // The receiver waits below.
        sender.send(()).ok();
    }));
    closed.recv().ok();
}
