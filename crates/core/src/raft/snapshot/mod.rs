//! Streaming snapshot transfer. Neither side holds the whole snapshot in memory.
//!
//! ```text
//!   leader:   Header ────────── Chunk ─ Chunk ─ … ─ End ────────────►
//!   follower: ◄── From(0) ── Offer ── Bytes(n) per chunk ── Bytes(n) keepalives ── Done | Failed
//!
//!   after a disconnect:
//!   leader:   Header ────────── remaining chunks ─ End ─────────────►
//!   follower: ◄── From(k) ── Offer ── Bytes(n) …
//! ```
//!
//! The leader sends one pinned state under a random name, reconnecting as needed (`send.rs`). The
//! follower keeps the partial data for that name until the next link arrives (`inbox.rs`,
//! `receive.rs`). Both sides wait for at most [`Settings::snapshot_resume_ms`] (safety rule 11:
//! pins and spilling). After that, or if either side has restarted, a new transfer starts from the
//! beginning.
//!
//! The follower sends *offers*, which are messages of bounded size that describe the data it
//! already has: its own database, and any data left over from an abandoned transfer. The leader
//! sends only what differs. The state machine defines the format of an offer.
//!
//! An attempt ends when openraft cancels it or when acknowledgements stall (safety rule 18:
//! snapshot timeouts). Openraft's overall timeout is not used, because no fixed limit suits every
//! database size.
//!
//! [`Settings::snapshot_resume_ms`]: crate::Settings::snapshot_resume_ms

mod inbox;
mod read_ahead;
mod receive;
mod send;

pub(crate) use inbox::Inbox;
pub(super) use receive::receive;
pub(super) use send::send;
pub(crate) use send::send_repair;

use super::TypeConfig;
use crate::codec::CodecError;
use crate::{MachineError, Retry, StateMachine, TransportError};
use std::time::Duration;

/// Maximum number of unacknowledged chunks. This is roughly the amount that arrives during one sync
/// on the receiver.
const WINDOW: usize = 32;

/// The snapshot data type passed through openraft. Its commands and futures contain this type many
/// times and are copied for every entry, so it must stay small.
pub(crate) enum SnapshotPayload<M: StateMachine> {
    /// Only a position, with no data to send.
    Position,
    /// A snapshot to send.
    Source(Box<M::Source>),
    /// A completely received and verified snapshot.
    Sink(Box<M::Sink>),
}

type Snapshot<M> = openraft::alias::SnapshotOf<TypeConfig, SnapshotPayload<M>>;

/// The reason why a transfer failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TransferError {
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error(transparent)]
    Machine(#[from] MachineError),
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error("the connection closed in the middle of a snapshot")]
    Broken,
    #[error("no snapshot data was acknowledged for {0:?}")]
    Stalled(Duration),
    #[error("no snapshot data was received for {0:?}")]
    Silent(Duration),
    #[error("superseded by a snapshot transfer on another connection")]
    Superseded,
    #[error("the follower rejected the snapshot: {0}")]
    Failed(String),
    #[error("{0}")]
    Rejected(String),
    #[error(transparent)]
    Ended(#[from] crate::worker::WorkerStopped),
}

impl TransferError {
    /// Returns whether only the link failed, so that the same snapshot can resume on another link.
    fn is_link_failure(&self) -> bool {
        match self {
            Self::Transport(error) => error.retry() == Retry::Safe,
            Self::Broken | Self::Stalled(_) | Self::Silent(_) | Self::Superseded => true,
            Self::Machine(_)
            | Self::Codec(_)
            | Self::Failed(_)
            | Self::Rejected(_)
            | Self::Ended(_) => false,
        }
    }
}
