//! What a state machine reports after it has applied an entry, or has failed to.

use crate::{EntryId, KeyTable, Retry};
use bytes::Bytes;
use std::error::Error;
use std::sync::Arc;

/// Describes the state immediately after a log entry: the entry's id and this crate's metadata at
/// that point.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppliedState {
    /// The last applied entry, or `None` before the first entry.
    pub id: Option<EntryId>,
    /// Encoded membership and cluster settings. The state machine treats them as opaque, and stores
    /// and restores them together with exactly this state (safety rule 5: versioned metadata).
    pub side: Bytes,
    /// The idempotency keys, which are also opaque and stored with this state. They are encoded
    /// only when the state is written or sent.
    pub keys: KeyTable,
}

/// A failure local to this node, such as a disk error, memory exhaustion or corruption. It must not
/// be turned into a reply (safety rule 36: replies and failures).
#[derive(Clone, Debug, thiserror::Error)]
#[error("state machine failure on this node: {source}")]
pub struct MachineError {
    /// The failure.
    pub source: Arc<dyn Error + Send + Sync>,
    /// Whether a retry may succeed.
    pub retry: Retry,
    /// Whether the error is fatal. After a failed write or sync, no later write can be trusted and
    /// the process must stop.
    pub is_final: bool,
}

impl MachineError {
    /// Wraps an error of the state machine's own crate.
    pub fn new(source: impl Error + Send + Sync + 'static, retry: Retry) -> Self {
        Self {
            source: Arc::new(source),
            retry,
            is_final: false,
        }
    }

    /// Sets whether the error is fatal.
    #[must_use]
    pub fn with_final(self, is_final: bool) -> Self {
        Self { is_final, ..self }
    }
}
