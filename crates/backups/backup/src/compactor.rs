//! Schedules the maintenance of a backup: compaction, snapshots, retention and checks for damage.
//! One job runs at a time, concurrently with the writer.

mod progress;

use crate::clock_steps::SKEW_MAX_MS;
use crate::error::BackupError;
use crate::levels::{Levels, compact, delete_expired, is_due};
use crate::monitor::{Damage, Monitor};
use crate::store::{Level, Store, StoredFile};
use futures_util::FutureExt;
use progress::Progress;
use sqlrep_ltx::Txid;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

/// Interval at which the schedule is evaluated.
const TICK: Duration = Duration::from_secs(1);

/// Default interval between two searches for expired files.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(15);

/// Time between two checks for damage, in milliseconds.
const CHECK_INTERVAL_MS: u64 = 15_000;

/// Initial and maximum delay between the end of a failed snapshot and the next attempt, in
/// milliseconds. Compaction and retention run in the meantime.
const SNAPSHOT_RETRY_MIN_MS: u64 = 5_000;
const SNAPSHOT_RETRY_MAX_MS: u64 = 300_000;

/// A snapshot that was requested from the caller, but hasn't been seen at the destination.
#[derive(Clone, Copy, Debug)]
struct PendingSnapshot {
    /// The newest transaction when the snapshot became due.
    txid: Txid,
    /// Time at which the latest attempt was seen to have ended, in milliseconds since 1970.
    ended_ms: Option<i64>,
    delay_ms: u64,
}

/// A kind of background maintenance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Job {
    /// The upload of a periodic snapshot.
    Snapshot,
    /// The compaction of the levels that are due.
    Compaction,
    /// The deletion of expired files.
    Retention,
}

type Observe = dyn Fn(Job, Option<&BackupError>) + Send + Sync;

#[derive(Clone)]
struct Observer(Option<Arc<Observe>>);

impl fmt::Debug for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Observer").finish_non_exhaustive()
    }
}

impl Observer {
    fn report(&self, job: Job, error: Option<&BackupError>) {
        if let Some(observe) = &self.0 {
            observe(job, error);
        }
    }
}

/// A check for damage, which returns its monitor for the next check.
type Check = JoinHandle<(Monitor, Result<Option<Damage>, BackupError>)>;

/// The result of a job.
#[derive(Debug)]
struct Finished {
    progress: Progress,
    /// The levels in which files may have been added or deleted.
    changed: BTreeSet<Level>,
}

/// Runs the background maintenance of a backup. Dropping it cancels the job in progress, which
/// leaves no partial file.
#[derive(Debug)]
pub struct Compactor {
    store: Arc<dyn Store>,
    levels: Levels,
    /// Whether `levels` has changed since the latest search for expired files began.
    has_new_levels: bool,
    expiry_interval: Duration,
    /// Time at which the schedule was last evaluated, in milliseconds since 1970.
    tick_ms: i64,
    /// The value of `tick_ms` before the latest snapshot, until compaction and retention have had a
    /// turn again.
    displaced_ms: Option<i64>,
    job: Option<JoinHandle<Finished>>,
    progress: Progress,
    /// The levels that jobs have changed since the start of the latest check.
    changed: BTreeSet<Level>,
    observer: Observer,
    pending_snapshot: Option<PendingSnapshot>,
    /// `None` before the first check and during a check.
    monitor: Option<Monitor>,
    /// The check in progress. It is not a job, so a long upload doesn't delay it.
    check: Option<Check>,
    /// Start of the latest check, in milliseconds since 1970.
    checked_ms: Option<i64>,
}

impl Drop for Compactor {
    fn drop(&mut self) {
        if let Some(job) = &self.job {
            job.abort();
        }
        if let Some(check) = &self.check {
            check.abort();
        }
    }
}

impl Compactor {
    /// Creates a compactor that maintains `store` according to `levels`.
    #[must_use]
    pub const fn new(store: Arc<dyn Store>, levels: Levels) -> Self {
        Self {
            store,
            levels,
            has_new_levels: false,
            expiry_interval: EXPIRY_INTERVAL,
            tick_ms: 0,
            displaced_ms: None,
            job: None,
            progress: Progress::new(),
            changed: BTreeSet::new(),
            observer: Observer(None),
            pending_snapshot: None,
            monitor: None,
            check: None,
            checked_ms: None,
        }
    }

