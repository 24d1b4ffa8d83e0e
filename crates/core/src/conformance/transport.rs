//! The suites for a [`Transport`].

use crate::{DirectoryId, Lane, Link, NodeId, Peer, Transport, TransportError};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Time after which a case counts as hung.
const CASE_MAX: Duration = Duration::from_secs(60);

/// Time after which a send counts as waiting for the receiver.
const SEND_WAIT: Duration = Duration::from_millis(200);

/// A link that buffers this many MiB counts as unbounded.
const BUFFERED_MIB_MAX: usize = 512;

/// Tests the contract of [`Transport`], on the caller's runtime.
///
/// `open` must start the transport of a node, and return it with the address at which the other
/// nodes reach it. Each call has a new ID. The directory is only for [`transport_checks`].
///
/// # Panics
///
/// Panics if a test case fails or hangs.
pub async fn transport<T: Transport + 'static>(
    mut open: impl AsyncFnMut(NodeId, DirectoryId) -> (Arc<T>, String),
) {
    let near = Endpoint::open(1, &mut open).await;
    let far = Endpoint::open(2, &mut open).await;
    run("frames arrive whole and in order", delivery(&near, &far)).await;
    run("an oversized frame ends its link", oversized(&near, &far)).await;
    run("only a full link waits", back_pressure(&near, &far)).await;
    run("dropping a link closes it", dropping(&near, &far)).await;
    run("closing ends the transport", closing(&near, &far)).await;
    near.transport.close();
}

/// Tests that a connection checks the node and the data directory that it reaches. `open` is as
/// for [`transport`].
///
/// # Panics
///
/// Panics if a test case fails or hangs.
pub async fn transport_checks<T: Transport + 'static>(
    mut open: impl AsyncFnMut(NodeId, DirectoryId) -> (Arc<T>, String),
) {
    let near = Endpoint::open(3, &mut open).await;
    let far = Endpoint::open(4, &mut open).await;
    let other_directory = Peer {
        directory: DirectoryId(9),
        ..far.peer.clone()
    };
    let case = rejection(&near, &far, NodeId::new(9), &far.peer);
    run("another node is rejected", case).await;
    let case = rejection(&near, &far, Some(far.node), &other_directory);
    run("another data directory is rejected", case).await;
    near.transport.close();
    far.transport.close();
}

async fn run(name: &str, case: impl Future<Output = Result<(), Failure>>) {
    match timeout(CASE_MAX, case).await {
        Ok(Ok(())) => {}
        Ok(Err(failure)) => panic!("the transport failed the case \"{name}\": {failure}"),
        Err(_) => panic!("the transport hangs in the case \"{name}\""),
    }
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

fn require(condition: bool, failure: &str) -> Result<(), Failure> {
    match condition {
        true => Ok(()),
        false => Err(failure.into()),
    }
}

struct Endpoint {
    node: NodeId,
    peer: Peer,
    transport: Arc<dyn Transport>,
}

impl Endpoint {
    async fn open<T: Transport + 'static>(
        number: u64,
        open: &mut impl AsyncFnMut(NodeId, DirectoryId) -> (Arc<T>, String),
    ) -> Self {
        let node = NodeId::new(number).expect("the number is small");
        let directory = DirectoryId(number);
        let (transport, raft) = open(node, directory).await;
        let peer = Peer {
            raft,
            directory,
            ..Peer::default()
        };
        Self {
            node,
            peer,
            transport,
        }
    }

    /// Returns this node's and the other node's end of a new link.
    async fn link(&self, other: &Self, lane: Lane) -> Result<(Link, Link), Failure> {
        let connect = async {
            let link = self.transport.connect(Some(other.node), &other.peer, lane);
            Ok::<_, Failure>(link.await?)
        };
        let accept = async {
            let accepted = other.transport.accept().await;
            Ok(accepted.ok_or("accept returned None before close")?)
        };
        let (outgoing, (caller, accepted_lane, incoming)) = tokio::try_join!(connect, accept)?;
        require(caller == self.node, "accept named another caller")?;
        require(accepted_lane == lane, "accept named another lane")?;
        Ok((outgoing, incoming))
    }
}

/// Sends frames of several sizes through a link.
async fn exchange(from: &mut Link, to: &mut Link, lane: Lane) -> Result<(), Failure> {
    let large = lane.frame_bytes_max().min(4 << 20);
    let frame = |bytes: usize| Bytes::from_iter((0..251_u8).cycle().skip(bytes % 7).take(bytes));
    let frames = [1, 0, large, 1000, 2].map(frame);
    let send = async {
        for frame in &frames {
            from.sender.send(frame.clone()).await?;
        }
        Ok(())
    };
    let receive = async {
        for frame in &frames {
            let received = to.receiver.receive().await?;
            require(
                received.as_ref() == Some(frame),
                "a frame was changed or lost",
            )?;
        }
        Ok::<_, Failure>(())
    };
    tokio::try_join!(send, receive).map(drop)
}

async fn delivery(near: &Endpoint, far: &Endpoint) -> Result<(), Failure> {
    for lane in Lane::ALL {
        let (mut outgoing, mut incoming) = near.link(far, lane).await?;
        exchange(&mut outgoing, &mut incoming, lane).await?;
        exchange(&mut incoming, &mut outgoing, lane).await?;
    }
    Ok(())
}

