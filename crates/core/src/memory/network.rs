//! An in-process network with fault injection.
//!
//! Cutting the connection between two nodes simulates a network partition. Frames are dropped
//! silently: neither the sender nor the receiver gets an error. A link that has lost a frame never
//! delivers another one, and is reset when the partition heals.
//!
//! Members are looked up by address, or by id if the address is empty. As in a real handshake, a
//! connection that reaches the wrong node or data directory is rejected.

use super::MemoryLog;
use crate::{
    ClusterId, DirectoryId, FrameReceiver, FrameSender, Genesis, KeyLimits, Lane, Link,
    NoPeerService, NodeId, Parts, Peer, Settings, StateMachine, Transport, TransportError,
};
use async_trait::async_trait;
use bytes::Bytes;
use sqlrep_env::{Env, Lock};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard, Weak};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

/// Maximum number of undelivered frames per link, and of links waiting to be accepted.
const QUEUE: usize = 64;

type Arrival = (NodeId, Lane, Link);

/// A network that connects members within one process. Clones share the network.
#[derive(Clone, Default)]
pub struct MemoryNetwork(Arc<Lock<NetworkState>>);

#[derive(Default)]
struct NetworkState {
    /// The attached members, by address.
    endpoints: BTreeMap<String, Endpoint>,
    /// Number of endpoints created so far.
    count: u64,
    /// The `(from, to)` pairs between which frames are dropped.
    cut: BTreeSet<(NodeId, NodeId)>,
    /// The one-way delay of a frame.
    latency: Duration,
    wires: Vec<Weak<Wire>>,
    /// What the nodes would announce in a handshake.
    rules: BTreeMap<NodeId, u8>,
}

/// The endpoint at which a member accepts links.
#[derive(Clone)]
struct Endpoint {
    number: u64,
    node: NodeId,
    /// `None` matches any directory.
    directory: Option<DirectoryId>,
    arrivals: mpsc::Sender<Arrival>,
}

/// One direction of a link.
struct Wire {
    from: NodeId,
    to: NodeId,
    /// Whether a frame was lost in this direction.
    broken: AtomicBool,
    /// True once the link has ended.
    ended: watch::Sender<bool>,
}

/// One member's transport on a [`MemoryNetwork`].
pub struct ChannelTransport {
    node: NodeId,
    /// The address and sequence number of the member's endpoint.
    plug: (String, u64),
    network: MemoryNetwork,
    arrivals: tokio::sync::Mutex<mpsc::Receiver<Arrival>>,
    closed: watch::Sender<bool>,
}

