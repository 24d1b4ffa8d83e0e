//! The loop that uploads the changed databases and then the manifest.

use super::backlog::{Backlog, Care, Pending};
use super::named_uploads::NamedUploads;
use super::rows::Rows;
use super::upkeep::Jobs;
use super::upload::{NamedBackup, Raft, task_failed};
use crate::BACKOFF;
use crate::authority::confirm_leadership;
use crate::manager::BackupManager;
use crate::rotation::Rotation;
use crate::status::Progress;
use sqlrep_backup::databases::{Buffers, ManifestWriter, Upload};
use sqlrep_backup::{BackupError, Compactor, Txid};
use sqlrep_core::{ClusterId, DatabaseId, LogIndex, ReadLevel};
use sqlrep_env::{Backoff, Capacity};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

/// Maximum time for which the manifest waits for uploads in progress.
const ROUND_MAX: Duration = Duration::from_secs(1);

/// Minimum time between two looks for changes.
const POLL_MIN: Duration = Duration::from_millis(5);

/// Maximum time between two iterations of the loop, which also drives the maintenance.
const TICK: Duration = Duration::from_secs(5);

type Uploaded = (DatabaseId, Result<Option<Upload>, BackupError>);

/// Why the loop continues.
#[derive(PartialEq, Eq)]
enum Wakeup {
    Collect,
    Continue,
}

pub(super) struct Uploader {
    manager: Arc<BackupManager>,
    cluster: ClusterId,
    raft: Raft,
    rows: Rows,
    backlog: Backlog,
    uploads: JoinSet<Uploaded>,
    /// The memory of the uploads, which never wait for that of the jobs.
    buffers: Arc<Buffers>,
    jobs: Jobs,
    /// The last entry whose changes are all in the backlog or stored.
    collected: u64,
    /// Number of uploads that have failed since the last success.
    failures: usize,
    /// The time at which failed uploads are repeated.
    retry_at: Instant,
    backoff: Backoff,
}

impl Uploader {
    /// Reads the manifest, and compares it with this node's databases.
    pub(super) async fn open(
        manager: &BackupManager,
        cluster: ClusterId,
        raft: Raft,
    ) -> Result<Self, BackupError> {
        let writer =
            ManifestWriter::open(&*manager.backup.store, manager.env.clock.clone()).await?;
        if raft == Raft::Running {
            confirm_leadership(&manager.member, ReadLevel::Linearizable).await?;
        }
        let manager = Arc::new(manager.clone());
        let mut uploader = Self {
            rows: Rows::new(manager.clone(), writer, cluster),
            buffers: manager.named_tracker.new_buffers(),
            jobs: Jobs::new(manager.clone(), cluster),
            manager,
            cluster,
            raft,
            backlog: Backlog::default(),
            uploads: JoinSet::new(),
            collected: 0,
            failures: 0,
            retry_at: Instant::now(),
            backoff: BACKOFF,
        };
        // The comparison covers these changes.
        uploader.manager.named_tracker.take_changed();
        uploader.compare();
        Ok(uploader)
    }

    /// Returns whether the manifest or its lost files reflect entries that this node lacks.
    pub(super) fn is_behind_manifest(&self) -> bool {
        let is_own =
            (self.rows.writer.stamp()).is_some_and(|stamp| stamp.cluster == self.cluster.0);
        let (applied, required) = (self.manager.applied_index(), self.rows.writer.required());
        let is_lost = self.rows.writer.has_lost_files() && required.cluster == self.cluster.0;
        (is_own && self.rows.stored_catalog_index() > Some(applied))
            || (is_lost && required.index > applied)
    }

    /// Returns whether the stored manifest is unusable, and may have had changes that this node
    /// lacks. Only the header of its newest file can rule that out.
    pub(super) fn may_hide_newer_manifest(&self) -> bool {
        let (manager, writer) = (&self.manager, &self.rows.writer);
        if writer.stamp().is_some() {
            return false;
        }
        if writer.newest() == Txid(0) {
            return writer.has_lost_files();
        }
        let catalog = manager.member.catalog().borrow().clone();
        writer.newest_stamp().is_none_or(|stamp| {
            // The checksum doesn't cover deleted databases.
            let is_later = stamp.cluster == self.cluster.0 && stamp.index > manager.applied_index();
            is_later || stamp.checksum != manager.named_tracker.digest(&catalog)
        })
    }