    /// Replaces the schedule and the retention for the jobs that start from now on.
    pub fn set_levels(&mut self, levels: Levels) {
        self.has_new_levels |= self.levels != levels;
        self.levels = levels;
    }

    /// Sets the interval between two searches for expired files. `None` selects the default.
    pub(crate) fn with_expiry_interval(mut self, interval: Option<Duration>) -> Self {
        self.expiry_interval = interval.unwrap_or(EXPIRY_INTERVAL);
        self
    }

    /// Sets a function that is called at the end of each job, with the error if the job failed.
    #[must_use]
    pub fn with_observer(
        mut self,
        observe: impl Fn(Job, Option<&BackupError>) + Send + Sync + 'static,
    ) -> Self {
        self.observer = Observer(Some(Arc::new(observe)));
        self
    }

    /// Returns the damage that the latest background check found, and starts the next check when it
    /// is due. Each result is returned only once. Call this at least every 10 seconds, even while
    /// nothing is being written. `stored` is the last transaction that the caller knows to be
    /// stored.
    pub fn poll_damage(&mut self, stored: Txid, now_ms: i64) -> Option<Damage> {
        if let Some(check) = &mut self.check {
            let finished = check.now_or_never()?;
            self.check = None;
            match finished {
                Ok((monitor, result)) => {
                    self.monitor = Some(monitor);
                    match result {
                        Ok(damage) => return damage,
                        Err(error) => {
                            tracing::warn!(%error, "failed to check the backup");
                            // Only the next snapshot makes the backup readable with these keys.
                            if matches!(error, BackupError::Key { .. }) {
                                self.observer.report(Job::Snapshot, Some(&error));
                            }
                        }
                    }
                }
                Err(error) => tracing::warn!(%error, "failed to check the backup"),
            }
        }
        let is_due = |checked_ms: i64| checked_ms.abs_diff(now_ms) >= CHECK_INTERVAL_MS;
        if self.checked_ms.is_none_or(is_due) {
            self.checked_ms = Some(now_ms);
            self.collect_job();
            let (mut monitor, changed) = (self.take_monitor(), std::mem::take(&mut self.changed));
            self.check = Some(tokio::spawn(async move {
                let result = monitor.check_again(stored, changed).await;
                (monitor, result)
            }));
        }
        None
    }

    /// Checks for damage immediately, and cancels any background check that is in progress.
    ///
    /// # Errors
    ///
    /// Fails if the destination can't be read.
    pub async fn check(&mut self, stored: Txid) -> Result<Option<Damage>, BackupError> {
        if let Some(mut check) = self.check.take() {
            check.abort();
            let finished = (&mut check).now_or_never().and_then(Result::ok);
            self.monitor = finished.map(|(monitor, _)| monitor);
        }
        let monitor = self.take_monitor();
        self.monitor.insert(monitor).check(stored).await
    }

    /// Returns the highest transaction that the latest check listed, or 0 while a check is in
    /// progress.
    #[must_use]
    pub fn listed_newest(&self) -> Txid {
        self.monitor
            .as_ref()
            .map_or(Txid(0), |monitor| monitor.newest)
    }

    fn take_monitor(&mut self) -> Monitor {
        let monitor = self.monitor.take();
        monitor.unwrap_or_else(|| Monitor::new(self.store.clone()))
    }

