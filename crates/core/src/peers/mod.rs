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
mod service;
mod successor;
mod wire;
mod write_error;

pub(crate) use change::{ChangeError, ChangeRequest, Credentials, HOPS_MAX};
pub(crate) use connections::limit_response_size;
pub(crate) use node_info::{BootstrapConfig, ElectionState, NodeInfo};
pub(crate) use one_shot::{OneShotClient, OneShotError, call_address};
pub use service::PeerService;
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
