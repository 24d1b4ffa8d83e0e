//! The background jobs for the named databases: compaction, snapshots, retention and
//! verification.

use super::backlog::{Backlog, Care, Pending};
use super::census::Census;
use super::rows::Rows;
use super::upload::NamedBackup;
use crate::manager::BackupManager;
use crate::verify::verify;
use sqlrep_backup::databases::{
    Buffers, Listed, Need, Upkeep, Upload, database_store, delete_all, maintain,
};
use sqlrep_backup::{BackupError, VerifyError, rotation};
use sqlrep_core::{ClusterId, DatabaseId};
use sqlrep_engine::settings::Retention;
use sqlrep_env::Capacity;
use sqlrep_service::{Task, TaskOutcome};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::task::JoinSet;

/// Delay before a failed visit is repeated, in milliseconds.
const RETRY_MS: i64 = 60_000;

/// Time between the verifications of two databases, in milliseconds. The rate of requests is thus
/// independent of their number.
const VERIFY_EVERY_MS: i64 = 60_000;

/// Interval at which a database is visited again while the cluster has no retention.
const UNDECIDED_EVERY_MS: i64 = 3_600_000;

/// The result of a job.
pub(super) enum Done {
    /// A visit, and the snapshot that it stored.
    Visited(Upkeep, Option<Upload>),
    /// The files of a purged database are gone.
    Deleted,
    /// A verification, and the damage that it found.
    Verified(Option<String>),
}

pub(super) type Finished = (DatabaseId, Result<Done, BackupError>);

pub(super) struct Jobs {
    manager: Arc<BackupManager>,
    cluster: ClusterId,
    pub(super) running: JoinSet<Finished>,
    busy: BTreeSet<DatabaseId>,
    /// The [end of the rest](Upkeep::rest_until_ms) of each database that has one.
    resting: BTreeMap<DatabaseId, i64>,
    buffers: Arc<Buffers>,
    census: Census,
    /// The number of the last period in which a verification was considered.
    verified: i64,
    /// The target of the rotation for which visits were scheduled.
    key: Option<String>,
    /// The retention for which visits were scheduled.
    retention: Option<Retention>,
    /// The busy databases whose jobs began earlier, and may have missed the new key or retention.
    revisit: BTreeSet<DatabaseId>,
}

impl Jobs {
    pub(super) fn new(manager: Arc<BackupManager>, cluster: ClusterId) -> Self {
        Self {
            verified: manager.now_ms() / VERIFY_EVERY_MS,
            buffers: manager.named_tracker.new_buffers(),
            retention: manager.settings.get().backup_retention,
            manager,
            resting: BTreeMap::new(),
            cluster,
            running: JoinSet::new(),
            busy: BTreeSet::new(),
            census: Census::new(),
            key: None,
            revisit: BTreeSet::new(),
        }
    }

    /// Starts the jobs that are due.
    pub(super) fn start(&mut self, rows: &mut Rows) {
        self.census.poll(&self.manager, rows);
        let now_ms = self.manager.now_ms();
        self.follow_key(rows, now_ms);
        self.follow_retention(rows, now_ms);
        while let Some(row) = self.next_due(rows, now_ms) {
            let levels = self.manager.levels();
            let keep_ms = i64::try_from(levels.keep.as_millis()).unwrap_or(i64::MAX);
            match row.purged_ms.map(|purged| purged.saturating_add(keep_ms)) {
                Some(_) if !levels.delete => rows.schedule(row.id, self.undecided_visit(now_ms)),
                Some(expiry_ms) if expiry_ms > now_ms => rows.schedule(row.id, Some(expiry_ms)),
                Some(_) => self.spawn(&row, delete),
                None => match self.resting.get(&row.id).filter(|until| **until > now_ms) {
                    Some(until) => rows.schedule(row.id, Some(*until)),
                    None => self.spawn(&row, visit),
                },
            }
        }
        if let Some(row) = self.next_to_verify(rows, now_ms / VERIFY_EVERY_MS) {
            self.spawn(row, verify_twice);
        }
    }

    /// Schedules a visit of every database for a new key. A new leader does so too, because it
    /// can't know how far its predecessor has come.
    fn follow_key(&mut self, rows: &mut Rows, now_ms: i64) {
        let key = rotation::target(&*self.manager.backup.store);
        if key.is_some() && key != self.key {
            self.visit_all(rows, now_ms);
        }
        self.key = key;
    }

    /// Schedules a visit of every database if its files expire earlier than was planned.
    fn follow_retention(&mut self, rows: &mut Rows, now_ms: i64) {
        let retention = self.manager.settings.get().backup_retention;
        if retention < std::mem::replace(&mut self.retention, retention) {
            self.visit_all(rows, now_ms);
        }
    }

    fn visit_all(&mut self, rows: &mut Rows, now_ms: i64) {
        for id in Vec::from_iter(rows.writer.manifest().databases.keys().copied()) {
            rows.schedule(id, Some(now_ms));
        }
        self.revisit.clone_from(&self.busy);
    }

    /// Returns the time of the next visit if it isn't known yet when files expire. The schedule
    /// outlasts this leader, so it must not record that they never do.
    fn undecided_visit(&self, now_ms: i64) -> Option<i64> {
        (self.retention.is_none()).then(|| now_ms.saturating_add(UNDECIDED_EVERY_MS))
    }

    fn next_due(&self, rows: &Rows, now_ms: i64) -> Option<Listed> {
        let row = rows
            .writer
            .due(now_ms)
            .find(|row| !self.busy.contains(&row.id))?;
        let is_full =
            (self.manager.env.executor).exceeds(Capacity::MaintenanceJobs, self.busy.len() + 1);
        (!is_full).then(|| row.clone())
    }