    /// Queues the databases whose backups may differ from their rows or from their states.
    fn compare(&mut self) {
        let stamp = self
            .rows
            .writer
            .stamp()
            .filter(|_| !self.is_behind_manifest());
        let complete = stamp
            .filter(|it| it.cluster == self.cluster.0)
            .map(|it| it.index);
        let catalog = self.manager.member.catalog().borrow().clone();
        for id in catalog
            .live()
            .chain(catalog.deleted())
            .map(|row| row.binding.id)
        {
            let state = self.manager.named_tracker.state(id);
            let stored = self.rows.get(id).map_or(0, |row| row.checksum());
            let has_changed = state.position.is_some_and(|at| Some(at.index) > complete);
            if has_changed || state.checksum.0 != stored {
                let first = complete
                    .filter(|_| has_changed)
                    .map_or(0, |index| index + 1);
                let care = Care::Inspect;
                self.backlog.add(id, Pending { first, care });
            }
        }
    }

    /// Adds the changes since the last call to the backlog and to the rows.
    fn collect(&mut self) {
        self.collected = self.manager.applied_index();
        self.rows.follow_catalog(self.collected);
        let Some(changed) = self.manager.named_tracker.take_changed() else {
            return self.compare();
        };
        for (id, first) in changed {
            // Until its first upload, the manifest may lack a new database altogether.
            let named = self.rows.unlisted_since(id).unwrap_or(first);
            let (first, care) = (first.min(named), Care::Trust);
            self.backlog.add(id, Pending { first, care });
        }
    }

    pub(super) async fn run(
        &mut self,
        named_uploads: &NamedUploads,
    ) -> Result<Infallible, BackupError> {
        let mut compactor = self
            .manager
            .compactor(self.rows.writer.destination().clone());
        let mut rotation = Rotation::default();
        let (mut wakeup, mut began) = (Wakeup::Collect, Instant::now());
        loop {
            if !self.manager.is_trusted() {
                sleep(TICK).await;
                continue;
            }
            if wakeup == Wakeup::Collect {
                began = Instant::now();
                self.collect();
            }
            self.upload_until(Instant::now() + ROUND_MAX).await?;
            named_uploads.report(self.store_manifest().await?);
            while let Some(done) = self.jobs.running.try_join_next() {
                self.jobs.finish(
                    done.map_err(task_failed)?,
                    &mut self.rows,
                    &mut self.backlog,
                );
            }
            self.jobs.start(&mut self.rows);
            let manifest = &**self.rows.writer.destination();
            if !compactor.is_busy() && rotation.needs_snapshot(manifest).await {
                self.rows.mark_outdated();
                named_uploads.report(self.store_manifest().await?);
                compactor.begin_snapshot(self.rows.writer.snapshot());
            }
            self.maintain_manifest(&mut compactor, named_uploads)
                .await?;
            wakeup = self.wait(began).await?;
        }
    }

    /// Stores everything once, and repairs the `damaged` databases.
    pub(super) async fn finish(&mut self, damaged: &[DatabaseId]) -> Result<(), BackupError> {
        self.collect();
        for &id in damaged {
            // If the repair fails, this visit makes the next leader repeat it.
            self.rows.schedule(id, Some(self.manager.now_ms()));
            let (first, care) = (u64::MAX, Care::Snapshot);
            self.backlog.add(id, Pending { first, care });
        }
        if !damaged.is_empty() {
            self.store_manifest().await?;
        }
        loop {
            self.upload_until(Instant::now() + ROUND_MAX).await?;
            if let Some(what) = self.store_manifest().await?.failing {
                return Err(BackupError::Unknown { what });
            }
            match self.uploads.join_next().await {
                Some(done) => self.record(done.map_err(task_failed)?),
                None if self.backlog.has_ready() => {}
                None => return Ok(()),
            }
        }
    }

    /// Returns whether an upload can begin. An outage would otherwise make every database fail in
    /// each round.
    fn can_start(&self) -> bool {
        let executor = &self.manager.env.executor;
        self.backlog.has_ready()
            && !executor.exceeds(Capacity::Uploads, self.uploads.len() + 1)
            && self.failures < executor.capacity(Capacity::Uploads)
    }

    /// Runs the waiting uploads, but doesn't wait for those of earlier rounds.
    async fn upload_until(&mut self, deadline: Instant) -> Result<(), BackupError> {
        let now = Instant::now();
        let mut started = BTreeSet::new();
        if self.backlog.failures().is_none() {
            self.retry_at = now;
            self.backoff = BACKOFF;
        } else if now >= self.retry_at {
            self.backlog.retry();
            self.failures = 0;
            self.retry_at = now + self.backoff.advance();
        }
        while let Some(done) = self.uploads.try_join_next() {
            self.record(done.map_err(task_failed)?);
        }
        loop {
            while self.can_start()
                && let Some((id, pending)) = self.backlog.start()
            {
                started.insert(id);
                self.spawn(id, pending.care);
            }
            if started.is_empty() || Instant::now() >= deadline {
                return Ok(());
            }
            tokio::select! {
                biased;
                Some(done) = self.uploads.join_next() => {
                    let done = done.map_err(task_failed)?;
                    started.remove(&done.0);
                    self.record(done);
                }
                () = sleep_until(deadline) => return Ok(()),
                // A busy cluster spends most of its time here.
                Some(done) = self.jobs.running.join_next() => {
                    self.jobs.finish(done.map_err(task_failed)?, &mut self.rows, &mut self.backlog);
                    self.jobs.start(&mut self.rows);
                }
            }
        }
    }

