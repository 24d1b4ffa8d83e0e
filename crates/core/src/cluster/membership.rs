//! Who belongs to the cluster, changed on the leader, one change at a time.
//!
//! ```text
//!   join:    learner ─► caught up (a round shorter than an election timeout) ─► voter
//!   remove:  leader? ─ yes ─► transfer ─► the new leader removes it
//!                └──── no ──► joint consensus without it ─► out of the members
//!   back without its data: removed, then joined as a new one
//! ```
//!
//! Invariant 1: one change runs at a time, from its first entry to its last, even if nobody waits for it any more.
//! A learner that catches up holds up no other change.
//! Invariant 2: a node id stays with its data directory: another directory under a known id has lost or copied
//! the disk that voted, and is refused. A directory moves to another address only if nobody runs on it at the known one, and under
//! a node's name another one takes its place only once nobody runs there.
//! Invariant 3: the last voter stays, and no voter is removed if too few of the others answer to go on.

use crate::cluster::Membership;
use crate::cluster::change::POLL_INTERVAL;
use crate::cluster::founding::other_directory;
use crate::peers::{ChangeError, Greeting};
use crate::raft::{Change, Changed};
use crate::state::Members;
use crate::{NodeId, Peer, StateMachine};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;

/// The longest address that is accepted.
pub(crate) const ADDRESS_BYTES_MAX: usize = 512;

/// The most members of a cluster.
const MEMBERS_MAX: usize = 256;

/// Held while a change runs.
pub(super) type Turn = Arc<OwnedSemaphorePermit>;

/// What a node that asks to join is to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Admission {
    New,
    Moved,
    /// To an address where this other member is known to be.
    Replaces(NodeId),
    /// The node has lost its data: until then it was this member.
    Succeeds(NodeId),
    Known,
}

/// Invariant 2.
fn admit(members: &Members, node: NodeId, peer: &Peer) -> Result<Admission, ChangeError> {
    let long = peer.raft.len().max(peer.http.len());
    if long > ADDRESS_BYTES_MAX {
        return Err(ChangeError::refused(format!(
            "an address of {long} bytes, the limit is {ADDRESS_BYTES_MAX}"
        )));
    }
    if let Some(known) = members.peers.get(&node)
        && known.directory != peer.directory
    {
        return Err(ChangeError::refused(other_directory(node, known, peer)));
    }
    for (other, known) in members.peers.iter().filter(|(other, _)| **other != node) {
        if known.directory == peer.directory {
            return Err(ChangeError::refused(format!(
                "data directory {} belongs to node {other} at {known}, it can't be node {node} as well: \
                 start it with node id {other}, or with an empty data directory",
                peer.directory
            )));
        }
    }
    let others = || members.peers.iter().filter(|(other, _)| **other != node);
    let holder = others().find(|(_, known)| known.raft == peer.raft);
    let holder = holder.map(|(other, _)| *other);
    let namesake = others().find(|(other, _)| other.name() == node.name());
    let namesake = namesake.map(|(other, _)| *other);
    match members.peers.get(&node) {
        Some(known) if known == peer => Ok(Admission::Known),
        Some(known) => Ok(match holder.filter(|_| known.raft != peer.raft) {
            Some(other) => Admission::Replaces(other),
            None => Admission::Moved,
        }),
        None if holder.is_some() && holder != namesake => Err(address_of(holder, node, peer)),
        None if namesake.is_none() && members.peers.len() >= MEMBERS_MAX => {
            Err(ChangeError::refused(format!(
                "the cluster has {MEMBERS_MAX} members, that is the limit"
            )))
        }
        None => Ok(namesake.map_or(Admission::New, Admission::Succeeds)),
    }
}

/// What to tell a node that claims the address of another one.
fn address_of(holder: Option<NodeId>, node: NodeId, peer: &Peer) -> ChangeError {
    let other = holder.map_or_else(String::new, |other| other.to_string());
    ChangeError::refused(format!(
        "address {peer} belongs to node {other}: give node {node} another one, or remove node {other} first"
    ))
}

