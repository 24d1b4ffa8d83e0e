//! Bootstrapping a cluster, and joining an existing one.

use super::*;
use sqlrep_core::{BootstrapPlan, JoinOutcome, Lane, Link, MemberError, TransportError};
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::task::JoinHandle;

pub(crate) fn peer(id: u64, directory: u64) -> Peer {
    Peer {
        directory: DirectoryId(directory),
        ..MemoryNetwork::peer(node(id))
    }
}

fn addresses(ids: &[u64]) -> Vec<String> {
    ids.iter()
        .map(|id| MemoryNetwork::peer(node(*id)).raft)
        .collect()
}

pub(crate) fn plan(id: u64, join: &[u64], expect: Option<u32>) -> BootstrapPlan {
    BootstrapPlan {
        own: (node(id), peer(id, id)),
        join: addresses(join),
        expect,
        voter: true,
        mode: "list".to_owned(),
        settings: Bytes::from_static(b"same"),
        wait_max: 60 * SECOND,
    }
}

pub(crate) type JoinTask = JoinHandle<Result<JoinOutcome, MemberError>>;

impl Cluster {
    pub(crate) async fn enter(&mut self, plan: BootstrapPlan) -> JoinTask {
        let (id, peer) = plan.own.clone();
        let member = self.start_new(id.get(), &peer).await.member.clone();
        tokio::spawn(async move { member.join_or_bootstrap(plan).await })
    }
}

async fn assert_rejected(joining: JoinTask, part: &str) {
    let error = joining.await.unwrap().unwrap_err();
    assert!(matches!(error, MemberError::Rejected { .. }), "{error}");
    assert!(error.to_string().contains(part), "{error}");
}

