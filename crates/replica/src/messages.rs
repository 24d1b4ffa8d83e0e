//! Encoding of forwarded requests and replies, and of the replies stored for idempotency keys. Both
//! modes use the same encoding.

use crate::{ReplicaError, codec};
use bytes::Bytes;
use sqlrep_sql::{Outcome, Reply, Request, Written};
use std::time::Duration;

/// Maximum size of a forwarded request or reply: the capacity of one frame between nodes.
const MESSAGE_BYTES_MAX: usize = 320 << 20;

fn message(what: String) -> ReplicaError {
    ReplicaError::Message { what }
}

/// Decodes a request.
///
/// # Errors
///
/// Returns [`ReplicaError::Message`] if the input is invalid.
pub fn request(bytes: &[u8]) -> Result<Request, ReplicaError> {
    codec::decode::<_, MESSAGE_BYTES_MAX>(bytes).map_err(message)
}

/// Decodes a reply.
///
/// # Errors
///
/// Returns [`ReplicaError::Message`] if the input is invalid.
pub fn reply(bytes: &[u8]) -> Result<Reply, ReplicaError> {
    codec::decode::<_, MESSAGE_BYTES_MAX>(bytes).map_err(message)
}

/// Returns an upper estimate of the number of bytes that `request` adds to a batch.
#[must_use]
pub fn request_bytes(request: &Request) -> usize {
    let (per_statement, per_scene) = (24, 18);
    let replay = request.replay.as_ref();
    let replay = replay.map_or(0, |replay| 32 + per_scene * replay.scenes.len());
    16 + per_statement * request.statements.len() + request.size_bytes() + replay
}

/// Encodes the reply that is stored for retries of a request with an idempotency key. Returns
/// `None` if the reply contains rows, which are not stored; the connection's counters are. Run
/// times are zeroed because they are not replicated state.
#[must_use]
pub fn kept_reply(reply: &Reply) -> Option<Bytes> {
    let kept = |outcome: &Outcome| match outcome {
        Outcome::Written(written) => Some(Outcome::Written(Written {
            took: Duration::ZERO,
            ..written.clone()
        })),
        Outcome::Failed(error) => Some(Outcome::Failed(error.clone())),
        Outcome::Rows(_) => outcome.counters().map(|_| outcome.clone()),
    };
    let outcomes = reply.outcomes.iter().map(kept).collect::<Option<_>>()?;
    Some(codec::encode(&Reply { outcomes }))
}