impl<M: StateMachine> Membership<M> {
    /// Waits until no change runs.
    pub(crate) async fn turn(&self) -> Turn {
        let turn = self.changes.clone().acquire_owned().await;
        Arc::new(turn.expect("nobody closes it"))
    }

    pub(crate) async fn join_here(
        &self,
        node: NodeId,
        peer: Peer,
        voter: bool,
        pass: Bytes,
    ) -> Result<(), ChangeError> {
        let turn = self.turn().await;
        self.settle(&turn).await?;
        let members = self.raft.members();
        let admission = admit(&members, node, &peer)?;
        // `Some(true)` if the pass has to be that of a voter.
        let checked_as = match admission {
            Admission::New => Some(voter),
            // Taking a voter's place removes its vote.
            Admission::Succeeds(before) => Some(voter || members.votes(before)),
            _ => (voter && !members.votes(node)).then_some(true),
        };
        if let Some(as_voter) = checked_as {
            let admitted = self.service.admits(pass, as_voter).await;
            admitted.map_err(ChangeError::refused)?;
        }
        match admission {
            Admission::Replaces(other) => self.has_left(other, node, &peer).await?,
            Admission::Succeeds(before) => self.take_place(before, &peer, &turn).await?,
            _ => {}
        }
        match admission {
            Admission::Known => {}
            Admission::New | Admission::Succeeds(_) => {
                let added = self.commit(Change::Add(node, peer), &turn);
                added.await?;
            }
            Admission::Moved | Admission::Replaces(_) => {
                self.not_a_copy(node, &peer).await?;
                let moved = self.commit(Change::Move(node, peer), &turn);
                moved.await?;
            }
        }
        if !voter || self.raft.members().votes(node) {
            return Ok(());
        }
        drop(turn);
        self.caught_up(node).await?;
        self.promote(node).await
    }

    async fn promote(&self, node: NodeId) -> Result<(), ChangeError> {
        let turn = self.turn().await;
        self.settle(&turn).await?;
        if !self.raft.members().votes(node) {
            let promoted = self.commit(Change::Promote(Some(node)), &turn);
            promoted.await?;
        }
        Ok(())
    }

    /// Refuses `node` the address where `other` is known to be, unless it is `node` that answers there.
    async fn has_left(&self, other: NodeId, node: NodeId, peer: &Peer) -> Result<(), ChangeError> {
        if node == self.state.node {
            return Ok(());
        }
        let since = Instant::now();
        match self.greeting_at(&peer.raft).await {
            Some(said) if said.node == node && said.directory == peer.directory => Ok(()),
            Some(_) => Err(address_of(Some(other), node, peer)),
            // Asking again may help.
            None => Err(ChangeError::Timeout {
                waited: since.elapsed(),
            }),
        }
    }

    /// Refuses a node that moves to `peer` while another process still runs on the same data directory under the
    /// address that is known: one of the two directories is a copy, and both together would vote twice.
    async fn not_a_copy(&self, node: NodeId, peer: &Peer) -> Result<(), ChangeError> {
        let known = self.raft.members().peers.get(&node).cloned();
        let Some(known) = known.filter(|known| known.raft != peer.raft) else {
            return Ok(());
        };
        let there = if node == self.state.node {
            self.greeting().terms
        } else {
            let said = self.greeting_at(&known.raft).await;
            let same = |greeting: &Greeting| greeting.directory == peer.directory;
            said.filter(same).and_then(|greeting| greeting.terms)
        };
        match there {
            Some(terms) if terms.peer.raft != peer.raft => Err(ChangeError::refused(format!(
                "node {node} runs at {known} on data directory {} already, and the same is started at {peer}: the \
                 directory was copied; stop one of the two and delete its directory, then let it join with an empty \
                 one and a new node id",
                peer.directory
            ))),
            _ => Ok(()),
        }
    }

