//! The limits and intervals of a replication that a configuration file can change.

use std::time::Duration;

/// Limits and intervals for [`replicate_with`](super::replicate_with). `None` selects the default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tuning {
    /// Timeout for acquiring a lock that the application holds.
    pub busy_timeout: Option<Duration>,
    /// Number of pages in the WAL at which it is checkpointed and restarted.
    pub checkpoint_pages: Option<u32>,
    /// Interval at which a shorter WAL is checkpointed and restarted too. By default it isn't.
    pub checkpoint_interval: Option<Duration>,
    /// Maximum number of pages in the WAL, even while the destination is unavailable. It replaces
    /// [`log_bytes_max`](super::ReplicateOptions::log_bytes_max).
    pub wal_pages_max: Option<u32>,
    /// Size of the changed pages at which a level 0 file ends with the current transaction.
    pub upload_bytes_max: Option<u64>,
    /// Maximum time spent retrying a failing destination after shutdown was requested.
    pub shutdown_timeout: Option<Duration>,
    /// Delay between those retries. By default it grows with each retry.
    pub shutdown_interval: Option<Duration>,
    /// Interval between two searches for expired files.
    pub expiry_interval: Option<Duration>,
    /// Interval at which all files of the newest state are read in full. By default they aren't.
    pub validation_interval: Option<Duration>,
}
