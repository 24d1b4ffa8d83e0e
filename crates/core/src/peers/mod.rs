//! Requests between members: forwarded writes, read indexes, cluster changes and application
//! requests.
//!
//! ```text
//!   call ─► queue ─► one persistent link per peer ─► one task per call (`member::serve`)
//!     ▲                                                 │
//!     └─── responses in any order, matched by number ◄──┘
//! ```
//!
//! | module | responsibility |
//! | --- | --- |
//! | `wire`, `node_info`, `change`, `write_error` | message types |
//! | `connections` | outgoing calls to members: queues, links and failures |
//! | `one_shot` | calls to an address whose node is not known |
//! | `describe` | human-readable descriptions of messages |
//!
//! Invariant 1: every queue is bounded. A call that does not fit is rejected, not delayed.
//!
//! Invariant 2: if a call fails after it was passed to a link, its outcome is unknown. If it fails
//! earlier, it was definitely not delivered. The error distinguishes the two cases.

mod change;
mod connections;
mod describe;
mod error;
mod node_info;
mod one_shot;
mod successor;
mod wire;
mod write_error;

pub(crate) use change::{ChangeError, ChangeRequest, Credentials, HOPS_MAX};
pub(crate) use connections::limit_response_size;
pub(crate) use node_info::{BootstrapConfig, ElectionState, NodeInfo};
pub(crate) use one_shot::{OneShotClient, OneShotError, call_address};
pub(crate) use wire::{ChecksumReport, PeerRequest, PeerResponse, RequestFrame, ResponseFrame};

pub use describe::{describe_entry, describe_frame};
pub use error::PeerError;

use crate::raft::{Raft, Tasks};
use crate::{DatabaseId, NodeId, StateMachine};
use async_trait::async_trait;
use bytes::Bytes;
use connections::Connections;
use std::sync::Arc;
use tokio::time::Instant;

/// Handles the application's own requests between nodes, such as queries for the leader or requests
/// for versions and addresses.
#[async_trait]
pub trait PeerService: Send + Sync {
    /// Handles a request from the member `from`. The future is dropped if `from` stops waiting.
    async fn call(&self, from: NodeId, request: Bytes) -> Bytes;

    /// Returns the credentials that this node presents to join a cluster, which the leader checks
    /// with [`admits`](Self::admits). Empty bytes mean no credentials.
    fn pass(&self) -> Bytes {
        Bytes::new()
    }

    /// Checks whether a node may join as a voter or as a read replica. A read replica that requests
    /// promotion is checked again. The error is sent to that node.
    async fn admits(&self, pass: Bytes, voter: bool) -> Result<(), String> {
        let _ = (pass, voter);
        Ok(())
    }

    /// Returns a *voucher*: the credentials that this node sends to the member `to` before a
    /// request that may change state. The receiver checks them with [`authorize`](Self::authorize).
    /// Called after the handshake with `to`.
    ///
    /// `with_pass` is true if a read replica calls a voter. Otherwise the voucher must not contain
    /// a secret that `to` could reuse. The size limit is 4 KiB. Empty bytes mean no voucher.
    fn voucher(&self, to: NodeId, with_pass: bool) -> Bytes {
        let _ = (to, with_pass);
        Bytes::new()
    }

    /// Checks whether the node `from`, which isn't a voter, may write or change the cluster. Called
    /// for each such request, with the newest voucher on its connection. The error is sent to
    /// `from`.
    async fn authorize(&self, from: NodeId, voucher: Bytes) -> Result<(), String> {
        let _ = (from, voucher);
        Ok(())
    }

    /// Called instead of [`call`](Self::call) if `from` isn't a voter. Only the application knows
    /// which of its own requests need [authorization](Self::authorize).
    async fn call_from_non_voter(&self, from: NodeId, voucher: Bytes, request: Bytes) -> Bytes {
        let _ = voucher;
        self.call(from, request).await
    }

    /// Handles a response from `from` that arrived after its caller had stopped waiting, so that
    /// any resource that it refers to can be released.
    async fn unclaimed(&self, from: NodeId, response: Bytes) {
        let _ = (from, response);
    }

