//! The state that the tasks of a transport share: its view of the cluster, and its links.

use crate::callers::Callers;
use crate::handshake::{self, Failure};
use crate::hello::{Decision, Hello, NodeInfo};
use crate::link::LinkState;
use crate::options::Counters;
use crate::other_clusters::OtherClusters;
use crate::self_connect::SelfConnectDetector;
use crate::sockets::{Halves, Sockets};
use crate::{Capabilities, Options, resolve, validate};
use sqlrep_core::{DirectoryId, Lane, Link, NodeId, Peer, TransportError};
use sqlrep_env::Lock;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, Weak};
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};

pub(crate) type Arrival = (NodeId, Lane, Link);

/// Maximum number of peers whose release version is recorded while this node has no cluster. Any of
/// them may be a founding member.
const FOUNDERS_MAX: usize = 64;

/// Number of recorded origins at which those of non-members are dropped.
const ORIGINS_MAX: usize = 1024;

/// See [`TcpTransport::in_cluster`](crate::TcpTransport::in_cluster).
pub(crate) type ReleaseCheck = Box<dyn Fn(&str) -> Result<(), String> + Send>;

/// This node's identity, cluster membership and links.
///
/// Invariant: no link is added after the transport is closed.
pub(crate) struct TransportState {
    pub(crate) node_info: NodeInfo,
    pub(crate) members: BTreeMap<NodeId, DirectoryId>,
    /// The release version that each peer reported in its latest handshake.
    pub(crate) releases: BTreeMap<NodeId, (String, Capabilities)>,
    pub(crate) release_check: Option<ReleaseCheck>,
    pub(crate) callers: Callers,
    /// The IP address of the latest link from each node, which may be about to become a member.
    pub(crate) origins: BTreeMap<NodeId, IpAddr>,
    /// See [`TcpTransport::other_mode`](crate::TcpTransport::other_mode).
    pub(crate) other_mode: Option<String>,
    pub(crate) other_clusters: OtherClusters,
    open_links: Vec<Weak<LinkState>>,
    closed: bool,
}

impl TransportState {
    /// Records the origin of a link that has passed the handshake.
    pub(crate) fn record_origin(&mut self, node: NodeId, from: SocketAddr) {
        // Sockets other than TCP have no IP addresses.
        if from.ip().is_unspecified() {
            return;
        }
        if self.origins.len() >= ORIGINS_MAX {
            self.origins.retain(|id, _| self.members.contains_key(id));
        }
        self.origins.insert(node, from.ip().to_canonical());
    }

    fn check_release(&self, us: &NodeInfo, other: &NodeInfo) -> Result<(), String> {
        let Some(check) = &self.release_check else {
            return Ok(());
        };
        check(&other.release).map_err(|why| {
            let (node, release) = (other.node, &other.release);
            format!(
                "node {} rejects node {node}, which runs {release}: {why}",
                us.node
            )
        })
    }
}

/// The state that the tasks of a transport share.
pub(crate) struct Shared {
    pub(crate) options: Options,
    pub(crate) sockets: Arc<dyn Sockets>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) closed: watch::Sender<bool>,
    links: Arc<Semaphore>,
    pub(crate) address: SocketAddr,
    pub(crate) self_connect: SelfConnectDetector,
    /// Notified by each handshake with a node of another cluster.
    pub(crate) met_other_cluster: Notify,
    state: Lock<TransportState>,
}

