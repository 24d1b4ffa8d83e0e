//! The transport of one node, as its user and the Raft core see it.

use crate::hello::{Hello, NodeInfo};
use crate::listen;
use crate::options::TEXT_BYTES_MAX;
use crate::shared::{Arrival, ReleaseCheck, Shared, resolve_all, wait_for_close};
use crate::sockets::{Listener, Sockets, SystemSockets};
use crate::{Capabilities, Identity, Options, OtherCluster, Stats};
use async_trait::async_trait;
use sqlrep_core::{
    ClusterId, DirectoryId, Lane, Link, MemberCall, NodeId, Peer, Transport, TransportError,
};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

/// A transport for links between nodes over TCP.
///
/// Dropping it closes the transport: no link is opened or accepted any more, and existing links
/// return [`TransportError::Closed`]. Their sockets are closed when their halves are dropped.
pub struct TcpTransport {
    shared: Arc<Shared>,
    arrivals: tokio::sync::Mutex<mpsc::Receiver<Arrival>>,
}

impl TcpTransport {
    /// Starts accepting connections on `listener`, in a task on the current runtime. The node
    /// belongs to no cluster until [`set_cluster`](Self::set_cluster) is called.
    ///
    /// # Panics
    ///
    /// Panics if a string in `identity` is longer than 512 bytes, a limit in `options` is zero, or
    /// there is no runtime.
    #[must_use]
    pub fn new(listener: TcpListener, identity: Identity, options: Options) -> Arc<Self> {
        let system = SystemSockets::new(&options);
        let listener = system.over(listener);
        Self::with_sockets(Arc::new(system), listener, identity, options)
    }

    /// Like [`new`](Self::new), but uses the network `sockets`, to which `listener` must belong.
    ///
    /// # Panics
    ///
    /// Panics for the same reasons as [`new`](Self::new).
    #[must_use]
    pub fn with_sockets(
        sockets: Arc<dyn Sockets>,
        listener: Box<dyn Listener>,
        identity: Identity,
        options: Options,
    ) -> Arc<Self> {
        Self::in_cluster(sockets, listener, identity, (ClusterId(0), None), options)
    }

    /// Like [`with_sockets`](Self::with_sockets), but even the first caller sees `cluster`. The
    /// release of the other node must pass `release_check` in every handshake, and its error
    /// becomes part of the message that both nodes report.
    #[doc(hidden)]
    #[must_use]
    pub fn in_cluster(
        sockets: Arc<dyn Sockets>,
        listener: Box<dyn Listener>,
        identity: Identity,
        (cluster, release_check): (ClusterId, Option<ReleaseCheck>),
        options: Options,
    ) -> Arc<Self> {
        let texts = [&identity.mode, &identity.engine, &identity.release];
        let fits = |text: &&String| text.len() <= TEXT_BYTES_MAX;
        assert!(
            texts.iter().all(fits),
            "the strings of an identity must not exceed 512 bytes"
        );
        let limits = [
            options.links_max,
            options.handshakes_max,
            options.arrivals_max,
        ];
        assert!(
            !limits.contains(&0),
            "the limits of a transport must not be zero"
        );
        let (sender, receiver) = mpsc::channel(options.arrivals_max);
        let address = listener
            .local_addr()
            .expect("a bound listener has an address");
        let node_info = NodeInfo::new(identity, cluster);
        let shared = Arc::new(Shared::new(
            sockets,
            address,
            node_info,
            release_check,
            options,
        ));
        let accepting = listen::run(listener, shared.clone(), sender);
        tokio::spawn(sqlrep_core::PanicAlarm::current().watch(accepting));
        Arc::new(Self {
            shared,
            arrivals: receiver.into(),
        })
    }