async fn oversized(near: &Endpoint, far: &Endpoint) -> Result<(), Failure> {
    let (mut outgoing, mut incoming) = near.link(far, Lane::Control).await?;
    let frame = vec![0; Lane::Control.frame_bytes_max() + 1];
    // Either side may reject the frame, so the result of the send doesn't matter.
    let send = async move { drop(outgoing.sender.send(frame.into()).await) };
    let receive = async move { incoming.receiver.receive().await };
    let ((), received) = tokio::join!(send, receive);
    require(!matches!(received, Ok(Some(_))), "the frame was delivered")
}

async fn back_pressure(near: &Endpoint, far: &Endpoint) -> Result<(), Failure> {
    let (mut full, _unread) = near.link(far, Lane::Append).await?;
    let frame = Bytes::from(vec![0; 1 << 20]);
    for _ in 0..BUFFERED_MIB_MAX {
        let mut send = full.sender.send(frame.clone());
        if let Ok(sent) = timeout(SEND_WAIT, &mut send).await {
            sent?;
            continue;
        }
        let (mut outgoing, mut incoming) = near.link(far, Lane::Control).await?;
        return exchange(&mut outgoing, &mut incoming, Lane::Control).await;
    }
    Err(format!("a link buffered {BUFFERED_MIB_MAX} MiB that nobody received").into())
}

async fn dropping(near: &Endpoint, far: &Endpoint) -> Result<(), Failure> {
    let (mut outgoing, mut incoming) = near.link(far, Lane::Client).await?;
    outgoing.sender.send("last".into()).await?;
    drop(outgoing);
    let last = incoming.receiver.receive().await?;
    require(last == Some("last".into()), "the last frame was lost")?;
    let end = incoming.receiver.receive().await?;
    require(end.is_none(), "a frame arrived that nobody had sent")
}

async fn closing(near: &Endpoint, far: &Endpoint) -> Result<(), Failure> {
    let (_outgoing, mut incoming) = near.link(far, Lane::Client).await?;
    let close = async { far.transport.close() };
    let (accepted, received, ()) =
        tokio::join!(biased; far.transport.accept(), incoming.receiver.receive(), close);
    require(accepted.is_none(), "accept returned a link")?;
    require(!matches!(received, Ok(Some(_))), "a link returned a frame")?;
    let connected = far.transport.connect(None, &near.peer, Lane::Client).await;
    require(connected.is_err(), "connect returned a link")
}

/// Connects to `far` as if it were `node` at `peer`.
async fn rejection(
    near: &Endpoint,
    far: &Endpoint,
    node: Option<NodeId>,
    peer: &Peer,
) -> Result<(), Failure> {
    // A transport may perform its side of a handshake within `accept`.
    let connected = tokio::select! {
        connected = near.transport.connect(node, peer, Lane::Append) => connected,
        _ = far.transport.accept() => return Err("accept returned".into()),
    };
    match connected {
        Err(TransportError::Refused { .. }) => {}
        Err(other) => return Err(format!("expected Refused, got {other:?}").into()),
        Ok(_) => return Err("connect returned a link".into()),
    }
    // A rejected link that was queued would be accepted now, with the wrong lane.
    near.link(far, Lane::Control).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::{ChannelTransport, MemoryNetwork};
    use async_trait::async_trait;

    fn plug(network: &MemoryNetwork, node: NodeId, directory: DirectoryId) -> ChannelTransport {
        let mut peer = MemoryNetwork::peer(node);
        peer.directory = directory;
        network.plug_at(node, &peer)
    }

    #[tokio::test(start_paused = true)]
    async fn memory_network_passes_both_suites() {
        let network = MemoryNetwork::default();
        let open = async |node, directory| {
            let address = MemoryNetwork::peer(node).raft;
            (Arc::new(plug(&network, node, directory)), address)
        };
        transport(open).await;
        transport_checks(open).await;
    }

    /// A transport that checks nothing, and can't be closed.
    struct Careless(ChannelTransport);

    #[async_trait]
    impl Transport for Careless {
        async fn connect(
            &self,
            _: Option<NodeId>,
            peer: &Peer,
            lane: Lane,
        ) -> Result<Link, TransportError> {
            self.0.connect(None, peer, lane).await
        }
        async fn accept(&self) -> Option<(NodeId, Lane, Link)> {
            self.0.accept().await
        }
        fn close(&self) {}
    }

    fn careless() -> impl AsyncFnMut(NodeId, DirectoryId) -> (Arc<Careless>, String) {
        let network = MemoryNetwork::default();
        async move |node, directory| {
            let transport = Careless(plug(&network, node, directory));
            (Arc::new(transport), MemoryNetwork::peer(node).raft)
        }
    }

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "hangs in the case \"closing")]
    async fn transport_that_ignores_close_fails() {
        transport(careless()).await;
    }

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "another node is rejected")]
    async fn transport_that_ignores_the_node_fails_the_checks() {
        transport_checks(careless()).await;
    }
}