impl MemoryNetwork {
    fn network(&self) -> MutexGuard<'_, NetworkState> {
        self.0.lock()
    }

    /// Attaches `node` at its [default address](Self::peer), matching any directory id. This
    /// replaces any previous endpoint at that address.
    #[must_use]
    pub fn plug(&self, node: NodeId) -> ChannelTransport {
        self.attach(node, Self::peer(node).raft, None)
    }

    /// Attaches `node` and returns the parts for starting it: `machine`, an in-memory log, the fast
    /// profile, and a seed and cluster id derived from the node id.
    #[must_use]
    pub fn parts<M: StateMachine>(&self, node: NodeId, machine: Arc<M>) -> Parts<M> {
        Parts {
            node,
            directory: DirectoryId(node.get()),
            machine,
            log: Arc::new(MemoryLog::default()),
            transport: Arc::new(self.plug(node)),
            service: Arc::new(NoPeerService),
            genesis: Some(Genesis {
                cluster: ClusterId(node.get()),
                settings: Bytes::new(),
            }),
            keys: KeyLimits::default(),
            env: Env::inline(node.get()),
            settings: Settings::fast(),
        }
    }

    /// Attaches `node` with the address and directory id of `peer`. This replaces any previous
    /// endpoint at that address. Several endpoints may claim the same node id.
    #[must_use]
    pub fn plug_at(&self, node: NodeId, peer: &Peer) -> ChannelTransport {
        self.attach(node, peer.raft.clone(), Some(peer.directory))
    }

    fn attach(
        &self,
        node: NodeId,
        address: String,
        directory: Option<DirectoryId>,
    ) -> ChannelTransport {
        let (sender, receiver) = mpsc::channel(QUEUE);
        let number = {
            let mut network = self.network();
            network.count += 1;
            let plug = Endpoint {
                number: network.count,
                node,
                directory,
                arrivals: sender,
            };
            network.endpoints.insert(address.clone(), plug);
            network.count
        };
        ChannelTransport {
            node,
            plug: (address, number),
            network: self.clone(),
            arrivals: receiver.into(),
            closed: watch::channel(false).0,
        }
    }

    /// Returns the default address of `node`, with a directory id of zero.
    #[must_use]
    pub fn peer(node: NodeId) -> Peer {
        Peer {
            raft: format!("memory:{node}"),
            ..Peer::default()
        }
    }

    /// Sets the one-way delay of all subsequent frames.
    pub fn set_latency(&self, latency: Duration) {
        self.network().latency = latency;
    }

    /// Drops all frames between `a` and `b`, in both directions.
    pub fn cut(&self, a: NodeId, b: NodeId) {
        self.cut_one_way(a, b);
        self.cut_one_way(b, a);
    }

    /// Drops all frames sent from `from` to `to`.
    pub fn cut_one_way(&self, from: NodeId, to: NodeId) {
        self.network().cut.insert((from, to));
    }

    /// Partitions `node` from all other nodes.
    pub fn isolate(&self, node: NodeId) {
        let others: BTreeSet<NodeId> = self
            .network()
            .endpoints
            .values()
            .map(|plug| plug.node)
            .collect();
        for other in others.into_iter().filter(|other| *other != node) {
            self.cut(node, other);
        }
    }

    /// Heals all partitions and resets the links that lost a frame.
    pub fn heal(&self) {
        let broken: Vec<Arc<Wire>> = {
            let mut network = self.network();
            network.cut.clear();
            let wires = network.wires.iter().filter_map(Weak::upgrade);
            wires
                .filter(|wire| wire.broken.load(Ordering::Acquire))
                .collect()
        };
        for wire in broken {
            wire.ended.send_replace(true);
        }
    }

    /// Sets the newest rules that `node` announces, so that it can stand for another release.
    #[doc(hidden)]
    pub fn announce_rules(&self, node: NodeId, rules: u8) {
        self.network().rules.insert(node, rules);
    }

    fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.network().cut.contains(&(from, to))
    }

    fn find(&self, node: Option<NodeId>, peer: &Peer) -> Result<Endpoint, TransportError> {
        let network = self.network();
        let found = if peer.raft.is_empty() {
            network
                .endpoints
                .values()
                .find(|plug| Some(plug.node) == node)
        } else {
            network.endpoints.get(&peer.raft)
        };
        let plug = found.ok_or_else(|| TransportError::Unreachable {
            address: peer.raft.clone(),
            source: io::ErrorKind::ConnectionRefused.into(),
        })?;
        let right_node = node.is_none_or(|node| node == plug.node);
        let zero = DirectoryId::default();
        let meant = |directory| peer.directory == zero || peer.directory == directory;
        if right_node && plug.directory.is_none_or(meant) {
            return Ok(plug.clone());
        }
        Err(TransportError::Refused {
            message: format!(
                "node {} responded at {} with data directory {}; expected {}",
                plug.node,
                peer.raft,
                plug.directory.unwrap_or_default(),
                peer.directory
            ),
        })
    }

    /// Removes an endpoint, unless it has already been replaced.
    fn detach(&self, (address, number): &(String, u64)) {
        let mut network = self.network();
        if network
            .endpoints
            .get(address)
            .is_some_and(|plug| plug.number == *number)
        {
            network.endpoints.remove(address);
        }
    }

    /// Creates the sender and receiver for one direction of a link.
    fn wire(&self, from: NodeId, to: NodeId, lane: Lane) -> (ChannelSender, ChannelReceiver) {
        let (sender, receiver) = mpsc::channel(QUEUE);
        let wire = Arc::new(Wire {
            from,
            to,
            broken: AtomicBool::new(false),
            ended: watch::channel(false).0,
        });
        {
            let mut network = self.network();
            network.wires.retain(|wire| wire.strong_count() > 0);
            network.wires.push(Arc::downgrade(&wire));
        }
        let ended = wire.ended.subscribe();
        let sender = ChannelSender {
            frames: sender,
            wire: wire.clone(),
            network: self.clone(),
            lane,
        };
        let receiver = ChannelReceiver {
            frames: receiver,
            ended,
            wire,
        };
        (sender, receiver)
    }
}

