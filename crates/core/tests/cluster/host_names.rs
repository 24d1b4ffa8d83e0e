//! Members that are registered under host names, with a resolver whose responses are out of date.

use super::bootstrap::{JoinTask, peer, plan};
use super::*;
use sqlrep_core::{BootstrapPlan, Lane, Link, TransportError};
use sqlrep_env::Lock;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The name of all nodes, like a headless service.
const SERVICE: &str = "service:4002";

fn name(id: u64) -> String {
    format!("pod-{id}:4002")
}

fn address(host: u64) -> String {
    format!("10.0.0.{host}:4002")
}

#[derive(Default)]
struct Lan {
    /// The hosts that each name resolves to.
    names: BTreeMap<String, Vec<u64>>,
    /// The host that the latest link came from, by listener and caller.
    origins: BTreeMap<(NodeId, NodeId), u64>,
    /// The host that each running node's links appear to come from.
    sources: BTreeMap<NodeId, u64>,
    /// The addresses at which a particular member was expected.
    dialed: BTreeSet<(NodeId, String)>,
    probes: usize,
}

struct Pod {
    id: NodeId,
    transport: ChannelTransport,
    lan: Arc<Lock<Lan>>,
}

#[async_trait]
impl Transport for Pod {
    async fn connect(
        &self,
        node: Option<NodeId>,
        peer: &Peer,
        lane: Lane,
    ) -> Result<Link, TransportError> {
        let mut peer = peer.clone();
        {
            let mut lan = self.lan.lock();
            lan.probes += usize::from(node.is_none());
            lan.dialed.extend(node.map(|id| (id, peer.raft.clone())));
            if let Some(hosts) = lan.names.get(&peer.raft) {
                peer.raft = address(hosts[0]);
            }
        }
        let link = self.transport.connect(node, &peer, lane).await;
        // An unknown name fails at once, but an unused IP address drops packets.
        if link.is_err() && peer.raft.starts_with("10.") {
            tokio::time::sleep(3 * SECOND).await;
        }
        link
    }

    async fn resolve(&self, name: &str) -> Vec<String> {
        match self.lan.lock().names.get(name) {
            Some(hosts) if hosts.len() > 1 => hosts.iter().copied().map(address).collect(),
            _ => vec![name.to_owned()],
        }
    }

    async fn accept(&self) -> Option<(NodeId, Lane, Link)> {
        let arrival = self.transport.accept().await?;
        let mut lan = self.lan.lock();
        let source = lan.sources[&arrival.0];
        lan.origins.insert((self.id, arrival.0), source);
        Some(arrival)
    }

    fn take_origin(&self, node: NodeId) -> Option<IpAddr> {
        let host = self.lan.lock().origins.remove(&(self.id, node))?;
        Some([10, 0, 0, u8::try_from(host).unwrap()].into())
    }

    fn close(&self) {
        self.transport.close();
    }
}

struct Pods {
    cluster: Cluster,
    lan: Arc<Lock<Lan>>,
}

impl Pods {
    /// Forms a cluster of three nodes, each on the host with its own number.
    async fn form() -> Self {
        let mut pods = Self {
            cluster: Cluster::empty(),
            lan: Arc::default(),
        };
        pods.publish(SERVICE, &[1, 2, 3]);
        let mut joining = Vec::new();
        for id in 1..=3 {
            pods.publish(&name(id), &[id]);
            joining.push(pods.start(id, id, Some(3)).await);
        }
        for joining in joining {
            joining.await.unwrap().unwrap();
        }
        pods.assert_all_can_write().await;
        pods
    }

    fn publish(&self, name: &str, hosts: &[u64]) {
        let mut lan = self.lan.lock();
        lan.names.insert(name.to_owned(), hosts.to_vec());
    }

