//! Membership changes, which the leader executes one at a time.
//!
//! ```text
//!   join:    learner ─► caught up (a round shorter than an election timeout) ─► voter
//!   remove:  leader? ─ yes ─► transfer ─► the new leader removes it
//!                └──── no ──► a membership without it is committed
//!   rejoin after data loss:  the old member is removed, then the node joins as a new member
//! ```
//!
//! Invariant 1: only one change runs at a time, from its first entry to its last, even if its
//! caller has stopped waiting. A learner that is catching up does not block other changes.
//!
//! Invariant 2: a node id is bound to its data directory. A different directory with a known id
//! means that the disk that voted was lost or copied, so it is rejected. A directory can move to a
//! new address only if no process is running on it at the old address. A new directory can replace
//! a member of the same name only if that member is no longer running.
//!
//! Invariant 3: the last voter cannot be removed, and no voter is removed unless a majority of the
//! remaining voters is responding.

use super::address_book::ADDRESS_BYTES_MAX;
use crate::cluster::Membership;
use crate::cluster::bootstrap::directory_mismatch_message;
use crate::cluster::change::POLL_INTERVAL;
use crate::peers::{ChangeError, NodeInfo};
use crate::raft::{Change, ChangeOutcome};
use crate::state::Members;
use crate::{NodeId, Peer, StateMachine};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;

/// Maximum number of members in a cluster.
const MEMBERS_MAX: usize = 256;

/// The lock that is held while a change runs.
pub(super) type ChangeLock = Arc<OwnedSemaphorePermit>;

/// The relationship between a joining node and the current membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Admission {
    New,
    Moved,
    /// The node has moved to the registered address of this other member.
    Replaces(NodeId),
    /// The node has lost its data. The field is its previous member id.
    Rejoins(NodeId),
    Known,
}

/// Classifies a join request, and rejects it if it violates invariant 2.
fn admit(members: &Members, node: NodeId, peer: &Peer) -> Result<Admission, ChangeError> {
    let long = peer.raft.len().max(peer.http.len());
    if long > ADDRESS_BYTES_MAX {
        return Err(ChangeError::rejected(format!(
            "address of {long} bytes is too long: the limit is {ADDRESS_BYTES_MAX}"
        )));
    }
    if let Some(known) = members.peers.get(&node)
        && known.directory != peer.directory
    {
        return Err(ChangeError::rejected(directory_mismatch_message(
            node, known, peer,
        )));
    }
    for (other, known) in members.peers.iter().filter(|(other, _)| **other != node) {
        if known.directory == peer.directory {
            return Err(ChangeError::rejected(format!(
                "data directory {} belongs to node {other} at {known} and cannot also be used by \
                 node {node}: start it with node id {other}, or with an empty data directory",
                peer.directory
            )));
        }
    }
    let others = || members.peers.iter().filter(|(other, _)| **other != node);
    let holder = others().find(|(_, known)| known.raft == peer.raft);
    let holder = holder.map(|(other, _)| *other);
    let same_name = others().find(|(other, _)| other.name() == node.name());
    let same_name = same_name.map(|(other, _)| *other);
    match members.peers.get(&node) {
        Some(known) if known == peer => Ok(Admission::Known),
        Some(known) => Ok(match holder.filter(|_| known.raft != peer.raft) {
            Some(other) => Admission::Replaces(other),
            None => Admission::Moved,
        }),
        None if holder.is_some() && holder != same_name => Err(address_in_use(holder, node, peer)),
        None if same_name.is_none() && members.peers.len() >= MEMBERS_MAX => {
            Err(ChangeError::rejected(format!(
                "the cluster already has the maximum of {MEMBERS_MAX} members"
            )))
        }
        None => Ok(same_name.map_or(Admission::New, Admission::Rejoins)),
    }
}

/// Returns the error for a node that claims another member's address.
fn address_in_use(holder: Option<NodeId>, node: NodeId, peer: &Peer) -> ChangeError {
    let other = holder.map_or_else(String::new, |other| other.to_string());
    ChangeError::rejected(format!(
        "address {peer} belongs to node {other}: give node {node} another address, or remove \
         node {other} first"
    ))
}

impl<M: StateMachine> Membership<M> {
    /// Waits until no other change is running, and returns the lock.
    pub(crate) async fn lock_changes(&self) -> ChangeLock {
        let lock = self.changes.clone().acquire_owned().await;
        Arc::new(lock.expect("the semaphore is never closed"))
    }

