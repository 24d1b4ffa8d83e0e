//! Replication over a link that needs longer than an election timeout for one entry.

use super::*;
use sqlrep_core::{FrameSender, Lane, Link, TransportError};

/// Sends 500 kB per second on each outgoing link.
struct Slow<T>(T);

#[async_trait]
impl FrameSender for Slow<Box<dyn FrameSender>> {
    async fn send(&mut self, frame: Bytes) -> Result<(), TransportError> {
        tokio::time::sleep(Duration::from_micros(2 * frame.len() as u64)).await;
        self.0.send(frame).await
    }
}

#[async_trait]
impl Transport for Slow<ChannelTransport> {
    async fn connect(
        &self,
        node: Option<NodeId>,
        peer: &Peer,
        lane: Lane,
    ) -> Result<Link, TransportError> {
        let Link { sender, receiver } = self.0.connect(node, peer, lane).await?;
        let sender = Box::new(Slow(sender));
        Ok(Link { sender, receiver })
    }

    async fn accept(&self) -> Option<(NodeId, Lane, Link)> {
        self.0.accept().await
    }

    fn close(&self) {
        self.0.close();
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_entry_commits_over_a_slow_link() {
    let mut cluster = Cluster::unformed(0, Style::Page, Settings::default(), 1).await;
    for id in 1..=3 {
        cluster.start_with_transport(id, Slow).await;
    }
    cluster.bootstrap(3).await;
    let leader = cluster.leader().await;
    let first = leader.push("small").await.unwrap();
    let large = leader.push(&"x".repeat(2_000_000)).await.unwrap();
    assert_eq!(large.at.term, first.at.term);
}
