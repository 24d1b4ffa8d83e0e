//! The durable Raft log of one node. Segments are zero-filled before use, and a single writer
//! drains one queue with one sync per batch.
//!
//! ```text
//!  append, truncate, purge, vote ─► LogBuffer ─► writer: drain ─► write ─► sync ─► callbacks
//!                             (index, cache, queue)
//!                                   ▲       ▲
//!    allocator: creates and deletes segments └─ reader: reads and verifies older entries
//! ```
//!
//! The log meets the numbered requirements of [`sqlrep_core::LogStore`], and gives these additional
//! guarantees:
//!
//! 1. Batch n+1 is written only after the sync of batch n has returned, so a frame of batch n+1
//!    proves that batch n was durable. An invalid frame in a batch that is known to be durable is
//!    reported as [`LogError::Corrupt`], with its file and offset. An invalid frame in the last
//!    batch is a torn tail.
//! 2. A torn tail is overwritten with zeros and synced before anything is appended, so none of its
//!    frames can reappear.
//! 3. On open, the last batch is rewritten and synced before it counts as durable. The previous
//!    process may have exited after a failed sync, in which case the kernel returns data that never
//!    reached the drive.
//! 4. A failed write or sync is fatal: nothing is acknowledged afterwards, and the callbacks of
//!    [`RaftLog::on_failure`] are called.
//! 5. A full disk is detected before the write, because only allocating a segment needs space.
//!    Entries that need an unavailable segment are rejected without changing the log, and are
//!    accepted again once there is space. Votes need no space, but they queue after any entries
//!    that were accepted before the disk filled up and are waiting for a segment.
//!
//! Limitation: bit rot in the last batch is indistinguishable from a torn tail. In a cluster, the
//! other voters have the lost entries; a single node can't detect the loss.
//!
//! Interpreting entries, repairing from peers and deciding what may be purged are left to the
//! caller.
//!
//! Only the names that the manual shows are stable. The rest of this crate is internal to sqlrep.
#![forbid(unsafe_code)]

mod allocator;
mod buffer;
mod error;
mod frame;
mod index;
mod inspect;
mod log;
mod options;
mod reader;
mod recover;
mod segment;
mod shared;
mod stats;
mod vote;
mod writer;
mod zeroing;

pub use error::LogError;
pub use inspect::{LogSummary, VoteSummary, inspect};
pub use log::RaftLog;
pub use options::{LogIdentity, Options};
pub use stats::Stats;
