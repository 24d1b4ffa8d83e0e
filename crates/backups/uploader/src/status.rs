//! This node's view of the backup status, and requests for an immediate upload.

use super::lag::Lag;
use sqlrep_backup::FileId;
use sqlrep_core::LogIndex;
use sqlrep_env::Lock;
use sqlrep_service::BackupStatus;
use std::fmt::Display;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

/// Damage at the destination that no snapshot has repaired yet.
#[derive(Clone)]
pub(super) struct PendingRepair {
    pub(super) message: String,
    /// A file to delete after the repair.
    pub(super) file: Option<FileId>,
}

/// How far the uploads of one or more databases have come.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) index: Option<LogIndex>,
    /// The time of the latest upload, if it is known.
    pub(super) stored_unix_ms: Option<u64>,
    pub(super) failing: Option<String>,
}

impl Progress {
    pub(super) fn and(self, other: Self) -> Self {
        Self {
            index: self.index.min(other.index),
            stored_unix_ms: self.stored_unix_ms.max(other.stored_unix_ms),
            failing: self.failing.or(other.failing),
        }
    }
}

/// The state shared between the upload task and the callers that wait for it or report on it.
pub struct BackupState {
    status: watch::Sender<BackupStatus>,
    /// The highest backed-up index that the status has had.
    highest_index: AtomicU64,
    lag: Lock<Lag>,
    lost_databases: AtomicU64,
    urgent: Notify,
    urgent_databases: Notify,
    /// Asks a paused upload loop for one more attempt before the node stops.
    shutdown: Notify,
    /// Signals that the upload loop has paused.
    paused: Notify,
    damage: Lock<Option<PendingRepair>>,
    /// Whether this node has maintained the destination since it started.
    has_owned: AtomicBool,
    /// Whether the owner that this cluster would succeed may have been running at the last check.
    is_contested: AtomicBool,
    /// Whether this node's directory lacked the leader's files at the last check.
    pub is_separate: AtomicBool,
}

impl BackupState {
    pub fn new(place: String) -> Self {
        let status = BackupStatus {
            place,
            ..BackupStatus::default()
        };
        Self {
            status: watch::Sender::new(status),
            highest_index: AtomicU64::new(0),
            lag: Lock::default(),
            lost_databases: AtomicU64::new(0),
            urgent: Notify::new(),
            urgent_databases: Notify::new(),
            shutdown: Notify::new(),
            paused: Notify::new(),
            damage: Lock::default(),
            has_owned: AtomicBool::new(false),
            is_contested: AtomicBool::new(false),
            is_separate: AtomicBool::new(false),
        }
    }

    /// Records the last applied index.
    pub(super) fn record_applied(&self, last: Option<LogIndex>, now_unix_ms: u64) {
        if let (Some(last), stored) = (last, self.index()) {
            self.lag.lock().record(last, stored, now_unix_ms);
        }
    }

    pub fn status(&self, now_unix_ms: u64) -> BackupStatus {
        let mut status = self.status.borrow().clone();
        status.behind_ms = self.lag.lock().millis(status.index, now_unix_ms);
        status
    }

