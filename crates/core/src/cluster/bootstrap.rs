//! The bootstrap decision: a pure function of the probe results that determines whether a cluster
//! is formed, and by which node.
//!
//! ```text
//!   does any node belong to a cluster?  ── yes ─► join it, or fail with the reason
//!     └─ no ─► are all N expected nodes reachable and empty, with the same
//!              configuration and the same view of the N data directories?
//!                ├─ yes ─► the node with the smallest id bootstraps, and the others wait
//!                └─ no ──► wait
//! ```
//!
//! A node that is already a member only checks that its join addresses belong to the same cluster
//! ([`detect_wrong_cluster`]).
//!
//! Invariant 1: among nodes that see the same N directories, only the node with the smallest id
//! bootstraps, and nodes with different views do not bootstrap. N nodes therefore form at most one
//! cluster, and a minority that has lost its data never forms one.
//!
//! Invariant 2: startup fails only for problems that waiting cannot resolve.

use crate::peers::{Bearing, Greeting, Terms};
use crate::{ClusterId, DirectoryId, NodeId, Peer};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug)]
pub(crate) struct Heard {
    pub address: String,
    pub said: Result<Greeting, Silence>,
    /// The node's election state, if this node introduced itself as a member.
    pub bearing: Option<Bearing>,
}

/// The reason why a probe failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Silence {
    pub why: String,
    /// Whether the handshake was rejected.
    pub refused: bool,
    /// Whether the handshake was rejected because the nodes belong to different clusters.
    pub other_cluster: bool,
}

/// The next action of a node that is not yet a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Wait, for the given reason.
    Wait(String),
    /// Bootstrap a cluster with these members.
    Form(BTreeMap<NodeId, Peer>),
    /// Send a join request to the member at this address.
    Join(String),
    /// Fail, because waiting would not help. The message says how to fix the problem.
    Refused(String),
    /// Fail, because the node at this address has different cluster settings, given here.
    Disagrees(String, Bytes),
}

/// The address and node info of a node that responded.
type Found<'a> = (&'a str, &'a Greeting);

/// Decides the next action of the node `own`, which was started with `config`. `named` is the
/// number of configured addresses. It may be less than the expected number of nodes, because a host
/// name can resolve to several nodes.
pub(crate) fn judge(own: &Greeting, terms: &Terms, named: usize, heard: &[Heard]) -> Verdict {
    let said = |heard: &'_ Heard| heard.said.is_ok();
    let found: Vec<Found<'_>> = heard
        .iter()
        .filter(|heard| said(heard))
        .filter_map(|heard| Some((heard.address.as_str(), heard.said.as_ref().ok()?)))
        .filter(|(_, greeting)| greeting.directory != own.directory)
        .collect();
    let result = namesake(own, &found)
        .and_then(|()| existing(own, terms, &found))
        .and_then(|()| shut_out(heard))
        .and_then(|()| founding(own, terms, named, heard, &found));
    result
        .err()
        .unwrap_or_else(|| Verdict::Wait("nothing to do".to_owned()))
}

type Step = Result<(), Verdict>;

fn refuse(what: String) -> Step {
    Err(Verdict::Refused(what))
}

