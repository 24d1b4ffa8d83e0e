//! Uploads the changes of one open database, for as long as its files can be trusted.
//!
//! The first commit after an idle period is uploaded immediately. The commits that follow are
//! batched for the rest of the interval.

use super::audit::Auditor;
use super::capture::{self, Capture, origin, source_error};
use super::checksum::{Verified, set_writer};
use super::pages::{Changes, FirstPage};
use super::retry::Retries;
use super::run::{Run, wait_for_shutdown};
use super::validation::Validator;
use super::wal_growth::WalGrowth;
use super::watcher::ChangeWatcher;
use crate::compactor::{Compactor, compact_or_warn, compact_overdue, is_snapshot_overdue};
use crate::error::BackupError;
use crate::levels::expire;
use crate::monitor::Damage;
use crate::origin::Origin;
use crate::store::listing::list_files;
use crate::store::{FileId, Level};
use crate::writer::{PageSource, Writer};
use sqlrep_env::Moment;
use sqlrep_ltx::Txid;
use std::time::Duration;
use tokio::time::sleep;

/// Minimum and maximum interval between two polls of the WAL. The interval grows after each change
/// until the database counts as idle. Polling is needed because the file system reports a write
/// before it is committed.
const POLL_MIN: Duration = Duration::from_millis(2);
const POLL_MAX: Duration = Duration::from_millis(20);

/// Maximum time to sleep during the sync interval. The backup is checked and maintained between
/// sleeps.
const SLEEP_MAX: Duration = Duration::from_secs(5);

/// Maximum time that uploads wait for an audit. A longer audit continues in the background.
const AUDIT_WAIT: Duration = Duration::from_millis(500);

/// Interval between two attempts to restart a long WAL. A shorter interval leaves fewer pages to
/// checkpoint while writers are blocked.
const WAL_RESTART_INTERVAL: Duration = Duration::from_millis(500);

/// Maximum number of non-blocking checkpoints before the application is blocked. This limits the
/// attempts to catch up with an application that writes faster than its WAL is checkpointed.
const CHECKPOINTS_MAX: u32 = 8;

/// The reason why a replicator ended without completing normally.
pub(super) enum Interrupt {
    /// The database has to be closed and opened again, for this reason.
    Reopen(&'static str),
    /// Everything was uploaded, but from a WAL that was removed. Unless an application still uses
    /// that WAL, the database consists only of its main file.
    StoppedWithoutLog,
    Failed(BackupError),
}

impl From<BackupError> for Interrupt {
    fn from(error: BackupError) -> Self {
        Self::Failed(error)
    }
}

const REPLACED: Interrupt = Interrupt::Reopen("the database or its WAL was removed or replaced");
const OVERWRITTEN: Interrupt = Interrupt::Reopen("the database or its WAL was overwritten");

pub(super) struct Replicator<'a> {
    run: &'a Run,
    capture: &'a mut Capture,
    writer: Writer,
    /// The id in the uploaded files, which is known once the database has been admitted.
    writer_id: u64,
    /// The lease tenure for which it was confirmed that no other writer has added a file.
    confirmed: Option<u64>,
    /// Whether the removal of the WAL was detected and the earlier commits have been uploaded.
    is_log_removed: bool,
    /// Whether a snapshot has taken the place of a level 0 file.
    has_skipped_change: bool,
    stored: Moment,
    last_wal_restart: Moment,
    compactor: Compactor,
    auditor: Auditor,
    validator: Validator,
}

impl<'a> Replicator<'a> {
    /// Creates a replicator. `tenure` is the lease's tenure number from before `writer` was opened.
    pub(super) fn new(
        run: &'a Run,
        capture: &'a mut Capture,
        writer: Writer,
        tenure: Option<u64>,
    ) -> Self {
        Self {
            run,
            capture,
            writer,
            writer_id: 0,
            confirmed: tenure,
            is_log_removed: false,
            has_skipped_change: false,
            stored: Moment::default(),
            last_wal_restart: Moment::default(),
            compactor: Compactor::new(run.store.clone(), run.settings.levels.clone())
                .with_expiry_interval(run.control.tuning.expiry_interval)
                .with_observer(run.control.job_observer()),
            validator: Validator::start(run),
            auditor: Auditor::new(run.env.clock.clone()),
        }
    }

