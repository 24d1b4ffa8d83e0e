#![cfg_attr(doc, doc = include_str!("../README.md"))]
//!
//! # The write path
//!
//! ```text
//!  leader:     execute ─► capture changed pages ─► coalesce into one page set per log entry
//!  every node: check order ─► copy pages (the leader has them) ─► publish ─► release replies
//! ```
//!
//! # Invariants
//!
//! These hold in addition to the contract of `sqlrep_core::StateMachine`:
//!
//! 1. Whether a committed page set is accepted depends only on the log ([`Tail::accepts`]).
//!    Checksums verify afterwards that the replicas are equal, but never affect that decision
//!    (safety rule 22: page set order).
//! 2. A speculative result, including a SELECT result or an error, is released only after its base
//!    state is committed and leadership has been confirmed since it was computed (safety rule 25:
//!    confirmed replies).
//! 3. An abort always closes the writer connection, drops the versions above the committed version,
//!    and starts a new epoch.
//! 4. Each page in a set states its base explicitly: the previous image, zeros or none. The base is
//!    never inferred from the database size.
//! 5. A split page set advances the tail (the ID of the last accepted set) only with its last part
//!    (safety rule 26: split page sets).
//!
//! `examples/page_set_bytes.rs` measures the log space per transaction and the rate at which page
//! sets are applied.
#![forbid(unsafe_code)]

mod body;
mod epoch;
mod epoch_config;
mod error;
mod events;
mod interactive;
mod machine;
mod metadata;
mod page_commit;
mod page_set;
mod sealing;
mod source;
mod state;
mod tail;
#[cfg(test)]
mod tests;

pub use epoch::PageEpoch;
pub use error::PageModeError;
pub use machine::PageMachine;
pub use metadata::last_stamp;
#[doc(hidden)]
pub use page_commit::{DATABASE_FULL, is_routine_header};
pub use page_commit::{PageChunk, PageCommit, StagedPages};
pub use page_set::{
    AppliedPageSet, Base, ENCODE_BYTES_MAX, NewPage, PART_BYTES_MAX, PART_IMAGE_BYTES_MAX,
    PageChange, PageSet, PageSetApplier, PageSetHeader, PageSource, Part, PreviousImage, apply,
    encode,
};
pub use tail::Tail;

/// Returns the leader's timestamp in an entry body, or `None` if this release cannot decode the
/// body.
#[must_use]
pub fn stamp(body: &bytes::Bytes) -> Option<sqlrep_env::UnixMillis> {
    Some(body::Body::decode(body).ok()?.stamp)
}
