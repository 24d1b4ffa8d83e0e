//! Schedules the maintenance of a backup: compaction, snapshots, retention and checks for damage.
//! One job runs at a time, concurrently with the writer.

use crate::error::BackupError;
use crate::levels::{Levels, compact, expire, is_due};
use crate::monitor::{Damage, Monitor};
use crate::store::{Level, Store};
use futures_util::FutureExt;
use sqlrep_ltx::Txid;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

/// Interval at which the schedule is evaluated.
const TICK: Duration = Duration::from_secs(1);

/// Interval between two searches for expired files.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(15);

/// Time between two checks for damage, in milliseconds.
const CHECK_INTERVAL_MS: u64 = 15_000;

/// A check for damage, which returns its monitor for the next check.
type Check = JoinHandle<(Monitor, Result<Option<Damage>, BackupError>)>;

/// Runs the background maintenance of a backup. Dropping it cancels the job in progress, which
/// leaves no partial file.
#[derive(Debug)]
pub struct Compactor {
    store: Arc<dyn Store>,
    levels: Levels,
    /// Time at which the schedule was last evaluated, in milliseconds since 1970.
    tick_ms: i64,
    job: Option<JoinHandle<()>>,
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
            tick_ms: 0,
            job: None,
            monitor: None,
            check: None,
            checked_ms: None,
        }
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
                        Err(error) => tracing::warn!(%error, "failed to check the backup"),
                    }
                }
                Err(error) => tracing::warn!(%error, "failed to check the backup"),
            }
        }
        let is_due = |checked_ms: i64| checked_ms.abs_diff(now_ms) >= CHECK_INTERVAL_MS;
        if self.checked_ms.is_none_or(is_due) {
            self.checked_ms = Some(now_ms);
            let mut monitor = self.take_monitor();
            self.check = Some(tokio::spawn(async move {
                let result = monitor.check(stored).await;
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
    pub(crate) fn listed_newest(&self) -> Txid {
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
        if !self.is_busy() {
            self.job = Some(tokio::spawn(job));
        }
    }

    /// Starts compaction and retention if they are due. `newest` is the last stored transaction.
    ///
    /// Returns true if a snapshot is due instead. Only the caller can read the database, so it must
    /// [start](Self::begin) that job.
    pub async fn is_time_for_snapshot(&mut self, newest: Txid, now_ms: i64) -> bool {
        let last = self.tick_ms;
        if self.is_busy() || !is_due(TICK, last, now_ms) {
            return false;
        }
        self.tick_ms = now_ms;
        if is_due(self.levels.snapshot, last, now_ms)
            && self.needs_snapshot(newest, last, now_ms).await
        {
            return true;
        }
        let due: Vec<Level> = (1..)
            .zip(&self.levels.merge)
            .filter(|(_, every)| is_due(**every, last, now_ms))
            .map(|(level, _)| Level(level))
            .collect();
        if last > 0 && (!due.is_empty() || is_due(EXPIRY_INTERVAL, last, now_ms)) {
            let (store, levels) = (self.store.clone(), self.levels.clone());
            self.begin(compact_and_expire(store, levels, due, now_ms));
        }
        false
    }

    /// Returns whether the newest snapshot is older than transaction `newest`. On the first call, a
    /// snapshot from the current snapshot interval is sufficient.
    async fn needs_snapshot(&mut self, newest: Txid, last_ms: i64, now_ms: i64) -> bool {
        let Ok(snapshots) = self.store.list(Level::SNAPSHOTS).await else {
            // Retry on the next tick.
            self.tick_ms = last_ms;
            return false;
        };
        let Some(snapshot) = snapshots.last() else {
            return true;
        };
        let is_old = last_ms > 0 || is_due(self.levels.snapshot, snapshot.unix_ms, now_ms);
        is_old && newest > snapshot.id.max
    }
}

async fn compact_and_expire(store: Arc<dyn Store>, levels: Levels, due: Vec<Level>, now_ms: i64) {
    for level in due {
        if let Err(error) = compact(&store, level).await {
            tracing::warn!(level = level.0, %error, "failed to compact backup files");
        }
    }
    if let Err(error) = expire(&*store, &levels, now_ms).await {
        tracing::warn!(%error, "failed to delete expired backup files");
    }
}