    /// Returns whether a job is in progress.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.job.as_ref().is_some_and(|job| !job.is_finished())
    }

    /// Starts `job` in the background, unless another job is in progress.
    pub fn begin(&mut self, job: impl Future<Output = ()> + Send + 'static) {
        if self.is_busy() {
            return;
        }
        self.collect_job();
        // The job may store a snapshot.
        self.progress.require_expiry();
        let (progress, changed) = (self.progress.clone(), [Level::SNAPSHOTS].into());
        self.job = Some(tokio::spawn(job.map(|()| Finished { progress, changed })));
    }

    /// Records the result of a job that has ended.
    fn collect_job(&mut self) {
        let Some(ended) = self.job.as_mut().and_then(FutureExt::now_or_never) else {
            return;
        };
        self.job = None;
        match ended {
            Ok(finished) => {
                self.progress = finished.progress;
                self.changed.extend(finished.changed);
            }
            Err(error) => tracing::warn!(%error, "failed to maintain the backup"),
        }
    }

    /// Like [`begin`](Self::begin), for the upload of a snapshot, whose result is reported.
    pub fn begin_snapshot(
        &mut self,
        upload: impl Future<Output = Result<(), BackupError>> + Send + 'static,
    ) {
        let observer = self.observer.clone();
        self.begin(async move {
            let error = upload.await.err();
            if let Some(error) = &error {
                tracing::warn!(%error, "failed to upload a snapshot");
            }
            observer.report(Job::Snapshot, error.as_ref());
        });
    }

    /// Returns whether a snapshot has become due and hasn't been seen at the destination yet.
    #[must_use]
    pub const fn is_snapshot_pending(&self) -> bool {
        self.pending_snapshot.is_some()
    }

    /// Starts compaction and retention if they are due. `newest` is the last stored transaction.
    ///
    /// Returns true if a snapshot is due instead. Only the caller can read the database, so it must
    /// [start](Self::begin_snapshot) that job. If the job stores no snapshot, another one is soon
    /// due.
    pub async fn is_time_for_snapshot(&mut self, newest: Txid, now_ms: i64) -> bool {
        // After the clock is set back, the schedule must not wait for the old time.
        self.tick_ms = self.tick_ms.min(now_ms);
        let last = self.tick_ms;
        if self.is_busy() || !is_due(TICK, last, now_ms) {
            return false;
        }
        let is_snapshot_due = is_due(self.levels.snapshot, last, now_ms);
        // If snapshots take their whole interval, the next one is always due. It waits for one job,
        // or else no file would ever be compacted or deleted.
        if is_snapshot_due
            && let Some(since_ms) = self.displaced_ms.take()
            && self.begin_maintenance(newest, since_ms, now_ms)
        {
            return false;
        }
        self.tick_ms = now_ms;
        if is_snapshot_due && self.needs_snapshot(newest, last, now_ms).await {
            self.displaced_ms = Some(last).filter(|last| *last > 0);
            self.pending_snapshot = Some(PendingSnapshot {
                txid: newest,
                ended_ms: None,
                delay_ms: SNAPSHOT_RETRY_MIN_MS,
            });
            return true;
        }
        if self.needs_snapshot_retry(now_ms).await {
            return true;
        }
        let has_passed = |every: &Duration| is_due(*every, last, now_ms);
        let is_merge_due = self.levels.merge.iter().any(has_passed);
        if last > 0 && (is_merge_due || has_passed(&self.expiry_interval)) {
            self.displaced_ms = None;
            self.begin_maintenance(newest, last, now_ms);
        }
        false
    }

    /// Starts a job for retention and for the levels that have become due after `last_ms`. Returns
    /// false if neither has work to do.
    fn begin_maintenance(&mut self, newest: Txid, last_ms: i64, now_ms: i64) -> bool {
        let due: Vec<Level> = (1..)
            .zip(&self.levels.merge)
            .filter(|(_, every)| is_due(**every, last_ms, now_ms))
            .map(|(level, _)| Level(level))
            .collect();
        let (store, levels) = (self.store.clone(), self.levels.clone());
        self.collect_job();
        if std::mem::take(&mut self.has_new_levels) {
            self.progress.require_expiry();
        }
        let (progress, observer) = (self.progress.clone(), self.observer.clone());
        let is_needed = |level: &Level| progress.needs_compaction(*level, newest);
        let has_work = due.iter().any(is_needed) || progress.needs_expiry(newest, now_ms);
        if has_work {
            let job = compact_and_expire(store, levels, due, progress, newest, now_ms, observer);
            self.job = Some(tokio::spawn(job));
        }
        has_work
    }

    /// Returns whether the newest snapshot is older than transaction `newest`. On the first call, a
    /// snapshot from the current snapshot interval is sufficient.
    async fn needs_snapshot(&mut self, newest: Txid, last_ms: i64, now_ms: i64) -> bool {
        let Ok(snapshots) = self.store.list(Level::SNAPSHOTS).await else {
            // Retry on the next tick.
            self.tick_ms = last_ms;
            return false;
        };
        match snapshots.last() {
            Some(snapshot) if last_ms > 0 => newest > snapshot.id.max,
            last => is_snapshot_overdue(last, newest, &self.levels, now_ms),
        }
    }

    /// Returns whether the requested snapshot is still missing, and the delay after the latest
    /// attempt is over.
    async fn needs_snapshot_retry(&mut self, now_ms: i64) -> bool {
        let Some(pending) = &mut self.pending_snapshot else {
            return false;
        };
        if pending.ended_ms.get_or_insert(now_ms).abs_diff(now_ms) < pending.delay_ms {
            return false;
        }
        pending.ended_ms = None;
        let Ok(snapshots) = self.store.list(Level::SNAPSHOTS).await else {
            return false;
        };
        if snapshots.iter().any(|file| file.id.max >= pending.txid) {
            self.pending_snapshot = None;
            return false;
        }
        pending.delay_ms = (pending.delay_ms * 2).min(SNAPSHOT_RETRY_MAX_MS);
        true
    }
}

