//! Rejoining: a node that is about to form a cluster by itself first checks whether it is a member
//! of a running cluster and has merely lost its data.
//!
//! The first node of a cluster is often started without addresses to join. With an empty directory
//! it looks exactly like a new node, except that the other members keep trying to connect to it:
//!
//! | caller | call | interval |
//! | --- | --- | --- |
//! | a leader | heartbeat for the old node id, which the handshake rejects | each heartbeat |
//! | a leader | probe with its own address (`introduce_to_silent_members`) | 1 s |
//! | a member without a leader | probe with its own address (`leader_search`) | at most 1 s |
//!
//! A rejected call proves that the cluster exists, and a probe gives a member's address. A leader
//! that runs an older release does not probe, in which case the node refuses to start. If no member
//! can reach the node during the wait, it forms a new cluster, which a later call stops (`rivals`).

use super::address_book::ADDRESS_BYTES_MAX;
use crate::cluster::Membership;
use crate::cluster::bootstrap::ProbeResult;
use crate::cluster::probe::probe_all;
use crate::deadline::after;
use crate::{MemberError, NodeId, Peer, StateMachine};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// Interval between checks for connection attempts from members.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Interval at which a leader probes the members that don't respond to it.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Additional time to wait for a member's address after a connection attempt has proved that the
/// cluster exists.
const ADDRESS_WAIT: Duration = Duration::from_secs(5);

/// Maximum number of announced addresses waiting to be checked.
const CALLERS_MAX: usize = 16;

impl<M: StateMachine> Membership<M> {
    /// Waits to be contacted by a cluster that this node used to belong to. `own` is this node's
    /// address. Returns the addresses of the cluster's members, or `None` if there is no sign of
    /// such a cluster.
    ///
    /// # Errors
    ///
    /// Returns [`MemberError::Rejected`] if there is such a cluster and this node can't rejoin it.
    pub(super) async fn find_former_cluster(
        &self,
        own: &Peer,
    ) -> Result<Option<Vec<String>>, MemberError> {
        let wait = Duration::from_millis(self.state.settings.rejoin_wait_ms);
        if wait.is_zero() {
            return Ok(None);
        }
        let (node, deadline) = (self.state.node, after(Instant::now(), wait));
        loop {
            // Read the time first, so that calls that arrive during a slow probe are still checked.
            let now = Instant::now();
            let calls = self.raft.shared.transport.member_calls();
            let call = calls
                .iter()
                .find(|call| call.expected.name() == node.name());
            if let Some(addresses) = self.check_callers(own, call.is_some()).await? {
                return Ok(Some(addresses));
            }
            match (call, calls.first()) {
                (Some(call), _) if now >= after(deadline, ADDRESS_WAIT) => {
                    let what = format!(
                        "the data directory is empty, but node {} of cluster {} is trying to \
                         connect to node {node} at this address; refusing to form a second \
                         cluster. Start this node with --join and the Raft address of another \
                         member",
                        call.caller, call.cluster
                    );
                    return Err(MemberError::Rejected { what });
                }
                (Some(_), _) => {}
                (None, Some(other)) => self.check_other_id(other.expected)?,
                (None, None) => {}
            }
            if call.is_none() && now >= deadline {
                return Ok(None);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Probes the callers that have a leader, and that count this node's name and address as a
    /// member. They replace join addresses whose machines have been retired.
    pub(super) async fn probe_former_peers(&self, own: &Peer) -> Vec<ProbeResult> {
        let callers = Vec::from_iter(self.callers.send_replace(BTreeSet::new()));
        let is_own = |(id, peer): (&NodeId, &Peer)| {
            id.name() == self.state.node.name() && peer.raft == own.raft
        };
        let mut probes = probe_all(&*self.raft.shared.transport, &callers, None).await;
        probes.retain(|probe| {
            (probe.info.as_ref())
                .is_ok_and(|it| it.leader.is_some() && it.members.iter().any(is_own))
        });
        probes
    }

    /// Requests the member list from each node that has announced itself. If a list includes this
    /// node, returns the addresses of the other members. `is_called` is true if a member has tried
    /// to connect to this node's id.
    async fn check_callers(
        &self,
        own: &Peer,
        is_called: bool,
    ) -> Result<Option<Vec<String>>, MemberError> {
        let node = self.state.node;
        let callers = Vec::from_iter(self.callers.send_replace(BTreeSet::new()));
        for probe in probe_all(&*self.raft.shared.transport, &callers, None).await {
            let Ok(info) = probe.info else { continue };
            for (id, peer) in &info.members {
                let is_here = peer.raft == own.raft;
                if id.name() == node.name() && (is_here || is_called) {
                    tracing::warn!(
                        %node,
                        cluster = %info.cluster,
                        "the data directory is empty, but this node is a member of a running \
                         cluster; rejoining it"
                    );
                    let others = info.members.iter().filter(|(other, _)| *other != id);
                    let others = others.map(|(_, other)| other.raft.clone());
                    let all: BTreeSet<_> = others.chain([probe.address.clone()]).collect();
                    return Ok(Some(Vec::from_iter(all)));
                }
                if is_here {
                    self.check_other_id(*id)?;
                }
            }
        }
        Ok(None)
    }

    /// Handles a cluster that expects a different node id at this address. If the operator chose
    /// this node's id, this really is a different node. If the id is random, this may be the
    /// expected node, which lost its id along with its data directory, so the check fails.
    fn check_other_id(&self, expected: NodeId) -> Result<(), MemberError> {
        if !self.state.settings.node_id_is_random {
            return Ok(());
        }
        let what = format!(
            "the data directory is empty, but a running cluster expects node {expected} at this \
             address; refusing to form a second cluster. To rejoin, start this node with \
             --node-id {expected}; to form a new cluster, choose another --node-id or address"
        );
        Err(MemberError::Rejected { what })
    }

    /// Records the address of a node that has introduced itself while this node has no cluster.
    pub(super) fn record_caller(&self, peer: &Peer) {
        self.callers.send_if_modified(|callers| {
            let fits = callers.len() < CALLERS_MAX && peer.raft.len() <= ADDRESS_BYTES_MAX;
            fits && callers.insert(peer.raft.clone())
        });
    }

    /// Returns whether this node is the leader and has no recent response from `node`.
    pub(super) fn is_silent_follower(&self, node: NodeId) -> bool {
        let is_old = |age| age >= self.raft.election_timeout_max();
        self.raft.leader_term().is_some()
            && self.raft.follower(node).acknowledged.is_none_or(is_old)
    }

    /// While this node is the leader, sends its address to the members that don't respond, in case
    /// they have lost their data. Runs until the member stops.
    pub(super) async fn introduce_to_silent_members(&self) {
        let mut silent_before = BTreeSet::new();
        loop {
            self.state.ticker.next(PROBE_INTERVAL).await;
            if self.raft.leader_term().is_none() {
                silent_before.clear();
                continue;
            }
            let mut members = self.raft.members().peers;
            let own = members.remove(&self.state.node);
            members.retain(|node, _| self.is_silent_follower(*node));
            let silent: BTreeSet<_> = members.into_keys().collect();
            // Probe only members that were also unresponsive at the previous check. Others may have
            // just joined, or just learned of this leader.
            let lasting = silent.intersection(&silent_before);
            let peers = lasting.filter_map(|node| self.raft.peer(*node));
            let addresses: Vec<_> = peers.map(|peer| peer.raft).collect();
            probe_all(&*self.raft.shared.transport, &addresses, own.as_ref()).await;
            silent_before = silent;
        }
    }
}
