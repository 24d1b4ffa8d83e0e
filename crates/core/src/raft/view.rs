//! This node's view of its role and of the current leader.
//!
//! Openraft publishes on two channels: `metrics` has all values, and `server_metrics` has the role,
//! leader, vote and membership. Tasks that wait for leadership changes must read their values from
//! `server_metrics`, because it is updated first and `metrics` may still be stale. That channel
//! also has the time of the leader's last request, so one task filters its events, and entries wake
//! no other task.
//!
//! Openraft publishes nothing while it stores a vote, which never ends if the disk hangs. A leader
//! therefore counts as a follower as soon as Raft begins to store a vote of a later term.
//!
//! Invariant 1: the result of [`Raft::view`] changes only with an event of [`Raft::changes`].

use crate::raft::{Raft, TypeConfig, node_id, vote_out};
use crate::{EntryId, LogIndex, NodeId, PanicAlarm, StateMachine, Term, Vote, access_check};
use openraft::async_runtime::{WatchReceiver, WatchSender};
use openraft::metrics::{RaftMetrics, RaftServerMetrics};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{Instant as _, ServerState};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Minimum and maximum interval between checks for a leader.
const POLL_INTERVAL: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(20));

/// Whether the system has a clock that advances during a suspension. Without one, a leader can't
/// tell that its lease has ended.
pub(super) const HAS_LEASE_CLOCK: bool = cfg!(any(target_os = "linux", target_os = "macos"));

/// A node's Raft role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The node proposes entries.
    Leader,
    /// The node replicates entries and votes.
    Follower,
    /// The node is running for election.
    Candidate,
    /// The node replicates entries but does not vote.
    Learner,
    /// Raft has stopped.
    Stopped,
}

impl Role {
    /// Converts openraft's state. This is not a `From` implementation, which would expose
    /// openraft's type publicly.
    fn of(state: ServerState) -> Self {
        match state {
            ServerState::Leader => Self::Leader,
            ServerState::Follower => Self::Follower,
            ServerState::Candidate => Self::Candidate,
            ServerState::Learner => Self::Learner,
            ServerState::Shutdown => Self::Stopped,
        }
    }
}

/// A point-in-time view, which may be stale as soon as it is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RaftView {
    pub role: Role,
    pub term: Term,
    pub leader: Option<NodeId>,
}

/// A subscription to one of Raft's metrics channels.
pub(crate) struct Changes<T>
where
    T: openraft::OptionalSend + openraft::OptionalSync + 'static,
{
    metrics: WatchReceiverOf<TypeConfig, T>,
    newest_term: watch::Receiver<Term>,
}

impl<T: openraft::OptionalSend + openraft::OptionalSync + 'static> Changes<T> {
    /// Waits for the next change. Returns `false` once Raft has stopped.
    pub(crate) async fn next(&mut self) -> bool {
        tokio::select! {
            biased;
            changed = self.metrics.changed() => changed.is_ok(),
            Ok(()) = self.newest_term.changed() => true,
        }
    }
}

/// Returns a channel that signals each change of `metrics`, unless only the time of the leader's
/// last request has changed. The channel and its task end when Raft stops.
pub(super) fn relay_changes(
    mut metrics: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
) -> WatchReceiverOf<TypeConfig, ()> {
    let (sender, receiver) = TypeConfig::watch_channel(());
    tokio::spawn(PanicAlarm::current().watch(async move {
        let mut known = None;
        loop {
            let newest = Some(RaftServerMetrics {
                last_leader_contact: None,
                ..metrics.borrow_watched().clone()
            });
            if newest != known {
                known = newest;
                sender.send_if_modified(|()| true);
            }
            if metrics.changed().await.is_err() {
                return;
            }
        }
    }));
    receiver
}

impl<M: StateMachine> Raft<M> {
    pub(crate) fn view(&self) -> RaftView {
        // Shutdown is published only on `metrics`, before `server_metrics` closes.
        let ended = self.openraft.metrics().borrow_watched().state == ServerState::Shutdown;
        let metrics = self.openraft.server_metrics();
        let metrics = metrics.borrow_watched();
        let mut view = RaftView {
            role: if ended {
                Role::Stopped
            } else {
                Role::of(metrics.state)
            },
            term: vote_out(&metrics.vote).term,
            leader: metrics.current_leader.map(node_id),
        };
        if view.role == Role::Leader && *self.shared.newest_term.borrow() > view.term {
            view.role = Role::Follower;
            view.leader = None;
        }
        view
    }

    /// Returns the current term if this node is the leader.
    pub(crate) fn leader_term(&self) -> Option<Term> {
        let view = self.view();
        let leads = view.role == Role::Leader && view.leader == Some(self.node());
        leads.then_some(view.term)
    }

    /// Returns the leader if it is another node.
    pub(crate) fn remote_leader(&self) -> Option<NodeId> {
        let leader = self.view().leader;
        leader.filter(|leader| *leader != self.node())
    }

