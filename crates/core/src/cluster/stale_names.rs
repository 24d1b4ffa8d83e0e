//! Reaches a member whose host name doesn't lead to it yet.
//!
//! A container that is replaced keeps its name and gets a new IP address. Resolvers return the old
//! address, or none, until their cached response expires. The member can connect to the others at
//! once, but Raft needs the opposite direction.
//!
//! ```text
//!   a member connects from a new IP address ─► does it respond at its name?
//!     └─ no ─► does it respond at that IP address, with the name's port?
//!                └─ yes ─► use that address until the member responds at its name
//! ```
//!
//! The origin of a link is only a hint, because it may be a NAT gateway or a proxy. The invariant
//! of `address_book` applies, and the connection is verified like any other to an IP address. The
//! name gets a whole probe timeout first, so that a copy of a data directory can't attract the
//! traffic of a member that responds.

use crate::cluster::address_book::is_member;
use crate::cluster::{Membership, has_host_name};
use crate::{NodeId, Peer, StateMachine};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks for links from new IP addresses.
const ORIGIN_INTERVAL: Duration = Duration::from_millis(500);

/// Interval between probes of a name that has been replaced by another address.
const NAME_INTERVAL: Duration = Duration::from_secs(5);

impl<M: StateMachine> Membership<M> {
    /// Locates the members that connect from new IP addresses. Runs until the member stops.
    pub(super) async fn follow_origins(self: Arc<Self>) {
        // A probe is a link too, so without this record two members would probe each other forever.
        let mut located = BTreeMap::new();
        loop {
            let members = self.named_members_after(ORIGIN_INTERVAL).await;
            located.retain(|node, _| members.contains_key(node));
            let mut searches = Vec::new();
            for (node, known) in &members {
                if let Some(origin) = self.raft.shared.transport.take_origin(*node)
                    && (located.get(node) != Some(&origin) || self.is_silent_follower(*node))
                {
                    searches.push(self.locate(*node, known, origin));
                }
            }
            located.extend(join_all(searches).await.into_iter().flatten());
        }
    }

    /// Returns to each name that leads to its member again, because only the name follows a member
    /// that moves without connecting to this node. Runs until the member stops.
    pub(super) async fn return_to_names(self: Arc<Self>) {
        loop {
            let members = self.named_members_after(NAME_INTERVAL).await;
            let mut probes = Vec::new();
            for (node, known) in &members {
                if self.raft.shared.addresses.at(*node).is_some() {
                    probes.push(self.try_name(*node, known));
                }
            }
            join_all(probes).await;
        }
    }

    /// Waits for the next check. A cluster without host names needs no timer for it.
    async fn named_members_after(&self, interval: Duration) -> BTreeMap<NodeId, Peer> {
        let mut changes = self.raft.changes();
        while !self.raft.has_other_member_at(has_host_name) && changes.next().await {}
        self.state.ticker.next(interval).await;
        self.named_members()
    }

    /// Returns the other members that are registered under a host name.
    fn named_members(&self) -> BTreeMap<NodeId, Peer> {
        let mut members = self.raft.members().peers;
        members.retain(|node, known| *node != self.state.node && has_host_name(&known.raft));
        members
    }

    /// Returns `node` and `origin` if the member responds at its name or at `origin`.
    async fn locate(&self, node: NodeId, known: &Peer, origin: IpAddr) -> Option<(NodeId, IpAddr)> {
        let port = known.raft.rsplit_once(':')?.1.parse().ok()?;
        if self.try_name(node, known).await {
            return Some((node, origin));
        }
        let at = SocketAddr::new(origin, port).to_string();
        if !self.responds_at(node, known, &at).await {
            return None;
        }
        let addresses = &self.raft.shared.addresses;
        if addresses.of(node, known).raft != at {
            tracing::info!(
                %node,
                known = %known.raft,
                %at,
                "a member doesn't respond at its name; using the address that it connected from"
            );
            addresses.record(node, &known.raft, &at);
        }
        Some((node, origin))
    }

    /// Returns whether the member responds at its name, and if so removes its override.
    async fn try_name(&self, node: NodeId, known: &Peer) -> bool {
        let responds = self.responds_at(node, known, &known.raft).await;
        if responds {
            self.raft.shared.addresses.forget(node);
        }
        responds
    }

    async fn responds_at(&self, node: NodeId, known: &Peer, address: &str) -> bool {
        let info = self.node_info_at(address).await;
        let cluster = self.state.metadata.borrow().cluster;
        info.is_some_and(|info| is_member(&info, node, known, cluster))
    }
}
