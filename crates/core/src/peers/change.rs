//! Changes of the cluster as members ask each other for them.

use crate::{MemberError, NodeId, Peer};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// A member that doesn't lead passes a change on; whoever it passes it to does so once more, because the
/// leadership may have moved meanwhile.
pub(crate) const HOPS_MAX: u8 = 2;

/// A change of the cluster that only its leader can make.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ChangeRequest {
    /// This node is a member, at these addresses, with a vote if it is said.
    Join {
        node: NodeId,
        peer: Peer,
        voter: bool,
    },
    /// The node isn't a member any more.
    Remove { node: NodeId },
    /// Another voter leads: this one, or the most caught up.
    Transfer { to: Option<NodeId> },
    /// The cluster has the settings `to`, if it has `from` until then.
    Settings { from: Bytes, to: Bytes },
    /// A member votes, or doesn't.
    Vote { node: NodeId, votes: bool },
    /// As [`Join`](Self::Join), for a node that shows a pass.
    JoinBy {
        node: NodeId,
        peer: Peer,
        voter: bool,
        pass: Pass,
    },
}

/// What a node shows to be let in. It may be a secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pass(pub(crate) Bytes);

impl fmt::Debug for Pass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Pass")
    }
}

/// Why a change wasn't made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ChangeError {
    /// Another node leads, or leads now.
    NotLeader { leader: Option<NodeId> },
    /// It can't be made as things stand.
    Refused { what: String },
    /// Not finished in time, and may still be.
    Timeout { waited: Duration },
}

impl ChangeError {
    pub(crate) fn refused(what: impl Into<String>) -> Self {
        Self::Refused { what: what.into() }
    }

    pub(crate) fn error(self) -> MemberError {
        match self {
            Self::NotLeader { leader } => MemberError::NotLeader { leader },
            Self::Refused { what } => MemberError::Refused { what },
            Self::Timeout { waited } => MemberError::Timeout { waited },
        }
    }
}

impl ChangeRequest {
    /// Whether any node may request it. A join is checked by its own pass, and `from` may leave.
    pub(crate) fn is_open_to(&self, from: NodeId) -> bool {
        match self {
            Self::Join { .. } | Self::JoinBy { .. } => true,
            Self::Remove { node } => *node == from,
            Self::Transfer { .. } | Self::Settings { .. } | Self::Vote { .. } => false,
        }
    }

    /// Whether asking twice changes nothing more.
    pub(crate) fn is_idempotent(&self) -> bool {
        !matches!(self, Self::Transfer { to: None })
    }
}
