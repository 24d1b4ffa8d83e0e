//! Reading and changing Raft's effective membership, which may not be committed yet.

use crate::raft::{Membership, Raft, TypeConfig, entry_id, node_id};
use crate::state::{Cluster, ClusterMember, Members};
use crate::{EntryId, NodeId, Peer, StateMachine};
use openraft::async_runtime::WatchReceiver;
use openraft::error::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::raft::ClientWriteResponse;
use openraft::{ChangeMembers, Instant as _};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// One step of a membership change.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// Adds a learner.
    Add(NodeId, Peer),
    /// Updates a member's addresses.
    Move(NodeId, Peer),
    /// Promotes a learner. `None` completes a change that a previous leader left unfinished. The
    /// log doesn't say whether that was a removal or a demotion, so the voter stays as a learner.
    Promote(Option<NodeId>),
    /// Demotes a voter to a learner.
    Demote(NodeId),
    RemoveLearner(NodeId),
    RemoveVoter(NodeId),
}

/// Outcome of a change.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ChangeOutcome {
    Made(EntryId),
    /// An earlier change isn't committed yet.
    Busy,
    /// This node is not the leader.
    NotLeader(Option<NodeId>),
    /// The change is invalid.
    Rejected(String),
}

/// The leader's view of another member.
pub(crate) struct Follower {
    /// The last entry known to be replicated on the member.
    pub matched: Option<EntryId>,
    /// Time since the member's last acknowledgement.
    pub acknowledged: Option<Duration>,
}

impl Change {
    /// Returns the equivalent openraft change, and a flag that says whether removed voters remain
    /// learners.
    fn into_raft(self) -> (ChangeMembers<u64, Peer>, bool) {
        let peers = |node: NodeId, peer| BTreeMap::from([(node.get(), peer)]);
        let ids = |node: NodeId| BTreeSet::from([node.get()]);
        match self {
            Self::Add(node, peer) => (ChangeMembers::AddNodes(peers(node, peer)), true),
            Self::Move(node, peer) => (ChangeMembers::SetNodes(peers(node, peer)), true),
            Self::Promote(Some(node)) => (ChangeMembers::AddVoterIds(ids(node)), true),
            Self::Promote(None) => (ChangeMembers::AddVoterIds(BTreeSet::new()), true),
            Self::Demote(node) => (ChangeMembers::RemoveVoters(ids(node)), true),
            Self::RemoveLearner(node) => (ChangeMembers::RemoveNodes(ids(node)), false),
            Self::RemoveVoter(node) => (ChangeMembers::RemoveVoters(ids(node)), false),
        }
    }
}

impl<M: StateMachine> Raft<M> {
    fn stored(&self) -> Membership {
        let metrics = self.openraft.metrics();
        let metrics = metrics.borrow_watched();
        (*metrics.membership_config).clone()
    }

    pub(crate) fn members(&self) -> Members {
        Members::out(self.stored().membership())
    }

    /// Returns the current members together with the cluster id and settings.
    pub(crate) fn cluster(&self) -> Cluster {
        let metrics = self.openraft.server_metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        let voters: Vec<u64> = members.voter_ids().collect();
        let member = |(id, peer): (&u64, &Peer)| {
            let member = ClusterMember {
                peer: peer.clone(),
                voter: voters.contains(id),
            };
            (node_id(*id), member)
        };
        let metadata = self.state().metadata.borrow();
        Cluster {
            id: metadata.cluster_of(self.node()),
            settings: metadata.settings.clone(),
            members: members.nodes().map(member).collect(),
        }
    }

    /// Publishes the current cluster view, and then every change, until Raft stops.
    pub(crate) async fn publish_cluster(self) {
        let (mut changes, mut metadata) = (self.changes(), self.state().metadata.subscribe());
        loop {
            self.publish_cluster_now();
            let is_running = tokio::select! {
                biased;
                changed = metadata.changed() => changed.is_ok(),
                is_running = changes.next() => is_running,
            };
            if !is_running {
                return;
            }
        }
    }

    pub(crate) fn publish_cluster_now(&self) {
        let now = self.cluster();
        self.shared.cluster.send_if_modified(|known| {
            let changed = **known != now;
            if changed {
                *known = Arc::new(now);
            }
            changed
        });
    }

    /// Returns whether `node` is a voter in the effective membership.
    pub(crate) fn is_voter(&self, node: NodeId) -> bool {
        let metrics = self.openraft.server_metrics();
        let metrics = metrics.borrow_watched();
        let voters = metrics.membership_config.membership().get_joint_config();
        voters.iter().any(|set| set.contains(&node.get()))
    }