    /// Replicates until shutdown is requested and everything has been uploaded.
    pub(super) async fn run(mut self) -> Result<(), Interrupt> {
        match self.follow().await {
            // While the files are being replaced, any read error is possible, so reopen the
            // database instead of failing.
            Err(Interrupt::Failed(BackupError::Source { .. })) if self.is_source_in_doubt() => {
                Err(OVERWRITTEN)
            }
            Err(Interrupt::Failed(error @ BackupError::Taken { .. })) => {
                Err(match self.has_abandoned_upload_arrived().await? {
                    true => Interrupt::Reopen("an abandoned upload was stored after all"),
                    false => error.into(),
                })
            }
            done => done,
        }
    }

    async fn has_abandoned_upload_arrived(&mut self) -> Result<bool, BackupError> {
        let (run, stored) = (self.run, self.writer.newest());
        let mut backoff = Retries::new(run);
        loop {
            match run.abandoned.has_arrived(&*run.store, stored).await {
                Ok(has_arrived) => return Ok(has_arrived),
                Err(error) => backoff.wait(error).await?,
            }
        }
    }

    fn is_source_in_doubt(&self) -> bool {
        let capture = &self.capture;
        let files = capture.files();
        let is_moved = files.are_replaced() || files.is_log_removed();
        is_moved || capture.diverged().is_set() || capture.needs_audit()
    }

    async fn follow(&mut self) -> Result<(), Interrupt> {
        let paths = self.capture.files().paths();
        let (watcher, mut stop) = (ChangeWatcher::new(&paths), self.run.stop.clone());
        if let Some(gap) = self.run.abandoned.gap_after(self.writer.newest()) {
            self.writer.set_damage(gap);
        }
        match (self.writer.damage(), self.writer.last()) {
            (Some(damage), _) => self.start_repair(damage.clone()),
            (None, Some(last)) => self.capture.resume(last).await?,
            (None, None) => {}
        }
        let mut growth = WalGrowth::new(self.capture.log_bytes()?);
        self.writer_id = self.run.admit(self.writer.last(), !self.capture.is_new())?;
        let (mut poll_interval, mut is_due) = (POLL_MIN, true);
        loop {
            if self.run.is_ending() {
                return self.finish().await;
            }
            self.check_source().await?;
            if is_due || self.capture.is_new() {
                if self.sync().await? {
                    poll_interval = POLL_MIN;
                }
                self.restart_wal().await?;
            }
            self.check_wal_size(&mut growth)?;
            let (newest, now_ms) = (self.writer.newest(), self.now_ms());
            let damage = self.compactor.poll_damage(newest, now_ms);
            if let Some(damage) = damage.or_else(|| self.validator.poll_damage()) {
                self.start_repair(damage);
                continue;
            }
            self.check_newest()?;
            self.run_maintenance().await?;
            let since_stored = self.run.env.clock.now().since(self.stored);
            let early = self.run.settings.interval.saturating_sub(since_stored);
            is_due = early <= SLEEP_MAX;
            let is_quiet = is_due && poll_interval == POLL_MAX;
            let next = async {
                let least = if is_quiet {
                    Duration::ZERO
                } else {
                    poll_interval
                };
                sleep(early.clamp(least, SLEEP_MAX)).await;
                is_quiet && watcher.wait().await
            };
            let has_changed = tokio::select! {
                has_changed = next => has_changed,
                () = wait_for_shutdown(&mut stop) => false,
            };
            poll_interval = if has_changed {
                POLL_MIN
            } else {
                (poll_interval * 3 / 2).min(POLL_MAX)
            };
        }
    }

    /// Uploads the last commits. Succeeds only if restoring the backup would then reproduce the
    /// database.
    async fn finish(&mut self) -> Result<(), Interrupt> {
        self.check_source().await?;
        self.sync().await?;
        self.wait_for_audit(Duration::MAX).await?;
        self.audit(Duration::MAX).await?;
        let mut backoff = Retries::new(self.run);
        let damage = loop {
            match self.compactor.check(self.writer.newest()).await {
                Ok(damage) => break damage,
                Err(error) => backoff.wait(error).await?,
            }
        };
        if let Some(damage) = damage {
            self.start_repair(damage);
            self.sync().await?;
        }
        self.check_newest()?;
        if self.capture.files().are_replaced() {
            return Err(REPLACED);
        }
        if self.capture.is_log_discarded() {
            return Err(Interrupt::StoppedWithoutLog);
        }
        if self.run.settings.once && self.writer.last().is_some() {
            self.catch_up_on_maintenance().await?;
        }
        Ok(())
    }

