//! Members behind proxies that close both directions of a connection as soon as one side stops
//! sending.

use super::*;
use sqlrep_core::{FrameReceiver, FrameSender, Lane, Link, TransportError};
use tokio::sync::watch;

struct Proxied(ChannelTransport);

struct ProxiedSender {
    sender: Box<dyn FrameSender>,
    /// Dropped with the sender, which closes the receiver.
    _open: watch::Sender<()>,
}

struct ProxiedReceiver {
    receiver: Box<dyn FrameReceiver>,
    open: watch::Receiver<()>,
}

fn without_half_close(Link { sender, receiver }: Link) -> Link {
    let (_open, open) = watch::channel(());
    Link {
        sender: Box::new(ProxiedSender { sender, _open }),
        receiver: Box::new(ProxiedReceiver { receiver, open }),
    }
}

#[async_trait]
impl FrameSender for ProxiedSender {
    async fn send(&mut self, frame: Bytes) -> Result<(), TransportError> {
        self.sender.send(frame).await
    }
}

#[async_trait]
impl FrameReceiver for ProxiedReceiver {
    async fn receive(&mut self) -> Result<Option<Bytes>, TransportError> {
        tokio::select! {
            biased;
            _closed = self.open.changed() => Ok(None),
            frame = self.receiver.receive() => frame,
        }
    }
}

#[async_trait]
impl Transport for Proxied {
    async fn connect(
        &self,
        node: Option<NodeId>,
        peer: &Peer,
        lane: Lane,
    ) -> Result<Link, TransportError> {
        let link = self.0.connect(node, peer, lane).await;
        link.map(without_half_close)
    }

    async fn accept(&self) -> Option<(NodeId, Lane, Link)> {
        let (from, lane, link) = self.0.accept().await?;
        Some((from, lane, without_half_close(link)))
    }

    fn close(&self) {
        self.0.close();
    }
}

async fn proxied_cluster() -> Cluster {
    let mut cluster = Cluster::unformed(0, Style::Statement, snapshots::short_log(), 1).await;
    cluster.network.set_latency(Duration::from_millis(2));
    for id in 1..=3 {
        cluster.start_with_transport(id, Proxied).await;
    }
    cluster.bootstrap(3).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_cluster_forms_forwards_and_fails_over_without_half_close() {
    let cluster = proxied_cluster().await;
    let leader = cluster.leader().await.id;
    let follower = cluster.followers(leader)[0];
    follower.send("a").await.unwrap();
    follower.member.catch_up(5 * SECOND).await.unwrap();
    let result = follower
        .member
        .call_peer(leader, "hello".into(), SECOND)
        .await;
    assert!(result.unwrap().ends_with(b"hello"));
    cluster.network.isolate(leader);
    tokio::time::sleep(3 * SECOND).await;
    follower.send("b").await.unwrap();
    cluster.network.heal();
    assert_eq!(cluster.agreed(2).await, ["a", "b"]);
}

#[tokio::test(start_paused = true)]
async fn snapshots_and_repairs_arrive_without_half_close() {
    let (cluster, _, lagging) = snapshots::falls_behind(proxied_cluster().await, 100).await;
    cluster.network.heal();
    cluster.agreed(104).await;
    let member = &cluster.nodes[lagging].member;
    member.distrust(&list::error("a damaged page", Retry::Useless));
    until("repaired", || member.status().counts.repairs == 1).await;
}