    /// Returns whether another member's address passes `test`, as of [`Self::changes`].
    pub(crate) fn has_other_member_at(&self, test: fn(&str) -> bool) -> bool {
        let metrics = self.openraft.server_metrics();
        let members = metrics.borrow_watched().membership_config.clone();
        let mut nodes = members.nodes();
        nodes.any(|(id, peer)| node_id(*id) != self.node() && test(&peer.raft))
    }

    /// Returns this node's vote.
    pub(crate) fn vote(&self) -> Vote {
        vote_out(&self.openraft.server_metrics().borrow_watched().vote)
    }

    /// Subscribes to changes of role, leader, vote and membership.
    pub(crate) fn changes(&self) -> Changes<()> {
        Changes {
            metrics: self.changed.clone(),
            newest_term: self.shared.newest_term.subscribe(),
        }
    }

    /// Subscribes to all metrics, including the log positions of this node and its followers.
    pub(crate) fn progress(&self) -> Changes<RaftMetrics<TypeConfig>> {
        Changes {
            metrics: self.openraft.metrics(),
            newest_term: self.shared.newest_term.subscribe(),
        }
    }

    /// Waits until this node is the leader and returns its term, or `None` if Raft has stopped.
    pub(crate) async fn wait_until_leader(&self) -> Option<Term> {
        let mut changes = self.changes();
        loop {
            if let Some(term) = self.leader_term() {
                return Some(term);
            }
            if !changes.next().await {
                return None;
            }
        }
    }

    /// Waits until this node is not the leader in `term`. Returns immediately if that is already
    /// the case.
    pub(crate) async fn wait_for_leadership_loss(&self, term: Term) {
        let mut changes = self.changes();
        while self.leader_term() == Some(term) && changes.next().await {}
    }

    /// Waits until `leader` is no longer this node's leader.
    pub(crate) async fn wait_for_leader_change(&self, leader: NodeId) {
        let mut changes = self.changes();
        while self.view().leader == Some(leader) && changes.next().await {}
    }

