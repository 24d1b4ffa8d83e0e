#![cfg_attr(doc, doc = include_str!("../README.md"))]
//!
//! # The write path
//!
//! ```text
//!  leader:      Epoch::run   collects requests in order
//!               Epoch::seal  encodes them with a timestamp, a seed and an earlier checksum
//!                    │ log, quorum
//!  every node:  prepare      executes the requests on the apply connection
//!               finish       makes the result visible; closes the connection at a reset point
//! ```
//!
//! Consecutive requests that only change rows may share an SQLite transaction. Every other request
//! runs in transactions of its own.
//!
//! # Why replicas stay byte-identical
//!
//! | possible difference | prevention |
//! | --- | --- |
//! | `'now'` | the entry records the time (safety rule 39: timestamps) |
//! | `random()`, `randomblob()` | seeded from the entry's seed and the request's index |
//! | `last_insert_rowid()`, `changes()` | reset per request; reply counters are replicated state |
//! | transaction boundaries | determined by the entry (safety rule 44: shared transactions) |
//! | connection history | every node reopens the connection (safety rule 33: reset points) |
//! | SQLite's version in page 1 | written as a constant (safety rule 32: SQLite versions) |
//! | limits and budgets | cluster settings, which change only between two entries |
//! | the memory limit | recorded in the entry (safety rule 45: statement memory) |
//!
//! The grouping of requests into transactions affects the bytes of the database. It depends only on
//! the entry, the database and the cluster settings, so it is the same on every node. Restarts and
//! snapshot installs always resume from a reset point.
//!
//! As a further check, each entry contains the leader's checksum of an earlier entry, which every
//! node compares with its own (safety rule 31: divergence). `core` decides which node has diverged.
//!
//! # Invariants
//!
//! 1. Only log entries run on the apply connection.
//! 2. Checkpoints and snapshots are taken only at anchors: reset points, and the entries without
//!    SQL that directly follow them.
//! 3. An SQL error is a reply. A node-local failure never is (safety rule 36: replies and
//!    failures).
//!
//! This crate does not access pages, decide which SQL is allowed, or track leadership.
#![forbid(unsafe_code)]

mod apply;
mod batch;
mod batch_cache;
mod compression;
mod epoch;
mod error;
mod machine;
mod metadata;
mod parts;
mod reset;
mod whole_reals;

pub use epoch::StatementEpoch;
pub use error::StatementError;
pub use machine::StatementMachine;
pub use metadata::{last_stamp, rules_in_use};
pub use reset::reset_request;

use sqlrep_env::UnixMillis;
use sqlrep_sql::Request;

/// Returns the leader's timestamp in an entry's body. Returns `None` if the entry holds only part
/// of a body, or if this release cannot decode it.
#[must_use]
pub fn stamp(body: &[u8]) -> Option<UnixMillis> {
    let batch = batch::Batch::decode(body).ok()?;
    Some(UnixMillis(batch.stamp_unix_ms))
}

/// Returns the requests in an entry's body, for display. The result is empty if the entry holds
/// only part of a body.
///
/// # Errors
///
/// [`StatementError::Body`] if this release cannot decode the body.
pub fn requests(body: &[u8]) -> Result<Vec<Request>, StatementError> {
    match parts::Part::read(&bytes::Bytes::copy_from_slice(body))? {
        Some(_) => Ok(Vec::new()),
        None => Ok(batch::Batch::decode(body)?.requests),
    }
}
