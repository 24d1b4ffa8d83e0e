//! The request to return a cluster to an earlier state of its continuous backup.

use sqlrep_core::LogIndex;
use std::time::Duration;

/// Selects a state of the continuous backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RewindTarget {
    /// The newest state before this time, in milliseconds since 1970.
    Before(i64),
    /// The state after exactly this transaction. For a named database, 0 is the empty state.
    Txid(u64),
}

/// The options of a rewind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RewindOptions {
    /// The state to restore.
    pub target: RewindTarget,
    /// Whether to only report the state that would be restored.
    pub dry_run: bool,
    /// Whether to discard even the writes that arrive too late to be backed up.
    pub force: bool,
    /// Timeout for the backup of the current state.
    pub wait_max: Duration,
}

/// The result of a rewind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rewound {
    /// The last transaction of the restored state.
    pub txid: u64,
    /// The time of that state, in milliseconds since 1970, or 0 for the empty state.
    pub unix_ms: i64,
    /// The reason why that state may not be the one from the requested time.
    pub warning: Option<String>,
    /// The log entry that replaced the database, and the backup's transaction that has the replaced
    /// state. `None` for a dry run.
    pub replaced: Option<(LogIndex, u64)>,
}
