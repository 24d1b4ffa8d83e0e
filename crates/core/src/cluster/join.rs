//! The startup procedure that makes a node a member of a cluster.
//!
//! ```text
//!   already a member?
//!     ├─ yes ─► do the join addresses belong to another cluster?
//!     │           ├─ no ──► announce changed addresses ─► done
//!     │           └─ yes ─► fail
//!     └─ no ─► probe all addresses ─► decide ─► bootstrap | join | wait and probe again | fail
//! ```
//!
//! Before a node forms a cluster by itself, it checks that no existing cluster expects it
//! (`rejoin`). With `rejoin_after_removal`, a former member first asks to be added again. It keeps
//! its log and its vote, so to Raft it is a member that has fallen behind.
//!
//! The plan is not persisted: the caller supplies it on every start.

use super::address_book::has_host_name;
use crate::cluster::bootstrap::{
    Decision, ProbeResult, decide, detect_wrong_cluster, directory_mismatch_message,
};
use crate::cluster::{Genesis, Membership};
use crate::peers::{
    BootstrapConfig, ChangeError, ChangeRequest, Credentials, HOPS_MAX, PeerRequest, PeerResponse,
    call_address,
};
use crate::state::Metadata;
use crate::{MemberError, NodeId, Peer, StateMachine};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// Interval between rounds of probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// Time after which a delay is logged as a warning. Short delays are normal, because the nodes of a
/// new cluster rarely start simultaneously.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// Timeout for one join request.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

const NOT_CALLED: &str = "this node has no data, and no leader has contacted it; name a member with \
    `sqlrep init --join`, rebuild a lost cluster with `sqlrep init --restore`, or start once with \
    --join-only=false to form an empty cluster";

/// Describes how a node bootstraps or joins a cluster. All nodes of a new cluster use the same
/// plan, except for `own`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapPlan {
    /// This node's id and advertised addresses.
    pub own: (NodeId, Peer),
    /// Raft addresses of the nodes to contact, which may include this node's own. If the list is
    /// empty, this node forms a single-node cluster.
    pub join: Vec<String>,
    /// Number of nodes from `join` that must be reachable to bootstrap a new cluster. With `None`,
    /// this node only joins an existing cluster.
    pub expect: Option<u32>,
    /// False for a read replica.
    pub voter: bool,
    /// The replication mode, which must be the same on all members.
    pub mode: String,
    /// The cluster settings, opaque to this crate. If they are empty, the node adopts the cluster's
    /// settings.
    pub settings: Bytes,
    /// Maximum time to keep trying.
    pub wait_max: Duration,
}

/// Describes how this node became a member of its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum JoinOutcome {
    /// The node was already a member.
    Belonged,
    /// The node bootstrapped the cluster, alone or with other nodes.
    Formed,
    /// The node joined an existing cluster.
    Joined,
}

impl<M: StateMachine> Membership<M> {
    /// See [`Member::join_or_bootstrap`](crate::Member::join_or_bootstrap).
    pub(crate) async fn join_or_bootstrap(
        &self,
        plan: BootstrapPlan,
    ) -> Result<JoinOutcome, MemberError> {
        plan.check(self.state.node, &self.state.directory)?;
        plan.check_genesis(self.genesis.as_ref())?;
        self.config.send_replace(Some(plan.config()));
        self.address_book.begin(&plan.own.1.raft, &plan.join);
        let mut attempt = JoinAttempt {
            membership: self,
            since: Instant::now(),
            wait_reason: String::new(),
            warned: false,
            formed: false,
            accepted: false,
            plan,
        };
        Box::pin(attempt.run()).await
    }

    /// See [`Member::bootstrap`](crate::Member::bootstrap).
    pub(crate) async fn form(&self, members: BTreeMap<NodeId, Peer>) -> Result<(), MemberError> {
        let formed = match self.genesis {
            Some(_) => self.raft.form(members).await,
            None => Err("this node was started without a cluster id to propose".to_owned()),
        };
        formed.map_err(|why| MemberError::Rejected {
            what: format!("failed to bootstrap the cluster: {why}"),
        })
    }
}

