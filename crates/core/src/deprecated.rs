//! Deprecated names that are kept for compatibility.

use crate::{
    AppliedState, BootstrapPlan, ClusterId, Entry, JoinOutcome, LogState, Member, MemberError,
    NodeId, Payload, Peer, PeerError, StateMachine, StepOutcome, Vote,
};
use bytes::Bytes;
use std::time::Duration;

#[doc(hidden)]
pub use crate::PeerError as AskError;

#[doc(hidden)]
pub use crate::CommitStep as Closing;

#[doc(hidden)]
pub use crate::CommitOutcome as Committing;

#[doc(hidden)]
pub use crate::JoinOutcome as Entered;

/// The former name of [`AppliedState`].
#[deprecated(note = "renamed to `AppliedState`")]
pub type EntryEnd = AppliedState;

/// The former name of [`StepOutcome`].
#[deprecated(note = "renamed to `StepOutcome`")]
pub type Stepped<R> = StepOutcome<R>;

#[doc(hidden)]
pub use crate::SnapshotKind as Which;

/// The former name of [`force_new_cluster`](crate::force_new_cluster).
#[deprecated(note = "renamed to `force_new_cluster`")]
#[must_use]
pub fn alone(node: NodeId, peer: Peer, cluster: ClusterId, log: &LogState) -> (Vote, Vec<Entry>) {
    crate::force_new_cluster(node, peer, cluster, log)
}

/// The former name of [`has_host_name`](crate::has_host_name).
#[deprecated(note = "renamed to `has_host_name`")]
#[must_use]
pub fn is_name(address: &str) -> bool {
    crate::has_host_name(address)
}

/// The former name of [`peer_in_metadata`](crate::peer_in_metadata).
#[deprecated(note = "renamed to `peer_in_metadata`")]
#[must_use]
pub fn place_at(side: &[u8], node: NodeId) -> Option<Peer> {
    crate::peer_in_metadata(side, node)
}

/// The former name of [`peer_in_payload`](crate::peer_in_payload).
#[deprecated(note = "renamed to `peer_in_payload`")]
#[must_use]
pub fn place_in(payload: &Payload, node: NodeId) -> Option<Peer> {
    crate::peer_in_payload(payload, node)
}

impl NodeId {
    /// The former name of [`from_name`](Self::from_name).
    #[deprecated(note = "renamed to `from_name`")]
    #[must_use]
    pub fn called(text: &str) -> Option<Self> {
        Self::from_name(text)
    }

    /// The former name of [`for_directory`](Self::for_directory).
    #[deprecated(note = "renamed to `for_directory`")]
    #[must_use]
    pub const fn of_directory(self, random: u64) -> Self {
        self.for_directory(random)
    }
}

impl Peer {
    /// The former name of [`with_node_name`](Self::with_node_name).
    #[deprecated(note = "renamed to `with_node_name`")]
    #[must_use]
    pub fn of(self, node: NodeId) -> Self {
        self.with_node_name(node)
    }
}

impl<M: StateMachine> Member<M> {
    /// The former name of [`join_or_bootstrap`](Self::join_or_bootstrap).
    ///
    /// # Errors
    ///
    /// As for [`join_or_bootstrap`](Self::join_or_bootstrap).
    #[deprecated(note = "renamed to `join_or_bootstrap`")]
    pub async fn enter(&self, plan: BootstrapPlan) -> Result<JoinOutcome, MemberError> {
        self.join_or_bootstrap(plan).await
    }

    /// The former name of [`call_peer`](Self::call_peer).
    ///
    /// # Errors
    ///
    /// As for [`call_peer`](Self::call_peer).
    #[deprecated(note = "renamed to `call_peer`")]
    pub async fn ask(
        &self,
        node: NodeId,
        request: Bytes,
        wait_max: Duration,
    ) -> Result<Bytes, PeerError> {
        self.call_peer(node, request, wait_max).await
    }
}
