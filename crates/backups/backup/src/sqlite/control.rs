//! Optional behavior of a replication, and the status that it publishes.

use super::Tuning;
use crate::compactor::Job;
use crate::error::BackupError;
use crate::owner::Owner;
use sqlrep_ltx::Txid;
use tokio::sync::watch;

/// Optional behavior of [`replicate_with`](super::replicate_with).
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ReplicateControl {
    /// Whether a single run ends with a snapshot of the newest transaction even if none is due.
    pub force_snapshot: bool,
    /// Whether a single run fails if expired files can't be deleted. Otherwise it logs a warning.
    pub enforce_retention: bool,
    /// Whether to retry even the errors at startup that normally need an operator: an unreadable
    /// database, or a lease that another writer holds. Set this if nothing restarts the caller.
    pub keep_trying: bool,
    /// The owners whose backup may be replaced, as a rejection names them.
    pub takeover: Vec<Owner>,
    /// Limits and intervals.
    pub tuning: Tuning,
    /// The channel on which the status is published.
    pub status: watch::Sender<ReplicateStatus>,
}

/// The progress of a replication.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicateStatus {
    /// The newest transaction in the backup, or 0 before the first sync.
    pub txid: Txid,
    /// Number of times that the backup was found to contain every commit, or was brought up to
    /// date.
    pub syncs: u64,
    /// Number of failed attempts to read the database, upload its changes or maintain the backup.
    pub errors: u64,
    /// Number of successful validations; see [`Tuning::validation_interval`].
    pub validations: u64,
    /// Time of the latest sync, in milliseconds since 1970.
    pub synced_unix_ms: Option<u64>,
    /// The latest error, unless a sync has succeeded since.
    pub failing: Option<String>,
}

impl ReplicateControl {
    pub(super) fn report_sync(&self, txid: Txid, unix_ms: u64) {
        self.status.send_modify(|status| {
            if status.failing.take().is_some() {
                tracing::info!("the backup is up to date again");
            }
            status.syncs += 1;
            (status.txid, status.synced_unix_ms) = (txid, Some(unix_ms));
        });
    }

    /// Returns an observer that counts failed jobs. They don't set `failing`, because commits are
    /// still being stored.
    pub(super) fn job_observer(&self) -> impl Fn(Job, Option<&BackupError>) + Send + Sync + use<> {
        let status = self.status.clone();
        move |_, error| {
            if error.is_some() {
                status.send_modify(|status| status.errors += 1);
            }
        }
    }

    pub(super) fn report_error(&self, error: &BackupError) {
        self.status.send_modify(|status| {
            status.errors += 1;
            status.failing = Some(error.to_string());
        });
    }
}
