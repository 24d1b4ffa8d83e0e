//! Statistics for monitoring and benchmarks.

use std::time::Duration;

/// The current size of a log, and its activity since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Number of segment files, including preallocated ones.
    pub segments: u64,
    /// Total size of the segment files.
    pub file_bytes: u64,
    /// Number of entries made durable.
    pub entries_appended: u64,
    /// Total size of the frames written.
    pub bytes_written: u64,
    /// Number of batches written.
    pub batches: u64,
    /// Number of segment and vote syncs by the writer.
    pub syncs: u64,
    /// Duration of the most recent batch sync.
    pub last_sync: Duration,
    /// Number of operations queued for the writer.
    pub queued: u64,
    /// Number of entries read from segment files.
    pub entries_read: u64,
    /// Number of segments deleted.
    pub segments_removed: u64,
    /// Number of operations rejected because the disk was full.
    pub rejected_full: u64,
}
