//! Tracks the statements that this node's clients run, for the list of running statements, the
//! statistics and the slow-query log.
//!
//! Invariant: only normalized SQL leaves this module, so it shows and logs no literal or parameter.

mod normalize;
mod queued;
mod recent;
mod running;
mod slow_log;
mod statistics;
mod texts;

pub use queued::QueuedWrite;
pub use running::{Progress, Running, Tracker};
pub use texts::Texts;

use sqlrep_service::SessionId;
use sqlrep_service::monitor::ActivityId;

/// Returns a number that all nodes derive from `bytes`, and that doesn't reveal them.
fn digest(bytes: &[u8]) -> u64 {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    let first = digest.as_ref().first_chunk();
    u64::from_le_bytes(*first.expect("SHA-256 has 32 bytes"))
}

/// Returns the ID under which a session is listed. The session's own ID grants access to it.
pub fn transaction_id(session: SessionId) -> ActivityId {
    ActivityId::new(digest(session.token().as_bytes()))
}