fn unreachable(node: NodeId, kind: io::ErrorKind) -> TransportError {
    TransportError::Unreachable {
        address: MemoryNetwork::peer(node).raft,
        source: kind.into(),
    }
}

#[async_trait]
impl Transport for ChannelTransport {
    async fn connect(
        &self,
        node: Option<NodeId>,
        peer: &Peer,
        lane: Lane,
    ) -> Result<Link, TransportError> {
        if *self.closed.borrow() {
            return Err(TransportError::Closed);
        }
        let Endpoint {
            node: to, arrivals, ..
        } = self.network.find(node, peer)?;
        if self.network.is_cut(self.node, to) || self.network.is_cut(to, self.node) {
            return Err(unreachable(to, io::ErrorKind::TimedOut));
        }
        let (sender, far_receiver) = self.network.wire(self.node, to, lane);
        let (far_sender, receiver) = self.network.wire(to, self.node, lane);
        let arrival = (self.node, lane, link(far_sender, far_receiver));
        let rejected = |_| unreachable(to, io::ErrorKind::ConnectionRefused);
        arrivals.send(arrival).await.map_err(rejected)?;
        Ok(link(sender, receiver))
    }

    async fn accept(&self) -> Option<Arrival> {
        let mut closed = self.closed.subscribe();
        let mut arrivals = self.arrivals.lock().await;
        tokio::select! {
            biased;
            _ = closed.wait_for(|closed| *closed) => None,
            arrival = arrivals.recv() => arrival,
        }
    }

    fn newest_rules(&self, node: NodeId) -> Option<u8> {
        self.network.network().rules.get(&node).copied()
    }

    fn close(&self) {
        self.closed.send_replace(true);
        self.network.detach(&self.plug);
        let wires: Vec<Arc<Wire>> = {
            let network = self.network.network();
            let wires = network.wires.iter().filter_map(Weak::upgrade);
            wires
                .filter(|wire| wire.from == self.node || wire.to == self.node)
                .collect()
        };
        for wire in wires {
            wire.ended.send_replace(true);
        }
    }
}

fn link(sender: ChannelSender, receiver: ChannelReceiver) -> Link {
    Link {
        sender: Box::new(sender),
        receiver: Box::new(receiver),
    }
}

struct ChannelSender {
    frames: mpsc::Sender<(Instant, Bytes)>,
    wire: Arc<Wire>,
    network: MemoryNetwork,
    lane: Lane,
}

struct ChannelReceiver {
    frames: mpsc::Receiver<(Instant, Bytes)>,
    ended: watch::Receiver<bool>,
    wire: Arc<Wire>,
}

#[async_trait]
impl FrameSender for ChannelSender {
    async fn send(&mut self, frame: Bytes) -> Result<(), TransportError> {
        let Wire { from, to, .. } = *self.wire;
        if frame.len() > self.lane.frame_bytes_max() {
            self.wire.ended.send_replace(true);
            return Err(TransportError::Malformed {
                address: MemoryNetwork::peer(from).raft,
                what: format!("a frame of {} bytes", frame.len()),
            });
        }
        if *self.wire.ended.borrow() {
            return Err(unreachable(to, io::ErrorKind::ConnectionReset));
        }
        if self.wire.broken.load(Ordering::Acquire) || self.network.is_cut(from, to) {
            self.wire.broken.store(true, Ordering::Release);
            return Ok(());
        }
        let due = Instant::now() + self.network.network().latency;
        let reset = |_| unreachable(to, io::ErrorKind::ConnectionReset);
        self.frames.send((due, frame)).await.map_err(reset)
    }
}

#[async_trait]
impl FrameReceiver for ChannelReceiver {
    async fn receive(&mut self) -> Result<Option<Bytes>, TransportError> {
        let next = tokio::select! {
            biased;
            _ = self.ended.wait_for(|ended| *ended) => {
                return Err(unreachable(self.wire.from, io::ErrorKind::ConnectionReset));
            }
            next = self.frames.recv() => next,
        };
        if let Some((due, _)) = &next {
            // Avoid sleeping for a frame that is already due: a sleep is rounded up to the next
            // millisecond.
            if *due > Instant::now() {
                tokio::time::sleep_until(*due).await;
            }
        } else if self.wire.broken.load(Ordering::Acquire) {
            // The other side has closed the link, but the partition dropped that notification too.
            self.ended.wait_for(|ended| *ended).await.ok();
            return Err(unreachable(self.wire.from, io::ErrorKind::ConnectionReset));
        }
        Ok(next.map(|(_, frame)| frame))
    }
}