impl Shared {
    pub(crate) fn new(
        sockets: Arc<dyn Sockets>,
        address: SocketAddr,
        node_info: NodeInfo,
        release_check: Option<ReleaseCheck>,
        options: Options,
    ) -> Self {
        Self {
            links: Arc::new(Semaphore::new(options.links_max)),
            options,
            sockets,
            counters: Arc::default(),
            closed: watch::channel(false).0,
            address,
            self_connect: SelfConnectDetector::default(),
            met_other_cluster: Notify::new(),
            state: Lock::new(TransportState {
                node_info,
                members: BTreeMap::new(),
                releases: BTreeMap::new(),
                release_check,
                callers: Callers::default(),
                origins: BTreeMap::new(),
                other_mode: None,
                other_clusters: OtherClusters::default(),
                open_links: Vec::new(),
                closed: false,
            }),
        }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, TransportState> {
        self.state.lock()
    }

    pub(crate) fn node_info(&self) -> NodeInfo {
        self.state().node_info.clone()
    }

    /// Counts a rejection by either side.
    pub(crate) fn count_rejection(&self) {
        self.counters.rejected.fetch_add(1, Ordering::Relaxed);
    }

    /// Acquires a permit for one more link.
    pub(crate) fn acquire_permit(&self) -> Result<OwnedSemaphorePermit, String> {
        let acquired = self.links.clone().try_acquire_owned();
        acquired.map_err(|_| format!("the limit of {} links is reached", self.options.links_max))
    }

    /// Records a connection attempt that may be addressed to the id that this node had before it
    /// lost its data.
    pub(crate) fn record_call(&self, us: &NodeInfo, call: &Hello) {
        if call.caller.cluster.0 != 0 && call.expects.map(NodeId::name) == Some(us.node.name()) {
            self.record_mode(us, &call.caller);
        }
        let reported = self.state().callers.record(us, call);
        if validate::differ(us.cluster, call.caller.cluster) {
            self.met_other_cluster.notify_one();
        }
        let Some(call) = reported else {
            return;
        };
        tracing::error!(
            node = %us.node,
            cluster = %us.cluster,
            caller = %call.caller,
            other_cluster = %call.cluster,
            "two clusters claim this node: a member of another cluster is trying to connect to \
             its node id. If the address was reused, remove this node from that cluster. If this \
             node lost its data, it is in a second cluster, whose writes don't reach the first one"
        );
    }

    fn record_mode(&self, us: &NodeInfo, other: &NodeInfo) {
        if other.mode != us.mode {
            self.state().other_mode = Some(other.mode.clone());
        }
    }

    /// Validates a node that is connecting to this node.
    pub(crate) fn validate_caller(&self, us: &NodeInfo, call: &Hello) -> Decision {
        let state = self.state();
        let members = &state.members;
        let result = validate::check_compatible(call, us)
            .and_then(|()| validate::check_member_directory(us, members, &call.caller))
            .and_then(|()| validate::check_participation(call, us, members))
            .and_then(|()| state.check_release(us, &call.caller));
        Decision::of(result)
    }

    /// Validates the node that this node has connected to.
    fn validate_listener(
        &self,
        call: &Hello,
        peer: &Peer,
        listener: &NodeInfo,
    ) -> Result<(), String> {
        let us = &call.caller;
        validate::check_compatible(call, listener)?;
        validate::check_member_directory(us, &self.state().members, listener)?;
        validate::check_directory(us, peer.directory, listener)?;
        self.state().check_release(us, listener)
    }

    /// Records a peer's release version if the peer belongs to this cluster or may join it.
    /// Founding members connect before they have a cluster, and a joining node may already be a
    /// member before it knows the cluster id.
    pub(crate) fn record_release(&self, other: &NodeInfo) {
        let mut state = self.state();
        let own = state.node_info.cluster;
        let belongs = match own.0 {
            0 => state.releases.len() < FOUNDERS_MAX,
            _ => own == other.cluster || state.members.contains_key(&other.node),
        };
        if !belongs {
            return;
        }
        let release = (other.release.clone(), Capabilities::decode(&other.release));
        let before = state.releases.insert(other.node, release);
        // Links can be opened many times a second, so only news is worth a warning.
        if before.is_none_or(|(known, _)| known != other.release)
            && let Some(difference) = validate::engines_differ(&state.node_info, other)
        {
            tracing::warn!(%difference, "two nodes run different builds of SQLite");
        }
    }

    /// Creates and registers a link on a socket that has completed the handshake.
    pub(crate) fn register_link(
        &self,
        halves: Halves,
        address: String,
        lane: Lane,
        permit: OwnedSemaphorePermit,
    ) -> Result<Link, TransportError> {
        let link_state = LinkState::new(address, lane, self.counters.clone(), permit);
        {
            let mut state = self.state();
            if state.closed {
                return Err(TransportError::Closed);
            }
            state
                .open_links
                .retain(|link_state| link_state.strong_count() > 0);
            state.open_links.push(Arc::downgrade(&link_state));
        }
        let own = self.address.to_string();
        Ok(link_state.link(halves, own, self.options.write_stall_max))
    }

    pub(crate) fn close(&self) {
        let open_links = {
            let mut state = self.state();
            state.closed = true;
            std::mem::take(&mut state.open_links)
        };
        self.closed.send_replace(true);
        for link_state in open_links.iter().filter_map(Weak::upgrade) {
            link_state.close();
        }
    }

    pub(crate) async fn connect(&self, call: Hello, peer: &Peer) -> Result<Link, TransportError> {
        let address = &peer.raft;
        let us = call.caller.clone();
        let failed = |failure: Failure| failure.into_transport_error(&us, address);
        let permit = self.acquire_permit().map_err(|full| {
            failed(Failure::Busy(format!(
                "node {} can't open another link: {full}",
                us.node
            )))
        })?;
        let opening = self.sockets.connect_lane(address, call.lane);
        let opening = with_timeout(self.options.connect_timeout, opening);
        let halves = opening.await.map_err(|error| failed(error.into()))?;
        let (mut reading, mut writing) = halves;
        let validator = |listener: &NodeInfo| self.validate_listener(&call, peer, listener);
        let observe = |listener: &NodeInfo| {
            self.record_mode(&us, listener);
            if self.state().other_clusters.record(&us, address, listener) {
                self.met_other_cluster.notify_one();
            }
        };
        let called = handshake::call(&mut reading, &mut writing, &call, observe, validator);
        let limit = self.options.handshake_timeout;
        let called = self
            .self_connect
            .classify(&call, with_timeout(limit, called));
        let listener = called.await.map_err(failed)?;
        self.record_release(&listener);
        self.register_link((reading, writing), address.clone(), call.lane, permit)
    }
}

/// Completes when the transport is closed or dropped.
pub(crate) async fn wait_for_close(closed: &mut watch::Receiver<bool>) {
    closed.wait_for(|closed| *closed).await.ok();
}

/// Runs `work`, and fails with a timeout error after `limit`.
pub(crate) async fn with_timeout<T, E: From<io::Error>>(
    limit: Duration,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let late = |_| {
        let what = format!("timed out after {limit:?}");
        Err(io::Error::new(io::ErrorKind::TimedOut, what).into())
    };
    tokio::time::timeout(limit, work).await.unwrap_or_else(late)
}

/// Implements [`Transport::resolve`](sqlrep_core::Transport::resolve).
pub(crate) async fn resolve_all(
    sockets: &dyn Sockets,
    address: &str,
    limit: Duration,
) -> Vec<String> {
    let found = with_timeout(limit, sockets.resolve(address)).await;
    // Ignore a resolution error here; connecting to the unresolved address reports it.
    let found = found.unwrap_or_default();
    match found.as_slice() {
        [] => vec![address.to_owned()],
        [_] if !resolve::is_service(address) => vec![address.to_owned()],
        _ => found,
    }
}