    pub(crate) async fn join_here(
        &self,
        node: NodeId,
        peer: Peer,
        voter: bool,
        pass: Bytes,
    ) -> Result<(), ChangeError> {
        let lock = self.lock_changes().await;
        self.finish_joint_consensus(&lock).await?;
        let members = self.raft.members();
        let admission = admit(&members, node, &peer)?;
        // `Some(true)` if the credentials must allow joining as a voter.
        let checked_as = match admission {
            Admission::New => Some(voter),
            // Replacing a voter removes its vote, so it requires a voter's credentials.
            Admission::Rejoins(before) => Some(voter || members.votes(before)),
            _ => (voter && !members.votes(node)).then_some(true),
        };
        if let Some(as_voter) = checked_as {
            let admitted = self.service.admits(pass, as_voter).await;
            admitted.map_err(ChangeError::rejected)?;
        }
        match admission {
            Admission::Replaces(other) => self.check_address_vacated(other, node, &peer).await?,
            Admission::Rejoins(before) => self.remove_previous_member(before, &peer, &lock).await?,
            _ => {}
        }
        match admission {
            Admission::Known => {}
            Admission::New | Admission::Rejoins(_) => {
                let added = self.commit(Change::Add(node, peer), &lock);
                added.await?;
            }
            Admission::Moved | Admission::Replaces(_) => {
                self.check_not_a_copy(node, &peer).await?;
                let moved = self.commit(Change::Move(node, peer), &lock);
                moved.await?;
            }
        }
        if !voter || self.raft.members().votes(node) {
            return Ok(());
        }
        drop(lock);
        self.wait_until_caught_up(node).await?;
        self.promote(node).await
    }

    async fn promote(&self, node: NodeId) -> Result<(), ChangeError> {
        let lock = self.lock_changes().await;
        self.finish_joint_consensus(&lock).await?;
        if !self.raft.members().votes(node) {
            let promoted = self.commit(Change::Promote(Some(node)), &lock);
            promoted.await?;
        }
        Ok(())
    }

    /// Rejects the move of `node` to the registered address of `other`, unless `node` itself
    /// responds at that address.
    async fn check_address_vacated(
        &self,
        other: NodeId,
        node: NodeId,
        peer: &Peer,
    ) -> Result<(), ChangeError> {
        if node == self.state.node {
            return Ok(());
        }
        let since = Instant::now();
        match self.node_info_at(&peer.raft).await {
            Some(info) if info.node == node && info.directory == peer.directory => Ok(()),
            Some(_) => Err(address_in_use(Some(other), node, peer)),
            // A retry may succeed.
            None => Err(ChangeError::Timeout {
                waited: since.elapsed(),
            }),
        }
    }

    /// Rejects the move of `node` to `peer` if another process is still running with the same data
    /// directory id at the old address. One of the two directories is then a copy, and together
    /// they could vote twice.
    async fn check_not_a_copy(&self, node: NodeId, peer: &Peer) -> Result<(), ChangeError> {
        let known = self.raft.members().peers.get(&node).cloned();
        let Some(known) = known.filter(|known| known.raft != peer.raft) else {
            return Ok(());
        };
        let there = if node == self.state.node {
            self.node_info().config
        } else {
            let info = self.node_info_at(&known.raft).await;
            let same = |info: &NodeInfo| info.directory == peer.directory;
            info.filter(same).and_then(|info| info.config)
        };
        match there {
            Some(config) if config.peer.raft != peer.raft => Err(ChangeError::rejected(format!(
                "node {node} is already running at {known} with data directory {}, which is also \
                 in use at {peer}: the directory was copied; stop one of the two nodes and \
                 delete its directory, then let it join with an empty directory and a new node id",
                peer.directory
            ))),
            _ => Ok(()),
        }
    }

    /// Removes the previous member id of a node that has lost its data, unless a node is still
    /// running under that id.
    async fn remove_previous_member(
        &self,
        before: NodeId,
        peer: &Peer,
        lock: &ChangeLock,
    ) -> Result<(), ChangeError> {
        let since = Instant::now();
        let Some(known) = self.raft.peer(before) else {
            return Ok(());
        };
        let info = self.node_info_at(&known.raft).await;
        let is_there = |info: &NodeInfo| info.directory == known.directory;
        if before == self.state.node || info.as_ref().is_some_and(is_there) {
            return Err(ChangeError::rejected(format!(
                "node {before} is running at {known} with data directory {}, but the joining \
                 node uses data directory {}: give the joining node another node id",
                known.directory, peer.directory
            )));
        }
        let recently_responsive = self.raft.responsive_voters().contains(&before);
        if info.is_none() && recently_responsive {
            // A retry may succeed.
            return Err(ChangeError::Timeout {
                waited: since.elapsed(),
            });
        }
        tracing::warn!(
            node = %before,
            lost = %known.directory,
            new = %peer.directory,
            "a node is rejoining without its data: removing the old member and adding the node as \
             a new member"
        );
        let removed = self.remove_member(before, lock).await;
        removed.map_err(|error| match error {
            // Too few other voters are responding at the moment, so a retry may succeed.
            ChangeError::Rejected { what } => {
                tracing::warn!(node = %before, %what, "the node cannot rejoin yet");
                ChangeError::Timeout {
                    waited: since.elapsed(),
                }
            }
            error => error,
        })
    }

