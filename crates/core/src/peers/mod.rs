//! Requests between members: forwarded writes, read indexes, changes of the cluster, and what the embedder asks.
//!
//! ```text
//!   call ─► line: queue ─► one kept link per peer ─► serve: a task per call   (`member::serve`)
//!     ▲                                                 │
//!     └────────── answers in any order, by number ◄─────┘
//! ```
//!
//! | part | owns |
//! | --- | --- |
//! | `wire`, `greeting`, `change` | the frames, and what is in them |
//! | `lines` | this node's calls to members: queues, links, what a broken one means |
//! | `visit` | calls to whoever runs at an address |
//! | `held` | the bound in bytes |
//! | `describe` | all of that in words |
//!
//! Invariant 1: every queue has a bound; beyond it a call is refused, not delayed.
//! Invariant 2: a call that was handed to a link and has no answer is lost: nobody knows whether it was
//! done. Before that it was certainly not delivered, and the error says so.

mod change;
mod describe;
mod error;
mod greeting;
mod held;
mod lines;
mod visit;
mod wire;

pub(crate) use change::{ChangeError, ChangeRequest, HOPS_MAX, Pass};
pub(crate) use greeting::{Bearing, Greeting, Terms};
pub(crate) use held::Held;
pub(crate) use lines::fitting;
pub(crate) use visit::{Visit, VisitError, ask_at};
pub(crate) use wire::{Answer, Ask, Call, Evidence, Return};

pub use describe::{describe_entry, describe_frame};
pub use error::AskError;

use crate::raft::{Raft, Tasks};
use crate::{NodeId, StateMachine};
use async_trait::async_trait;
use bytes::Bytes;
use lines::Lines;
use std::sync::Arc;
use tokio::time::Instant;

/// What the embedder's nodes ask each other beside Raft: queries for the leader, versions, addresses.
#[async_trait]
pub trait PeerService: Send + Sync {
    /// Answers `ask` of the member `from`. Dropped where it waits if `from` is gone.
    async fn call(&self, from: NodeId, ask: Bytes) -> Bytes;

    /// What this node shows to be let into a cluster, which [`admits`](Self::admits) of its leader looks at. Empty: nothing.
    fn pass(&self) -> Bytes {
        Bytes::new()
    }

    /// Whether a node may become a voter or a read replica. A read replica that asks for a vote is
    /// checked again. The error is sent to that node.
    async fn admits(&self, pass: Bytes, voter: bool) -> Result<(), String> {
        let _ = (pass, voter);
        Ok(())
    }

    /// The credentials that this node presents to the member `to` before a request that may change
    /// something, for [`authorize`](Self::authorize). Called after the handshake with `to`.
    /// `with_pass` is true if a read replica calls a voter; otherwise the voucher must not contain
    /// a secret that `to` could reuse. At most 4 KiB. Empty: none, which is required if `to` runs a
    /// release without vouchers.
    fn voucher(&self, to: NodeId, with_pass: bool) -> Bytes {
        let _ = (to, with_pass);
        Bytes::new()
    }

    /// Whether the node `from`, which isn't a voter, may write or change the cluster. Called for
    /// each such request, with the newest voucher on its connection. The error is sent to `from`.
    async fn authorize(&self, from: NodeId, voucher: Bytes) -> Result<(), String> {
        let _ = (from, voucher);
        Ok(())
    }

    /// Replaces [`call`](Self::call) if `from` isn't a voter. Only the embedder knows which of its
    /// own requests need [authorization](Self::authorize).
    async fn call_from_non_voter(&self, from: NodeId, voucher: Bytes, ask: Bytes) -> Bytes {
        let _ = voucher;
        self.call(from, ask).await
    }

    /// The member `from` has answered an ask whose asker was gone by then: what the answer names is nobody's.
    async fn unclaimed(&self, from: NodeId, answer: Bytes) {
        let _ = (from, answer);
    }
}

/// Answers every question with nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoPeerService;

#[async_trait]
impl PeerService for NoPeerService {
    async fn call(&self, _from: NodeId, _ask: Bytes) -> Bytes {
        Bytes::new()
    }
}

/// The other members, as this one calls them.
pub(crate) struct Peers<M: StateMachine> {
    raft: Raft<M>,
    lines: Lines,
}

impl<M: StateMachine> Peers<M> {
    pub(crate) fn new(raft: Raft<M>, service: Arc<dyn PeerService>, tasks: Tasks) -> Self {
        let transport = raft.shared.transport.clone();
        let lines = Lines::new(transport, service, tasks, &raft.state().settings);
        Self { raft, lines }
    }

    /// Asks another member, of those Raft works with.
    pub(crate) async fn call(
        &self,
        node: NodeId,
        ask: Ask,
        deadline: Instant,
    ) -> Result<Answer, AskError> {
        let Some(peer) = self.raft.peer(node) else {
            let cause = "it is no member".to_owned();
            return Err(AskError::Unreachable { node, cause });
        };
        let with_pass = !self.raft.is_voter(self.raft.node()) && self.raft.is_voter(node);
        self.lines.call(node, &peer, ask, with_pass, deadline).await
    }
}