    /// Removes the member that a node was before it lost its data, unless that one still runs.
    async fn take_place(
        &self,
        before: NodeId,
        peer: &Peer,
        turn: &Turn,
    ) -> Result<(), ChangeError> {
        let since = Instant::now();
        let Some(known) = self.raft.peer(before) else {
            return Ok(());
        };
        let said = self.greeting_at(&known.raft).await;
        let is_there = |greeting: &Greeting| greeting.directory == known.directory;
        if before == self.state.node || said.as_ref().is_some_and(is_there) {
            return Err(ChangeError::refused(format!(
                "node {before} runs at {known} on data directory {}, and this is data directory {}: give this node another \
                 node id",
                known.directory, peer.directory
            )));
        }
        let lately = self.raft.voters_heard().contains(&before);
        if said.is_none() && lately {
            // Asking again may help.
            return Err(ChangeError::Timeout {
                waited: since.elapsed(),
            });
        }
        tracing::warn!(node = %before, lost = %known.directory, new = %peer.directory, "a node comes back without its data: its old \
                       vote is removed, and it joins as a new member");
        let taken_out = self.take_out(before, turn).await;
        taken_out.map_err(|undone| match undone {
            // Too few others answer for now: asking again helps.
            ChangeError::Refused { what } => {
                tracing::warn!(node = %before, %what, "it can't come back yet");
                ChangeError::Timeout {
                    waited: since.elapsed(),
                }
            }
            undone => undone,
        })
    }

    pub(crate) async fn vote_here(&self, node: NodeId, votes: bool) -> Result<(), ChangeError> {
        let turn = self.turn().await;
        self.settle(&turn).await?;
        let members = self.raft.members();
        if !members.peers.contains_key(&node) {
            return Err(ChangeError::refused(format!("node {node} is no member")));
        }
        if members.votes(node) == votes {
            return Ok(());
        }
        if votes {
            drop(turn);
            self.caught_up(node).await?;
            return self.promote(node).await;
        }
        self.can_spare(node, &members).await?;
        self.let_another_lead(node).await?;
        self.commit(Change::Demote(node), &turn).await
    }

    /// Hands over if `node` is this leader, which then has nothing more to say.
    async fn let_another_lead(&self, node: NodeId) -> Result<(), ChangeError> {
        if node != self.state.node {
            return Ok(());
        }
        self.hand_leadership(None).await?;
        let leader = self.raft.view().leader;
        Err(ChangeError::NotLeader { leader })
    }

    pub(crate) async fn remove_here(&self, node: NodeId) -> Result<(), ChangeError> {
        let turn = self.turn().await;
        self.settle(&turn).await?;
        self.take_out(node, &turn).await
    }

    async fn take_out(&self, node: NodeId, turn: &Turn) -> Result<(), ChangeError> {
        let members = self.raft.members();
        if !members.peers.contains_key(&node) {
            return Ok(());
        }
        if !members.votes(node) {
            return self.commit(Change::RemoveLearner(node), turn).await;
        }
        self.can_spare(node, &members).await?;
        self.let_another_lead(node).await?;
        self.commit(Change::RemoveVoter(node), turn).await
    }

    /// Ends a change of voters that a former leader left half done.
    async fn settle(&self, turn: &Turn) -> Result<(), ChangeError> {
        if self.raft.members().voters.len() < 2 {
            return Ok(());
        }
        self.commit(Change::Promote(None), turn).await
    }

    /// Makes a change, and waits until it is seen in what Raft publishes: the next look doesn't find the former members.
    ///
    /// Invariant 1: the change goes on in a task of its own if the caller is gone.
    async fn commit(&self, change: Change, turn: &Turn) -> Result<(), ChangeError> {
        loop {
            let (sender, receiver) = oneshot::channel();
            let (raft, turn, change) = (self.raft.clone(), turn.clone(), change.clone());
            self.tasks.spawn(async move {
                // The caller may have given up.
                sender.send(raft.change_members(change).await).ok();
                drop(turn);
            });
            match receiver.await {
                Ok(Changed::Made(at)) => {
                    let shown = self.raft.shows(at).await;
                    let ended = ChangeError::NotLeader { leader: None };
                    return shown.then_some(()).ok_or(ended);
                }
                Ok(Changed::Busy) => tokio::time::sleep(POLL_INTERVAL).await,
                Ok(Changed::Refused(what)) => return Err(ChangeError::refused(what)),
                Ok(Changed::NotLeader(leader)) => return Err(ChangeError::NotLeader { leader }),
                Err(_stopped) => return Err(ChangeError::NotLeader { leader: None }),
            }
        }
    }