    pub(crate) async fn vote_here(&self, node: NodeId, votes: bool) -> Result<(), ChangeError> {
        let lock = self.lock_changes().await;
        self.finish_joint_consensus(&lock).await?;
        let members = self.raft.members();
        if !members.peers.contains_key(&node) {
            return Err(ChangeError::rejected(format!(
                "node {node} is not a member"
            )));
        }
        if members.votes(node) == votes {
            return Ok(());
        }
        if votes {
            drop(lock);
            self.wait_until_fit(node).await?;
            self.wait_until_caught_up(node).await?;
            return self.promote(node).await;
        }
        self.check_quorum_without(node, &members).await?;
        self.step_down_if_target(node).await?;
        self.commit(Change::Demote(node), &lock).await
    }

    /// If `node` is this leader, transfers leadership and returns `NotLeader`, so that the change
    /// is retried on the new leader.
    async fn step_down_if_target(&self, node: NodeId) -> Result<(), ChangeError> {
        if node != self.state.node {
            return Ok(());
        }
        self.transfer_once(None).await?;
        let leader = self.raft.view().leader;
        Err(ChangeError::NotLeader { leader })
    }

    pub(crate) async fn remove_here(&self, node: NodeId) -> Result<(), ChangeError> {
        let lock = self.lock_changes().await;
        self.finish_joint_consensus(&lock).await?;
        self.remove_member(node, &lock).await
    }

    async fn remove_member(&self, node: NodeId, lock: &ChangeLock) -> Result<(), ChangeError> {
        let members = self.raft.members();
        if !members.peers.contains_key(&node) {
            return Ok(());
        }
        if members.votes(node) {
            self.ensure_results()?;
        }
        // A removed node gets no more entries, so its lease would stall writes.
        let _grants = self.raft.shared.gate.end_leases().await;
        if !members.votes(node) {
            return self.commit(Change::RemoveLearner(node), lock).await;
        }
        self.check_quorum_without(node, &members).await?;
        self.step_down_if_target(node).await?;
        self.commit(Change::RemoveVoter(node), lock).await
    }

    /// Completes a joint-consensus change that a previous leader left unfinished. Only releases up
    /// to 0.1.7 use joint consensus to change one voter.
    async fn finish_joint_consensus(&self, lock: &ChangeLock) -> Result<(), ChangeError> {
        let [_, next] = &self.raft.members().voters[..] else {
            return Ok(());
        };
        if !next.contains(&self.state.node) {
            return self.step_down_if_target(self.state.node).await;
        }
        self.commit(Change::Promote(None), lock).await
    }

    /// Commits a change and waits until Raft's metrics show it, so that the next check sees the new
    /// membership.
    ///
    /// Invariant 1: the change runs in its own task, so it continues if the caller is cancelled.
    async fn commit(&self, change: Change, lock: &ChangeLock) -> Result<(), ChangeError> {
        loop {
            // Raft accepts a change from a leader that has just completed its own removal.
            if !self.raft.members().peers.contains_key(&self.state.node) {
                return Err(ChangeError::NotLeader { leader: None });
            }
            let (sender, receiver) = oneshot::channel();
            let (raft, lock, change) = (self.raft.clone(), lock.clone(), change.clone());
            self.tasks.spawn_request(async move {
                // The caller may have stopped waiting.
                sender.send(raft.change_members(change).await).ok();
                drop(lock);
            });
            match receiver.await {
                Ok(ChangeOutcome::Made(at)) => {
                    let shown = self.raft.wait_for_membership(at).await;
                    let ended = ChangeError::NotLeader { leader: None };
                    return shown.then_some(()).ok_or(ended);
                }
                Ok(ChangeOutcome::Busy) => tokio::time::sleep(POLL_INTERVAL).await,
                Ok(ChangeOutcome::Rejected(what)) => return Err(ChangeError::rejected(what)),
                Ok(ChangeOutcome::NotLeader(leader)) => {
                    return Err(ChangeError::NotLeader { leader });
                }
                Err(_stopped) => return Err(ChangeError::NotLeader { leader: None }),
            }
        }
    }

    /// Waits until `node` has caught up, which means that one round of replication took less than
    /// an election timeout. Otherwise the new voter would delay commits.
    async fn wait_until_caught_up(&self, node: NodeId) -> Result<(), ChangeError> {
        let quick = Duration::from_millis(self.state.settings.election_timeout_min_ms);
        loop {
            let begun = Instant::now();
            self.wait_for_last_entry(node).await?;
            if begun.elapsed() <= quick {
                return Ok(());
            }
        }
    }

