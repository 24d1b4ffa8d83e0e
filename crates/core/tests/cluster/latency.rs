//! High-latency networks. Opening a link takes two round trips, for TCP and the handshake, and each
//! frame takes half a round trip.

use super::*;
use sqlrep_core::{Lane, Link, TransportError};

struct DelayedTransport {
    transport: ChannelTransport,
    round_trip: Duration,
}

#[async_trait]
impl Transport for DelayedTransport {
    async fn connect(
        &self,
        node: Option<NodeId>,
        peer: &Peer,
        lane: Lane,
    ) -> Result<Link, TransportError> {
        tokio::time::sleep(2 * self.round_trip).await;
        self.transport.connect(node, peer, lane).await
    }

    async fn accept(&self) -> Option<(NodeId, Lane, Link)> {
        self.transport.accept().await
    }

    fn close(&self) {
        self.transport.close();
    }
}

async fn cluster_with_latency(round_trip: Duration, settings: Settings) -> Cluster {
    let mut cluster = Cluster::unformed(0, Style::Statement, settings, 1).await;
    cluster.network.set_latency(round_trip / 2);
    for id in 1..=3 {
        let far = |transport| DelayedTransport {
            transport,
            round_trip,
        };
        cluster.start_with_transport(id, far).await;
    }
    cluster.bootstrap(3).await;
    cluster
}

/// Checks that every member serves a linearizable read within `limit`.
async fn serves(cluster: &Cluster, limit: Duration) {
    let bound = ReadBound {
        wait_max: Some(limit),
        ..ReadBound::default()
    };
    for node in &cluster.nodes {
        let permit = node.member.permit(ReadLevel::Linearizable, bound).await;
        permit.unwrap_or_else(|error| {
            panic!("node {}: {error}, {:?}", node.id, node.member.status())
        });
    }
}

/// Checks that an idle cluster, in which only heartbeats confirm the leader, serves linearizable
/// and weak reads and keeps its leader.
async fn assert_idle_cluster_serves(round_trip: Duration, settings: Settings) {
    let cluster = cluster_with_latency(round_trip, settings).await;
    serves(&cluster, 10 * SECOND).await;
    let leader = cluster.leader().await;
    let term = leader.member.status().term;
    for _ in 0..30 {
        tokio::time::sleep(SECOND).await;
        serves(&cluster, SECOND).await;
        let weak = leader.member.permit(ReadLevel::Weak, ReadBound::default());
        weak.await.unwrap();
    }
    for node in &cluster.nodes {
        assert_eq!(node.member.status().term, term, "at {round_trip:?}");
    }
}

const MS: Duration = Duration::from_millis(1);

/// A heartbeat times out after 75 ms, which is also the time needed to open its link at a round
/// trip of 25 ms. The connection attempt must therefore outlive the heartbeat.
#[tokio::test(start_paused = true)]
async fn default_profile_works_with_a_50_ms_round_trip() {
    for round_trip in sizes([10, 20, 30, 40, 50]) {
        assert_idle_cluster_serves(round_trip * MS, Settings::default()).await;
    }
    for round_trip in sizes([10, 20]) {
        assert_idle_cluster_serves(round_trip * MS, Settings::fast()).await;
    }
}

/// The wide profile is intended for these latencies.
#[tokio::test(start_paused = true)]
async fn wide_profile_works_with_a_150_ms_round_trip() {
    for round_trip in sizes([1, 50, 75, 100, 125, 150]) {
        assert_idle_cluster_serves(round_trip * MS, Settings::wide()).await;
    }
}

/// Failover also works with high latency, and writes resume.
#[tokio::test(start_paused = true)]
async fn failover_works_on_a_high_latency_network() {
    let cluster = cluster_with_latency(100 * MS, Settings::wide()).await;
    serves(&cluster, 10 * SECOND).await;
    let lost = cluster.leader().await.id;
    cluster.network.isolate(lost);
    let other = cluster.nodes.iter().find(|node| node.id != lost).unwrap();
    let since = tokio::time::Instant::now();
    while other.send("on").await.is_err() {}
    assert!(since.elapsed() < 6 * SECOND, "{:?}", since.elapsed());
    cluster.network.heal();
    cluster.agreed(1).await;
}