    /// Starts node `id` on `host`. A running node is stopped first, and keeps its data.
    async fn start(&mut self, id: u64, host: u64, expect: Option<u32>) -> JoinTask {
        let cluster = &mut self.cluster;
        let (mut machine, mut log) = (List::new(cluster.style), MemoryLog::default());
        if cluster.nodes.iter().any(|it| it.id == node(id)) {
            let old = cluster.take(id);
            old.member.stop().await;
            machine = List::on(cluster.style, old.machine.durable_state());
            log = old.log;
        }
        let at = |raft| Peer {
            raft,
            ..peer(id, id)
        };
        let plan = BootstrapPlan {
            own: (node(id), at(name(id))),
            join: vec![SERVICE.to_owned()],
            ..plan(id, &[], expect)
        };
        self.lan.lock().sources.insert(node(id), host);
        let mut parts = cluster.parts(id, Arc::new(machine), log.clone());
        parts.genesis.as_mut().unwrap().settings = plan.settings.clone();
        parts.transport = Arc::new(Pod {
            id: node(id),
            transport: cluster.network.plug_at(node(id), &at(address(host))),
            lan: self.lan.clone(),
        });
        let member = cluster.start_parts(parts, log).await.member.clone();
        tokio::spawn(async move { member.join_or_bootstrap(plan).await })
    }

    /// Lets six seconds of simulated time pass, and then writes through every node.
    async fn assert_all_can_write(&self) {
        tokio::time::sleep(6 * SECOND).await;
        for node in &self.cluster.nodes {
            let request = ListRequest::Push("a".to_owned());
            let written = node.member.write(request, Route::Forward, SECOND).await;
            written.unwrap();
        }
        self.cluster.agreed(1).await;
    }

    fn was_dialed(&self, id: u64, at: &str) -> bool {
        self.lan.lock().dialed.contains(&(node(id), at.to_owned()))
    }
}

#[tokio::test(start_paused = true)]
async fn name_of_all_nodes_never_becomes_the_address_of_one() {
    for hosts in [&[2][..], &[9, 2]] {
        let mut pods = Pods::form().await;
        pods.lan.lock().names.clear();
        pods.publish(SERVICE, hosts);
        pods.cluster.take(1).member.stop().await;
        pods.start(3, 13, Some(3)).await;
        tokio::time::sleep(10 * SECOND).await;
        assert!(!pods.was_dialed(2, SERVICE), "{hosts:?}");
        pods.assert_all_can_write().await;
    }
}

#[tokio::test(start_paused = true)]
async fn new_nodes_with_different_expectations_wait_for_their_cluster() {
    for other in [Some(3), None] {
        let mut pods = Pods::form().await;
        pods.publish(SERVICE, &[4, 5]);
        let joining = [
            pods.start(4, 4, Some(5)).await,
            pods.start(5, 5, other).await,
        ];
        tokio::time::sleep(5 * SECOND).await;
        pods.publish(SERVICE, &[1, 2, 3, 4, 5]);
        for joining in joining {
            joining.await.unwrap().unwrap();
        }
        pods.assert_all_can_write().await;
    }
}

#[tokio::test(start_paused = true)]
async fn restarted_members_are_reached_while_their_names_are_stale() {
    for order in [[1, 2, 1], [3, 2, 3], [2, 1, 2]] {
        let mut pods = Pods::form().await;
        for (id, host) in order.into_iter().zip(11..) {
            pods.start(id, host, Some(3)).await;
            pods.assert_all_can_write().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn new_member_is_reached_before_its_name_resolves() {
    let mut pods = Pods::form().await;
    pods.start(4, 4, Some(5)).await;
    pods.assert_all_can_write().await;

    // Probes end only when every member has returned to the name.
    pods.publish(&name(4), &[4]);
    pods.assert_all_can_write().await;
    pods.lan.lock().probes = 0;
    pods.assert_all_can_write().await;
    assert_eq!(pods.lan.lock().probes, 0);
}

#[tokio::test(start_paused = true)]
async fn origin_is_ignored_if_the_name_works_or_another_node_responds_there() {
    let mut pods = Pods::form().await;
    pods.publish(&name(3), &[13]);
    pods.start(3, 13, Some(3)).await;
    pods.assert_all_can_write().await;
    assert!(!pods.was_dialed(3, &address(13)));

    pods.start(3, 23, Some(3)).await;
    pods.lan.lock().sources.insert(node(3), 2);
    tokio::time::sleep(10 * SECOND).await;
    assert!(!pods.was_dialed(3, &address(2)));
    pods.publish(&name(3), &[23]);
    pods.assert_all_can_write().await;
}