    pub(super) fn is_only_member(&self) -> bool {
        let metrics = self.openraft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().nodes().count() == 1
    }

    /// Returns the current addresses of the member `node`.
    pub(crate) fn peer(&self, node: NodeId) -> Option<Peer> {
        let known = self.stored().membership().get_node(&node.get()).cloned()?;
        Some(self.shared.addresses.of(node, &known))
    }

    /// Returns the leader's view of `node`. All fields are `None` if this node is not the leader.
    pub(crate) fn follower(&self, node: NodeId) -> Follower {
        let metrics = self.openraft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics
            .replication
            .as_ref()
            .and_then(|all| all.get(&node.get()));
        let acknowledged = metrics
            .heartbeat
            .as_ref()
            .and_then(|all| all.get(&node.get()));
        Follower {
            matched: matched.and_then(Option::as_ref).map(entry_id),
            acknowledged: acknowledged.and_then(Option::as_ref).map(|at| at.elapsed()),
        }
    }

    /// Returns whether `node` is this leader, or has acknowledged it within `time`.
    pub(crate) fn has_responded(&self, node: NodeId, time: Duration) -> bool {
        node == self.node() || (self.follower(node).acknowledged).is_some_and(|age| age <= time)
    }

    /// Returns the voters that have recently acknowledged this leader, including this node.
    pub(crate) fn responsive_voters(&self) -> BTreeSet<NodeId> {
        let age_max = self.election_timeout_max();
        let is_responsive = |voter: &NodeId| self.has_responded(*voter, age_max);
        let members = self.stored();
        let voters = members.membership().voter_ids().map(node_id);
        voters.filter(is_responsive).collect()
    }

    /// Chooses the next leader among the other responsive voters that satisfy `wanted`: the one
    /// with the highest priority that has all committed entries, or else the most up-to-date one.
    pub(crate) fn successor(&self, wanted: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let others = self.responsive_voters().into_iter();
        let others = others.filter(|voter| *voter != self.node() && wanted(*voter));
        let others = others.filter(|voter| !self.state().upgrade.shuts_out(*voter));
        let committed = self.committed();
        others.max_by_key(|voter| {
            let matched = self.follower(*voter).matched;
            let priority = self.shared.transport.leader_priority(*voter);
            (
                (matched >= committed).then_some(priority),
                matched,
                Reverse(*voter),
            )
        })
    }

    /// Returns `false` if the newest membership in the log has a different data directory under
    /// this node's id.
    pub(crate) fn matches_own_directory(&self) -> bool {
        let metrics = self.openraft.server_metrics();
        let metrics = metrics.borrow_watched();
        let members = &metrics.membership_config;
        let foreign_membership = self.shared.foreign_membership.load(Ordering::Acquire);
        let newest = members.log_id().as_ref().map_or(0, |id| id.index);
        let known = members.membership().get_node(&self.node().get());
        let directory = self.state().directory;
        foreign_membership <= newest && known.is_none_or(|known| known.directory == directory)
    }

    /// Executes one step of a membership change.
    pub(crate) async fn change_members(&self, change: Change) -> ChangeOutcome {
        let (change, retain) = change.into_raft();
        let changed = self.openraft.change_membership(change, retain);
        outcome(Box::pin(changed).await)
    }

    /// Waits until Raft's metrics show the membership of the entry `change`. Returns `false` if
    /// Raft has stopped.
    pub(crate) async fn wait_for_membership(&self, change: EntryId) -> bool {
        let mut progress = self.progress();
        while self.stored().log_id().as_ref().map(entry_id) < Some(change) {
            if !progress.next().await {
                return false;
            }
        }
        true
    }
}

fn outcome(
    changed: Result<
        ClientWriteResponse<TypeConfig>,
        RaftError<TypeConfig, ClientWriteError<TypeConfig>>,
    >,
) -> ChangeOutcome {
    let error = match changed {
        Ok(made) => return ChangeOutcome::Made(entry_id(&made.log_id)),
        Err(RaftError::APIError(error)) => error,
        Err(RaftError::Fatal(_)) => return ChangeOutcome::NotLeader(None),
    };
    match error {
        ClientWriteError::ForwardToLeader(to) | ClientWriteError::LogEntryDiscarded(to) => {
            ChangeOutcome::NotLeader(to.leader_id.map(node_id))
        }
        ClientWriteError::ChangeMembershipError(
            ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
        ) => ChangeOutcome::Busy,
        ClientWriteError::ChangeMembershipError(error) => {
            ChangeOutcome::Rejected(format!("invalid membership change: {error}"))
        }
        ClientWriteError::PreconditionFailed(_) => ChangeOutcome::NotLeader(None),
    }
}
