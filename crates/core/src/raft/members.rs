//! The members as Raft works with them, committed or not: who votes, who answers, and their changes.

use crate::raft::{Raft, TypeConfig, entry_id, node_id};
use crate::state::{Cluster, ClusterMember, Members};
use crate::{EntryId, NodeId, Peer, StateMachine};
use openraft::async_runtime::WatchReceiver;
use openraft::error::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::raft::ClientWriteResponse;
use openraft::{ChangeMembers, Instant as _, StoredMembership};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// One step of a change of the members.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// New learners.
    Add(NodeId, Peer),
    /// A member is at another address.
    Move(NodeId, Peer),
    /// A learner votes from now on; none: what a former leader left half done is finished.
    Promote(Option<NodeId>),
    /// A voter stays as a learner.
    Demote(NodeId),
    RemoveLearner(NodeId),
    RemoveVoter(NodeId),
}

/// Outcome of a change.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Changed {
    Made(EntryId),
    /// An earlier change isn't committed yet.
    Busy,
    /// This node doesn't lead.
    NotLeader(Option<NodeId>),
    /// The change can't be made.
    Refused(String),
}

/// What a leader knows of another member.
pub(crate) struct Follower {
    /// What of its log is known to be equal to the leader's.
    pub matched: Option<EntryId>,
    /// Time since it last acknowledged the leader.
    pub acknowledged: Option<Duration>,
}

impl Change {
    /// And whether a voter that leaves stays a learner.
    fn into_raft(self) -> (ChangeMembers<u64, Peer>, bool) {
        let peers = |node: NodeId, peer| BTreeMap::from([(node.get(), peer)]);
        let ids = |node: NodeId| BTreeSet::from([node.get()]);
        match self {
            Self::Add(node, peer) => (ChangeMembers::AddNodes(peers(node, peer)), true),
            Self::Move(node, peer) => (ChangeMembers::SetNodes(peers(node, peer)), true),
            Self::Promote(Some(node)) => (ChangeMembers::AddVoterIds(ids(node)), true),
            Self::Promote(None) => (ChangeMembers::AddVoterIds(BTreeSet::new()), false),
            Self::Demote(node) => (ChangeMembers::RemoveVoters(ids(node)), true),
            Self::RemoveLearner(node) => (ChangeMembers::RemoveNodes(ids(node)), false),
            Self::RemoveVoter(node) => (ChangeMembers::RemoveVoters(ids(node)), false),
        }
    }
}

impl<M: StateMachine> Raft<M> {
    fn stored(
        &self,
    ) -> StoredMembership<openraft::alias::CommittedLeaderIdOf<TypeConfig>, u64, Peer> {
        let metrics = self.openraft.metrics();
        let metrics = metrics.borrow_watched();
        (*metrics.membership_config).clone()
    }

    pub(crate) fn members(&self) -> Members {
        Members::out(self.stored().membership())
    }

    /// The members with the cluster that they belong to.
    pub(crate) fn cluster(&self) -> Cluster {
        let metrics = self.openraft.server_metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        let voters: Vec<u64> = members.voter_ids().collect();
        let place = |(id, peer): (&u64, &Peer)| {
            let place = ClusterMember {
                peer: peer.clone(),
                voter: voters.contains(id),
            };
            (node_id(*id), place)
        };
        let metadata = self.state().metadata.borrow();
        Cluster {
            id: metadata.cluster_of(self.node()),
            settings: metadata.settings.clone(),
            members: members.nodes().map(place).collect(),
        }
    }