impl BootstrapPlan {
    fn check(&self, node: NodeId, directory: &crate::DirectoryId) -> Result<(), MemberError> {
        let wrong = |what: String| Err(MemberError::Settings { what });
        let (own, peer) = &self.own;
        if *own != node || peer.directory != *directory {
            return wrong(format!(
                "the bootstrap plan is for node {own}, but this node's id is {node}"
            ));
        }
        let mut named = BTreeSet::new();
        if let Some(twice) = self.join.iter().find(|address| !named.insert(*address)) {
            return wrong(format!(
                "address {twice} appears twice in the join addresses"
            ));
        }
        let only_own = self.join.iter().all(|address| *address == peer.raft);
        match self.expect {
            None if only_own && !self.join.is_empty() => wrong(
                "the only join address is this node's own: add other addresses, or expect 1 node"
                    .to_owned(),
            ),
            None => Ok(()),
            Some(0) => wrong("the expected number of nodes must be at least 1".to_owned()),
            Some(_) if !self.voter => wrong(
                "a read replica cannot bootstrap a cluster: start it without an expected number \
                 of nodes"
                    .to_owned(),
            ),
            Some(expect) => {
                let (least, most) = (self.join.len(), self.address_count());
                let may_resolve_to_several = expect as usize > most
                    && self.join.iter().any(|address| has_host_name(address));
                if may_resolve_to_several || (least..=most).contains(&(expect as usize)) {
                    return Ok(());
                }
                wrong(format!(
                    "{expect} nodes are expected, but {most} are listed, including this node"
                ))
            }
        }
    }

    /// Returns the number of addresses in the plan, including this node's own.
    fn address_count(&self) -> usize {
        self.join.len() + usize::from(!self.join.contains(&self.own.1.raft))
    }

    /// If this node may bootstrap a cluster, checks that it has a genesis entry to propose and that
    /// the entry has the plan's settings.
    fn check_genesis(&self, genesis: Option<&Genesis>) -> Result<(), MemberError> {
        let forms = self.join.is_empty() || self.expect.is_some();
        let fits = genesis.is_some_and(|genesis| genesis.settings == self.settings);
        if fits || !forms {
            return Ok(());
        }
        let what =
            "a node that may bootstrap a cluster needs a genesis with the same settings as its \
             plan"
                .to_owned();
        Err(MemberError::Settings { what })
    }

    fn config(&self) -> BootstrapConfig {
        BootstrapConfig {
            peer: self.own.1.clone(),
            mode: self.mode.clone(),
            settings: self.settings.clone(),
            expect: self.expect,
            seen: BTreeSet::new(),
        }
    }

    fn change(&self, pass: Bytes) -> ChangeRequest {
        let (node, peer) = self.own.clone();
        let voter = self.voter;
        if pass.is_empty() {
            return ChangeRequest::Join { node, peer, voter };
        }
        let pass = Credentials(pass);
        ChangeRequest::JoinWithCredentials {
            node,
            peer,
            voter,
            pass,
        }
    }

    fn is_single_node(&self) -> bool {
        let own = &self.own.1.raft;
        self.join.iter().all(|address| address == own) && self.expect.unwrap_or(1) == 1
    }
}

/// The state of this node's attempt to bootstrap or join a cluster.
struct JoinAttempt<'a, M: StateMachine> {
    membership: &'a Membership<M>,
    plan: BootstrapPlan,
    since: Instant,
    /// The current reason for waiting. It is logged once, and again as a warning if it persists.
    wait_reason: String,
    warned: bool,
    formed: bool,
    accepted: bool,
}