    /// Returns the address that the transport listens on.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.shared.address
    }

    /// Sets this node's cluster (zero if it has none yet) and the data directories of the members.
    /// Call this whenever they change. New links are validated against these values; existing links
    /// are unaffected.
    pub fn set_cluster(&self, cluster: ClusterId, members: BTreeMap<NodeId, DirectoryId>) {
        let mut state = self.shared.state();
        if state.node_info.cluster != cluster {
            state.releases.retain(|node, _| members.contains_key(node));
        }
        state.node_info.cluster = cluster;
        state.members = members;
    }

    /// Returns the release that `node` reported in its latest handshake with this node, or `None`
    /// if there has been no handshake since startup.
    #[must_use]
    pub fn release_of(&self, node: NodeId) -> Option<String> {
        Some(self.shared.state().releases.get(&node)?.0.clone())
    }

    /// Returns the capabilities in [`release_of`](Self::release_of).
    #[doc(hidden)]
    #[must_use]
    pub fn capabilities_of(&self, node: NodeId) -> Option<Capabilities> {
        Some(self.shared.state().releases.get(&node)?.1)
    }

    /// Returns the mode of a node that this node failed to link with because their modes differ.
    /// Only two kinds of nodes count: those that this node called, and cluster members that
    /// expected this node's name at its address.
    #[must_use]
    pub fn other_mode(&self) -> Option<String> {
        self.shared.state().other_mode.clone()
    }

    /// Returns whether a member of another cluster has recently expected this node to be its peer.
    #[doc(hidden)]
    #[must_use]
    pub fn is_claimed_by_other_cluster(&self) -> bool {
        self.shared.state().callers.is_claimed()
    }

    /// Returns the nodes that this node has called and found in other clusters.
    #[doc(hidden)]
    #[must_use]
    pub fn other_clusters(&self) -> Vec<OtherCluster> {
        self.shared.state().other_clusters.all()
    }

    /// Waits for a handshake with a node of another cluster, in either direction, unless there has
    /// been one since the previous wait. Only one task may wait.
    #[doc(hidden)]
    pub async fn wait_for_other_cluster(&self) {
        self.shared.met_other_cluster.notified().await;
    }

    /// Announces in later handshakes that this node has passed the checks of its start.
    #[doc(hidden)]
    pub fn announce_entered(&self) {
        let release = &mut self.shared.state().node_info.release;
        *release = Capabilities::mark_entered(release);
    }

    /// Returns the statistics since startup.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.shared.counters.stats()
    }
}

impl Drop for TcpTransport {
    fn drop(&mut self) {
        self.shared.close();
    }
}

#[async_trait]
impl Transport for TcpTransport {
    async fn connect(
        &self,
        node: Option<NodeId>,
        peer: &Peer,
        lane: Lane,
    ) -> Result<Link, TransportError> {
        let shared = &self.shared;
        let mut closed = shared.closed.subscribe();
        let call = Hello {
            caller: shared.node_info(),
            lane,
            expects: node,
        };
        let connected = tokio::select! {
            biased;
            () = wait_for_close(&mut closed) => Err(TransportError::Closed),
            connected = Box::pin(shared.connect(call, peer)) => connected,
        };
        if let Err(TransportError::Refused { .. } | TransportError::OtherCluster { .. }) =
            &connected
        {
            shared.count_rejection();
        }
        connected
    }

    async fn accept(&self) -> Option<Arrival> {
        let mut closed = self.shared.closed.subscribe();
        let mut arrivals = self.arrivals.lock().await;
        tokio::select! {
            biased;
            () = wait_for_close(&mut closed) => {
                while arrivals.try_recv().is_ok() {}
                None
            }
            arrival = arrivals.recv() => arrival,
        }
    }

    async fn resolve(&self, address: &str) -> Vec<String> {
        let limit = self.shared.options.connect_timeout;
        resolve_all(&*self.shared.sockets, address, limit).await
    }

    fn member_calls(&self) -> Vec<MemberCall> {
        self.shared.state().callers.calls()
    }

    fn take_origin(&self, node: NodeId) -> Option<IpAddr> {
        self.shared.state().origins.remove(&node)
    }

    fn leader_priority(&self, node: NodeId) -> i32 {
        (self.capabilities_of(node)).map_or(0, |peer| peer.leader_priority)
    }

    fn newest_rules(&self, node: NodeId) -> Option<u8> {
        self.capabilities_of(node)?.rules
    }

    fn reports_key_ages(&self, node: NodeId) -> bool {
        (self.capabilities_of(node)).is_some_and(|peer| peer.key_ages)
    }

    fn close(&self) {
        self.shared.close();
    }
}