    /// The turn follows from the clock, so a new leader continues the rotation.
    fn next_to_verify<'a>(&mut self, rows: &'a Rows, period: i64) -> Option<&'a Listed> {
        let every = self.manager.backup.prove?;
        if std::mem::replace(&mut self.verified, period) == period {
            return None;
        }
        let all = &rows.writer.manifest().databases;
        let turns = usize::try_from(every.as_millis() / VERIFY_EVERY_MS as u128).ok()?;
        let turn = usize::try_from(period).ok()? % turns.max(all.len()).max(1);
        let row = all.values().nth(turn)?;
        (row.purged_ms.is_none() && !self.busy.contains(&row.id)).then_some(row)
    }

    fn spawn<F>(&mut self, row: &Listed, job: impl FnOnce(NamedBackup) -> F)
    where
        F: Future<Output = Result<Done, BackupError>> + Send + 'static,
    {
        let (id, cluster) = (row.id, self.cluster);
        let job = job(NamedBackup {
            manager: self.manager.clone(),
            buffers: self.buffers.clone(),
            cluster,
            id,
            listed: row.upload,
        });
        self.resting.remove(&id);
        self.busy.insert(id);
        self.running.spawn(async move { (id, job.await) });
    }

    /// Records the result of a job.
    pub(super) fn finish(
        &mut self,
        (id, result): Finished,
        rows: &mut Rows,
        backlog: &mut Backlog,
    ) {
        self.busy.remove(&id);
        let (now_ms, listed) = (
            self.manager.now_ms(),
            rows.get(id).and_then(|row| row.upload),
        );
        let next_visit_ms = self.manager.backup.levels.next_visit_ms(now_ms);
        let need = match result {
            Err(error) => {
                tracing::warn!(%error, "failed to maintain the backup of a database");
                let failed = TaskOutcome::Failed(error.to_string());
                self.manager.tasks.record(Task::BackupCompaction, failed);
                rows.schedule(id, Some(now_ms.saturating_add(RETRY_MS)));
                match error {
                    BackupError::Damaged { .. } => Need::Repair(error.to_string()),
                    _ => Need::Nothing,
                }
            }
            Ok(Done::Deleted) => {
                rows.writer.set(id, None);
                Need::Nothing
            }
            Ok(Done::Verified(damage)) => damage.map_or(Need::Nothing, Need::Repair),
            Ok(Done::Visited(upkeep, snapshot)) => {
                self.resting
                    .extend(upkeep.rest_until_ms.map(|until| (id, until)));
                let txid = listed.map(|upload| upload.txid).unwrap_or_default();
                let is_purged = rows.get(id).is_some_and(|row| row.purged_ms.is_some());
                let has_grown = txid > upkeep.newest || snapshot.is_some() || is_purged;
                let next_ms = has_grown.then_some(next_visit_ms).or(upkeep.next_ms);
                rows.schedule(id, next_ms.or(self.undecided_visit(now_ms)));
                if let Some(snapshot) = snapshot.filter(|snapshot| snapshot.txid > txid) {
                    rows.record(id, Some(snapshot));
                } else if upkeep.newest > txid && !backlog.contains(id) {
                    // A former leader's upload has arrived late.
                    let (first, care) = (u64::MAX, Care::Inspect);
                    backlog.add(id, Pending { first, care });
                }
                upkeep.need
            }
        };
        if self.revisit.remove(&id) {
            rows.schedule(id, Some(now_ms));
        }
        let first = match need {
            Need::Nothing => return,
            Need::Snapshot => u64::MAX,
            Need::Repair(error) => {
                tracing::error!(%error, "a backup can't be restored; storing a new snapshot");
                if self.census.record_damage(id) {
                    self.manager.shared.count_lost_database();
                }
                0
            }
        };
        let care = Care::Snapshot;
        backlog.add(id, Pending { first, care });
    }
}

async fn visit(backup: NamedBackup) -> Result<Done, BackupError> {
    let manager = &backup.manager;
    let store = database_store(&*manager.backup.store, backup.id)?;
    let stored = backup.listed.map(|upload| upload.txid).unwrap_or_default();
    let mut upkeep = maintain(
        &store,
        &manager.levels(),
        &backup.buffers,
        stored,
        manager.now_ms(),
    )
    .await?;
    let snapshot = match upkeep.need {
        Need::Snapshot => backup.snapshot().await?,
        _ => None,
    };
    if snapshot.is_some() {
        upkeep.need = Need::Nothing;
    }
    Ok(Done::Visited(upkeep, snapshot))
}

async fn delete(backup: NamedBackup) -> Result<Done, BackupError> {
    delete_all(&*database_store(&*backup.manager.backup.store, backup.id)?).await?;
    Ok(Done::Deleted)
}

/// Reads a damaged backup again, in case the corruption happened in transit.
async fn verify_twice(backup: NamedBackup) -> Result<Done, BackupError> {
    let Some(listed) = backup.listed else {
        return Ok(Done::Verified(None));
    };
    let store = database_store(&*backup.manager.backup.store, backup.id)?;
    let once = || verify(&store, &backup.manager.env.clock, listed.txid, |_, _| true);
    let is_damage =
        |why: &VerifyError| why.is_damage() || matches!(why.error, BackupError::Key { .. });
    let mut result = once().await;
    if result.as_ref().is_err_and(is_damage) {
        result = once().await;
    }
    match result {
        Ok(_) => Ok(Done::Verified(None)),
        Err(why) if is_damage(&why) => Ok(Done::Verified(Some(why.to_string()))),
        Err(why) => Err(why.error),
    }
}