/// Returns whether `last`, the newest snapshot, predates both transaction `newest` and the current
/// snapshot interval.
pub(crate) fn is_snapshot_overdue(
    last: Option<&StoredFile>,
    newest: Txid,
    levels: &Levels,
    now_ms: i64,
) -> bool {
    last.is_none_or(|last| newest > last.id.max && is_outdated(last, levels.snapshot, now_ms))
}

/// Returns whether `file` is from an earlier interval, or a wrong clock has put it in a later one.
pub(crate) fn is_outdated(file: &StoredFile, every: Duration, now_ms: i64) -> bool {
    is_due(every, file.unix_ms, now_ms)
        || is_due(every, now_ms.saturating_add(SKEW_MAX_MS), file.unix_ms)
}

/// Compacts each level that has no file from its current interval, or every level if `all` is true.
pub(crate) async fn compact_overdue(
    store: &Arc<dyn Store>,
    levels: &Levels,
    now_ms: i64,
    all: bool,
) {
    for (level, every) in (1..).map(Level).zip(&levels.merge) {
        // If the listing fails, the compaction fails too and reports the cause.
        let last = store
            .list(level)
            .await
            .ok()
            .and_then(|mut files| files.pop());
        if all || last.is_none_or(|last| is_outdated(&last, *every, now_ms)) {
            // The failure is logged, and the next run tries again.
            compact_or_warn(store, level).await.ok();
        }
    }
}

/// Compacts one level, and logs the error if that fails. Returns the number of files merged.
pub(crate) async fn compact_or_warn(
    store: &Arc<dyn Store>,
    level: Level,
) -> Result<usize, BackupError> {
    compact(store, level).await.inspect_err(|error| {
        tracing::warn!(level = level.0, %error, "failed to compact backup files");
    })
}

async fn compact_and_expire(
    store: Arc<dyn Store>,
    levels: Levels,
    due: Vec<Level>,
    mut progress: Progress,
    newest: Txid,
    now_ms: i64,
    observer: Observer,
) -> Finished {
    let (mut changed, mut results) = (BTreeSet::new(), Vec::new());
    for level in due {
        if !progress.needs_compaction(level, newest) {
            continue;
        }
        let merged = compact_or_warn(&store, level).await;
        if merged.is_ok() {
            progress.record_compaction(level, newest);
        }
        if !matches!(merged, Ok(0)) {
            changed.insert(level);
        }
        results.push(merged);
    }
    if !results.is_empty() {
        let first_error = results.into_iter().find_map(Result::err);
        observer.report(Job::Compaction, first_error.as_ref());
    }
    // Level 0 files can expire once level 1 has their transactions.
    if changed.contains(&Level(1)) {
        progress.require_expiry();
    }
    if progress.needs_expiry(newest, now_ms) {
        let expired = delete_expired(&*store, &levels, now_ms).await;
        match &expired {
            Ok(expiry) => {
                progress.record_expiry(newest, expiry.next_ms);
                changed.extend(expiry.files.iter().map(|file| file.level));
            }
            Err(error) => tracing::warn!(%error, "failed to delete expired backup files"),
        }
        observer.report(Job::Retention, expired.as_ref().err());
    }
    Finished { progress, changed }
}