    /// Runs the maintenance that a continuous replication would have done since the previous run.
    async fn catch_up_on_maintenance(&mut self) -> Result<(), Interrupt> {
        let Run { store, control, .. } = self.run;
        let (levels, now_ms) = (&self.run.settings.levels, self.now_ms());
        let mut backoff = Retries::new(self.run);
        while let Err(error) = self.snapshot_if_overdue(now_ms).await {
            backoff.wait(error).await?;
        }
        // Litestream can't merge across a gap, so leave it no level in which it would have to.
        compact_overdue(store, levels, now_ms, self.has_skipped_change).await;
        match expire(&**store, levels, now_ms).await {
            Err(error) if control.enforce_retention => return Err(error.into()),
            Err(error) => tracing::warn!(%error, "failed to delete expired backup files"),
            Ok(_) => {}
        }
        Ok(())
    }

    async fn snapshot_if_overdue(&mut self, now_ms: i64) -> Result<(), BackupError> {
        let snapshots = self.run.store.list(Level::SNAPSHOTS).await?;
        let (last, newest) = (snapshots.last(), self.writer.newest());
        let is_forced =
            self.run.control.force_snapshot && last.is_none_or(|last| last.id.max < newest);
        if is_forced || is_snapshot_overdue(last, newest, &self.run.settings.levels, now_ms) {
            // The capture's own read transaction stays open until the run ends.
            let whole = self.capture.verified(None);
            let whole = whole.ok_or_else(|| source_error("the database was overwritten"))?;
            self.writer.snapshot(whole).await?;
        }
        Ok(())
    }

    /// Fails if the latest check listed a transaction that this replicator didn't store. A restore
    /// would yield that transaction and ignore ours.
    fn check_newest(&self) -> Result<(), BackupError> {
        let listed = self.compactor.listed_newest();
        if listed <= self.writer.newest() {
            return Ok(());
        }
        Err(BackupError::Taken {
            place: self.run.store.name(),
            what: format!("it contains transaction {listed}, which this process didn't upload"),
        })
    }

    /// Ends the replicator if the database files no longer match the history in the backup.
    async fn check_source(&mut self) -> Result<(), Interrupt> {
        if self.capture.files().are_replaced() {
            if self.capture.files().is_wal_orphaned() && !self.capture.is_new() {
                // Upload the last commits of the previous database.
                self.sync().await?;
            }
            return Err(REPLACED);
        }
        if !self.is_log_removed && self.capture.files().is_log_removed() {
            tracing::warn!("the database's WAL was removed; restart the application that uses it");
            self.sync().await?;
            self.is_log_removed = true;
        }
        self.wait_for_audit(Duration::ZERO).await?;
        if self.auditor.is_ready() {
            self.audit(AUDIT_WAIT).await?;
        }
        self.check_diverged()
    }

    fn check_diverged(&self) -> Result<(), Interrupt> {
        if self.capture.diverged().is_set() {
            return Err(OVERWRITTEN);
        }
        Ok(())
    }

    /// Starts an audit if one is needed, and waits at most `wait_max` for it.
    async fn audit(&mut self, wait_max: Duration) -> Result<(), Interrupt> {
        if !self.capture.needs_audit() {
            return Ok(());
        }
        self.capture.start_audit();
        // The capture's own read transaction stays open, because the WAL isn't restarted during an
        // audit.
        let source = self.capture.verified(None).ok_or(OVERWRITTEN)?;
        self.auditor.start(source);
        self.wait_for_audit(wait_max).await
    }

    async fn wait_for_audit(&mut self, wait_max: Duration) -> Result<(), Interrupt> {
        self.auditor.wait(wait_max).await.map_err(|error| {
            tracing::info!(%error, "failed to verify the database against the replicated checksum");
            self.capture.diverged().set();
            OVERWRITTEN
        })
    }

    /// Makes the next upload a snapshot.
    fn start_repair(&mut self, damage: Damage) {
        tracing::error!(%damage, "the backup can't be restored; uploading a new snapshot");
        self.writer.set_damage(damage);
        self.capture.restart();
    }

