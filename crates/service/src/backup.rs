//! How a cluster's continuous backup stands.

use serde::{Deserialize, Serialize};
use sqlrep_core::LogIndex;

/// What a node knows of it. Times are in milliseconds, since 1970 where they name a moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupStatus {
    /// Where it is, without secrets.
    pub place: String,
    /// The last log entry that is stored, with all before it; none as long as nothing is.
    #[serde(rename = "backed_up_index")]
    pub index: Option<LogIndex>,
    /// When something was last stored.
    pub stored_unix_ms: Option<u64>,
    /// For how long something that this node has applied is missing; 0 if nothing is.
    pub behind_ms: u64,
    /// The last log entry whose state was read back and proved right.
    pub proven_index: Option<LogIndex>,
    /// When that was.
    pub proven_unix_ms: Option<u64>,
    /// Why nothing is stored now; none while all is well.
    pub failing: Option<String>,
}

/// The state of this node's scheduled uploads of the whole database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct AutoBackupStatus {
    /// The location of the upload, without secrets.
    pub destination: String,
    /// The time of this node's last successful upload, in milliseconds since 1970.
    pub stored_unix_ms: Option<u64>,
    /// The error of the last attempt. `None` after a success, and on a node that isn't the leader.
    pub failing: Option<String>,
}
