//! What this member's membership says about a node of another cluster that it has met. The caller
//! uses that to tell a cluster that supersedes this one from a stray node.

use crate::cluster::Membership;
use crate::cluster::bootstrap::ProbeResult;
use crate::{DirectoryId, MemberCall, NodeId, StateMachine};

impl<M: StateMachine> Membership<M> {
    /// See [`Member::claim_on_sole_founder`](crate::Member::claim_on_sole_founder).
    pub(crate) fn claim_on_sole_founder(&self) -> Option<MemberCall> {
        let cluster = self.state.metadata.borrow().cluster;
        if cluster.0 == 0 || !self.is_sole_founder() {
            return None;
        }
        // These are the calls that would have kept the node from forming a cluster (`rejoin`).
        let may_mean_this_node = |call: &MemberCall| {
            call.expected.name() == self.state.node.name() || self.state.settings.node_id_is_random
        };
        let mut calls = self.raft.shared.transport.member_calls().into_iter();
        calls.find(|call| call.cluster != cluster && may_mean_this_node(call))
    }

    /// Returns whether the cluster still has the membership of its first log entry, with only this
    /// node at its present address. A join, a move and a recovery each append another membership.
    fn is_sole_founder(&self) -> bool {
        // Raft uses a membership once it is appended, but its position is known once it is applied.
        let current = self.raft.members();
        let members_at = {
            let applied = self.state.metadata.borrow();
            applied.members_at.filter(|_| applied.members == current)
        };
        let members = current.peers;
        let config = self.config.borrow();
        let (Some(known), Some(config)) = (members.get(&self.state.node), &*config) else {
            return false;
        };
        members_at.is_some_and(|at| at.index.0 == 0)
            && members.len() == 1
            && known.raft == config.peer.raft
    }

    /// See [`Member::expects_at`](crate::Member::expects_at).
    pub(crate) async fn expects_at(
        &self,
        node: NodeId,
        directory: DirectoryId,
        address: &str,
    ) -> bool {
        let known = self.raft.members().peers.remove(&node);
        let Some(known) = known.filter(|known| known.directory == directory) else {
            return false;
        };
        let current = self.raft.shared.addresses.of(node, &known).raft;
        if current == address {
            return true;
        }
        // A probe calls each IP address of a host name.
        let resolved = self.raft.shared.transport.resolve(&current).await;
        resolved.iter().any(|it| it == address)
    }

    /// See [`Member::is_stray`](crate::Member::is_stray).
    pub(crate) async fn is_stray(&self, node: NodeId) -> bool {
        let probes = self.probe_known_addresses().await;
        let members_at = self.state.metadata.borrow().members_at;
        let shows_it = |probe: &ProbeResult| {
            let Ok(info) = &probe.info else {
                return false;
            };
            let state = probe.election_state.as_ref();
            let is_current = self.is_own_cluster(info)
                && state.is_some_and(|it| it.follows.is_some())
                && info.members_at >= members_at;
            info.node == node || (is_current && !info.members.contains_key(&node))
        };
        probes.iter().any(shows_it)
    }
}
