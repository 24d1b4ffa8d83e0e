//! The search that a member runs while it has no contact with a leader.
//!
//! ```text
//!   no leader ─► probe all known addresses ─┬► record members' new addresses (`address_book`)
//!                                           ├► check whether this node was removed
//!                                           └► log with exponential backoff (`diagnostics`)
//! ```
//!
//! Raft does not notify a removed node, because the entry that removes the node is no longer sent
//! to it. If the other members report a membership without this node, its status shows it as
//! removed. It keeps probing, so that a wrong conclusion is corrected. It cannot disrupt the
//! cluster: members that have a leader reject its pre-votes.

use crate::cluster::Membership;
use crate::cluster::bootstrap::ProbeResult;
use crate::cluster::diagnostics::{OUTDATED_DIRECTORY, SearchReport};
use crate::cluster::probe::probe_all;
use crate::peers::{ElectionState, NodeInfo};
use crate::{NodeId, Peer, Role, StateMachine};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// Intervals between rounds of probes, during and after `INITIAL_PERIOD`. Both are shorter than the
/// time for which a member that has lost its data waits to be contacted (`rejoin`).
const POLL_INTERVAL: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(1));

/// Minimum interval between rounds, so that nodes that exchange new addresses do not cause a busy
/// loop.
const ROUND_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Duration of the initial period of more frequent probes.
const INITIAL_PERIOD: Duration = Duration::from_secs(10);

/// Number of maximum election timeouts without a leader before the first warning.
const ELECTIONS: u32 = 4;

/// Maximum interval between warnings. The interval doubles until it reaches this limit.
const LOG_INTERVAL_MAX: Duration = Duration::from_secs(300);

/// A period without a leader.
struct LeaderlessPeriod {
    since: Instant,
    /// The time of the next warning.
    log_at: Instant,
    logged: bool,
}

impl LeaderlessPeriod {
    fn start(patience: Duration) -> Self {
        let since = Instant::now();
        Self {
            since,
            log_at: since + patience,
            logged: false,
        }
    }

    fn pause(&self) -> Duration {
        let (first, later) = POLL_INTERVAL;
        match self.since.elapsed() < INITIAL_PERIOD {
            true => first,
            false => later,
        }
    }
}

impl<M: StateMachine> Membership<M> {
    /// Searches for a leader whenever there is none. Runs until the member stops.
    pub(super) async fn run_leader_search(self: Arc<Self>) {
        let patience = ELECTIONS * self.raft.election_timeout_max();
        let mut period: Option<LeaderlessPeriod> = None;
        loop {
            let pause = period
                .as_ref()
                .map_or(POLL_INTERVAL.0, LeaderlessPeriod::pause);
            let has_new_address = self.wait_for_next_round(pause).await;
            if self.is_leaderless() {
                let period = period.get_or_insert_with(|| LeaderlessPeriod::start(patience));
                let probes = self.probe_known_addresses().await;
                let belonged = self.state.metadata.borrow().members_at.is_some();
                let removed = belonged && self.shows_removal(&probes);
                self.set_removed(removed);
                if !removed && Instant::now() >= period.log_at && self.is_leaderless() {
                    self.log_search(period, &probes);
                }
                continue;
            }
            if let Some(period) = period.take().filter(|period| period.logged) {
                let (node, after) = (self.state.node, period.since.elapsed());
                tracing::warn!(%node, ?after, "a leader is available again");
            }
            self.set_removed(false);
            if has_new_address {
                self.probe_known_addresses().await;
            }
        }
    }

    /// Waits for up to `pause`. Returns `true` if the wait ended because a new address was
    /// reported.
    async fn wait_for_next_round(&self, pause: Duration) -> bool {
        let earliest = Instant::now() + ROUND_INTERVAL_MIN;
        let has_new_address = tokio::select! {
            biased;
            () = self.address_book.wait_for_new_address() => true,
            () = self.state.ticker.next(pause) => false,
        };
        tokio::time::sleep_until(earliest).await;
        has_new_address
    }

    /// Returns whether this node is a member that has no contact with a leader, or a leader that
    /// has no contact with a majority.
    fn is_leaderless(&self) -> bool {
        let ended = self.raft.view().role == Role::Stopped;
        !ended && !self.raft.members().peers.is_empty() && self.raft.recent_leader().is_none()
    }