impl Drop for ChannelSender {
    fn drop(&mut self) {
        if self.network.is_cut(self.wire.from, self.wire.to) {
            self.wire.broken.store(true, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u64) -> NodeId {
        NodeId::new(id).unwrap()
    }

    async fn pair(network: &MemoryNetwork) -> (ChannelTransport, ChannelTransport, Link, Link) {
        let (a, b) = (network.plug(node(1)), network.plug(node(2)));
        let near = a
            .connect(Some(node(2)), &Peer::default(), Lane::Control)
            .await
            .unwrap();
        let (from, lane, far) = b.accept().await.unwrap();
        assert_eq!((from, lane), (node(1), Lane::Control));
        (a, b, near, far)
    }

    #[tokio::test(start_paused = true)]
    async fn frames_arrive_in_order_after_their_latency() {
        let network = MemoryNetwork::default();
        network.set_latency(Duration::from_millis(5));
        let (_a, _b, mut near, mut far) = pair(&network).await;
        let begun = Instant::now();
        for byte in 0..3u8 {
            near.sender
                .send(Bytes::copy_from_slice(&[byte]))
                .await
                .unwrap();
        }
        for byte in 0..3u8 {
            assert_eq!(far.receiver.receive().await.unwrap().unwrap()[..], [byte]);
        }
        assert_eq!(begun.elapsed(), Duration::from_millis(5));
        drop(near);
        assert!(far.receiver.receive().await.unwrap().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn partition_drops_frames_silently_and_healing_resets_the_link() {
        let network = MemoryNetwork::default();
        let (a, _b, mut near, mut far) = pair(&network).await;
        network.isolate(node(2));
        near.sender.send(Bytes::from_static(b"lost")).await.unwrap();
        let silence = tokio::time::timeout(Duration::from_secs(60), far.receiver.receive());
        assert!(silence.await.is_err(), "no frame should arrive");
        let rejected = a
            .connect(Some(node(2)), &Peer::default(), Lane::Append)
            .await;
        assert!(rejected.is_err());
        network.heal();
        assert!(far.receiver.receive().await.is_err());
        assert!(near.sender.send(Bytes::new()).await.is_err());
        assert!(
            a.connect(None, &MemoryNetwork::peer(node(2)), Lane::Append)
                .await
                .is_ok()
        );
    }

    #[tokio::test(start_paused = true)]
    async fn connection_to_the_wrong_node_or_directory_is_rejected() {
        let network = MemoryNetwork::default();
        let peer = |address: &str, directory| Peer {
            raft: address.to_owned(),
            directory: DirectoryId(directory),
            ..Peer::default()
        };
        let a = network.plug(node(1));
        let _b = network.plug_at(node(2), &peer("b", 20));
        let _twin = network.plug_at(node(2), &peer("c", 21));
        let rejected = |error| matches!(error, Some(TransportError::Refused { .. }));
        for (id, at, is_rejected) in [
            (Some(node(2)), peer("b", 20), false),
            (None, peer("c", 0), false),
            (Some(node(2)), peer("b", 21), true),
            (Some(node(3)), peer("b", 20), true),
        ] {
            let link = a.connect(id, &at, Lane::Client).await;
            assert_eq!(rejected(link.err()), is_rejected, "{at:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn oversized_frame_ends_the_link() {
        let network = MemoryNetwork::default();
        let (_a, _b, mut near, mut far) = pair(&network).await;
        let large = Bytes::from(vec![0; Lane::Control.frame_bytes_max() + 1]);
        assert!(near.sender.send(large).await.is_err());
        assert!(far.receiver.receive().await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn closed_transport_neither_accepts_nor_opens_links() {
        let network = MemoryNetwork::default();
        let (a, b, _near, mut far) = pair(&network).await;
        b.close();
        assert!(b.accept().await.is_none());
        assert!(far.receiver.receive().await.is_err());
        a.close();
        let closed = a
            .connect(Some(node(2)), &Peer::default(), Lane::Append)
            .await;
        assert!(matches!(closed, Err(TransportError::Closed)));
    }
}