    /// Waits until a node other than `leader`, possibly this one, is known to be the leader. Never
    /// returns once Raft has stopped.
    pub(crate) async fn wait_for_other_leader(&self, leader: NodeId) {
        let mut changes = self.changes();
        while self.view().leader.is_none_or(|known| known == leader) {
            if !changes.next().await {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Waits until another node is known to be the leader, or Raft has stopped.
    pub(crate) async fn wait_for_successor_elected(&self) {
        let mut changes = self.changes();
        while self.remote_leader().is_none() && changes.next().await {}
    }

    /// Returns whether this node's disk is stalled and the node doesn't lead. It can then learn of
    /// no leader and store no entry, so requests must not wait for either.
    pub(crate) fn is_sidelined(&self) -> bool {
        self.state().syncs.is_stalled() && self.leader_term().is_none()
    }

    pub(crate) async fn wait_until_sidelined(&self) {
        let mut stalls = self.state().syncs.stalls();
        while !self.is_sidelined() {
            // This cannot fail, because `state` owns the sender.
            stalls.wait_for(|is_stalled| *is_stalled).await.ok();
            if let Some(term) = self.leader_term() {
                self.wait_for_leadership_loss(term).await;
            }
        }
    }

    /// Returns a sidelined node's `rejection` after a short delay. Many callers expect to wait for
    /// a leader, and would otherwise retry in a busy loop.
    pub(crate) async fn turn_away<T>(&self, rejection: T) -> T {
        tokio::time::sleep(POLL_INTERVAL.1).await;
        rejection
    }

    /// Waits briefly for a leadership change. Returns `false` once the deadline has passed, if
    /// the request has lost its access meanwhile, or if this node is sidelined.
    pub(crate) async fn poll_leader(&self, deadline: Instant) -> bool {
        if self.is_sidelined() {
            return self.turn_away(false).await;
        }
        let mut changes = self.changes();
        let (least, most) = POLL_INTERVAL;
        tokio::time::sleep(least).await;
        // The result does not matter: the caller checks the leader again after a change, a timeout
        // or a closed channel.
        let changed = tokio::time::timeout(most - least, changes.next()).await;
        drop(changed);
        Instant::now() < deadline && access_check::passes(deadline - Instant::now()).await
    }

    /// Returns whether a request may make an attempt. Without a recent leader, even its first
    /// attempt can outlast a partition.
    pub(crate) async fn admits_attempt(&self, deadline: Instant) -> bool {
        if self.is_sidelined() {
            return self.turn_away(false).await;
        }
        if access_check::current().is_none() {
            return true;
        }
        let (term, has_leader) = (self.view().term, self.recent_leader().is_some());
        access_check::passes_in(term, has_leader, deadline - Instant::now()).await
    }

    /// Returns the upper bound of the randomized election timeout.
    pub(crate) fn election_timeout_max(&self) -> Duration {
        Duration::from_millis(self.state().settings.election_timeout_max_ms)
    }

    /// Returns the leader if there has been recent contact with it. Raft's own value can be stale:
    /// it may name a failed leader until another is elected, the previous leader after a restart,
    /// or this node after it has lost its quorum.
    pub(crate) fn recent_leader(&self) -> Option<NodeId> {
        let leader = self.view().leader?;
        let is_recent = |age: Duration| age < 2 * self.election_timeout_max();
        let is_current = match self.quorum_age() {
            // This node was just elected, and no request has been acknowledged yet.
            Some(Duration::MAX) => true,
            Some(age) => is_recent(age),
            None => self.state().contact.age().is_some_and(is_recent),
        };
        is_current.then_some(leader)
    }

    /// Returns the time since a quorum acknowledged this leader, or `None` if this node is not the
    /// leader. Openraft's leader does not step down when it is partitioned. This is openraft's
    /// estimate, which omits a suspend, so a read must use [`proof_age`](Self::proof_age).
    pub(crate) fn quorum_age(&self) -> Option<Duration> {
        self.leader_term()?;
        let metrics = self.openraft.metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        if members.voter_ids().count() == 1 {
            return Some(Duration::ZERO);
        }
        let acknowledged = metrics.last_quorum_acked.as_ref();
        Some(acknowledged.map_or(Duration::MAX, |at| at.elapsed()))
    }

    /// Returns whether this is a leader whose last acknowledgement by a quorum is so old that
    /// openraft would reject a proposal, or is about to.
    pub(crate) fn lacks_quorum(&self) -> bool {
        let age_max = self.election_timeout_max() * 7 / 8;
        self.quorum_age().is_some_and(|age| age > age_max)
    }

    /// Waits for up to this many election timeouts while this leader lacks a quorum. Returns false
    /// if it still does.
    pub(crate) async fn wait_for_quorum(&self, timeouts: u32) -> bool {
        if !self.lacks_quorum() {
            return true;
        }
        let mut progress = self.progress();
        let acknowledged = async { while self.lacks_quorum() && progress.next().await {} };
        let wait_max = timeouts * self.election_timeout_max();
        tokio::time::timeout(wait_max, acknowledged).await.is_ok()
    }

    /// Returns the term in which this node currently holds a valid leader lease, or `None` if no
    /// such lease is known.
    pub(crate) fn leased(&self) -> Option<Term> {
        let metrics = self.openraft.metrics();
        let metrics = metrics.borrow_watched();
        let length = self.state().settings.lease_duration();
        let term = self
            .shared
            .lease
            .valid_term(&metrics, self.node(), length)?;
        let voters = metrics.membership_config.membership().get_joint_config();
        (HAS_LEASE_CLOCK && self.shared.proofs.age(term, voters) < length).then_some(term)
    }

    /// Returns the time since a quorum provably supported this node as the leader of `term`.
    pub(crate) fn proof_age(&self, term: Term) -> Duration {
        let metrics = self.openraft.metrics();
        let metrics = metrics.borrow_watched();
        let voters = metrics.membership_config.membership().get_joint_config();
        self.shared.proofs.age(term, voters)
    }

    /// Returns the position that a weak read must wait for, if the read arrived before this call:
    /// the last entry that any node may know to be committed, in the term of the lease. Returns
    /// `None` if the caller must query Raft's task.
    pub(crate) fn lease_index(&self) -> Option<EntryId> {
        let term = self.leased()?;
        let delivered = self.state().delivered.load(Ordering::SeqCst);
        let end = self.shared.lease.announced_end().max(delivered);
        let index = LogIndex(end.saturating_sub(1));
        let index = index.max(self.state().lookahead.seen().unwrap_or(index));
        Some(EntryId { term, index })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A follower's waiting requests would otherwise all wake for each entry.
    #[tokio::test(start_paused = true)]
    async fn contact_with_the_leader_is_no_change() {
        let (sender, metrics) = TypeConfig::watch_channel(RaftServerMetrics::<TypeConfig> {
            id: 1,
            vote: crate::raft::RaftVote::new(1, 1),
            state: ServerState::Follower,
            current_leader: None,
            last_leader_contact: None,
            membership_config: Default::default(),
            committed_membership_config: Default::default(),
        });
        let mut changes = relay_changes(metrics);
        let mut next = async || {
            let changed = tokio::time::timeout(Duration::from_secs(1), changes.changed()).await;
            changed.ok().map(|changed| changed.is_ok())
        };
        assert_eq!(next().await, Some(true));
        let now = Some(TypeConfig::now().into());
        sender.send_if_modified(|metrics| {
            metrics.last_leader_contact = now;
            true
        });
        assert_eq!(next().await, None);
        sender.send_if_modified(|metrics| metrics.current_leader.replace(2).is_none());
        assert_eq!(next().await, Some(true));
        drop(sender);
        assert_eq!(next().await, Some(false));
    }
}
