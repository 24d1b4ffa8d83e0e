//! Status of the cluster's continuous backup and of scheduled backups.

use serde::{Deserialize, Serialize};
use sqlrep_core::LogIndex;

/// A node's view of the continuous backup. Timestamps are in milliseconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupStatus {
    /// Backup destination, with secrets redacted.
    pub place: String,
    /// Index up to which all log entries are backed up. `None` if nothing is backed up yet.
    #[serde(rename = "backed_up_index")]
    pub index: Option<LogIndex>,
    /// Time of the last successful upload.
    pub stored_unix_ms: Option<u64>,
    /// Backup lag: how long a change that this node has applied has been missing from the backup. 0
    /// if the backup is up to date.
    pub behind_ms: u64,
    /// Log index of the most recent state that was read back from the backup and verified.
    pub proven_index: Option<LogIndex>,
    /// Time of that verification.
    pub proven_unix_ms: Option<u64>,
    /// Error that currently prevents uploads. `None` while the backup is healthy.
    pub failing: Option<String>,
}

/// The status of this node's scheduled full backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AutoBackupStatus {
    /// Backup destination, with secrets redacted.
    pub destination: String,
    /// The time of this node's last successful upload, in milliseconds since 1970.
    pub stored_unix_ms: Option<u64>,
    /// Error from the last attempt. `None` if that attempt succeeded or this node isn't the leader.
    pub failing: Option<String>,
}
