//! The transport interface between members. A transport delivers frames in order and does not
//! interpret them.

use crate::{ClusterId, NodeId, Peer, Retry};
use async_trait::async_trait;
use bytes::Bytes;
use std::io;

/// A traffic class. Each lane has its own connection (a [`Link`]), to avoid head-of-line blocking.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Log entries, with a window of requests in flight.
    Append,
    /// Votes, heartbeats and leadership transfers. These requests are small and are sent one at a
    /// time.
    Control,
    /// The transfer of one snapshot.
    Snapshot,
    /// Forwarded client requests, read indexes, bootstrap and join.
    Client,
}

impl Lane {
    /// All lanes.
    pub const ALL: [Self; 4] = [Self::Append, Self::Control, Self::Snapshot, Self::Client];

    /// Returns the maximum frame size in bytes. A larger frame is rejected before memory is
    /// allocated for it.
    #[must_use]
    pub const fn frame_bytes_max(self) -> usize {
        match self {
            Self::Append => 64 << 20,
            Self::Client => 320 << 20,
            Self::Control => 64 << 10,
            Self::Snapshot => 4 << 20,
        }
    }
}

/// An error that occurs while opening or using a link.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransportError {
    /// The address is unreachable, or the connection was lost.
    #[error("can't reach {address}: {source}")]
    Unreachable {
        /// The remote address.
        address: String,
        /// The underlying network error.
        source: io::Error,
    },
    /// The address belongs to the calling node itself.
    #[error("{address} is this node's own address")]
    Itself {
        /// The remote address.
        address: String,
    },
    /// The handshake was rejected. The message identifies both nodes.
    #[error("{message}")]
    Refused {
        /// The message for the operator.
        message: String,
    },
    /// The two sides belong to different clusters; the message names both.
    #[error("{message}")]
    OtherCluster {
        /// The message for the operator.
        message: String,
    },
    /// The peer sent an invalid frame, or a frame above the lane's limit.
    #[error("the peer at {address} sent {what}")]
    Malformed {
        /// The remote address.
        address: String,
        /// A description of the invalid data.
        what: String,
    },
    /// The transport was closed.
    #[error("the transport is closed")]
    Closed,
}

impl TransportError {
    /// Returns whether connecting again may help.
    #[must_use]
    pub const fn retry(&self) -> Retry {
        match self {
            Self::Unreachable { .. } => Retry::Safe,
            Self::Itself { .. }
            | Self::Refused { .. }
            | Self::OtherCluster { .. }
            | Self::Malformed { .. }
            | Self::Closed => Retry::Useless,
        }
    }
}

/// An attempt by a cluster member to reach another member at this node's address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberCall {
    /// The member that tried to connect.
    pub caller: NodeId,
    /// The caller's cluster.
    pub cluster: ClusterId,
    /// The node that the caller expected to find here.
    pub expected: NodeId,
}

/// Connections to and from members.
///
/// Contract:
/// 1. A link delivers whole frames in order until it ends. Nothing is retransmitted after a
///    disconnect.
/// 2. A frame above [`Lane::frame_bytes_max`] ends the link before memory is allocated for the
///    frame.
/// 3. `connect` makes one attempt. The caller is responsible for backoff.
/// 4. `connect` reports a failed check as [`TransportError::Refused`] or
///    [`TransportError::OtherCluster`], with a message that identifies both nodes. Neither side
///    gets a link.
/// 5. Queues are bounded: a sender waits while its link's queue is full. Other links don't.
/// 6. Dropping a [`Link`] closes it, and the remote receiver then returns `None`.
///
/// # What a connection must check
///
/// Raft loses writes if it takes one node for another, so these checks precede the first frame:
///
/// | Check | Otherwise |
/// | --- | --- |
/// | The node at the address is `node`, if that is given. | After two machines have swapped their addresses, a vote counts for the wrong node. |
/// | It has [`Peer::directory`], unless that is zero. | A node that has lost its disk votes a second time, and forgets what it acknowledged. |
/// | A caller that is a member has that member's directory. | The same. |
/// | Both nodes have the same cluster ID, unless one has none yet. | The leader of another cluster overwrites the log. |
///
/// [`Member::membership`](crate::Member::membership) reports the members and the cluster ID. The
/// `Host` of `sqlrep-host` makes all these checks itself, so its transport needs none of them.
///
/// [`conformance::transport`](crate::conformance::transport) tests the contract, and
/// [`conformance::transport_checks`](crate::conformance::transport_checks) the first two checks.
#[async_trait]
pub trait Transport: Send + Sync {
    /// Opens a link to the member at `peer`. `node` is the node expected there, or `None` if that
    /// is not known yet (during bootstrap).
    ///
    /// # Errors
    ///
    /// Can return any [`TransportError`].
    async fn connect(
        &self,
        node: Option<NodeId>,
        peer: &Peer,
        lane: Lane,
    ) -> Result<Link, TransportError>;

    /// Resolves `address` to all of its addresses if the host name has several. Otherwise returns
    /// `address` itself.
    async fn resolve(&self, address: &str) -> Vec<String> {
        vec![address.to_owned()]
    }

    /// Waits for an incoming link. Returns `None` once the transport is closed.
    async fn accept(&self) -> Option<(NodeId, Lane, Link)>;

    /// Returns the connection attempts, accepted or rejected, that members of a cluster made while
    /// this node didn't belong to it. They show that the node may have lost its data. A transport
    /// without a handshake reports none.
    fn member_calls(&self) -> Vec<MemberCall> {
        Vec::new()
    }

    /// Returns the IP address of the latest link that was accepted from `node`, if there has been
    /// one since the previous call.
    #[doc(hidden)]
    fn take_origin(&self, _node: NodeId) -> Option<std::net::IpAddr> {
        None
    }

    /// Returns the preference for being the leader that `node` has announced.
    #[doc(hidden)]
    fn leader_priority(&self, _node: NodeId) -> i32 {
        0
    }

    /// Returns the newest version of the [rules](crate::ExecutionRules) that `node` has announced.
    /// Without a handshake, a node is assumed to run this release.
    #[doc(hidden)]
    fn newest_rules(&self, _node: NodeId) -> Option<u8> {
        None
    }

    /// Returns whether `node` tells a restarted member the ages of the idempotency keys.
    #[doc(hidden)]
    fn reports_key_ages(&self, _node: NodeId) -> bool {
        true
    }

    /// Rejects new links and closes existing links.
    fn close(&self);
}

/// Both directions of a connection, to be split between a writing and a reading task.
pub struct Link {
    /// The sending half.
    pub sender: Box<dyn FrameSender>,
    /// The receiving half.
    pub receiver: Box<dyn FrameReceiver>,
}

/// Sends frames. Dropping it ends this direction.
///
/// Keep the sender until every expected response has been received: a proxy between two nodes may
/// close both directions as soon as one of them ends.
#[async_trait]
pub trait FrameSender: Send + Sync {
    /// Queues a frame for sending. Waits while the queue is full.
    ///
    /// # Errors
    ///
    /// Fails if the link has ended.
    async fn send(&mut self, frame: Bytes) -> Result<(), TransportError>;
}

/// Receives frames.
#[async_trait]
pub trait FrameReceiver: Send + Sync {
    /// Returns the next frame, or `None` if the other side closed the link gracefully.
    ///
    /// # Errors
    ///
    /// Fails if the connection was lost or the frame is above the lane's limit.
    async fn receive(&mut self) -> Result<Option<Bytes>, TransportError>;
}