impl<M: StateMachine> JoinAttempt<'_, M> {
    async fn run(&mut self) -> Result<JoinOutcome, MemberError> {
        let fresh = self.membership.node_info().empty;
        let may_return = self.membership.state.settings.rejoin_after_removal;
        if may_return && !fresh && !self.plan.join.is_empty() {
            self.return_if_removed().await?;
            self.since = Instant::now();
        }
        if let Some(known) = self.own_record() {
            self.check_cluster().await?;
            return self.announce(&known).await.map(|()| JoinOutcome::Belonged);
        }
        if fresh && self.plan.is_single_node() && !self.membership.state.settings.join_only {
            let own = BTreeMap::from([self.plan.own.clone()]);
            self.form(own).await?;
        }
        loop {
            if let Some(known) = self.own_record().filter(|_| self.is_admitted()) {
                if !fresh {
                    // The node found its membership in its own log, possibly with an old address.
                    return self.announce(&known).await.map(|()| JoinOutcome::Belonged);
                }
                return Ok(match self.formed {
                    true => JoinOutcome::Formed,
                    false => JoinOutcome::Joined,
                });
            }
            self.check_deadline()?;
            if !self.formed && !self.accepted {
                self.step().await?;
            }
            self.pause().await;
        }
    }

    /// Waits until this node either is in contact with a leader, or has found that it was removed
    /// and has been added again. The wait has no deadline, because a member doesn't give up on its
    /// cluster.
    async fn return_if_removed(&mut self) -> Result<(), MemberError> {
        let (membership, mut was_removed) = (self.membership, false);
        while !self.accepted && (was_removed || membership.raft.recent_leader().is_none()) {
            let probes = membership.probe_known_addresses().await;
            self.check_probed_cluster(&probes)?;
            if !was_removed && membership.shows_removal(&probes) {
                let node = self.plan.own.0;
                tracing::warn!(%node, "this node is no longer a member of its cluster; rejoining");
                was_removed = true;
            }
            let can_admit = |probe: &&ProbeResult| {
                let info = probe.info.as_ref();
                info.is_ok_and(|info| info.leader.is_some() && membership.is_own_cluster(info))
            };
            if was_removed && let Some(member) = probes.iter().find(can_admit) {
                self.request_join(&member.address).await?;
            }
            if !self.accepted {
                tokio::time::sleep(PROBE_INTERVAL).await;
            }
        }
        Ok(())
    }

    fn check_deadline(&self) -> Result<(), MemberError> {
        let waited = self.since.elapsed();
        if waited < self.plan.wait_max {
            return Ok(());
        }
        let why = &self.wait_reason;
        tracing::warn!(node = %self.plan.own.0, %why, "waiting to join or bootstrap a cluster");
        Err(MemberError::Timeout { waited })
    }

    /// Returns whether the applied membership includes this node in the planned role.
    fn is_admitted(&self) -> bool {
        let metadata = self.membership.state.metadata.borrow();
        is_member(&metadata, &self.plan)
    }

    /// Returns this node's record in the applied membership.
    fn own_record(&self) -> Option<Peer> {
        let metadata = self.membership.state.metadata.borrow();
        metadata.members.peers.get(&self.plan.own.0).cloned()
    }

    /// Checks that the reachable addresses do not belong to a different cluster than this data
    /// directory.
    async fn check_cluster(&self) -> Result<(), MemberError> {
        let probes = self.membership.probe_known_addresses().await;
        self.check_probed_cluster(&probes)
    }

    fn check_probed_cluster(&self, probes: &[ProbeResult]) -> Result<(), MemberError> {
        match detect_wrong_cluster(&self.membership.node_info(), &self.plan.join, probes) {
            Some(what) => Err(MemberError::Rejected { what }),
            None => Ok(()),
        }
    }

    /// Reports to the leader any change in this node's addresses or role since it last ran.
    async fn announce(&mut self, known: &Peer) -> Result<(), MemberError> {
        // The node's name may be known only from the membership.
        let named = self.plan.own.1.clone().with_node_name(self.plan.own.0);
        self.plan.own.1 = named;
        let (node, own) = &self.plan.own;
        if known.directory != own.directory {
            let what = directory_mismatch_message(*node, known, own);
            return Err(MemberError::Rejected { what });
        }
        let promoted =
            !self.plan.voter || self.membership.state.metadata.borrow().members.votes(*node);
        self.check_settings()?;
        if known == own && promoted {
            return Ok(());
        }
        let has_moved = known != own;
        let pass = match promoted {
            true => Bytes::new(),
            false => self.membership.service.pass(),
        };
        let (membership, wait_max) = (self.membership, self.plan.wait_max);
        match membership.change(self.plan.change(pass), wait_max).await {
            Err(MemberError::Rejected { what }) if self.give_up_promotion(&what) => {}
            outcome => return outcome,
        }
        if !has_moved {
            return Ok(());
        }
        membership
            .change(self.plan.change(Bytes::new()), wait_max)
            .await
    }

    /// Handles a rejected promotion: a read replica that asked to become a voter continues as a
    /// read replica. Returns `false` if this node is not such a read replica.
    fn give_up_promotion(&mut self, why: &str) -> bool {
        let (members, (node, own)) = (self.membership.raft.members(), &self.plan.own);
        let known = members.peers.get(node);
        let is_member = known.is_some_and(|known| known.directory == own.directory);
        if !self.plan.voter || !is_member || members.votes(*node) {
            return false;
        }
        tracing::warn!(
            %node,
            %why,
            "the leader rejected this node's promotion to voter; it remains a read replica"
        );
        self.plan.voter = false;
        true
    }

    /// Checks this node's settings against the cluster's, which take precedence (safety rule 36:
    /// replies and failures).
    fn check_settings(&self) -> Result<(), MemberError> {
        let metadata = self.membership.state.metadata.borrow();
        let agreed = self.plan.settings.is_empty()
            || self.plan.settings == metadata.settings
            || self.membership.state.machine.takes(&metadata.settings);
        if agreed || metadata.cluster.0 == 0 {
            return Ok(());
        }
        Err(MemberError::Disagrees {
            with: "its cluster".to_owned(),
            settings: metadata.settings.clone(),
        })
    }

    async fn form(&mut self, members: BTreeMap<NodeId, Peer>) -> Result<(), MemberError> {
        if members.len() == 1
            && let Some(addresses) = self
                .membership
                .find_former_cluster(&self.plan.own.1)
                .await?
        {
            self.join_through(addresses);
            return Ok(());
        }
        tracing::info!(node = %self.plan.own.0, members = members.len(), "forming a cluster");
        self.membership.form(members).await?;
        self.formed = true;
        Ok(())
    }

    /// Probes all addresses, decides on the next action, and performs it.
    async fn step(&mut self) -> Result<(), MemberError> {
        let mut probes = self.membership.probe_known_addresses().await;
        let (membership, settings) = (self.membership, &self.membership.state.settings);
        let has_leader =
            |probe: &ProbeResult| probe.info.as_ref().is_ok_and(|it| it.leader.is_some());
        if settings.follows_callers
            && !probes.iter().any(has_leader)
            && membership.node_info().empty
        {
            let callers = membership.probe_former_peers(&self.plan.own.1).await;
            if !callers.is_empty() {
                self.follow(&callers);
                probes = callers;
            } else if probes.is_empty() && settings.join_only {
                self.log(NOT_CALLED.to_owned());
                return Ok(());
            }
        }
        self.adopt_settings(&mut probes);
        let found = probes.iter().filter_map(|probe| probe.info.as_ref().ok());
        let mut seen: BTreeSet<_> = found.map(|info| info.directory).collect();
        seen.insert(self.membership.state.directory);
        let config = BootstrapConfig {
            seen,
            ..self.plan.config()
        };
        self.membership.config.send_replace(Some(config.clone()));
        match decide(
            &self.membership.node_info(),
            &config,
            self.plan.address_count(),
            &probes,
        ) {
            Decision::Rejected(what) => Err(MemberError::Rejected { what }),
            Decision::Disagrees(address, settings) => Err(MemberError::Disagrees {
                with: format!("the node at {address}"),
                settings,
            }),
            Decision::Form(members) => self.form(members).await,
            Decision::Join(address) => self.request_join(&address).await,
            Decision::Wait(why) => {
                self.log(why);
                Ok(())
            }
        }
    }

    /// Makes the members of the callers' cluster the join addresses. The calls end as soon as the
    /// leader has removed this node's predecessor.
    fn follow(&mut self, callers: &[ProbeResult]) {
        let members = callers
            .iter()
            .flat_map(|probe| &probe.info)
            .flat_map(|it| it.members.values());
        let mut addresses = BTreeSet::from_iter(members.map(|peer| peer.raft.clone()));
        addresses.remove(&self.plan.own.1.raft);
        tracing::warn!(
            ?addresses,
            "the data directory is empty; rejoining the cluster that expects this node"
        );
        self.join_through(Vec::from_iter(addresses));
    }

    fn join_through(&mut self, addresses: Vec<String>) {
        (self.plan.join, self.plan.expect) = (addresses, None);
        let address_book = &self.membership.address_book;
        address_book.begin(&self.plan.own.1.raft, &self.plan.join);
    }

    /// Treats cluster settings that the state machine can adopt as equal to this node's settings.
    fn adopt_settings(&self, probes: &mut [ProbeResult]) {
        let info = probes
            .iter_mut()
            .filter_map(|probe| probe.info.as_mut().ok());
        for info in info.filter(|info| info.cluster.0 != 0) {
            if self.membership.state.machine.takes(&info.settings) {
                info.settings = self.plan.settings.clone();
            }
        }
    }

    async fn request_join(&mut self, address: &str) -> Result<(), MemberError> {
        let deadline = Instant::now() + JOIN_TIMEOUT;
        let pass = self.membership.service.pass();
        let request = PeerRequest::change(self.plan.change(pass), deadline, HOPS_MAX);
        let why = match call_address(
            &*self.membership.raft.shared.transport,
            address,
            request,
            deadline,
        )
        .await
        {
            Ok(PeerResponse::Changed(Ok(()))) => {
                self.accepted = true;
                return Ok(());
            }
            Ok(PeerResponse::Changed(Err(ChangeError::Rejected { what }))) => {
                return match self.give_up_promotion(&what) {
                    true => Ok(()),
                    false => Err(MemberError::Rejected { what }),
                };
            }
            Ok(PeerResponse::Changed(Err(error))) => error.error().to_string(),
            Ok(_) => "unexpected response".to_owned(),
            Err(error) => error.to_string(),
        };
        self.log(format!(
            "failed to join through the member at {address}: {why}"
        ));
        Ok(())
    }

    fn log(&mut self, why: String) {
        let node = self.plan.own.0;
        if self.wait_reason == why && (self.warned || self.since.elapsed() < WARN_AFTER) {
            return;
        }
        self.warned = self.since.elapsed() >= WARN_AFTER;
        if self.warned {
            tracing::warn!(%node, %why, "waiting to join or bootstrap a cluster");
        } else {
            tracing::info!(%node, %why, "waiting to join or bootstrap a cluster");
        }
        *self.membership.join_obstacle.lock() = Some(why.clone());
        self.wait_reason = why;
    }

    /// Waits until the next round of probes is due, or until this node has become a member.
    async fn pause(&self) {
        let mut metadata = self.membership.state.metadata.subscribe();
        let member = metadata.wait_for(|metadata| is_member(metadata, &self.plan));
        // The caller checks the membership again in both cases.
        drop(tokio::time::timeout(PROBE_INTERVAL, member).await);
    }
}

