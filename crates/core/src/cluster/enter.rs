//! Belonging to a cluster: every node starts as a member with an empty log, then enters.
//!
//! ```text
//!   known here? ── yes ─► do the addresses lead to another cluster? ─ no ─► announce what changed ─► done
//!        │                       └─ yes ─► refused
//!        └─ no ─► greet all addresses ─► judge ─► form | join | wait and greet again | refused
//! ```
//!
//! Before a node forms a cluster by itself, it checks that no existing cluster expects it (`rejoin`).
//!
//! It doesn't keep what the node was started with: each start says it anew.

use crate::cluster::founding::{Heard, Verdict, judge, misplaced, other_directory};
use crate::cluster::{Genesis, Membership};
use crate::peers::{Answer, Ask, ChangeError, ChangeRequest, HOPS_MAX, Pass, Terms, ask_at};
use crate::state::Metadata;
use crate::{MemberError, NodeId, Peer, StateMachine};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::Instant;

/// Between two rounds of greetings.
const GREET_INTERVAL: Duration = Duration::from_millis(500);

/// What is in the way for longer than this is a warning: nodes of a new cluster are rarely started at once.
const QUIET: Duration = Duration::from_secs(10);

/// A member that was asked to let this node in is given this long at once.
const JOIN_MAX: Duration = Duration::from_secs(10);

/// How a node gets into a cluster; all nodes of a new one are started with the same plan but for `own`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapPlan {
    /// This node, and where the others reach it.
    pub own: (NodeId, Peer),
    /// Raft addresses of nodes to greet; its own may be among them. Empty: this node is a cluster by itself.
    pub join: Vec<String>,
    /// Forms a cluster once so many nodes, named by `join`, are there. None: joins an existing one only.
    pub expect: Option<u32>,
    /// False for a read replica.
    pub voter: bool,
    /// The cluster's mode; all members have the same.
    pub mode: String,
    /// The cluster's settings, opaque to `core`. Empty for a node that takes what the cluster has.
    pub settings: Bytes,
    /// How long to try.
    pub wait_max: Duration,
}

/// How this node came to belong to its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Entered {
    /// The node was a member before.
    Belonged,
    /// It formed it, alone or with others.
    Formed,
    /// The node joined an existing cluster.
    Joined,
}

impl<M: StateMachine> Membership<M> {
    /// See [`Member::enter`](crate::Member::enter).
    pub(crate) async fn enter(&self, plan: BootstrapPlan) -> Result<Entered, MemberError> {
        plan.check(self.state.node, &self.state.directory)?;
        plan.check_genesis(self.genesis.as_ref())?;
        self.terms.send_replace(Some(plan.terms()));
        self.whereabouts.begin(&plan.own.1.raft, &plan.join);
        let mut entry = Entry {
            membership: self,
            since: Instant::now(),
            waits_for: String::new(),
            warned: false,
            formed: false,
            accepted: false,
            plan,
        };
        Box::pin(entry.run()).await
    }

    /// See [`Member::bootstrap`](crate::Member::bootstrap).
    pub(crate) async fn form(&self, members: BTreeMap<NodeId, Peer>) -> Result<(), MemberError> {
        let formed = match self.genesis {
            Some(_) => self.raft.form(members).await,
            None => Err("this node has no name for it".to_owned()),
        };
        formed.map_err(|why| MemberError::Refused {
            what: format!("no cluster was formed: {why}"),
        })
    }
}

impl BootstrapPlan {
    fn check(&self, node: NodeId, directory: &crate::DirectoryId) -> Result<(), MemberError> {
        let wrong = |what: String| Err(MemberError::Settings { what });
        let (own, peer) = &self.own;
        if *own != node || peer.directory != *directory {
            return wrong(format!(
                "the plan is that of node {own}, this is node {node}"
            ));
        }
        let mut named = BTreeSet::new();
        if let Some(twice) = self.join.iter().find(|address| !named.insert(*address)) {
            return wrong(format!(
                "address {twice} stands twice in the addresses to join"
            ));
        }
        let only_own = self.join.iter().all(|address| *address == peer.raft);
        match self.expect {
            None if only_own && !self.join.is_empty() => wrong(
                "the only address to join is this node's own: name others, or expect 1 node".to_owned(),
            ),
            None => Ok(()),
            Some(0) => wrong("0 nodes are expected, it has to be at least 1".to_owned()),
            Some(_) if !self.voter => wrong(
                "a read replica doesn't take part in forming a cluster: start it without a number of expected nodes"
                    .to_owned(),
            ),
            Some(expect) => {
                let (least, most) = (self.join.len(), self.named());
                let leads_to_several = expect as usize > most && self.join.iter().any(|address| is_name(address));
                if leads_to_several || (least..=most).contains(&(expect as usize)) {
                    return Ok(());
                }
                wrong(format!(
                    "{expect} nodes are expected, and {most} are named, this one included"
                ))
            }
        }
    }