    /// Uploads everything that has been committed so far. Returns whether anything was uploaded.
    async fn sync(&mut self) -> Result<bool, Interrupt> {
        let mut any = false;
        if self.capture.is_new() {
            any = self.store_whole().await?;
        }
        while let Some(changes) = self.capture.changes()? {
            self.store(&changes).await?;
            any = true;
            if !changes.is_partial {
                break;
            }
        }
        self.check_diverged()?;
        let (newest, now) = (self.writer.newest(), self.run.env.clock.wall());
        self.run.control.report_sync(newest, now.0);
        Ok(any)
    }

    async fn store(&mut self, changes: &Changes) -> Result<(), Interrupt> {
        let (from, diverged) = (
            self.capture.origin(changes),
            self.capture.diverged().clone(),
        );
        let source = || changes.source(diverged.clone());
        self.put(Level::CHANGES, source, from).await?;
        self.capture.mark_uploaded(changes);
        self.capture.is_removed_log_in_use |= self.is_log_removed;
        Ok(())
    }

    async fn store_whole(&mut self) -> Result<bool, Interrupt> {
        let Some((whole, end)) = self.capture.whole(None)? else {
            return Ok(false);
        };
        // The checksum goes into the header, so the database is read twice.
        let hashes = capture::hash(whole.rewind()).await?;
        let (checksum, diverged) = (hashes.checksum(), self.capture.diverged().clone());
        let from = origin(None, end, checksum);
        let all = || -> Box<dyn PageSource> {
            Box::new(Verified::new(whole.rewind(), checksum, diverged.clone()))
        };
        let last = self
            .writer
            .last()
            .filter(|_| self.writer.damage().is_none());
        // A single run may need the whole database every time. As changes, all those copies would
        // be compacted into every level and read by a restore.
        let fits = last.is_some_and(|last| last.page_size == whole.page_size);
        if !self.run.settings.once && fits && self.preserve_newest_state().await {
            // This keeps level 0 free of gaps, which Litestream needs in order to follow or compact
            // the backup.
            self.put(Level::CHANGES, all, from).await?;
        } else {
            self.has_skipped_change |= self.writer.newest() > Txid(0);
            let first = FirstPage::read(whole.rewind()).map_err(source_error)?;
            self.put(Level::SNAPSHOTS, all, from).await?;
            // Litestream can resume only from a level 0 file, so upload one as well.
            self.put(Level::CHANGES, || Box::new(first.clone()), from)
                .await?;
        }
        self.capture.mark_whole_uploaded(end, whole.pages, hashes);
        // Any damage that was found in the earlier files no longer matters.
        self.validator = Validator::start(self.run);
        Ok(true)
    }

    /// Makes the newest state the end of a level 1 file, so that it outlives level 0 even if an
    /// outdated copy replaces the database. If this fails, the caller must upload a snapshot, whose
    /// gap in level 0 ends a later merge at the same state.
    async fn preserve_newest_state(&mut self) -> bool {
        let is_compacted = !self.run.settings.levels.merge.is_empty();
        !is_compacted || compact_or_warn(&self.run.store, Level(1)).await.is_ok()
    }

    /// Uploads the next transaction as a change or a snapshot, and retries with the same pages
    /// until that succeeds or the WAL gets too long.
    async fn put(
        &mut self,
        level: Level,
        source: impl Fn() -> Box<dyn PageSource>,
        mut from: Origin,
    ) -> Result<(), Interrupt> {
        set_writer(&mut from.reserved, self.writer_id);
        let (unix_ms, max) = (self.now_ms(), self.writer.newest().next());
        let is_snapshot = level == Level::SNAPSHOTS;
        let min = if is_snapshot { Txid(1) } else { max };
        let file = FileId { level, min, max };
        if self.run.abandoned.skip_if_ambiguous(file) {
            return Err(Interrupt::Reopen("an abandoned upload may still be stored"));
        }
        // A WAL file doesn't shrink when it restarts, so only further growth counts.
        let log_bytes_max = self.capture.log_bytes()?.max(self.wal_bytes_max());
        let mut backoff = Retries::new(self.run);
        loop {
            let put = match self.confirm_sole_writer(file).await {
                Ok(()) if is_snapshot => self.writer.put_whole(max, source(), unix_ms, from).await,
                Ok(()) => self.writer.put_to(max, source(), unix_ms, from).await,
                Err(error) => Err(error),
            };
            match put {
                Ok(()) => {
                    tracing::debug!(last = ?self.writer.last(), "stored");
                    self.stored = self.run.env.clock.now();
                    self.run.finish_succession();
                    return Ok(());
                }
                Err(error) => backoff.wait(error).await?,
            }
            self.run.abandoned.add(file, from);
            if self.capture.log_bytes()? > log_bytes_max {
                return Err(Interrupt::Reopen(
                    "the WAL grew too large while the backup destination was unavailable",
                ));
            }
        }
    }

