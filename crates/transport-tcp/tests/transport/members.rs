//! Tests a cluster of members over real sockets and in real time.

mod sum;

use bytes::Bytes;
use sqlrep_core::memory::MemoryLog;
use sqlrep_core::{
    ClusterId, DirectoryId, Genesis, KeyLimits, Member, NoPeerService, NodeId, Parts, Peer,
    ReadBound, ReadLevel, Retry, Route, Settings, Transport,
};
use sqlrep_env::Env;
use sqlrep_transport_tcp::{Identity, Options, TcpTransport};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use sum::Sum;
use tokio::net::TcpListener;

const TIMEOUT: Duration = Duration::from_secs(60);

struct Node {
    id: NodeId,
    machine: Arc<Sum>,
    transport: Arc<TcpTransport>,
    member: Member<Sum>,
}

impl Node {
    async fn start(id: u64) -> Self {
        let node = NodeId::new(id).unwrap();
        let identity = Identity {
            node,
            directory: DirectoryId(id),
            mode: "statement".to_owned(),
            engine: "none".to_owned(),
            engine_digest: 0,
            release: "0.1.0".to_owned(),
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let transport = TcpTransport::new(listener, identity, Options::default());
        let machine = Arc::new(Sum::default());
        let parts = Parts {
            node,
            directory: DirectoryId(id),
            machine: machine.clone(),
            log: Arc::new(MemoryLog::default()),
            transport: transport.clone(),
            service: Arc::new(NoPeerService),
            genesis: Some(Genesis {
                cluster: ClusterId(7),
                settings: Bytes::new(),
            }),
            keys: KeyLimits::default(),
            env: Env::real(),
            settings: Settings::default(),
        };
        let member = Member::start(parts).await.unwrap();
        Self {
            id: node,
            machine,
            transport,
            member,
        }
    }

    fn peer(&self) -> Peer {
        Peer {
            raft: self.transport.local_addr().to_string(),
            directory: DirectoryId(self.id.get()),
            ..Peer::default()
        }
    }
}

/// Bootstraps a cluster and configures its transports with the membership.
async fn bootstrap_cluster(size: u64) -> Vec<Node> {
    let mut nodes = Vec::new();
    for id in 1..=size {
        nodes.push(Node::start(id).await);
    }
    let directory = |node: &Node| (node.id, DirectoryId(node.id.get()));
    let directories: BTreeMap<_, _> = nodes.iter().map(directory).collect();
    for node in &nodes {
        node.transport
            .set_cluster(ClusterId(7), directories.clone());
    }
    let members = nodes.iter().map(|node| (node.id, node.peer())).collect();
    nodes[0].member.bootstrap(members).await.unwrap();
    nodes
}

/// Waits for a node that can confirm its leadership, and returns it.
async fn leader(nodes: &[Node]) -> &Node {
    let bound = || ReadBound {
        wait_max: Some(Duration::from_millis(300)),
        ..ReadBound::default()
    };
    let found = async {
        loop {
            for node in nodes {
                let lease = node.member.permit(ReadLevel::Weak, bound()).await;
                if lease.is_ok() {
                    return node;
                }
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let found = tokio::time::timeout(TIMEOUT, Box::pin(found)).await;
    found.expect("a leader is elected before the timeout")
}

/// Waits until all nodes have applied `numbers` in order, ignoring consecutive duplicates from
/// retries.
async fn wait_for_agreement(nodes: &[Node], numbers: &[u64]) {
    let same = || {
        let mut shown: Vec<_> = nodes.iter().map(|node| node.machine.numbers()).collect();
        shown.dedup();
        let alike = shown.len() == 1;
        shown[0].dedup();
        alike && shown[0] == numbers
    };
    let wait_for_agreement = async {
        while !same() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    if tokio::time::timeout(TIMEOUT, wait_for_agreement)
        .await
        .is_err()
    {
        let shown: Vec<_> = nodes.iter().map(|node| node.machine.numbers()).collect();
        panic!("the nodes did not converge: {shown:?}");
    }
}

/// Adds a number through the leader, and retries if a leader change left the outcome unknown.
async fn add(nodes: &[Node], number: u64) -> u64 {
    loop {
        let leader = leader(nodes).await;
        let added = leader.member.write(number, Route::Here, TIMEOUT).await;
        match added {
            Ok(written) => return written.reply,
            Err(error) => assert_ne!(error.retry(), Retry::Useless, "{error}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_members_elect_a_leader_and_replicate_a_hundred_writes() {
    let nodes = bootstrap_cluster(3).await;
    let numbers: Vec<u64> = (1..=100).collect();
    let mut sum = 0;
    for number in &numbers {
        sum += number;
        assert!(add(&nodes, *number).await >= sum);
    }
    wait_for_agreement(&nodes, &numbers).await;
    for node in &nodes {
        assert_eq!(node.transport.stats().rejected, 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_fails_over_when_the_leaders_transport_is_closed() {
    let mut nodes = bootstrap_cluster(3).await;
    assert!(add(&nodes, 1).await >= 1);
    let old_leader = leader(&nodes).await.id;
    let at = nodes.iter().position(|node| node.id == old_leader).unwrap();
    let old_leader = nodes.remove(at);
    old_leader.transport.close();
    assert!(add(&nodes, 2).await >= 3);
    wait_for_agreement(&nodes, &[1, 2]).await;
    old_leader.member.stop().await;
}