/// Fails if another running node has the same id as this node.
fn namesake(own: &Greeting, found: &[Found<'_>]) -> Step {
    if let Some((address, other)) = found
        .iter()
        .find(|(_, other)| other.node.name() == own.node.name())
    {
        return refuse(format!(
            "the node at {address} also has node id {}, with data directory {}; this is data \
             directory {}: give each node a unique id",
            other.node, other.directory, own.directory
        ));
    }
    Ok(())
}

/// Decides how to join an existing cluster, if any of the nodes belongs to one.
fn existing(own: &Greeting, terms: &Terms, found: &[Found<'_>]) -> Step {
    let members: Vec<&Found<'_>> = found.iter().filter(|(_, other)| other.belongs()).collect();
    let named = members.iter().filter(|(_, other)| other.cluster.0 != 0);
    let clusters: BTreeMap<ClusterId, &str> = named
        .map(|(address, other)| (other.cluster, *address))
        .collect();
    if let (Some(first), Some(second)) = (clusters.iter().next(), clusters.iter().nth(1)) {
        return refuse(format!(
            "the join addresses belong to two clusters: {} at {} and {} at {}",
            first.0, first.1, second.0, second.1
        ));
    }
    let leads = |other: &Greeting| other.leader == Some(other.node);
    let newest = members
        .iter()
        .max_by_key(|(_, other)| (other.members_at, leads(other)));
    let Some((address, member)) = newest else {
        return Ok(());
    };
    same_terms(terms, address, member)?;
    match member.members.get(&own.node) {
        Some(known) if known.directory != own.directory => {
            refuse(other_directory(own.node, known, &terms.peer))
        }
        Some(_) if own.empty => Err(Verdict::Wait(format!(
            "this node is a member of the cluster at {address}, but has not received any entries \
             yet"
        ))),
        // A founding member may have log entries that it has not applied yet. Its empty member list
        // does not mean that this node was removed.
        _ if member.members.is_empty() => Err(Verdict::Wait(format!(
            "the node at {address} belongs to a cluster and doesn't know its members yet"
        ))),
        None if !own.empty && (!leads(member) || member.members_at < own.members_at) => {
            Err(Verdict::Wait(format!(
                "the member at {address} does not list this node; waiting for confirmation from \
                 the leader"
            )))
        }
        None if !own.empty => refuse(format!(
            "node {} was removed from cluster {}: to join again, start it with an empty data directory",
            own.node, member.cluster
        )),
        _ => Err(Verdict::Join((*address).to_owned())),
    }
}

/// Fails if an address rejected the handshake. This check comes after the check for an existing
/// cluster, because another member may still admit this node.
fn shut_out(heard: &[Heard]) -> Step {
    let refused = heard.iter().find_map(|heard| {
        let silence = heard
            .said
            .as_ref()
            .err()
            .filter(|silence| silence.refused)?;
        Some((&heard.address, &silence.why))
    });
    match refused {
        Some((address, why)) => refuse(format!("{address} rejected this node: {why}")),
        None => Ok(()),
    }
}

/// Detects that this data directory belongs to a different cluster than its addresses do, and
/// returns the error message.
///
/// An address in this node's own membership may have been reused by another cluster, so such
/// addresses count only if a majority of them is affected. Any other address counts on its own.
/// There is no error if a member of this node's own cluster responds. If the node was started with
/// `join` addresses, only those are considered, because a cluster that has moved no longer owns its
/// old addresses.
pub(crate) fn misplaced(own: &Greeting, join: &[String], heard: &[Heard]) -> Option<String> {
    let at_home = |heard: &Heard| matches!(&heard.said, Ok(other) if other.cluster == own.cluster);
    let counts = |heard: &&Heard| join.is_empty() || join.contains(&heard.address);
    let others = heard.iter().filter(counts).filter_map(|heard| {
        let silence = heard.said.as_ref().err()?;
        silence
            .other_cluster
            .then_some((&heard.address, &silence.why))
    });
    let others: Vec<_> = others.collect();
    let is_known = |address: &String| own.members.values().any(|peer| peer.raft == *address);
    let (known, unknown): (Vec<_>, Vec<_>) = others
        .into_iter()
        .partition(|(address, _)| is_known(address));
    let taken_over = known.len() * 2 > own.members.len();
    let (address, why) = unknown.first().or_else(|| known.first())?;
    if heard.iter().any(at_home) || (unknown.is_empty() && !taken_over) {
        return None;
    }
    Some(format!(
        "{address} rejected this node: {why}; restore this node's own data directory, or correct \
         the addresses"
    ))
}

/// Checks this node's mode and settings against those of an existing cluster.
fn same_terms(terms: &Terms, address: &str, member: &Greeting) -> Step {
    if let Some(theirs) = &member.terms
        && theirs.mode != terms.mode
    {
        return other_mode(&terms.mode, address, &theirs.mode);
    }
    let agreed = member.cluster.0 != 0 && !terms.settings.is_empty();
    if agreed && member.settings != terms.settings {
        return other_settings(address, &member.settings);
    }
    Ok(())
}

fn other_mode(own: &str, address: &str, theirs: &str) -> Step {
    refuse(format!(
        "this node runs in {own} mode, but the node at {address} in {theirs} mode: all nodes of \
         a cluster must use the same mode"
    ))
}

fn other_settings(address: &str, theirs: &Bytes) -> Step {
    Err(Verdict::Disagrees(address.to_owned(), theirs.clone()))
}

/// Decides whether this node bootstraps a new cluster.
fn founding(
    own: &Greeting,
    terms: &Terms,
    named: usize,
    heard: &[Heard],
    found: &[Found<'_>],
) -> Step {
    let wait = |why: String| Err(Verdict::Wait(why));
    if !own.empty {
        return wait(format!(
            "this node's cluster has no leader yet: {}",
            answers(heard)
        ));
    }
    let Some(expect) = terms.expect else {
        if heard.is_empty() {
            return wait("the join addresses resolve only to this node".to_owned());
        }
        return wait(format!("no cluster to join: {}", answers(heard)));
    };
    for (address, other) in found {
        if let Some(theirs) = &other.terms {
            of_one_mind(terms, expect, address, theirs)?;
        }
    }
    distinct(found)?;
    if let Some(missing) = heard.iter().find(|heard| heard.said.is_err()) {
        return wait(format!(
            "{} is not responding: {}",
            missing.address,
            answers(heard)
        ));
    }
    let directories: BTreeSet<DirectoryId> =
        found.iter().map(|(_, other)| other.directory).collect();
    let mut all = directories;
    all.insert(own.directory);
    if all.len() < expect as usize && named < expect as usize {
        return wait(format!(
            "the host names resolve to {} nodes so far; {expect} are expected",
            all.len()
        ));
    }
    if all.len() != expect as usize {
        return refuse(format!(
            "the addresses resolve to {} nodes, including this node; {expect} are expected",
            all.len()
        ));
    }
    for (address, other) in found {
        let sees = other.terms.as_ref().is_some_and(|terms| terms.seen == all);
        if !sees {
            return wait(format!(
                "the node at {address} doesn't see the same {expect} nodes yet: {}",
                answers(heard)
            ));
        }
    }
    let smallest = found.iter().all(|(_, other)| own.node < other.node);
    if !smallest {
        return wait("the node with the smallest id will bootstrap the cluster".to_owned());
    }
    let others = found.iter().filter_map(|(_, other)| {
        let terms = other.terms.as_ref()?;
        Some((other.node, terms.peer.clone()))
    });
    let mut members: BTreeMap<NodeId, Peer> = others.collect();
    members.insert(own.node, terms.peer.clone());
    Err(Verdict::Form(members))
}

/// Checks that two nodes that are to bootstrap a cluster together have the same configuration.
fn of_one_mind(own: &Terms, expect: u32, address: &str, theirs: &Terms) -> Step {
    if theirs.expect != Some(expect) {
        let told = match theirs.expect {
            Some(other) => format!("expects {other} nodes"),
            None => "only joins an existing cluster".to_owned(),
        };
        return refuse(format!(
            "this node expects {expect} nodes, but the node at {address} {told}: start all nodes \
             with the same expected number"
        ));
    }
    if theirs.mode != own.mode {
        return other_mode(&own.mode, address, &theirs.mode);
    }
    if theirs.settings != own.settings {
        return other_settings(address, &theirs.settings);
    }
    Ok(())
}

/// Checks that all addresses belong to different nodes, and that all node ids are unique.
fn distinct(found: &[Found<'_>]) -> Step {
    let mut directories: BTreeMap<DirectoryId, &str> = BTreeMap::new();
    let mut ids: BTreeMap<NodeId, &str> = BTreeMap::new();
    for (address, other) in found {
        if let Some(before) = directories.insert(other.directory, address) {
            return refuse(format!(
                "{before} and {address} resolve to the same node {}: list each node once",
                other.node
            ));
        }
        if let Some(before) = ids.insert(other.node.name(), address) {
            return refuse(format!(
                "the nodes at {before} and {address} both have node id {}: give each node a \
                 unique id",
                other.node
            ));
        }
    }
    Ok(())
}

fn answers(heard: &[Heard]) -> String {
    let answer = |heard: &Heard| match &heard.said {
        Ok(other) if other.cluster.0 != 0 => {
            format!(
                "{}: node {} of cluster {}",
                heard.address, other.node, other.cluster
            )
        }
        Ok(other) => format!(
            "{}: node {}, not in a cluster yet",
            heard.address, other.node
        ),
        Err(silence) => format!("{}: {}", heard.address, silence.why),
    };
    heard.iter().map(answer).collect::<Vec<_>>().join("; ")
}

/// Returns the error message for a node that has a known id but a different data directory.
pub(crate) fn other_directory(node: NodeId, known: &Peer, peer: &Peer) -> String {
    format!(
        "node {node} is registered in the cluster with data directory {}, at {known}; this is \
         data directory {}. If node {node} is running elsewhere, choose another node id. If it \
         has lost its disk, it must not reuse its old id: remove node {node} from the cluster \
         through another member, then start this node with a new id",
        known.directory, peer.directory
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EntryId, LogIndex, Term};
    use proptest::prelude::*;

    fn node(id: u64) -> NodeId {
        NodeId::new(id).unwrap()
    }

    fn peer(id: u64) -> Peer {
        Peer {
            raft: format!("host{id}"),
            http: String::new(),
            directory: DirectoryId(id * 10),
        }
    }

    fn terms(id: u64, seen: &[u64]) -> Terms {
        Terms {
            peer: peer(id),
            mode: "list".to_owned(),
            settings: Bytes::from_static(b"s"),
            expect: Some(3),
            seen: seen.iter().map(|id| DirectoryId(id * 10)).collect(),
        }
    }

    /// Returns the info of an empty node that can reach the nodes in `seen`.
    fn empty(id: u64, seen: &[u64]) -> Greeting {
        Greeting {
            node: node(id),
            directory: DirectoryId(id * 10),
            empty: true,
            cluster: ClusterId(0),
            settings: Bytes::new(),
            leader: None,
            members: BTreeMap::new(),
            members_at: None,
            terms: Some(terms(id, seen)),
        }
    }

    fn member(id: u64, members: &[u64]) -> Greeting {
        Greeting {
            empty: false,
            cluster: ClusterId(7),
            settings: Bytes::from_static(b"s"),
            members: members.iter().map(|id| (node(*id), peer(*id))).collect(),
            members_at: Some(EntryId {
                term: Term(1),
                index: LogIndex(5),
            }),
            ..empty(id, members)
        }
    }

    fn heard(greetings: &[Greeting]) -> Vec<Heard> {
        let heard = |greeting: &Greeting| Heard {
            address: format!("host{}", greeting.node),
            said: Ok(greeting.clone()),
            bearing: None,
        };
        greetings.iter().map(heard).collect()
    }

    fn judged(own: &Greeting, greetings: &[Greeting]) -> Verdict {
        judge(own, own.terms.as_ref().unwrap(), 3, &heard(greetings))
    }

    fn refused(verdict: Verdict, part: &str) {
        match verdict {
            Verdict::Refused(what) => assert!(what.contains(part), "{what}"),
            other => panic!("{other:?}"),
        }
    }

    fn disagrees(verdict: Verdict, with: &str, settings: &'static [u8]) {
        let theirs = Bytes::from_static(settings);
        assert_eq!(verdict, Verdict::Disagrees(with.to_owned(), theirs));
    }

    fn waits(verdict: Verdict, part: &str) {
        match verdict {
            Verdict::Wait(what) => assert!(what.contains(part), "{what}"),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn only_the_smallest_id_bootstraps_once_all_nodes_see_each_other() {
        let all: Vec<Greeting> = (1..=3).map(|id| empty(id, &[1, 2, 3])).collect();
        let Verdict::Form(members) = judged(&all[0], &all) else {
            panic!("node 1 should bootstrap the cluster");
        };
        assert_eq!(
            members.keys().copied().map(NodeId::get).collect::<Vec<_>>(),
            [1, 2, 3]
        );
        assert_eq!(members[&node(2)], peer(2));
        waits(judged(&all[1], &all), "smallest id");
        let mut blind = all.clone();
        blind[2] = empty(3, &[1, 3]);
        waits(judged(&blind[0], &blind), "host3 doesn't see the same 3");
        let mut late = all.clone();
        late[2].terms = None;
        waits(judged(&late[0], &late), "host3 doesn't see the same 3");
    }

    #[test]
    fn interrupted_bootstrap_does_not_form_a_second_cluster() {
        let mut all: Vec<Greeting> = (1..=3).map(|id| empty(id, &[1, 2, 3])).collect();
        all[0].empty = false;
        waits(judged(&all[0], &all), "no leader yet");
        waits(judged(&all[1], &all), "doesn't know its members yet");
    }

    /// A founding member that already has entries may probe the leader before the leader has
    /// applied the first membership. It must not interpret the leader's empty member list as its
    /// own removal.
    #[test]
    fn empty_member_list_of_a_new_leader_does_not_mean_removal() {
        let mut own = empty(2, &[1, 2, 3]);
        own.empty = false;
        let mut leader = empty(1, &[1, 2, 3]);
        (leader.empty, leader.leader) = (false, Some(node(1)));
        waits(judged(&own, &[leader]), "doesn't know its members yet");
    }

    #[test]
    fn bootstrap_waits_for_an_unreachable_address() {
        let all: Vec<Greeting> = (1..=2).map(|id| empty(id, &[1, 2])).collect();
        let mut heard = heard(&all);
        heard.push(Heard {
            address: "host3".to_owned(),
            said: Err(Silence {
                why: "connection refused".to_owned(),
                refused: false,
                other_cluster: false,
            }),
            bearing: None,
        });
        let judged = |heard: &[Heard]| judge(&all[0], all[0].terms.as_ref().unwrap(), 3, heard);
        waits(judged(&heard), "host3: connection refused");
        waits(judged(&heard), "host2: node 2, not in a cluster yet");
        let Err(silence) = &mut heard[2].said else {
            panic!("the probe of host3 should have failed");
        };
        silence.refused = true;
        refused(judged(&heard), "host3 rejected this node");
        heard[1].said = Ok(member(2, &[2]));
        assert_eq!(judged(&heard), Verdict::Join("host2".to_owned()));
    }

    #[test]
    fn permanent_misconfiguration_fails_with_a_reason() {
        let all: Vec<Greeting> = (1..=3).map(|id| empty(id, &[1, 2, 3])).collect();
        let with = |change: &dyn Fn(&mut Terms)| {
            let mut all = all.clone();
            change(all[1].terms.as_mut().unwrap());
            judged(&all[0], &all)
        };
        refused(
            with(&|terms| terms.expect = Some(5)),
            "host2 expects 5 nodes",
        );
        refused(
            with(&|terms| terms.expect = None),
            "only joins an existing cluster",
        );
        refused(
            with(&|terms| terms.mode = "page".to_owned()),
            "host2 in page mode",
        );
        disagrees(
            with(&|terms| terms.settings = Bytes::from_static(b"t")),
            "host2",
            b"t",
        );
        refused(judged(&all[0], &all[..2]), "resolve to 2 nodes");
        let mut twice = all.clone();
        twice[2].directory = twice[1].directory;
        refused(judged(&twice[0], &twice), "resolve to the same node");
        let mut twins = all.clone();
        twins[2].node = node(2);
        refused(judged(&twins[0], &twins), "both have node id 2");
        twins[2].node = node(1);
        refused(judged(&twins[0], &twins), "also has node id 1");
    }

    #[test]
    fn existing_cluster_is_joined() {
        let own = empty(4, &[4]);
        let verdict = judged(&own, &[member(1, &[1, 2, 3])]);
        assert_eq!(verdict, Verdict::Join("host1".to_owned()));
        waits(
            judged(&own, &[member(1, &[1, 4])]),
            "has not received any entries yet",
        );
        let mut other = member(1, &[1]);
        other.terms.as_mut().unwrap().mode = "page".to_owned();
        refused(judged(&own, &[other]), "must use the same mode");
        let mut other = member(1, &[1]);
        other.settings = Bytes::from_static(b"t");
        disagrees(judged(&own, &[other]), "host1", b"t");
        let mut second = member(2, &[2]);
        second.cluster = ClusterId(8);
        refused(judged(&own, &[member(1, &[1]), second]), "two clusters");
    }

    #[test]
    fn wiped_node_with_a_known_id_is_rejected() {
        let wiped = |id: u64| Greeting {
            directory: DirectoryId(id * 10 + 1),
            ..empty(id, &[])
        };
        let third = member(3, &[1, 2, 3]);
        refused(
            judged(&wiped(1), &[wiped(1), wiped(2), third]),
            "remove node 1",
        );
    }

    #[test]
    fn wrong_data_directory_is_distinguished_from_a_reused_address() {
        let own = member(1, &[1, 2, 3]);
        let foreign = |address: &str| Heard {
            address: address.to_owned(),
            said: Err(Silence {
                why: "clusters 7 and 8".to_owned(),
                refused: true,
                other_cluster: true,
            }),
            bearing: None,
        };
        let home = heard(&[member(2, &[1, 2, 3])]);
        let told = misplaced(&own, &[], &[foreign("elsewhere")]).unwrap();
        assert!(
            told.contains("elsewhere rejected this node: clusters 7 and 8"),
            "{told}"
        );
        assert_eq!(misplaced(&own, &[], &[foreign("host2")]), None);
        assert!(misplaced(&own, &[], &[foreign("host2"), foreign("host3")]).is_some());
        let both = [foreign("host2"), foreign("host3")];
        assert_eq!(misplaced(&own, &["new".to_owned()], &both), None);
        let join = ["host2".to_owned(), "host3".to_owned()];
        assert!(misplaced(&own, &join, &both).is_some());
        let with_home = [&home[..], &[foreign("elsewhere")]].concat();
        assert_eq!(misplaced(&own, &[], &with_home), None);
        let mut silent = foreign("elsewhere");
        silent.said.as_mut().unwrap_err().other_cluster = false;
        assert_eq!(misplaced(&own, &[], &[silent]), None);
    }

    #[test]
    fn removed_node_fails_once_the_leader_confirms_the_removal() {
        let own = Greeting {
            members_at: None,
            ..member(4, &[1, 4])
        };
        let mut told = member(1, &[1, 2, 3]);
        waits(
            judged(&own, &[told.clone()]),
            "waiting for confirmation from the leader",
        );
        told.leader = Some(node(1));
        refused(judged(&own, &[told]), "was removed");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(512))]

        /// For any reachability among five empty nodes, no two of them bootstrap clusters that
        /// share a node.
        #[test]
        fn at_most_one_cluster_is_formed(
            seen in proptest::collection::vec(proptest::collection::btree_set(1u64..6, 0..6), 5),
        ) {
            let all: Vec<Greeting> = (1..=5)
                .zip(&seen)
                .map(|(id, seen)| {
                    let mut seen = seen.clone();
                    seen.insert(id);
                    empty(id, &seen.into_iter().collect::<Vec<_>>())
                })
                .collect();
            let mut formed: Vec<BTreeMap<NodeId, Peer>> = Vec::new();
            for own in &all {
                let sees = &own.terms.as_ref().unwrap().seen;
                let reached: Vec<Greeting> =
                    all.iter().filter(|other| sees.contains(&other.directory)).cloned().collect();
                if let Verdict::Form(members) = judged(own, &reached) {
                    prop_assert_eq!(members.len(), 3);
                    formed.push(members);
                }
            }
            for (n, members) in formed.iter().enumerate() {
                for other in &formed[n + 1..] {
                    prop_assert!(members.keys().all(|id| !other.contains_key(id)));
                }
            }
        }
    }
}