    /// After the lease has lapsed, verifies that no other writer has extended the backup. A free
    /// name for the `next` file doesn't prove that, because the other writer's file may have
    /// expired already.
    async fn confirm_sole_writer(&mut self, next: FileId) -> Result<(), BackupError> {
        let tenure = (self.run.tenure)();
        if tenure.is_some() && tenure == self.confirmed {
            return Ok(());
        }
        let files = list_files(&*self.run.store).await?;
        let mut files = files.iter().map(|file| file.id);
        // An earlier attempt may have stored `next`, which may have been compacted since.
        let may_be_ours =
            |file: &FileId| *file == next || file.max == next.max && file.level != Level::SNAPSHOTS;
        if let Some(file) = files.find(|file| file.max >= next.max && !may_be_ours(file)) {
            return Err(BackupError::Taken {
                place: self.run.store.name(),
                what: format!("that writer stored {file} while this process's lease was expired"),
            });
        }
        self.confirmed = tenure;
        Ok(())
    }

    fn wal_bytes_max(&self) -> u64 {
        let configured = self.capture.wal_bytes_max();
        configured.unwrap_or(self.run.settings.log_bytes_max)
    }

    fn check_wal_size(&self, growth: &mut WalGrowth) -> Result<(), BackupError> {
        let bytes = self.capture.log_bytes()?;
        let limit = self.wal_bytes_max();
        if growth.observe(bytes, limit, self.run.env.clock.now()) {
            tracing::warn!(
                path = %self.run.path.display(),
                bytes,
                limit,
                "the WAL has grown beyond its limit; look for a long or large transaction, a \
                 second replication of this database, or a slow destination"
            );
        }
        Ok(())
    }

    /// Lets a long WAL restart.
    async fn restart_wal(&mut self) -> Result<(), Interrupt> {
        let now = self.run.env.clock.now();
        let elapsed = now.since(self.last_wal_restart);
        // A snapshot or an audit in progress needs the WAL to stay unchanged.
        if !self.capture.needs_wal_restart(elapsed)
            || self.capture.is_log_discarded()
            || self.compactor.is_busy()
            || self.auditor.is_running()
            || elapsed < WAL_RESTART_INTERVAL
        {
            return Ok(());
        }
        self.last_wal_restart = now;
        for _ in 0..CHECKPOINTS_MAX {
            self.capture.start_advance()?;
            self.sync().await?;
            // The files may have been replaced during the upload, and a checkpoint must not write
            // to another database.
            if self.capture.files().are_replaced() {
                return Err(REPLACED);
            }
            self.capture.finish_advance()?;
            if self.capture.is_log_discarded() {
                return Ok(());
            }
            if !self.capture.checkpoint_captured() {
                return Ok(());
            }
            if self.capture.is_remainder_small()? {
                break;
            }
        }
        self.check_diverged()?;
        if let Some(last) = self.capture.restart_wal()? {
            self.store(&last).await?;
        }
        Ok(())
    }

    /// Starts compaction, retention or a snapshot in the background if one is due.
    async fn run_maintenance(&mut self) -> Result<(), Interrupt> {
        let now_ms = self.now_ms();
        match self.writer.last().map(|last| last.max) {
            Some(newest) if self.compactor.is_time_for_snapshot(newest, now_ms).await => {
                self.snapshot().await
            }
            _ => Ok(()),
        }
    }

    async fn snapshot(&mut self) -> Result<(), Interrupt> {
        let reader = self.capture.open_extra_reader()?;
        self.sync().await?;
        if self.capture.is_new() {
            return Ok(());
        }
        let whole = self.capture.verified(Some(reader)).ok_or(OVERWRITTEN)?;
        let writer = self.writer.clone();
        self.compactor
            .begin_snapshot(async move { writer.snapshot(whole).await });
        Ok(())
    }

    fn now_ms(&self) -> i64 {
        i64::try_from(self.run.env.clock.wall().0).unwrap_or(i64::MAX)
    }
}
