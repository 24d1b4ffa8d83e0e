//! Errors from starting a member and from administrative requests.

use crate::{MachineError, NodeId, Retry, StorageError};
use bytes::Bytes;
use std::time::Duration;

/// An error from a member operation other than a write ([`WriteError`](crate::WriteError)) or a
/// read ([`ReadError`](crate::ReadError)).
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MemberError {
    /// The settings are invalid or inconsistent.
    #[error("invalid settings: {what}")]
    Settings {
        /// The invalid setting and the reason.
        what: String,
    },
    /// The log store failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The state machine failed.
    #[error(transparent)]
    Machine(#[from] MachineError),
    /// The stored log and state are inconsistent or unreadable.
    #[error("node {node} cannot start from its stored data: {what}")]
    Stored {
        /// This node.
        node: NodeId,
        /// A description of the problem.
        what: String,
    },
    /// The request was rejected and had no effect.
    #[error("{what}")]
    Rejected {
        /// The reason for the rejection, and how to resolve it.
        what: String,
    },
    /// The cluster-wide settings of this node differ from those of another member. The request had
    /// no effect. The settings are opaque to this crate, so the caller has to report the
    /// difference.
    #[error(
        "the cluster settings differ from those of {with}: start this node with matching settings"
    )]
    Disagrees {
        /// A description of the member that has the other settings, including its address.
        with: String,
        /// That member's settings, opaque to this crate.
        settings: Bytes,
    },
    /// This node is not the leader. The request had no effect.
    #[error("leader not found")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// The request timed out, but may still take effect.
    #[error("timed out after {waited:?}: check the cluster status before retrying")]
    Timeout {
        /// Time spent waiting.
        waited: Duration,
    },
    /// The member has stopped or is stopping.
    #[error("node {node} has stopped: {why}")]
    Stopped {
        /// This node.
        node: NodeId,
        /// The reason for stopping.
        why: String,
    },
}

impl MemberError {
    /// Returns whether the request can be retried.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::NotLeader { .. } => Retry::Safe,
            Self::Timeout { .. } => Retry::Ambiguous,
            Self::Storage(error) => error.retry(),
            Self::Machine(error) => error.retry,
            Self::Settings { .. }
            | Self::Stored { .. }
            | Self::Rejected { .. }
            | Self::Disagrees { .. }
            | Self::Stopped { .. } => Retry::Useless,
        }
    }
}
