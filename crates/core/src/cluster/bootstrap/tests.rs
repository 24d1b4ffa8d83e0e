//! Tests of the bootstrap decision.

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

fn config(id: u64, seen: &[u64]) -> BootstrapConfig {
    BootstrapConfig {
        peer: peer(id),
        mode: "list".to_owned(),
        settings: Bytes::from_static(b"s"),
        expect: Some(3),
        seen: seen.iter().map(|id| DirectoryId(id * 10)).collect(),
    }
}

/// Returns the info of an empty node that can reach the nodes in `seen`.
fn empty(id: u64, seen: &[u64]) -> NodeInfo {
    NodeInfo {
        node: node(id),
        directory: DirectoryId(id * 10),
        empty: true,
        cluster: ClusterId(0),
        settings: Bytes::new(),
        leader: None,
        members: BTreeMap::new(),
        members_at: None,
        config: Some(config(id, seen)),
    }
}

fn member(id: u64, members: &[u64]) -> NodeInfo {
    NodeInfo {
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

fn probes_of(infos: &[NodeInfo]) -> Vec<ProbeResult> {
    let probe = |info: &NodeInfo| ProbeResult {
        address: format!("host{}", info.node),
        info: Ok(info.clone()),
        election_state: None,
    };
    infos.iter().map(probe).collect()
}

fn decide_for(own: &NodeInfo, infos: &[NodeInfo]) -> Decision {
    decide(own, own.config.as_ref().unwrap(), 3, &probes_of(infos))
}

fn assert_rejected(decision: Decision, part: &str) {
    match decision {
        Decision::Rejected(what) => assert!(what.contains(part), "{what}"),
        other => panic!("{other:?}"),
    }
}

fn assert_disagrees(decision: Decision, with: &str, settings: &'static [u8]) {
    let theirs = Bytes::from_static(settings);
    assert_eq!(decision, Decision::Disagrees(with.to_owned(), theirs));
}

fn assert_waits(decision: Decision, part: &str) {
    match decision {
        Decision::Wait(what) => assert!(what.contains(part), "{what}"),
        other => panic!("{other:?}"),
    }
}

#[test]
fn only_the_smallest_id_bootstraps_once_all_nodes_see_each_other() {
    let all: Vec<NodeInfo> = (1..=3).map(|id| empty(id, &[1, 2, 3])).collect();
    let Decision::Form(members) = decide_for(&all[0], &all) else {
        panic!("node 1 should bootstrap the cluster");
    };
    assert_eq!(
        members.keys().copied().map(NodeId::get).collect::<Vec<_>>(),
        [1, 2, 3]
    );
    assert_eq!(members[&node(2)], peer(2));
    assert_waits(decide_for(&all[1], &all), "smallest id");
    let mut blind = all.clone();
    blind[2] = empty(3, &[1, 3]);
    assert_waits(
        decide_for(&blind[0], &blind),
        "host3 doesn't see the same 3",
    );
    let mut late = all.clone();
    late[2].config = None;
    assert_waits(decide_for(&late[0], &late), "host3 doesn't see the same 3");
}

#[test]
fn interrupted_bootstrap_does_not_form_a_second_cluster() {
    let mut all: Vec<NodeInfo> = (1..=3).map(|id| empty(id, &[1, 2, 3])).collect();
    all[0].empty = false;
    assert_waits(decide_for(&all[0], &all), "no leader yet");
    assert_waits(decide_for(&all[1], &all), "doesn't know its members yet");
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
    assert_waits(decide_for(&own, &[leader]), "doesn't know its members yet");
}

#[test]
fn bootstrap_waits_for_an_unreachable_address() {
    let all: Vec<NodeInfo> = (1..=2).map(|id| empty(id, &[1, 2])).collect();
    let mut probes = probes_of(&all);
    probes.push(ProbeResult {
        address: "host3".to_owned(),
        info: Err(ProbeFailure {
            why: "connection refused".to_owned(),
            rejected: false,
            other_cluster: false,
        }),
        election_state: None,
    });
    let decide_for =
        |probes: &[ProbeResult]| decide(&all[0], all[0].config.as_ref().unwrap(), 3, probes);
    assert_waits(decide_for(&probes), "host3: connection refused");
    assert_waits(decide_for(&probes), "host2: node 2, not in a cluster yet");
    let Err(failure) = &mut probes[2].info else {
        panic!("the probe of host3 should have failed");
    };
    failure.rejected = true;
    assert_rejected(decide_for(&probes), "host3 rejected this node");
    probes[1].info = Ok(member(2, &[2]));
    assert_eq!(decide_for(&probes), Decision::Join("host2".to_owned()));
}

#[test]
fn permanent_misconfiguration_fails_with_a_reason() {
    let all: Vec<NodeInfo> = (1..=3).map(|id| empty(id, &[1, 2, 3])).collect();
    let with = |change: &dyn Fn(&mut BootstrapConfig)| {
        let mut all = all.clone();
        change(all[1].config.as_mut().unwrap());
        decide_for(&all[0], &all)
    };
    assert_rejected(
        with(&|config| config.expect = Some(5)),
        "host2 expects 5 nodes",
    );
    assert_rejected(
        with(&|config| config.expect = None),
        "only joins an existing cluster",
    );
    assert_rejected(
        with(&|config| config.mode = "page".to_owned()),
        "host2 in page mode",
    );
    assert_disagrees(
        with(&|config| config.settings = Bytes::from_static(b"t")),
        "host2",
        b"t",
    );
    assert_rejected(decide_for(&all[0], &all[..2]), "resolve to 2 nodes");
    let mut twice = all.clone();
    twice[2].directory = twice[1].directory;
    assert_rejected(decide_for(&twice[0], &twice), "resolve to the same node");
    let mut twins = all.clone();
    twins[2].node = node(2);
    assert_rejected(decide_for(&twins[0], &twins), "both have node id 2");
    twins[2].node = node(1);
    assert_rejected(decide_for(&twins[0], &twins), "also has node id 1");
}

#[test]
fn existing_cluster_is_joined() {
    let own = empty(4, &[4]);
    let decision = decide_for(&own, &[member(1, &[1, 2, 3])]);
    assert_eq!(decision, Decision::Join("host1".to_owned()));
    assert_waits(
        decide_for(&own, &[member(1, &[1, 4])]),
        "has not received any entries yet",
    );
    let mut other = member(1, &[1]);
    other.config.as_mut().unwrap().mode = "page".to_owned();
    assert_rejected(decide_for(&own, &[other]), "must use the same mode");
    let mut other = member(1, &[1]);
    other.settings = Bytes::from_static(b"t");
    assert_disagrees(decide_for(&own, &[other]), "host1", b"t");
    let mut second = member(2, &[2]);
    second.cluster = ClusterId(8);
    assert_rejected(decide_for(&own, &[member(1, &[1]), second]), "two clusters");
}

#[test]
fn wiped_node_with_a_known_id_is_rejected() {
    let wiped = |id: u64| NodeInfo {
        directory: DirectoryId(id * 10 + 1),
        ..empty(id, &[])
    };
    let third = member(3, &[1, 2, 3]);
    assert_rejected(
        decide_for(&wiped(1), &[wiped(1), wiped(2), third]),
        "remove node 1",
    );
}

#[test]
fn wrong_data_directory_is_distinguished_from_a_reused_address() {
    let own = member(1, &[1, 2, 3]);
    let foreign = |address: &str| ProbeResult {
        address: address.to_owned(),
        info: Err(ProbeFailure {
            why: "clusters 7 and 8".to_owned(),
            rejected: true,
            other_cluster: true,
        }),
        election_state: None,
    };
    let home = probes_of(&[member(2, &[1, 2, 3])]);
    let text = detect_wrong_cluster(&own, &[], &[foreign("elsewhere")]).unwrap();
    assert!(
        text.contains("elsewhere rejected this node: clusters 7 and 8"),
        "{text}"
    );
    assert_eq!(detect_wrong_cluster(&own, &[], &[foreign("host2")]), None);
    assert!(detect_wrong_cluster(&own, &[], &[foreign("host2"), foreign("host3")]).is_some());
    let both = [foreign("host2"), foreign("host3")];
    assert_eq!(detect_wrong_cluster(&own, &["new".to_owned()], &both), None);
    let join = ["host2".to_owned(), "host3".to_owned()];
    assert!(detect_wrong_cluster(&own, &join, &both).is_some());
    let with_home = [&home[..], &[foreign("elsewhere")]].concat();
    assert_eq!(detect_wrong_cluster(&own, &[], &with_home), None);
    let mut silent = foreign("elsewhere");
    silent.info.as_mut().unwrap_err().other_cluster = false;
    assert_eq!(detect_wrong_cluster(&own, &[], &[silent]), None);
}

#[test]
fn removed_node_fails_once_the_leader_confirms_the_removal() {
    let own = NodeInfo {
        members_at: None,
        ..member(4, &[1, 4])
    };
    let mut text = member(1, &[1, 2, 3]);
    assert_waits(
        decide_for(&own, &[text.clone()]),
        "waiting for confirmation from the leader",
    );
    text.leader = Some(node(1));
    assert_rejected(decide_for(&own, &[text]), "was removed");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    /// For any reachability among five empty nodes, no two of them bootstrap clusters that
    /// share a node.
    #[test]
    fn at_most_one_cluster_is_formed(
        seen in proptest::collection::vec(proptest::collection::btree_set(1u64..6, 0..6), 5),
    ) {
        let all: Vec<NodeInfo> = (1..=5)
            .zip(&seen)
            .map(|(id, seen)| {
                let mut seen = seen.clone();
                seen.insert(id);
                empty(id, &seen.into_iter().collect::<Vec<_>>())
            })
            .collect();
        let mut formed: Vec<BTreeMap<NodeId, Peer>> = Vec::new();
        for own in &all {
            let sees = &own.config.as_ref().unwrap().seen;
            let reached: Vec<NodeInfo> =
                all.iter().filter(|other| sees.contains(&other.directory)).cloned().collect();
            if let Decision::Form(members) = decide_for(own, &reached) {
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