    /// Returns the metric values by name.
    pub fn metrics(&self, now_unix_ms: u64) -> impl Iterator<Item = (String, f64)> {
        let status = self.status(now_unix_ms);
        let since = |then: u64| Duration::from_millis(now_unix_ms.saturating_sub(then));
        #[allow(
            clippy::cast_precision_loss,
            reason = "gauges may lose precision above 2^53"
        )]
        let number = |value: u64| value as f64;
        let seconds = |time: Duration| time.as_secs_f64();
        [
            ("backup_index", status.index.map(|index| number(index.0))),
            (
                "backup_age_seconds",
                status.stored_unix_ms.map(since).map(seconds),
            ),
            (
                "backup_behind_seconds",
                Some(seconds(Duration::from_millis(status.behind_ms))),
            ),
            (
                "backup_proof_age_seconds",
                status.proven_unix_ms.map(since).map(seconds),
            ),
            (
                "backup_lost_databases_total",
                Some(number(self.lost_databases.load(Ordering::Relaxed))),
            ),
            (
                "backup_failing",
                Some(f64::from(u8::from(status.failing.is_some()))),
            ),
        ]
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?)))
    }

    pub(super) fn count_lost_database(&self) {
        self.lost_databases.fetch_add(1, Ordering::Relaxed);
    }

    pub fn index(&self) -> Option<LogIndex> {
        self.status.borrow().index
    }

    /// Returns the last entry that this node has seen backed up, even if files were lost since.
    pub(super) fn highest_index(&self) -> u64 {
        self.highest_index.load(Ordering::Relaxed)
    }

    pub(super) fn proven_unix_ms(&self) -> Option<u64> {
        self.status.borrow().proven_unix_ms
    }

    pub(super) fn is_failing(&self) -> bool {
        self.status.borrow().failing.is_some()
    }

    pub(super) fn has_owned(&self) -> bool {
        self.has_owned.load(Ordering::Relaxed)
    }

    pub(super) fn is_contested(&self) -> bool {
        self.is_contested.load(Ordering::Relaxed)
    }

    pub(super) fn set_contested(&self, is_contested: bool) {
        self.is_contested.store(is_contested, Ordering::Relaxed);
    }

    pub(super) fn damage(&self) -> Option<PendingRepair> {
        self.damage.lock().clone()
    }

    pub(super) fn take_damage(&self) -> Option<PendingRepair> {
        self.damage.lock().take()
    }

    /// Records that the backup can't be restored, and wakes the upload loop. No log entry counts as
    /// backed up until the damage has been repaired.
    pub(super) fn report_damage(&self, error: &dyn Display, file: Option<FileId>) {
        let mut damage = self.damage.lock();
        if damage.is_some() {
            return;
        }
        tracing::error!(%error, "the backup can't be restored; storing a new snapshot");
        let message = format!("the backup can't be restored: {error}");
        self.change(|status| (status.index, status.failing) = (None, Some(message.clone())));
        *damage = Some(PendingRepair { message, file });
        self.urgent.notify_one();
    }

    /// Records that this node has maintained the destination.
    pub(super) fn set_owned(&self) {
        self.has_owned.store(true, Ordering::Relaxed);
    }

    /// Publishes the backed-up index, unless the destination is known to be damaged.
    pub(super) fn report_progress(&self, progress: Progress) {
        let damage = self.damage.lock();
        if damage.is_some() {
            return;
        }
        self.change(|status| {
            match (&status.failing, &progress.failing) {
                (Some(_), None) => tracing::info!("the backup is up to date again"),
                (None, Some(error)) => tracing::warn!(%error, "backup failed; retrying"),
                _ => {}
            }
            (status.index, status.failing) = (progress.index, progress.failing);
            status.stored_unix_ms = progress.stored_unix_ms.or(status.stored_unix_ms);
        });
    }

    /// Waits until a client asks for an immediate upload of the named databases.
    pub(super) async fn wait_for_urgent_databases(&self) {
        self.urgent_databases.notified().await;
    }

    /// Publishes the error that prevents uploads, and logs it unless it is the same as before.
    pub(super) fn report_failure(&self, error: &dyn Display) {
        self.change(|status| {
            let failing = Some(error.to_string());
            if status.failing != failing {
                tracing::warn!(%error, "backup failed; retrying");
                status.failing = failing;
            }
        });
    }

    /// Records that the upload loop can do nothing more for now.
    pub(super) fn end_attempt(&self) {
        self.paused.notify_waiters();
    }

    /// Waits until [`attempt_last_upload`](Self::attempt_last_upload) is called.
    pub(super) async fn wait_for_shutdown_request(&self) {
        self.shutdown.notified().await;
    }

    /// Waits up to `wait_max` until `index` is backed up or one more attempt has ended.
    pub(super) async fn attempt_last_upload(&self, index: LogIndex, wait_max: Duration) {
        let paused = self.paused.notified();
        self.shutdown.notify_one();
        tokio::select! {
            biased;
            _ = self.wait_until_stored(index, true, wait_max) => {}
            () = paused => {}
        }
    }

    /// Modifies the status, and wakes waiters if it changed.
    pub(super) fn change(&self, change: impl FnOnce(&mut BackupStatus)) {
        self.status.send_if_modified(|status| {
            let before = status.clone();
            change(status);
            let index = status.index.map_or(0, |index| index.0);
            self.highest_index.fetch_max(index, Ordering::Relaxed);
            *status != before
        });
    }

    /// Waits up to `wait_max` until `index` is backed up, and returns the status. An `urgent` call
    /// triggers an immediate upload. Any other call also returns early if the backup is failing.
    pub async fn wait_until_stored(
        &self,
        index: LogIndex,
        urgent: bool,
        wait_max: Duration,
    ) -> BackupStatus {
        let mut known = self.status.subscribe();
        let has_progressed = |status: &BackupStatus| {
            status.index >= Some(index) || (!urgent && status.failing.is_some())
        };
        if urgent && !has_progressed(&known.borrow()) {
            self.urgent.notify_one();
            self.urgent_databases.notify_one();
        }
        // Return the current status even after a timeout.
        timeout(wait_max, known.wait_for(has_progressed)).await.ok();
        self.status.borrow().clone()
    }

    /// Waits until an immediate upload is requested.
    pub(super) async fn wait_for_urgent_request(&self) {
        self.urgent.notified().await;
    }
}