    fn spawn(&mut self, id: DatabaseId, care: Care) {
        let backup = NamedBackup {
            manager: self.manager.clone(),
            buffers: self.buffers.clone(),
            cluster: self.cluster,
            id,
            listed: self.rows.get(id).and_then(|row| row.upload),
        };
        let raft = self.raft;
        (self.uploads).spawn(async move { (id, backup.upload(care, raft).await) });
    }

    fn record(&mut self, (id, result): Uploaded) {
        let catalog = self.manager.member.catalog().borrow().clone();
        match (result, catalog.get(id)) {
            // A purged database looks empty, but its backup must stay listed.
            (Ok(None) | Err(_), None) => {}
            (Ok(upload), _) => {
                // A database that is newer than the last collection has no name yet.
                if !self.rows.knows(id) {
                    self.rows.follow_catalog(self.collected);
                }
                self.rows.record(id, upload);
            }
            (Err(error), Some(row)) => {
                self.failures += 1;
                return self
                    .backlog
                    .fail(id, format!("database {:?}: {error}", row.name));
            }
        }
        self.failures = 0;
        self.backlog.succeed(id);
    }

    async fn store_manifest(&mut self) -> Result<Progress, BackupError> {
        let complete = self.backlog.complete_up_to(self.collected);
        self.rows.store(self.cluster, complete.unwrap_or(0)).await?;
        let describe = |(count, error): (usize, &str)| match count {
            1 => error.to_owned(),
            _ => format!("{error}; {count} databases are affected"),
        };
        Ok(Progress {
            index: complete.map(LogIndex),
            stored_unix_ms: self.rows.stored_ms.map(i64::cast_unsigned),
            failing: self.backlog.failures().map(describe),
        })
    }

    /// Compacts the manifest's own backup, and fails if it has to be read again.
    async fn maintain_manifest(
        &self,
        compactor: &mut Compactor,
        named_uploads: &NamedUploads,
    ) -> Result<(), BackupError> {
        let (writer, now_ms) = (&self.rows.writer, self.manager.now_ms());
        if let Some(damage) = compactor.poll_damage(writer.newest(), now_ms) {
            named_uploads.report(Progress::default());
            let what = format!("the list of databases can't be restored: {damage}");
            return Err(BackupError::Unknown { what });
        }
        if compactor.listed_newest() > writer.newest() {
            let what = "the list of databases has files that this node didn't store".to_owned();
            return Err(BackupError::Unknown { what });
        }
        compactor.set_levels(self.manager.levels());
        if compactor
            .is_time_for_snapshot(writer.newest(), now_ms)
            .await
        {
            compactor.begin_snapshot(writer.snapshot());
        }
        Ok(())
    }

    /// Waits until there is work. `began` is the time of the last collection.
    async fn wait(&mut self, began: Instant) -> Result<Wakeup, BackupError> {
        let (manager, collected) = (self.manager.clone(), Some(self.collected));
        let changed = async {
            let due = began + manager.backup.interval.max(POLL_MIN);
            if Instant::now() < due {
                sleep_until(due).await;
            }
            let mut applied = manager.member.applied();
            let is_newer = applied.wait_for(|last| last.map(|it| it.index.0) > collected);
            if is_newer.await.is_err() {
                // The node is shutting down.
                std::future::pending::<()>().await;
            }
        };
        let tick = Instant::now() + TICK;
        let next = self
            .backlog
            .failures()
            .map_or(tick, |_| self.retry_at.min(tick));
        let can_start = self.can_start();
        tokio::select! {
            biased;
            () = manager.shared.wait_for_urgent_databases() => return Ok(Wakeup::Collect),
            () = changed => return Ok(Wakeup::Collect),
            Some(done) = self.jobs.running.join_next() => {
                self.jobs.finish(done.map_err(task_failed)?, &mut self.rows, &mut self.backlog);
            }
            Some(done) = self.uploads.join_next() => self.record(done.map_err(task_failed)?),
            () = std::future::ready(()), if can_start => {}
            () = sleep_until(next) => {}
        }
        Ok(Wakeup::Continue)
    }
}