    /// Waits until `node` has what the log held a moment ago: the last round took less than an election
    /// timeout, so that its vote doesn't hold up the others.
    async fn caught_up(&self, node: NodeId) -> Result<(), ChangeError> {
        let quick = Duration::from_millis(self.state.settings.election_timeout_min_ms);
        loop {
            let begun = Instant::now();
            self.matches_last(node).await?;
            if begun.elapsed() <= quick {
                return Ok(());
            }
        }
    }

    /// Waits until `node` is known to hold everything this leader's log holds now.
    pub(super) async fn matches_last(&self, node: NodeId) -> Result<(), ChangeError> {
        let last = self.state.log.state().last;
        let mut progress = self.raft.progress();
        loop {
            self.still_leads()?;
            if !self.raft.members().peers.contains_key(&node) {
                let what = format!("node {node} was removed meanwhile");
                return Err(ChangeError::refused(what));
            }
            if self.raft.follower(node).matched >= last {
                return Ok(());
            }
            if !progress.next().await {
                return Err(ChangeError::NotLeader { leader: None });
            }
        }
    }

    pub(super) fn still_leads(&self) -> Result<(), ChangeError> {
        match self.raft.leads() {
            Some(_) => Ok(()),
            None => Err(ChangeError::NotLeader {
                leader: self.raft.leader_elsewhere(),
            }),
        }
    }

    /// Invariant 3.
    async fn can_spare(&self, node: NodeId, members: &Members) -> Result<(), ChangeError> {
        let target = members.voters.last().cloned().unwrap_or_default();
        let rest: BTreeSet<NodeId> = target.into_iter().filter(|id| *id != node).collect();
        if rest.is_empty() {
            return Err(ChangeError::refused(format!(
                "node {node} is the last voter: let another node join before it is removed"
            )));
        }
        let until = Instant::now() + 2 * self.raft.election_timeout_max();
        loop {
            let heard = self.raft.voters_heard();
            let here = rest.iter().filter(|id| heard.contains(id)).count();
            if here * 2 > rest.len() {
                return Ok(());
            }
            if Instant::now() >= until {
                let all = rest.len();
                return Err(ChangeError::refused(format!(
                    "without node {node} only {here} of {all} voters would answer, too few to go on: remove those that \
                     don't answer first"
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
    fn an_id_stays_with_its_directory() {
        let admit = |id, peer: Peer| admit(&members(), node(id), &peer);
        assert_eq!(admit(2, peer("b", 20)), Ok(Admission::Known));
        assert_eq!(admit(2, peer("c", 20)), Ok(Admission::Moved));
        assert_eq!(admit(2, peer("a", 20)), Ok(Admission::Replaces(node(1))));
        assert_eq!(admit(3, peer("c", 30)), Ok(Admission::New));
        let refused = |id, peer: Peer, part: &str| {
            let error = admit(id, peer).unwrap_err().error().to_string();
            assert!(error.contains(part), "{error}");
        };
        refused(2, peer("b", 21), "remove node 2 from the cluster");
        refused(3, peer("c", 20), "belongs to node 2");
        refused(3, peer("b", 30), "address b belongs to node 2");
        refused(3, peer(&"x".repeat(600), 30), "the limit is 512");
    }

    #[test]
    fn a_node_without_its_data_takes_its_own_place_alone() {
        let back = |name: u64, address| {
            let id = node(name).of_directory(7);
            admit(&members(), id, &peer(address, 30)).map_err(|error| error.error().to_string())
        };
        for address in ["b", "c"] {
            assert_eq!(back(2, address), Ok(Admission::Succeeds(node(2))));
        }
        let refused = back(2, "a").unwrap_err();
        assert!(refused.contains("address a belongs to node 1"), "{refused}");
        assert_eq!(back(3, "c"), Ok(Admission::New));
    }

    #[test]
    fn learners_and_leaving_voters_are_told_apart() {
        let mut members = members();
        assert!(members.votes(node(1)) && !members.votes(node(2)));
        members.voters.push(BTreeSet::from([node(2)]));
        assert!(members.votes(node(1)) && members.votes(node(2)));
    }
}
