//! The first node of a cluster restarts with an empty directory and no addresses to join.

use super::*;
use bootstrap::{peer, plan};
use sqlrep_core::{BootstrapPlan, JoinOutcome, Lane, Link, MemberCall, TransportError};

const WAIT: Duration = Duration::from_millis(1500);

/// Reports the calls that a handshake would have seen.
struct Called(ChannelTransport, Vec<MemberCall>);

#[async_trait]
impl Transport for Called {
    async fn connect(
        &self,
        node: Option<NodeId>,
        peer: &Peer,
        lane: Lane,
    ) -> Result<Link, TransportError> {
        self.0.connect(node, peer, lane).await
    }

    async fn accept(&self) -> Option<(NodeId, Lane, Link)> {
        self.0.accept().await
    }

    fn member_calls(&self) -> Vec<MemberCall> {
        self.1.clone()
    }

    fn close(&self) {
        self.0.close();
    }
}

/// Starts the node `name` at node 1's address, with a new directory and a plan for a single-node
/// cluster. `called` is the node that a member's rejected call was meant for.
async fn start_empty(
    cluster: &mut Cluster,
    name: u64,
    called: Option<u64>,
) -> Result<JoinOutcome, MemberError> {
    let (id, at) = (node(name).for_directory(7), peer(1, 77));
    let call = |expected| MemberCall {
        caller: node(2),
        cluster: ClusterId(1),
        expected: node(expected),
    };
    let calls = called.map(call).into_iter().collect();
    let (machine, log) = (Arc::new(List::new(Style::Statement)), MemoryLog::default());
    let mut parts = cluster.parts(99, machine, log.clone());
    (parts.node, parts.directory) = (id, at.directory);
    parts.transport = Arc::new(Called(cluster.network.plug_at(id, &at), calls));
    parts.genesis.as_mut().unwrap().settings = Bytes::from_static(b"same");
    parts.settings.rejoin_wait_ms = 1500;
    let alone = BootstrapPlan {
        own: (id, at),
        ..plan(1, &[], None)
    };
    let started = cluster.start_parts(parts, log).await;
    started.member.join_or_bootstrap(alone).await
}

/// Returns a cluster that nodes 2 and 3 have joined, and whose first node has been down for
/// `gone_for`.
async fn without_first_node(voter: bool, gone_for: Duration) -> Cluster {
    let mut cluster = Cluster::empty();
    for (id, join) in [(1, &[][..]), (2, &[1]), (3, &[1])] {
        let mut plan = plan(id, join, None);
        plan.voter = voter || id == 1;
        cluster.enter(plan).await.await.unwrap().unwrap();
    }
    cluster.node(1).send("before").await.unwrap();
    cluster.agreed(1).await;
    cluster.take(1).member.stop().await;
    tokio::time::sleep(gone_for).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_first_node_that_lost_its_data_rejoins() {
    for gone_for in [Duration::ZERO, 60 * SECOND] {
        let mut cluster = without_first_node(true, gone_for).await;
        let outcome = start_empty(&mut cluster, 1, Some(1)).await;
        assert_eq!(outcome.unwrap(), JoinOutcome::Joined);
        cluster.nodes[2].send("after").await.unwrap();
        assert_eq!(cluster.agreed(2).await, ["before", "after"]);
    }
}

/// Read replicas request no votes, so only their probes reveal the cluster.
#[tokio::test(start_paused = true)]
async fn no_second_cluster_is_formed_while_the_first_has_no_leader() {
    let mut cluster = without_first_node(false, 60 * SECOND + WAIT / 10).await;
    let error = start_empty(&mut cluster, 1, None).await.unwrap_err();
    assert!(matches!(error, MemberError::Timeout { .. }), "{error}");
    assert_eq!(cluster.nodes[2].member.status().last, None);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_called_but_learns_no_address_rejects_to_start() {
    let error = start_empty(&mut Cluster::empty(), 1, Some(1)).await;
    let error = error.unwrap_err().to_string();
    assert!(error.contains("second cluster") && error.contains("--join"));
}

#[tokio::test(start_paused = true)]
async fn a_node_with_a_random_id_rejects_to_start_at_the_address_of_a_member() {
    let mut cluster = without_first_node(true, 5 * SECOND).await;
    cluster.settings.node_id_is_random = true;
    let error = start_empty(&mut cluster, 8, Some(1)).await.unwrap_err();
    assert!(error.to_string().contains("--node-id 1"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_new_node_forms_its_cluster_after_the_wait() {
    let other = without_first_node(true, 5 * SECOND).await;
    for (mut cluster, called) in [(Cluster::empty(), None), (other, Some(1))] {
        let since = tokio::time::Instant::now();
        let outcome = start_empty(&mut cluster, 8, called).await;
        assert_eq!(outcome.unwrap(), JoinOutcome::Formed);
        assert!((WAIT..2 * SECOND).contains(&since.elapsed()));
    }
}

/// Starts node 1 alone at `at`, where it receives `calls`.
async fn start_called(
    cluster: &mut Cluster,
    at: Peer,
    calls: &[MemberCall],
    machine: List,
    log: &FaultyLog,
) -> (Member<List>, bootstrap::JoinTask) {
    let mut parts = cluster.parts(1, Arc::new(machine), MemoryLog::default());
    parts.log = Arc::new(log.clone());
    parts.directory = at.directory;
    parts.transport = Arc::new(Called(
        cluster.network.plug_at(node(1), &at),
        calls.to_vec(),
    ));
    parts.genesis.as_mut().unwrap().settings = Bytes::from_static(b"same");
    let started = cluster.start_parts(parts, MemoryLog::default()).await;
    let member = started.member.clone();
    let alone = BootstrapPlan {
        own: (node(1), at),
        ..plan(1, &[], None)
    };
    let joining = member.clone();
    let joining = tokio::spawn(async move { joining.join_or_bootstrap(alone).await });
    (member, joining)
}

/// Rule 54: with a slow disk, the new address is in the log long before it is applied.
#[tokio::test(start_paused = true)]
async fn a_single_node_that_is_moving_is_never_claimed_by_another_cluster() {
    let mut cluster = Cluster::empty();
    let log = FaultyLog::default();
    let old = peer(1, 1);
    let call = MemberCall {
        caller: node(2),
        cluster: ClusterId(u64::MAX),
        expected: node(1),
    };
    let machine = List::new(cluster.style);
    let (_, joining) = start_called(&mut cluster, old.clone(), &[], machine, &log).await;
    joining.await.unwrap().unwrap();
    cluster.node(1).send("a").await.unwrap();
    let stop = async |cluster: &mut Cluster| {
        let stopped = cluster.take(1);
        stopped.member.stop().await;
        List::on(cluster.style, stopped.machine.durable_state())
    };

    // At the address where it formed its cluster, the call counts.
    let machine = stop(&mut cluster).await;
    let (member, joining) = start_called(&mut cluster, old.clone(), &[call], machine, &log).await;
    joining.await.unwrap().unwrap();
    member.catch_up(10 * SECOND).await.unwrap();
    assert!(member.claim_on_sole_founder().is_some());

    let machine = stop(&mut cluster).await;
    log.sync_ms.store(100, std::sync::atomic::Ordering::SeqCst);
    let new = Peer {
        raft: "elsewhere".to_owned(),
        ..old
    };
    let (member, joining) = start_called(&mut cluster, new.clone(), &[call], machine, &log).await;
    for _ in 0..1000 {
        assert_eq!(member.claim_on_sole_founder(), None);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    joining.await.unwrap().unwrap();
    assert_eq!(member.status().members[&node(1)].peer, new);
}