    /// Publishes the cluster until Raft ends: first what it is now.
    pub(crate) async fn publish_cluster(self) {
        let (mut changes, mut metadata) = (self.changes(), self.state().metadata.subscribe());
        loop {
            self.publish_cluster_now();
            let goes_on = tokio::select! {
                biased;
                changed = metadata.changed() => changed.is_ok(),
                goes_on = changes.next() => goes_on,
            };
            if !goes_on {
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

    /// Whether `node` is a voter among the newest members, committed or not.
    pub(crate) fn is_voter(&self, node: NodeId) -> bool {
        let metrics = self.openraft.server_metrics();
        let metrics = metrics.borrow_watched();
        let voters = metrics.membership_config.membership().get_joint_config();
        voters.iter().any(|set| set.contains(&node.get()))
    }

    /// Where the member `node` is now.
    pub(crate) fn peer(&self, node: NodeId) -> Option<Peer> {
        let known = self.stored().membership().get_node(&node.get()).cloned()?;
        Some(self.shared.addresses.of(node, &known))
    }

    /// What this leader knows of `node`; nothing on another node.
    pub(crate) fn follower(&self, node: NodeId) -> Follower {
        let metrics = self.openraft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics
            .replication
            .as_ref()
            .and_then(|all| all.get(&node.get()));
        let heard = metrics
            .heartbeat
            .as_ref()
            .and_then(|all| all.get(&node.get()));
        Follower {
            matched: matched.and_then(Option::as_ref).map(entry_id),
            acknowledged: heard.and_then(Option::as_ref).map(|at| at.elapsed()),
        }
    }

    /// The voters that acknowledged this leader lately; itself too.
    pub(crate) fn voters_heard(&self) -> BTreeSet<NodeId> {
        let lately = self.election_timeout_max();
        let is_heard = |voter: &NodeId| {
            let age = self.follower(*voter).acknowledged;
            *voter == self.node() || age.is_some_and(|age| age <= lately)
        };
        let members = self.stored();
        let voters = members.membership().voter_ids().map(node_id);
        voters.filter(is_heard).collect()
    }

    /// Of the other voters that are heard and `wanted`, the one that is known to have the most of the log: the next leader.
    pub(crate) fn successor(&self, wanted: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let others = self.voters_heard().into_iter();
        let others = others.filter(|voter| *voter != self.node() && wanted(*voter));
        others.max_by_key(|voter| (self.follower(*voter).matched, Reverse(*voter)))
    }

    /// Whether the newest members that the log names have no other data directory under this node's id.
    pub(crate) fn is_itself(&self) -> bool {
        let metrics = self.openraft.server_metrics();
        let metrics = metrics.borrow_watched();
        let members = &metrics.membership_config;
        let estranged = self.shared.estranged.load(Ordering::Acquire);
        let newest = members.log_id().as_ref().map_or(0, |id| id.index);
        let known = members.membership().get_node(&self.node().get());
        let directory = self.state().directory;
        estranged <= newest && known.is_none_or(|known| known.directory == directory)
    }

    /// Makes one step of a change.
    pub(crate) async fn change_members(&self, change: Change) -> Changed {
        let (change, retain) = change.into_raft();
        let changed = self.openraft.change_membership(change, retain);
        outcome(Box::pin(changed).await)
    }

    /// Waits until what this node publishes shows the members of the entry `change`; false if Raft has ended.
    pub(crate) async fn shows(&self, change: EntryId) -> bool {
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
) -> Changed {
    let error = match changed {
        Ok(made) => return Changed::Made(entry_id(&made.log_id)),
        Err(RaftError::APIError(error)) => error,
        Err(RaftError::Fatal(_)) => return Changed::NotLeader(None),
    };
    match error {
        ClientWriteError::ForwardToLeader(to) | ClientWriteError::LogEntryDiscarded(to) => {
            Changed::NotLeader(to.leader_id.map(node_id))
        }
        ClientWriteError::ChangeMembershipError(
            ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
        ) => Changed::Busy,
        ClientWriteError::ChangeMembershipError(error) => {
            Changed::Refused(format!("the members can't be changed so: {error}"))
        }
        ClientWriteError::PreconditionFailed(_) => Changed::NotLeader(None),
    }
}
