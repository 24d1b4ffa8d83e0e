//! The options of a replication.

use crate::levels::Levels;
use std::time::Duration;

/// Options for [`replicate`](crate::replicate).
#[derive(Clone, Debug)]
pub struct ReplicateOptions {
    /// Minimum interval between two level 0 files.
    pub interval: Duration,
    /// The compaction schedule and retention policy.
    pub levels: Levels,
    /// Whether to stop as soon as everything has been uploaded. Such a run ends with the snapshot,
    /// compaction and retention that have become due since the previous run.
    pub once: bool,
    /// Maximum size of the WAL while the destination is unavailable. Beyond this size the WAL is
    /// released, and the whole database is uploaded later.
    pub log_bytes_max: u64,
}
