//! The periodic listing of all databases' backups.
//!
//! The files of an idle database are never rewritten, so a lifecycle rule deletes its only copy,
//! and those of all other idle databases at about the same time. A listing only raises a suspicion.
//! The visit that follows confirms and repairs the loss.

use super::rows::Rows;
use super::upload::task_failed;
use crate::manager::BackupManager;
use sqlrep_backup::BackupError;
use sqlrep_backup::databases::find_incomplete;
use sqlrep_core::DatabaseId;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_secs(3600);

/// The interval at the start of leadership, after a loss, and after a failed listing.
const SHORT_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Census {
    running: JoinSet<Result<Vec<DatabaseId>, BackupError>>,
    began: Instant,
    interval: Duration,
    suspects: BTreeSet<DatabaseId>,
}

impl Census {
    pub(super) fn new() -> Self {
        Self {
            running: JoinSet::new(),
            began: Instant::now(),
            interval: SHORT_INTERVAL,
            suspects: BTreeSet::new(),
        }
    }

    /// Schedules the visits that a finished listing calls for, and starts the next one when due.
    pub(super) fn poll(&mut self, manager: &BackupManager, rows: &mut Rows) {
        let done = self.running.try_join_next();
        match done.map(|done| done.map_err(task_failed)?) {
            Some(Ok(ids)) => {
                ids.iter()
                    .for_each(|id| rows.schedule(*id, Some(manager.now_ms())));
                self.suspects = ids.into_iter().collect();
            }
            Some(Err(error)) => {
                tracing::warn!(%error, "failed to list the backups of the databases");
                self.interval = SHORT_INTERVAL;
            }
            None => {}
        }
        let interval = self.interval.min(manager.backup.prove.unwrap_or(INTERVAL));
        if self.began.elapsed() < interval || !self.running.is_empty() {
            return;
        }
        (self.began, self.interval) = (Instant::now(), INTERVAL);
        let all = rows.writer.manifest().databases.values();
        let kept = all.filter(|row| row.purged_ms.is_none());
        let expected = kept
            .filter_map(|row| Some((row.id, row.upload?.txid)))
            .collect();
        let root = manager.backup.store.clone();
        self.running
            .spawn(async move { find_incomplete(&*root, expected).await });
    }

    /// Records that a database needs a repair. Returns whether the last listing lacked its files.
    pub(super) fn record_damage(&mut self, id: DatabaseId) -> bool {
        self.interval = SHORT_INTERVAL;
        self.suspects.remove(&id)
    }
}