    /// Probes all known addresses and records where the members are. The probes also announce this
    /// node's address.
    pub(crate) async fn probe_known_addresses(&self) -> Vec<ProbeResult> {
        let members = self.raft.members().peers;
        let own = self
            .config
            .borrow()
            .as_ref()
            .map(|config| config.peer.clone());
        let own = own.or_else(|| members.get(&self.state.node).cloned());
        let others = members.iter().filter(|(id, _)| **id != self.state.node);
        let others = others.map(|(id, peer)| (*id, peer.clone())).collect();
        let addresses = self
            .address_book
            .addresses(&self.raft.shared.addresses, &others);
        let own = own.filter(|_| !members.is_empty());
        let probes = probe_all(&*self.raft.shared.transport, &addresses, own.as_ref()).await;
        let cluster = self.state.metadata.borrow().cluster;
        self.address_book
            .record_probes(&self.raft.shared.addresses, cluster, &others, &probes);
        probes
    }

    /// Handles the announcement that the member `from` is at `peer`, and returns this node's
    /// election state.
    pub(crate) fn handle_announcement(&self, from: NodeId, peer: &Peer) -> ElectionState {
        let members = self.raft.members().peers;
        if members.is_empty() {
            self.record_caller(peer);
        }
        if let Some(known) = members.get(&from) {
            self.address_book
                .record_announcement(&self.raft.shared.addresses, from, known, peer);
        }
        self.election_state()
    }

    fn election_state(&self) -> ElectionState {
        let vote = self.raft.vote();
        ElectionState {
            term: vote.term,
            votes_for: vote.node.filter(|_| vote.term.0 > 0),
            last: self.state.log.state().last,
            follows: self.raft.recent_leader(),
            out_of_service: self
                .state
                .trust
                .borrow()
                .fault()
                .map(|fault| fault.why.clone()),
        }
    }

    /// Returns whether the probe results show that this node was removed. That takes a node of the
    /// same cluster that has a leader, and whose membership omits this node and is at least as new
    /// as ours.
    pub(super) fn shows_removal(&self, probes: &[ProbeResult]) -> bool {
        let members_at = self.state.metadata.borrow().members_at;
        let mut infos = probes.iter().filter_map(|probe| probe.info.as_ref().ok());
        infos.any(|info| {
            self.is_own_cluster(info)
                && info.leader.is_some()
                && info.members_at.is_some()
                && info.members_at >= members_at
                && !info.members.contains_key(&self.state.node)
        })
    }

    /// Returns whether `info` comes from a node of this node's cluster. After a restart, the
    /// applied state may lack the cluster id until a leader has confirmed the log. The members in
    /// the log then identify the cluster.
    pub(super) fn is_own_cluster(&self, info: &NodeInfo) -> bool {
        let cluster = self.state.metadata.borrow().cluster;
        let known = self.raft.peer(info.node);
        match cluster.0 {
            0 => known.is_some_and(|known| known.directory == info.directory),
            _ => info.cluster == cluster,
        }
    }

    fn set_removed(&self, removed: bool) {
        let was = self.removed.send_replace(removed);
        if removed && !was {
            let node = self.state.node;
            tracing::warn!(%node, "this node was removed from its cluster");
        }
    }

    fn log_search(&self, period: &mut LeaderlessPeriod, probes: &[ProbeResult]) {
        let (node, without) = (self.state.node, period.since.elapsed());
        let (own, members) = (self.election_state(), self.raft.members());
        let address = self
            .config
            .borrow()
            .as_ref()
            .map(|config| config.peer.raft.clone());
        let search = SearchReport {
            node,
            own: &own,
            address: &address.unwrap_or_default(),
            members: &members,
            probes,
        };
        let responses = search.describe_probes();
        let advice = if self.state.syncs.is_slow() {
            "this node's disk completes no sync; check the disk".to_owned()
        } else if self.raft.shared.is_outdated.load(Ordering::Relaxed) {
            OUTDATED_DIRECTORY.to_owned()
        } else {
            search.advice()
        };
        match self.raft.view().role {
            Role::Leader => {
                tracing::warn!(
                    %node,
                    ?without,
                    %responses,
                    %advice,
                    "this node is the leader, but a majority is not responding"
                );
            }
            _ => tracing::warn!(%node, ?without, %responses, %advice, "no leader found"),
        }
        period.logged = true;
        period.log_at = Instant::now() + without.min(LOG_INTERVAL_MAX);
    }
}
