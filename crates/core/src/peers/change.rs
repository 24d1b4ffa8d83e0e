//! Requests for cluster changes, as sent between members.

use crate::{MemberError, NodeId, Peer};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// Maximum number of times that a change is forwarded. The second hop allows for a leader change
/// during the first.
pub(crate) const HOPS_MAX: u8 = 2;

/// A cluster change, which only the leader can execute.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ChangeRequest {
    /// Adds a node or updates its addresses, and promotes it if `voter` is set.
    Join {
        node: NodeId,
        peer: Peer,
        voter: bool,
    },
    /// Removes a node.
    Remove { node: NodeId },
    /// Transfers leadership to the given voter, or to the most up-to-date voter.
    Transfer { to: Option<NodeId> },
    /// Changes the cluster settings to `to`, provided that they are currently `from`.
    Settings { from: Bytes, to: Bytes },
    /// Promotes or demotes a member.
    Vote { node: NodeId, votes: bool },
    /// Like [`Join`](Self::Join), with credentials.
    JoinWithCredentials {
        node: NodeId,
        peer: Peer,
        voter: bool,
        pass: Credentials,
    },
}

/// The credentials that a node presents. They may be secret, so `Debug` omits them.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Credentials(pub(crate) Bytes);

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Pass")
    }
}

/// The reason why a change failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ChangeError {
    /// This node is not the leader, or is no longer the leader.
    NotLeader { leader: Option<NodeId> },
    /// The change is not allowed in the current state.
    Rejected { what: String },
    /// The change timed out, but may still take effect.
    Timeout { waited: Duration },
}

impl ChangeError {
    pub(crate) fn rejected(what: impl Into<String>) -> Self {
        Self::Rejected { what: what.into() }
    }

    pub(crate) fn error(self) -> MemberError {
        match self {
            Self::NotLeader { leader } => MemberError::NotLeader { leader },
            Self::Rejected { what } => MemberError::Rejected { what },
            Self::Timeout { waited } => MemberError::Timeout { waited },
        }
    }
}

impl ChangeRequest {
    /// Returns whether `from` may request this change without authorization. A join is checked
    /// against its own credentials, and a node may always remove itself.
    pub(crate) fn needs_no_authorization(&self, from: NodeId) -> bool {
        match self {
            Self::Join { .. } | Self::JoinWithCredentials { .. } => true,
            Self::Remove { node } => *node == from,
            Self::Transfer { .. } | Self::Settings { .. } | Self::Vote { .. } => false,
        }
    }

    /// Returns whether repeating the request has no further effect.
    pub(crate) fn is_idempotent(&self) -> bool {
        !matches!(self, Self::Transfer { to: None })
    }
}