    /// Addresses that it names, this node's own among them.
    fn named(&self) -> usize {
        self.join.len() + usize::from(!self.join.contains(&self.own.1.raft))
    }

    /// Whoever may form a cluster has a name for it, and the settings it is formed with.
    fn check_genesis(&self, genesis: Option<&Genesis>) -> Result<(), MemberError> {
        let forms = self.join.is_empty() || self.expect.is_some();
        let fits = genesis.is_some_and(|genesis| genesis.settings == self.settings);
        if fits || !forms {
            return Ok(());
        }
        let what = "a node that may form a cluster brings a name and the plan's settings for it"
            .to_owned();
        Err(MemberError::Settings { what })
    }

    fn terms(&self) -> Terms {
        Terms {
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
        let pass = Pass(pass);
        ChangeRequest::JoinBy {
            node,
            peer,
            voter,
            pass,
        }
    }

    fn is_alone(&self) -> bool {
        let own = &self.own.1.raft;
        self.join.iter().all(|address| address == own) && self.expect.unwrap_or(1) == 1
    }
}

/// Whether an address has a host name, which may be that of several machines.
#[must_use]
pub fn is_name(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_err()
}

/// One node's entry into a cluster.
struct Entry<'a, M: StateMachine> {
    membership: &'a Membership<M>,
    plan: BootstrapPlan,
    since: Instant,
    /// Logged once, and once more when it has lasted.
    waits_for: String,
    warned: bool,
    formed: bool,
    accepted: bool,
}

