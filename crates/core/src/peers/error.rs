//! Errors from calls to other members.

use crate::{NodeId, Retry};
use std::time::Duration;

/// An error from [`Member::call_peer`](crate::Member::call_peer).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PeerError {
    /// The request was not delivered, because there was no link to the member.
    #[error("can't reach node {node}: {cause}")]
    Unreachable {
        /// The target node.
        node: NodeId,
        /// The transport's error.
        cause: String,
    },
    /// The request was sent, but the link ended before the response arrived. It may have been
    /// executed.
    #[error("the connection to node {node} ended before it responded: {cause}")]
    Lost {
        /// The target node.
        node: NodeId,
        /// The reason why the link ended.
        cause: String,
    },
    /// The request was sent, but no response arrived in time. It may still be executed.
    #[error("node {node} did not respond within {waited:?}")]
    Timeout {
        /// The target node.
        node: NodeId,
        /// Time spent waiting.
        waited: Duration,
    },
    /// The request was not processed, because one of the two nodes has too many calls in flight.
    #[error("too many requests are waiting for node {node}")]
    Overloaded {
        /// The target node.
        node: NodeId,
    },
    /// The request was not sent, because it does not fit in a frame.
    #[error("peer request of {bytes} bytes is too large: the limit is {limit_bytes}")]
    TooLarge {
        /// The size of the request in bytes.
        bytes: u64,
        /// The maximum size in bytes.
        limit_bytes: u64,
    },
    /// The request was executed, but its response does not fit in a frame.
    #[error("the response from node {node} is too large to send ({bytes} bytes)")]
    ResponseTooLarge {
        /// The target node.
        node: NodeId,
        /// The size of the response in bytes.
        bytes: u64,
    },
    /// The response is not of the kind that this release expects for the request.
    #[error("unexpected response from node {node}")]
    Mismatch {
        /// The target node.
        node: NodeId,
    },
    /// The request was not sent, because this member is stopping.
    #[error("the node is stopping")]
    Stopped,
}

impl PeerError {
    /// Returns whether the request can be retried.
    #[must_use]
    pub const fn retry(&self) -> Retry {
        match self {
            Self::Unreachable { .. } | Self::Overloaded { .. } | Self::Stopped => Retry::Safe,
            Self::Lost { .. }
            | Self::Timeout { .. }
            | Self::ResponseTooLarge { .. }
            | Self::Mismatch { .. } => Retry::Ambiguous,
            Self::TooLarge { .. } => Retry::Useless,
        }
    }
}
