//! Binds a member's address, enters its cluster, and tells the transport whom to admit.

use super::superseded::RivalWatch;
use crate::HostError;
use sqlrep_core::{BootstrapPlan, Cluster, ClusterId, JoinOutcome, MemberError, StateMachine};
use sqlrep_transport_tcp::{Listener, Sockets, TcpTransport};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Time that an empty node gives a former cluster to call it, before it forms a cluster alone.
pub const REJOIN_WAIT: Duration = Duration::from_millis(1500);

/// Maximum time to wait for an address that is in use. The listener of a node that has just been
/// stopped or dropped stays open until its task runs again.
const ADDRESS_RELEASE_MAX: Duration = Duration::from_millis(500);

/// Interval between checks for calls from a cluster in another mode.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub async fn bind(sockets: &dyn Sockets, address: &str) -> Result<Box<dyn Listener>, HostError> {
    let deadline = tokio::time::Instant::now() + ADDRESS_RELEASE_MAX;
    let listener = loop {
        match sockets.listen(address).await {
            Err(error)
                if error.kind() == std::io::ErrorKind::AddrInUse
                    && tokio::time::Instant::now() < deadline =>
            {
                tokio::time::sleep(ADDRESS_RELEASE_MAX / 50).await;
            }
            bound => break bound,
        }
    };
    listener.map_err(|source| HostError::Listen {
        address: address.to_owned(),
        source,
    })
}

/// Forms or joins a cluster. With `awaits_calls`, the node is new, and waits to be called by a
/// former cluster. The caller must go on with [`RivalWatch::stop_when_superseded`].
pub async fn enter_cluster<M: StateMachine>(
    rivals: &RivalWatch<M>,
    plan: BootstrapPlan,
    awaits_calls: bool,
) -> Result<JoinOutcome, MemberError> {
    let rejected = |what| MemberError::Rejected { what };
    let entered = tokio::select! {
        biased;
        entered = Box::pin(rivals.member.join_or_bootstrap(plan)) => entered,
        mode = wait_for_other_mode(&rivals.tcp), if awaits_calls => Err(rejected(format!(
            "this node's cluster uses {mode} mode; start the node in that mode. If you are \
             changing the mode, a node of the old cluster is still running; stop it"
        ))),
        reason = rivals.wait_for_reason() => return Err(rejected(rivals.stop(reason).await)),
    };
    // The nodes that a recovery left behind may be a majority of the old cluster.
    rivals.check_start().await.map_err(rejected)?;
    if entered.is_ok() {
        rivals.tcp.announce_entered();
    }
    entered
}

/// Waits until a cluster in another mode calls. Its members can't send this node their addresses,
/// because the handshake rejects them.
async fn wait_for_other_mode(tcp: &TcpTransport) -> String {
    loop {
        if let Some(mode) = tcp.other_mode() {
            return mode;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Passes the cluster's ID and members to the transport, whose handshake rejects everyone else.
pub struct ClusterWatch {
    membership: watch::Receiver<Arc<Cluster>>,
    tcp: Option<Arc<TcpTransport>>,
    /// The cluster ID in the applied state at the last call.
    known: Option<ClusterId>,
}

impl ClusterWatch {
    pub fn new(membership: watch::Receiver<Arc<Cluster>>, tcp: Option<Arc<TcpTransport>>) -> Self {
        Self {
            membership,
            tcp,
            known: None,
        }
    }

    /// Waits for a change, except in the first call, and updates the transport. Returns the cluster
    /// and the ID that the directory must store, or `None` when Raft has stopped.
    ///
    /// The `stored` ID remains until the log is replayed, and while it `succeeds` the applied ID.
    pub async fn next(
        &mut self,
        stored: ClusterId,
        succeeds: fn(ClusterId, ClusterId) -> bool,
    ) -> Option<(Arc<Cluster>, ClusterId)> {
        if self.known.is_some() {
            self.membership.changed().await.ok()?;
        }
        let cluster = self.membership.borrow_and_update().clone();
        let known = self.known.replace(cluster.id).unwrap_or(cluster.id);
        let is_old = cluster.id.0 == 0 || cluster.id == known || succeeds(stored, cluster.id);
        let id = if stored.0 != 0 && is_old {
            stored
        } else {
            cluster.id
        };
        if let Some(tcp) = &self.tcp {
            let members = cluster.members.iter();
            tcp.set_cluster(
                id,
                members
                    .map(|(node, it)| (*node, it.peer.directory))
                    .collect(),
            );
        }
        Some((cluster, id))
    }
}