#[tokio::test(start_paused = true)]
async fn single_node_bootstraps_its_own_cluster() {
    for (join, expect) in [(&[][..], None), (&[1][..], Some(1))] {
        let mut cluster = Cluster::empty();
        let joining = cluster.enter(plan(1, join, expect)).await;
        assert_eq!(joining.await.unwrap().unwrap(), JoinOutcome::Formed);
        cluster.node(1).send("a").await.unwrap();
        let again = cluster
            .node(1)
            .member
            .join_or_bootstrap(plan(1, join, expect))
            .await;
        assert_eq!(again.unwrap(), JoinOutcome::Belonged);
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_started_ten_seconds_apart_form_one_cluster() {
    for order in [[1, 2, 3], [3, 2, 1], [2, 1, 3]] {
        let mut cluster = Cluster::empty();
        let mut joining = Vec::new();
        for id in order {
            joining.push(cluster.enter(plan(id, &[1, 2, 3], Some(3))).await);
            tokio::time::sleep(10 * SECOND).await;
        }
        let mut formed = 0;
        for joining in joining {
            let outcome = joining.await.unwrap().unwrap();
            formed += usize::from(outcome == JoinOutcome::Formed);
        }
        assert_eq!(formed, 1);
        cluster.node(2).send("a").await.unwrap();
        assert_eq!(cluster.agreed(1).await, ["a"]);
        assert_eq!(cluster.node(3).member.status().members.len(), 3);
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_is_not_formed_without_all_expected_nodes() {
    let mut cluster = Cluster::empty();
    let mut first = plan(1, &[1, 2, 3], Some(3));
    first.wait_max = 20 * SECOND;
    let first = cluster.enter(first).await;
    let mut second = plan(2, &[1, 2, 3], Some(3));
    second.wait_max = 20 * SECOND;
    let second = cluster.enter(second).await;
    for joining in [first, second] {
        let error = joining.await.unwrap().unwrap_err();
        assert!(matches!(error, MemberError::Timeout { .. }), "{error}");
    }
    assert!(
        cluster
            .nodes
            .iter()
            .all(|node| node.member.status().last.is_none())
    );
}

#[tokio::test(start_paused = true)]
async fn founder_that_restarts_alone_completes_the_bootstrap() {
    let mut cluster = Cluster::empty();
    let first = plan(1, &[1, 2, 3], Some(3));
    let founder = cluster.start_new(1, &first.own.1).await;
    let members = (1..=3).map(|id| (node(id), peer(id, id))).collect();
    founder.member.bootstrap(members).await.unwrap();
    let again = cluster.restart_at(1, &first.own.1).await.member.clone();
    let mut joining = vec![tokio::spawn(
        async move { again.join_or_bootstrap(first).await },
    )];
    for id in 2..=3 {
        joining.push(cluster.enter(plan(id, &[1, 2, 3], Some(3))).await);
    }
    for joining in joining {
        joining.await.unwrap().unwrap();
    }
    cluster.node(3).send("a").await.unwrap();
    assert_eq!(cluster.agreed(1).await, ["a"]);
}

#[tokio::test(start_paused = true)]
async fn mismatched_configurations_are_rejected_with_a_reason() {
    let mut cluster = Cluster::empty();
    let first = cluster.enter(plan(1, &[1, 2, 3], Some(3))).await;
    let second = cluster.enter(plan(2, &[1, 2], Some(2))).await;
    assert_rejected(second, "expects 3 nodes").await;
    // The first node waits, because node 3 may belong to a cluster.
    let error = first.await.unwrap().unwrap_err();
    assert!(matches!(error, MemberError::Timeout { .. }), "{error}");

    let mut cluster = Cluster::empty();
    let first = cluster.enter(plan(1, &[1, 2], Some(2))).await;
    let mut other = plan(2, &[1, 2], Some(2));
    other.mode = "tree".to_owned();
    let second = cluster.enter(other).await;
    assert_rejected(first, "in tree mode").await;
    assert_rejected(second, "in list mode").await;

    let mut cluster = Cluster::empty();
    let twice = cluster.enter(plan(1, &[2, 2, 1], Some(3))).await;
    let error = twice.await.unwrap().unwrap_err();
    assert!(error.to_string().contains("appears twice"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn duplicate_node_id_is_rejected() {
    let mut cluster = Cluster::empty();
    let join = vec!["a".to_owned(), "b".to_owned(), "c".to_owned()];
    let mut joining = Vec::new();
    for (id, address, directory) in [(1, "a", 10), (2, "b", 20), (2, "c", 21)] {
        let mut plan = plan(id, &[], Some(3));
        plan.join.clone_from(&join);
        plan.own.1 = Peer {
            raft: address.to_owned(),
            ..peer(id, directory)
        };
        joining.push(cluster.enter(plan).await);
    }
    let third = joining.pop().unwrap();
    assert_rejected(third, "also has node id 2").await;
    assert_rejected(joining.pop().unwrap(), "also has node id 2").await;
    assert_rejected(joining.pop().unwrap(), "both have node id 2").await;
}

#[tokio::test(start_paused = true)]
async fn new_node_joins_the_existing_cluster() {
    let mut cluster = Cluster::empty();
    let first = cluster.enter(plan(1, &[], None)).await;
    first.await.unwrap().unwrap();
    cluster.node(1).send("a").await.unwrap();
    let second = cluster.enter(plan(2, &[1], None)).await;
    assert_eq!(second.await.unwrap().unwrap(), JoinOutcome::Joined);
    // Join through a follower, with a plan that would otherwise bootstrap a cluster.
    let third = cluster.enter(plan(3, &[2, 3], Some(2))).await;
    assert_eq!(third.await.unwrap().unwrap(), JoinOutcome::Joined);
    let mut replica = plan(4, &[2, 3], None);
    replica.voter = false;
    let replica = cluster.enter(replica).await;
    assert_eq!(replica.await.unwrap().unwrap(), JoinOutcome::Joined);
    let members = cluster.leader().await.member.status().members;
    let votes: Vec<bool> = members.values().map(|member| member.voter).collect();
    assert_eq!(votes, [true, true, true, false]);
    cluster.node(4).send("b").await.unwrap();
    assert_eq!(cluster.agreed(2).await, ["a", "b"]);
    let mut wrong = plan(5, &[1], None);
    wrong.mode = "tree".to_owned();
    assert_rejected(cluster.enter(wrong).await, "in list mode").await;
}

#[tokio::test(start_paused = true)]
async fn restarted_node_stays_a_member_and_announces_its_new_address() {
    let mut cluster = Cluster::empty();
    for id in 1..=3 {
        let joining = cluster
            .enter(plan(id, if id == 1 { &[] } else { &[1] }, None))
            .await;
        joining.await.unwrap().unwrap();
    }
    let same = plan(3, &[1], None);
    let again = cluster
        .restart_at(3, &same.own.1)
        .await
        .member
        .join_or_bootstrap(same)
        .await;
    assert_eq!(again.unwrap(), JoinOutcome::Belonged);
    let mut other = plan(3, &[1], None);
    other.settings = Bytes::from_static(b"other");
    let error = cluster
        .node(3)
        .member
        .join_or_bootstrap(other)
        .await
        .unwrap_err();
    assert!(
        error.to_string().contains("those of its cluster"),
        "{error}"
    );
    let mut moved = plan(3, &[1], None);
    moved.own.1.raft = "elsewhere".to_owned();
    moved.own.1.http = "front".to_owned();
    let peer = moved.own.1.clone();
    let again = cluster
        .restart_at(3, &peer)
        .await
        .member
        .join_or_bootstrap(moved)
        .await;
    assert_eq!(again.unwrap(), JoinOutcome::Belonged);
    until("all members know the new address", || {
        let knows =
            |node: &Node, id: u64| node.member.status().members[&super::node(id)].peer == peer;
        cluster.nodes.iter().all(|node| knows(node, 3))
    })
    .await;
    cluster.node(3).send("a").await.unwrap();
    assert_eq!(cluster.agreed(1).await, ["a"]);
}

#[tokio::test(start_paused = true)]
async fn two_wiped_nodes_of_three_do_not_form_a_second_cluster() {
    let mut cluster = Cluster::empty();
    let mut joining = Vec::new();
    for id in 1..=3 {
        joining.push(cluster.enter(plan(id, &[1, 2, 3], Some(3))).await);
    }
    for joining in joining {
        joining.await.unwrap().unwrap();
    }
    cluster.node(1).send("a").await.unwrap();
    for third_runs in [true, false] {
        if !third_runs {
            cluster.take(3).member.stop().await;
        }
        let mut joining = Vec::new();
        for id in 1..=2 {
            let old = cluster.take(id);
            old.member.stop().await;
            let mut plan = plan(id, &[1, 2, 3], Some(3));
            plan.own.1.directory = DirectoryId(if third_runs { 100 } else { 200 } + id);
            plan.wait_max = 30 * SECOND;
            joining.push(cluster.enter(plan).await);
        }
        for (joining, id) in joining.into_iter().zip(1..) {
            if third_runs {
                assert_rejected(joining, &format!("remove node {id} from the cluster")).await;
            } else {
                let error = joining.await.unwrap().unwrap_err();
                assert!(matches!(error, MemberError::Timeout { .. }), "{error}");
            }
            assert_eq!(cluster.node(id).member.status().last, None);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn removed_node_does_not_rejoin_by_itself() {
    let mut cluster = Cluster::empty();
    for id in 1..=3 {
        let joining = cluster
            .enter(plan(id, if id == 1 { &[] } else { &[1] }, None))
            .await;
        joining.await.unwrap().unwrap();
    }
    cluster.node(1).send("a").await.unwrap();
    cluster.agreed(1).await;
    cluster
        .node(1)
        .member
        .remove(node(3), 30 * SECOND)
        .await
        .unwrap();
    until("the node reports its removal", || {
        cluster.node(3).member.status().removed
    })
    .await;
    let same = plan(3, &[1], None);
    let again = cluster
        .restart_at(3, &same.own.1)
        .await
        .member
        .join_or_bootstrap(same)
        .await;
    let outcome = match again {
        // The node's log does not contain its removal, so only its status reports it.
        Ok(JoinOutcome::Belonged) => true,
        Ok(other) => panic!("{other:?}"),
        Err(error) => {
            assert!(error.to_string().contains("was removed"), "{error}");
            false
        }
    };
    if outcome {
        until("the node reports its removal again", || {
            cluster.node(3).member.status().removed
        })
        .await;
    }
    assert_eq!(cluster.node(1).member.status().members.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_restart_before_the_admission_is_committed_is_no_removal() {
    let mut cluster = Cluster::empty();
    for (id, join) in [(1, &[][..]), (2, &[1])] {
        cluster
            .enter(plan(id, join, None))
            .await
            .await
            .unwrap()
            .unwrap();
    }
    cluster.network.isolate(node(2));
    let same = plan(3, &[1], None);
    let first = cluster.enter(same.clone()).await;
    until("the node has entries", || {
        cluster.node(3).member.status().applied.is_some()
    })
    .await;
    first.abort();
    let member = cluster.restart_at(3, &same.own.1).await.member.clone();
    let heal = async {
        tokio::time::sleep(SECOND / 10).await;
        cluster.network.heal();
    };
    tokio::join!(member.join_or_bootstrap(same), heal)
        .0
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn removed_node_rejoins_at_its_next_start_if_configured() {
    for voter in [true, false] {
        let mut cluster = Cluster::empty();
        cluster.settings.rejoin_after_removal = true;
        let plan = |id: u64| BootstrapPlan {
            voter: voter || id < 3,
            ..plan(id, if id == 1 { &[] } else { &[1] }, None)
        };
        for id in 1..=3 {
            cluster.enter(plan(id)).await.await.unwrap().unwrap();
        }
        let first = cluster.node(1).member.clone();
        for round in 0..2 {
            first.remove(node(3), 30 * SECOND).await.unwrap();
            cluster.node(1).send("a").await.unwrap();
            tokio::time::sleep(20 * SECOND).await;
            assert!(cluster.node(3).member.status().removed);
            assert_eq!(first.status().members.len(), 2, "a running node stays out");

            let restarted = cluster.restart_at(3, &plan(3).own.1).await;
            restarted.member.join_or_bootstrap(plan(3)).await.unwrap();
            assert_eq!(first.membership().borrow().members[&node(3)].voter, voter);
            cluster.agreed(round + 1).await;
        }
    }
}

/// A network in which one host name resolves to all started nodes, like a headless service.
struct Named {
    transport: ChannelTransport,
    started: Arc<AtomicU64>,
}

#[async_trait]
impl Transport for Named {
    async fn connect(
        &self,
        node: Option<NodeId>,
        peer: &Peer,
        lane: Lane,
    ) -> Result<Link, TransportError> {
        self.transport.connect(node, peer, lane).await
    }

    async fn resolve(&self, address: &str) -> Vec<String> {
        let started = 1..=self.started.load(Ordering::SeqCst);
        match address {
            "service:4002" => addresses(&started.collect::<Vec<_>>()),
            address => vec![address.to_owned()],
        }
    }

    async fn accept(&self) -> Option<(NodeId, Lane, Link)> {
        self.transport.accept().await
    }

    fn close(&self) {
        self.transport.close();
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_behind_one_host_name_bootstrap_and_join_one_cluster() {
    let mut cluster = Cluster::empty();
    let started = Arc::new(AtomicU64::new(0));
    let mut joining = Vec::new();
    for id in 1..=4 {
        let named = |transport| Named {
            transport,
            started: started.clone(),
        };
        let (machine, log) = (Arc::new(List::new(cluster.style)), MemoryLog::default());
        let mut parts = cluster.parts(id, machine, log.clone());
        parts.transport = Arc::new(named(cluster.network.plug(node(id))));
        parts.genesis = Some(Genesis {
            cluster: ClusterId(1000 + id),
            settings: plan(id, &[], None).settings,
        });
        let member = cluster.start_parts(parts, log).await.member.clone();
        started.store(id, Ordering::SeqCst);
        let plan = BootstrapPlan {
            join: vec!["service:4002".to_owned()],
            ..plan(id, &[], Some(3))
        };
        joining.push(tokio::spawn(
            async move { member.join_or_bootstrap(plan).await },
        ));
        tokio::time::sleep(10 * SECOND).await;
        let formed = cluster.node(1).member.status().members.len() as u64;
        assert_eq!(formed, if id < 3 { 0 } else { id });
    }
    for joining in joining {
        joining.await.unwrap().unwrap();
    }
    cluster.node(2).send("a").await.unwrap();
    assert_eq!(cluster.agreed(1).await, ["a"]);
}