fn is_member(metadata: &Metadata, plan: &BootstrapPlan) -> bool {
    let (node, own) = &plan.own;
    let known = metadata.members.peers.get(node);
    let is_known = known.is_some_and(|known| known.directory == own.directory);
    is_known && (!plan.voter || metadata.members.votes(*node))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DirectoryId;

    fn node() -> NodeId {
        NodeId::new(1).unwrap()
    }

    fn plan(join: &[&str], expect: Option<u32>) -> BootstrapPlan {
        let peer = Peer {
            raft: "a".to_owned(),
            ..Peer::default()
        };
        BootstrapPlan {
            own: (node(), peer),
            join: join.iter().map(|address| (*address).to_owned()).collect(),
            expect,
            voter: true,
            mode: "list".to_owned(),
            settings: Bytes::new(),
            wait_max: Duration::from_secs(1),
        }
    }

    #[test]
    fn inconsistent_plan_is_rejected_with_a_reason() {
        let check = |plan: BootstrapPlan| plan.check(node(), &DirectoryId::default());
        let wrong = |plan: BootstrapPlan, part: &str| {
            let error = check(plan).unwrap_err().to_string();
            assert!(error.contains(part), "{error}");
        };
        wrong(plan(&["b", "b"], None), "b appears twice");
        wrong(plan(&["a"], None), "this node's own");
        wrong(plan(&["10.0.0.2:1"], Some(3)), "2 are listed");
        wrong(plan(&["a", "b", "c"], Some(2)), "3 are listed");
        wrong(plan(&[], Some(0)), "at least 1");
        let replica = BootstrapPlan {
            voter: false,
            ..plan(&["a", "b"], Some(2))
        };
        wrong(replica, "read replica");
        for right in [
            plan(&[], None),
            plan(&[], Some(1)),
            plan(&["a"], Some(1)),
            plan(&["b"], None),
            plan(&["b", "c"], Some(3)),
            plan(&["a", "b", "c"], Some(3)),
        ] {
            assert_eq!(check(right).map_err(|error| error.to_string()), Ok(()));
        }
        assert!(plan(&["a"], Some(1)).is_single_node() && !plan(&["b"], None).is_single_node());
    }
}
