//! Write errors, read errors, and read consistency options.

use crate::{ClusterId, EntryId, LogIndex, NodeId, Retry};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// An error from a write. It is serializable because it is sent between nodes.
// A new variant needs an encoding in `peers::write_error`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WriteError {
    /// Not proposed: this node is not the leader.
    #[error("leader not found")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// Leadership changed, so the write was either not proposed or rejected identically on every
    /// node.
    #[error("not executed: leadership changed before the request was proposed")]
    NotDone,
    /// Not proposed: a queue is full.
    #[error("too many requests are waiting")]
    Overloaded,
    /// Not proposed: the deadline passed while the request waited.
    #[error("not executed: timed out after {waited:?} before being proposed")]
    Expired {
        /// Time spent waiting.
        waited: Duration,
    },
    /// Not proposed: the request exceeds the size limit.
    #[error(
        "the request has {bytes} bytes, but the limit is {limit_bytes}; split it, or raise the \
         cluster setting request_bytes_max (--request-limit)"
    )]
    TooLarge {
        /// The size of the request in bytes.
        bytes: u64,
        /// The cluster's limit.
        limit_bytes: u64,
    },
    /// Not proposed: too few voters have disk space.
    #[error("the disk is full")]
    DiskFull,
    /// The write was committed to the log but rolled back on every node, because the state that it
    /// was based on had changed.
    #[error(
        "conflict: the database changed after the transaction started; nothing was written, \
         retry the transaction"
    )]
    Conflict,
    /// The idempotency key is older than the retention period, so it is no longer known whether its
    /// request was executed.
    #[error("the idempotency key has expired; the outcome of its request is unknown")]
    KeyExpired,
    /// The idempotency key was used for another request.
    #[error("the idempotency key belongs to another request")]
    KeyReused,
    /// The request was already executed under this key, but its reply was not stored (safety rule
    /// 29: stored replies).
    // The HTTP API documents this text and clients may match it, so it must not change.
    #[error("done at index {}, reply not kept", at.index)]
    ReplyNotKept {
        /// The entry that executed the request.
        at: EntryId,
    },
    /// The write may have been executed, or may still be executed later.
    #[error("the outcome is unknown: {cause}")]
    Unknown {
        /// The reason why the outcome is unknown.
        cause: String,
    },
    /// Not proposed: this node is stopping.
    #[error("the node is stopping")]
    Stopped,
    /// The operation is not available on this node or in this release.
    #[error("{what}")]
    Unsupported {
        /// The message for the client.
        what: String,
    },
    /// Not proposed: execution failed on the leader because of a local problem.
    #[error("not executed: the request failed on the leader: {what}")]
    Failed {
        /// The message for the client.
        what: String,
    },
    /// Not proposed: the name of a named database must be looked up again.
    #[doc(hidden)]
    #[error("not executed: the database was renamed or deleted")]
    Unbound,
    /// Not executed: there is no room for another idempotency key until older keys expire.
    #[error(
        "not executed: the table of idempotency keys is full; retry later, and make sure that the \
         cluster setting key_expiry_by_age is on, so that keys older than five minutes expire"
    )]
    KeyTableFull,
}

impl WriteError {
    /// Returns whether the request is known not to have been executed. This cannot be derived from
    /// [`retry`](Self::retry): a request that failed with [`ReplyNotKept`](Self::ReplyNotKept) is
    /// also useless to retry, but it was executed.
    #[must_use]
    pub const fn is_rejection(&self) -> bool {
        !matches!(self, Self::ReplyNotKept { .. }) && !matches!(self.retry(), Retry::Ambiguous)
    }

    /// Returns whether the client may send the same request again.
    #[must_use]
    pub const fn retry(&self) -> Retry {
        match self {
            Self::NotLeader { .. }
            | Self::NotDone
            | Self::Overloaded
            | Self::Expired { .. }
            | Self::DiskFull
            | Self::Conflict
            | Self::Stopped
            | Self::Unbound
            | Self::KeyTableFull
            | Self::Failed { .. } => Retry::Safe,
            Self::KeyExpired | Self::Unknown { .. } => Retry::Ambiguous,
            Self::TooLarge { .. }
            | Self::KeyReused
            | Self::ReplyNotKept { .. }
            | Self::Unsupported { .. } => Retry::Useless,
        }
    }
}

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadLevel {
    /// Reads this node's state, which is a committed prefix of the log but may be stale.
    None,
    /// Reads the leader's state, under its lease.
    Weak,
    /// Linearizable, on any node: obtains a read index and waits until this node has applied it.
    Linearizable,
    /// Linearizable, through the log: commits a barrier entry first.
    Strong,
    /// Uses level `None` on a read replica and `Weak` on any other node.
    Auto,
}

/// Limits on the staleness of a read, in addition to its consistency level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadBound {
    /// At level `None` on a follower, rejects the read if the last contact with the leader is older
    /// than this.
    pub freshness: Option<Duration>,
    /// With `freshness`, also rejects the read if the applied state is older than that limit.
    pub freshness_strict: bool,
    /// Waits until this node has applied the given log index of the given cluster (safety rule 43:
    /// shared read indexes).
    pub at_least: Option<(ClusterId, LogIndex)>,
    /// Maximum time to wait. The default is 10 s.
    pub wait_max: Option<Duration>,
}

/// An error from a read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The read needs a leader, but no leader is known, or a weak read was sent to a node other
    /// than the leader.
    #[error("leader not found")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// This node's state is older than the freshness limit.
    #[error("stale read")]
    Stale,
    /// The required index was not applied, or leadership was not confirmed, before the deadline.
    #[error("timeout after {waited:?}")]
    Timeout {
        /// Time spent waiting.
        waited: Duration,
    },
    /// The requested index belongs to another cluster, for example the cluster that existed before
    /// a recovery.
    #[error("the index belongs to cluster {theirs}, but this is cluster {ours}")]
    OtherCluster {
        /// This cluster.
        ours: ClusterId,
        /// The cluster named in the request.
        theirs: ClusterId,
    },
    /// This node is quarantined because its data may be wrong (safety rule 16: repair below Raft).
    #[error("this node is being repaired")]
    Quarantined,
    /// Too many reads are waiting.
    #[error("too many requests are waiting")]
    Overloaded,
    /// The read failed on this node, or the leader did not respond. It may succeed later or on
    /// another node.
    #[error("{what}")]
    Failed {
        /// The failure.
        what: String,
    },
    /// This node is stopping.
    #[error("the node is stopping")]
    Stopped,
    /// The name of a named database must be looked up again.
    #[doc(hidden)]
    #[error("the database was renamed or deleted")]
    Unbound,
}

impl ReadError {
    /// Returns whether the read can be retried. A read changes nothing, so the result is never
    /// ambiguous.
    #[must_use]
    pub const fn retry(&self) -> Retry {
        match self {
            Self::OtherCluster { .. } => Retry::Useless,
            _ => Retry::Safe,
        }
    }
}