    /// Returns the settings for the genesis entry, given those that the founding members have
    /// agreed on. `None` postpones the entry.
    #[doc(hidden)]
    fn genesis_settings(&self, agreed: Bytes) -> Option<Bytes> {
        Some(agreed)
    }

    /// Returns whether the cluster `settings` let the leader expire idempotency keys by age. They
    /// may do so only if all members can apply such an entry.
    #[doc(hidden)]
    fn expires_keys_by_age(&self, _settings: &[u8]) -> bool {
        false
    }

    /// Returns the node that should lead if priorities don't decide, and a number that identifies
    /// the reason. Every member calls it once a second, with the total number of requests and
    /// commits that it has taken as the leader.
    #[doc(hidden)]
    fn favorite(&self, _leader: Option<NodeId>, _writes: u64) -> Option<(NodeId, u64)> {
        None
    }
}

/// A [`PeerService`] that returns an empty response to every request.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoPeerService;

#[async_trait]
impl PeerService for NoPeerService {
    async fn call(&self, _from: NodeId, _request: Bytes) -> Bytes {
        Bytes::new()
    }
}

/// The client for calls to other members.
pub(crate) struct Peers<M: StateMachine> {
    raft: Raft<M>,
    connections: Connections,
}

impl<M: StateMachine> Peers<M> {
    pub(crate) fn new(raft: Raft<M>, service: Arc<dyn PeerService>, tasks: Tasks) -> Self {
        let transport = raft.shared.transport.clone();
        let connections = Connections::new(transport, service, tasks, &raft.state().settings);
        Self { raft, connections }
    }

    /// Sends a request to a member of Raft's effective membership.
    pub(crate) async fn call(
        &self,
        node: NodeId,
        request: PeerRequest,
        deadline: Instant,
    ) -> Result<PeerResponse, PeerError> {
        self.call_for(node, (request.binding().id, request), deadline)
            .await
    }

    /// Like [`call`](Self::call), for a request whose database only the caller knows.
    pub(crate) async fn call_for(
        &self,
        node: NodeId,
        request: (DatabaseId, PeerRequest),
        deadline: Instant,
    ) -> Result<PeerResponse, PeerError> {
        self.call_until(node, request, deadline, std::future::pending())
            .await
    }

    /// Like [`call`](Self::call), for a request that only the leader can serve. Once another leader
    /// is known, the call fails unless `leader` responds promptly.
    pub(crate) async fn call_leader(
        &self,
        leader: NodeId,
        request: PeerRequest,
        deadline: Instant,
    ) -> Result<PeerResponse, PeerError> {
        self.call_leader_for(leader, (request.binding().id, request), deadline)
            .await
    }

    /// Like [`call_leader`](Self::call_leader), for a request whose database only the caller knows.
    pub(crate) async fn call_leader_for(
        &self,
        leader: NodeId,
        request: (DatabaseId, PeerRequest),
        deadline: Instant,
    ) -> Result<PeerResponse, PeerError> {
        if !self.raft.admits_attempt(deadline).await {
            let (node, cause) = (leader, "it hasn't confirmed the client's access".to_owned());
            return Err(PeerError::Unreachable { node, cause });
        }
        let deposed = self.raft.wait_for_other_leader(leader);
        self.call_until(leader, request, deadline, deposed).await
    }

    async fn call_until(
        &self,
        node: NodeId,
        request: (DatabaseId, PeerRequest),
        deadline: Instant,
        deposed: impl Future<Output = ()>,
    ) -> Result<PeerResponse, PeerError> {
        let Some(peer) = self.raft.peer(node) else {
            let cause = "it is not a member".to_owned();
            return Err(PeerError::Unreachable { node, cause });
        };
        let with_pass = !self.raft.is_voter(self.raft.node()) && self.raft.is_voter(node);
        let is_member = |other| self.raft.peer(other).is_some();
        self.connections.make_room_for(node, is_member);
        self.connections
            .call(node, &peer, request, with_pass, deadline, deposed)
            .await
    }
}
