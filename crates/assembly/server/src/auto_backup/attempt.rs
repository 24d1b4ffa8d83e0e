//! What an upload and a claim of its destination share: their steps, errors and last results.

use sqlrep_backup::{BackupError, Marker, Owner, Rejection};
use sqlrep_core::Term;
use sqlrep_node::Node;
use sqlrep_service::{Backup, BackupFormat, BackupOptions};
use std::time::Duration;
use tokio::time::timeout;

/// Timeout for reading the local state.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub(crate) enum UploadError {
    #[error(
        "refusing to overwrite {location}: it is the backup of {}, and {reason}. Start a new \
         cluster with --auto-restore, choose another destination, or replace the backup with \
         --backup-takeover={owner}",
        owner.describe()
    )]
    Foreign {
        location: String,
        owner: Owner,
        reason: Rejection,
    },
    #[error("the --auto-backup destination may have newer data than this node")]
    Superseded,
    #[error("this node wasn't the leader, so the newest upload may lack its last changes")]
    NotLeader,
    #[error("the --auto-backup destination timed out after {0:?}")]
    Timeout(Duration),
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error("failed to copy the database: {0}")]
    Copy(String),
}

pub(super) fn copy_failed(error: impl ToString) -> UploadError {
    UploadError::Copy(error.to_string())
}

/// This node's last successful upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Uploaded {
    pub(super) term: Term,
    pub(super) key: Option<u64>,
    pub(super) checksum: u64,
    pub(super) marker: Option<Marker>,
    /// The size of the file at the destination.
    pub(super) bytes: Option<u64>,
}

/// A database and another owner's upload that were found to need no claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Compared {
    pub(super) checksum: u64,
    pub(super) marker: Option<Marker>,
    pub(super) bytes: Option<u64>,
}

pub(super) async fn read_database(
    node: &Node,
    vacuum: bool,
    compress: bool,
) -> Result<Backup, UploadError> {
    let options = BackupOptions {
        format: BackupFormat::Sqlite,
        tables: Vec::new(),
        vacuum,
        compress,
        local: true,
        wait_max: READ_TIMEOUT,
    };
    node.admin().backup(options).await.map_err(copy_failed)
}

pub(super) async fn within<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, UploadError>>,
) -> Result<T, UploadError> {
    timeout(limit, work)
        .await
        .map_err(|_| UploadError::Timeout(limit))?
}
