//! The outcome of executing one request, and the handle that interrupts it.

use crate::WriteError;
use bytes::Bytes;

/// The result of running a request on the leader.
#[derive(Debug)]
pub enum Step<R> {
    /// The request is part of the next command. Its reply will come from
    /// [`Applied::Replies`](crate::Applied::Replies) (statement mode).
    Encoded,
    /// The request was executed and is part of the next command. Its reply is held until that
    /// command is applied (page mode).
    Executed {
        /// The reply for the client.
        reply: R,
        /// The encoded reply for retries with the same idempotency key, at most 1 KiB (safety rule
        /// 29: stored replies).
        key_reply: Option<Bytes>,
    },
    /// The request needs no entry. Its reply may be sent once all previously sealed commands are
    /// applied *and* a read-index round that started later has confirmed leadership (safety rule
    /// 25: confirmed replies).
    Answered(R),
    /// The request was rejected and will never take effect.
    Refused(WriteError),
}

impl<R> Step<R> {
    /// Whether the request was rejected with [`WriteError::Overloaded`].
    #[must_use]
    pub const fn is_overloaded(&self) -> bool {
        matches!(self, Self::Refused(WriteError::Overloaded))
    }
}

/// Cancels an epoch's running work from another thread, so that an abort does not have to wait for
/// it.
pub trait Interrupt: Send + Sync {
    /// Makes the running call return promptly with a rejection. Later calls are rejected
    /// immediately.
    fn interrupt(&self);
}

/// An [`Interrupt`] that does nothing, for epochs that only buffer or encode requests and so never
/// block for long.
pub struct NoInterrupt;

impl Interrupt for NoInterrupt {
    fn interrupt(&self) {}
}