    /// Waits until `node` has acknowledged all entries that are currently in this leader's log.
    pub(super) async fn wait_for_last_entry(&self, node: NodeId) -> Result<(), ChangeError> {
        let last = self.state.log.state().last;
        let mut progress = self.raft.progress();
        loop {
            self.ensure_leader()?;
            if !self.raft.members().peers.contains_key(&node) {
                let what = format!("node {node} was removed in the meantime");
                return Err(ChangeError::rejected(what));
            }
            if self.raft.follower(node).matched >= last {
                return Ok(());
            }
            if !progress.next().await {
                return Err(ChangeError::NotLeader { leader: None });
            }
        }
    }

    pub(super) fn ensure_leader(&self) -> Result<(), ChangeError> {
        match self.raft.leader_term() {
            Some(_) => Ok(()),
            None => Err(ChangeError::NotLeader {
                leader: self.raft.remote_leader(),
            }),
        }
    }

    /// Checks that the cluster can keep a quorum without the voter `node` (invariant 3).
    async fn check_quorum_without(
        &self,
        node: NodeId,
        members: &Members,
    ) -> Result<(), ChangeError> {
        let target = members.voters.last().cloned().unwrap_or_default();
        let rest: BTreeSet<NodeId> = target.into_iter().filter(|id| *id != node).collect();
        if rest.is_empty() {
            return Err(ChangeError::rejected(format!(
                "node {node} is the last voter: add another voter before removing it"
            )));
        }
        let since = Instant::now();
        let until = since + 2 * self.raft.election_timeout_max();
        // An earlier acknowledgement may come from a voter that has just failed.
        let has_responded = |voter: &&NodeId| self.raft.has_responded(**voter, since.elapsed());
        loop {
            let here = rest.iter().filter(has_responded).count();
            if here * 2 > rest.len() {
                return Ok(());
            }
            if Instant::now() >= until {
                let all = rest.len();
                return Err(ChangeError::rejected(format!(
                    "without node {node} only {here} of {all} voters would be responding, too \
                     few for a quorum: remove the unresponsive voters first"
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DirectoryId;

    fn node(id: u64) -> NodeId {
        NodeId::new(id).unwrap()
    }

    fn peer(address: &str, directory: u64) -> Peer {
        Peer {
            raft: address.to_owned(),
            http: format!("http-{address}"),
            directory: DirectoryId(directory),
        }
    }

    fn members() -> Members {
        let peers = [(node(1), peer("a", 10)), (node(2), peer("b", 20))];
        Members {
            voters: vec![BTreeSet::from([node(1)])],
            peers: peers.into(),
        }
    }

    #[test]
    fn node_id_is_bound_to_its_directory() {
        let admit = |id, peer: Peer| admit(&members(), node(id), &peer);
        assert_eq!(admit(2, peer("b", 20)), Ok(Admission::Known));
        assert_eq!(admit(2, peer("c", 20)), Ok(Admission::Moved));
        assert_eq!(admit(2, peer("a", 20)), Ok(Admission::Replaces(node(1))));
        assert_eq!(admit(3, peer("c", 30)), Ok(Admission::New));
        let rejected = |id, peer: Peer, part: &str| {
            let error = admit(id, peer).unwrap_err().error().to_string();
            assert!(error.contains(part), "{error}");
        };
        rejected(2, peer("b", 21), "remove node 2 from the cluster");
        rejected(3, peer("c", 20), "belongs to node 2");
        rejected(3, peer("b", 30), "address b belongs to node 2");
        rejected(3, peer(&"x".repeat(600), 30), "the limit is 512");
    }

    #[test]
    fn node_without_its_data_replaces_only_its_own_old_member() {
        let back = |name: u64, address| {
            let id = node(name).for_directory(7);
            admit(&members(), id, &peer(address, 30)).map_err(|error| error.error().to_string())
        };
        for address in ["b", "c"] {
            assert_eq!(back(2, address), Ok(Admission::Rejoins(node(2))));
        }
        let rejected = back(2, "a").unwrap_err();
        assert!(
            rejected.contains("address a belongs to node 1"),
            "{rejected}"
        );
        assert_eq!(back(3, "c"), Ok(Admission::New));
    }

    #[test]
    fn learners_are_distinguished_from_outgoing_voters() {
        let mut members = members();
        assert!(members.votes(node(1)) && !members.votes(node(2)));
        members.voters.push(BTreeSet::from([node(2)]));
        assert!(members.votes(node(1)) && members.votes(node(2)));
    }
}