impl<M: StateMachine> Entry<'_, M> {
    async fn run(&mut self) -> Result<Entered, MemberError> {
        if let Some(known) = self.known() {
            self.in_its_place().await?;
            return self.announce(&known).await.map(|()| Entered::Belonged);
        }
        let fresh = self.membership.greeting().empty;
        if fresh && self.plan.is_alone() {
            let own = BTreeMap::from([self.plan.own.clone()]);
            self.form(own).await?;
        }
        loop {
            if let Some(known) = self.known().filter(|_| self.belongs()) {
                if !fresh {
                    // Its own log has told who it is, and perhaps where it was.
                    return self.announce(&known).await.map(|()| Entered::Belonged);
                }
                return Ok(match self.formed {
                    true => Entered::Formed,
                    false => Entered::Joined,
                });
            }
            self.in_time()?;
            if !self.formed && !self.accepted {
                self.step().await?;
            }
            self.pause().await;
        }
    }

    fn in_time(&self) -> Result<(), MemberError> {
        let waited = self.since.elapsed();
        if waited < self.plan.wait_max {
            return Ok(());
        }
        let why = &self.waits_for;
        tracing::warn!(node = %self.plan.own.0, %why, "waits to join or form a cluster");
        Err(MemberError::Timeout { waited })
    }

    /// Whether it is a member as it is meant to be, and has applied it.
    fn belongs(&self) -> bool {
        let metadata = self.membership.state.metadata.borrow();
        is_member(&metadata, &self.plan)
    }

    /// How the applied members know this node.
    fn known(&self) -> Option<Peer> {
        let metadata = self.membership.state.metadata.borrow();
        metadata.members.peers.get(&self.plan.own.0).cloned()
    }

    /// The cluster of this directory is the one that its addresses lead to, as far as they answer now.
    async fn in_its_place(&self) -> Result<(), MemberError> {
        let heard = self.membership.look_around().await;
        match misplaced(&self.membership.greeting(), &self.plan.join, &heard) {
            Some(what) => Err(MemberError::Refused { what }),
            None => Ok(()),
        }
    }

    /// Tells the leader what has changed since this node was last here.
    async fn announce(&mut self, known: &Peer) -> Result<(), MemberError> {
        // The name may stand with the members alone.
        let named = self.plan.own.1.clone().of(self.plan.own.0);
        self.plan.own.1 = named;
        let (node, own) = &self.plan.own;
        if known.directory != own.directory {
            let what = other_directory(*node, known, own);
            return Err(MemberError::Refused { what });
        }
        let promoted =
            !self.plan.voter || self.membership.state.metadata.borrow().members.votes(*node);
        self.agrees()?;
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
            Err(MemberError::Refused { what }) if self.give_up_promotion(&what) => {}
            outcome => return outcome,
        }
        if !has_moved {
            return Ok(());
        }
        membership
            .change(self.plan.change(Bytes::new()), wait_max)
            .await
    }

    /// After a rejection: a read replica that asked for a vote continues without one. Returns
    /// whether this node is such a read replica.
    fn give_up_promotion(&mut self, why: &str) -> bool {
        let (members, (node, own)) = (self.membership.raft.members(), &self.plan.own);
        let known = members.peers.get(node);
        let is_member = known.is_some_and(|known| known.directory == own.directory);
        if !self.plan.voter || !is_member || members.votes(*node) {
            return false;
        }
        tracing::warn!(%node, %why, "the leader refused this node a vote; it remains a read replica");
        self.plan.voter = false;
        true
    }

    /// What the cluster agreed on counts (safety rule 36: replies and failures).
    fn agrees(&self) -> Result<(), MemberError> {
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
            (self.plan.join, self.plan.expect) = (addresses, None);
            let whereabouts = &self.membership.whereabouts;
            whereabouts.begin(&self.plan.own.1.raft, &self.plan.join);
            return Ok(());
        }
        tracing::info!(node = %self.plan.own.0, members = members.len(), "forming a cluster");
        self.membership.form(members).await?;
        self.formed = true;
        Ok(())
    }

    /// Greets, and does what follows.
    async fn step(&mut self) -> Result<(), MemberError> {
        let mut heard = self.membership.look_around().await;
        self.take_over_settings(&mut heard);
        let found = heard.iter().filter_map(|heard| heard.said.as_ref().ok());
        let mut seen: BTreeSet<_> = found.map(|greeting| greeting.directory).collect();
        seen.insert(self.membership.state.directory);
        let terms = Terms {
            seen,
            ..self.plan.terms()
        };
        self.membership.terms.send_replace(Some(terms.clone()));
        match judge(
            &self.membership.greeting(),
            &terms,
            self.plan.named(),
            &heard,
        ) {
            Verdict::Refused(what) => Err(MemberError::Refused { what }),
            Verdict::Disagrees(address, settings) => Err(MemberError::Disagrees {
                with: format!("the node at {address}"),
                settings,
            }),
            Verdict::Form(members) => self.form(members).await,
            Verdict::Join(address) => self.ask_to_join(&address).await,
            Verdict::Wait(why) => {
                self.log(why);
                Ok(())
            }
        }
    }

    /// Settings of a cluster that this node's state can be run with are as good as its own.
    fn take_over_settings(&self, heard: &mut [Heard]) {
        let said = heard
            .iter_mut()
            .filter_map(|heard| heard.said.as_mut().ok());
        for greeting in said.filter(|greeting| greeting.cluster.0 != 0) {
            if self.membership.state.machine.takes(&greeting.settings) {
                greeting.settings = self.plan.settings.clone();
            }
        }
    }

    async fn ask_to_join(&mut self, address: &str) -> Result<(), MemberError> {
        let deadline = Instant::now() + JOIN_MAX;
        let pass = self.membership.service.pass();
        let ask = Ask::change(self.plan.change(pass), deadline, HOPS_MAX);
        let why = match ask_at(
            &*self.membership.raft.shared.transport,
            address,
            ask,
            deadline,
        )
        .await
        {
            Ok(Answer::Changed(Ok(()))) => {
                self.accepted = true;
                return Ok(());
            }
            Ok(Answer::Changed(Err(ChangeError::Refused { what }))) => {
                return match self.give_up_promotion(&what) {
                    true => Ok(()),
                    false => Err(MemberError::Refused { what }),
                };
            }
            Ok(Answer::Changed(Err(undone))) => undone.error().to_string(),
            Ok(_) => "it answered something else".to_owned(),
            Err(error) => error.to_string(),
        };
        self.log(format!("the member at {address} couldn't add it: {why}"));
        Ok(())
    }

    fn log(&mut self, why: String) {
        let node = self.plan.own.0;
        if self.waits_for == why && (self.warned || self.since.elapsed() < QUIET) {
            return;
        }
        self.warned = self.since.elapsed() >= QUIET;
        if self.warned {
            tracing::warn!(%node, %why, "waits to join or form a cluster");
        } else {
            tracing::info!(%node, %why, "waits to join or form a cluster");
        }
        self.waits_for = why;
    }

    /// Until it is time for the next round, or the log says that this node is a member.
    async fn pause(&self) {
        let mut metadata = self.membership.state.metadata.subscribe();
        let member = metadata.wait_for(|metadata| is_member(metadata, &self.plan));
        // Either way it is looked at again.
        drop(tokio::time::timeout(GREET_INTERVAL, member).await);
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
    fn a_plan_that_contradicts_itself_is_refused_by_name() {
        let check = |plan: BootstrapPlan| plan.check(node(), &DirectoryId::default());
        let wrong = |plan: BootstrapPlan, part: &str| {
            let error = check(plan).unwrap_err().to_string();
            assert!(error.contains(part), "{error}");
        };
        wrong(plan(&["b", "b"], None), "b stands twice");
        wrong(plan(&["a"], None), "this node's own");
        wrong(plan(&["10.0.0.2:1"], Some(3)), "2 are named");
        wrong(plan(&["a", "b", "c"], Some(2)), "3 are named");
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
        assert!(plan(&["a"], Some(1)).is_alone() && !plan(&["b"], None).is_alone());
    }
}
