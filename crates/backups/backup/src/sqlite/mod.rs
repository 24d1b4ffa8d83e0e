//! Replicates a database that another application writes, as Litestream does. Replication adds no
//! table to the database and doesn't change its contents.
//!
//! ```text
//!   application ─► app.db-wal ─► Capture ─► Writer ─► level 0 of the backup
//!                  (polled after a write)     └─ background: compaction, snapshots, retention
//! ```
//!
//! Changes are appended only to a history whose checksum matches the database (`checksum`). When
//! the database's files are replaced or overwritten (`files`, `audit`), the database is reopened
//! and its checksum is compared again. If the checksum differs, the whole database is uploaded.
//! A failure to read the database is handled in the same way, after a delay (`retry`).

mod abandoned;
mod audit;
mod capture;
mod checksum;
mod control;
mod files;
mod identity;
mod options;
mod ownership;
mod pages;
mod replicator;
mod retry;
mod run;
mod tuning;
mod validation;
mod wal;
mod wal_growth;
mod watcher;

pub use control::{ReplicateControl, ReplicateStatus};
pub use identity::{record_empty_restore, record_restore};
pub use tuning::Tuning;

use crate::error::BackupError;
use crate::lease::{LeaseFile, LeaseGuard};
use crate::store::Store;
use crate::writer::Writer;
use abandoned::Abandoned;
use capture::{Capture, is_open_elsewhere, source_error};
use files::Version;
pub use options::ReplicateOptions;
use ownership::Admission;
use replicator::{Interrupt, Replicator};
use retry::{RETRY_DELAY_MIN, Retries, is_unusable_database};
use run::{Run, wait_for_shutdown};
use sqlrep_env::{Env, Lock, Retry};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// A replaced database may still be in the middle of being copied. It is reopened once it has been
/// unchanged for one polling interval, or after the maximum number of polls.
const SETTLE_POLL: Duration = Duration::from_millis(100);
const SETTLE_POLLS_MAX: u32 = 20;

/// Maximum number of times that the database is reopened in a single run or during shutdown.
const REOPENS_MAX: u32 = 10;

/// After the database has been open for this long, a failure starts with the shortest delay again.
const STABLE_AFTER: Duration = Duration::from_secs(60);

/// A writer and a database that were opened again.
struct Resumed {
    /// The lease's tenure number from just before the writer read the backup.
    tenure: Option<u64>,
    writer: Writer,
    capture: Capture,
}

/// Replicates the database at `path`, waiting for it to be created if necessary. Returns once
/// `stop` is true and all earlier commits have been uploaded.
///
/// # Errors
///
/// Returns [`BackupError::Taken`] if another writer uses the destination. Also fails if `path`
/// isn't a usable database at the start, or if the destination fails permanently. Other failures
/// are retried, and are returned only by a single run or after `stop` has become true.
pub async fn replicate(
    path: &Path,
    store: Arc<dyn Store>,
    settings: ReplicateOptions,
    env: Env,
    stop: watch::Receiver<bool>,
) -> Result<(), BackupError> {
    let control = ReplicateControl::default();
    replicate_with(path, store, settings, control, env, stop).await
}

/// Like [`replicate`], with the optional behavior in `control`.
///
/// # Errors
///
/// See [`replicate`].
pub async fn replicate_with(
    path: &Path,
    store: Arc<dyn Store>,
    settings: ReplicateOptions,
    control: ReplicateControl,
    env: Env,
    stop: watch::Receiver<bool>,
) -> Result<(), BackupError> {
    let mut run = Run {
        path: path.to_owned(),
        env,
        settings,
        control,
        stop,
        store,
        tenure: Box::new(|| None),
        abandoned: Abandoned::default(),
        ownership: Lock::default(),
    };
    let done = Box::pin(run.start_and_replicate()).await;
    done.inspect_err(|error| run.control.report_error(error))
}

/// Waits for the application to create its database. Returns false if shutdown is requested first.
async fn wait_for_database(path: &Path, mut stop: watch::Receiver<bool>) -> bool {
    if path.exists() {
        return true;
    }
    tracing::warn!(
        path = %path.display(),
        "the database doesn't exist yet; waiting for it to be created"
    );
    let created = async {
        while !path.exists() {
            sleep(RETRY_DELAY_MIN).await;
        }
    };
    tokio::select! {
        () = created => true,
        // A short-lived application may have created the database since the last poll.
        () = wait_for_shutdown(&mut stop) => path.exists(),
    }
}

impl Run {
    /// Returns whether the run ends as soon as everything has been uploaded.
    fn is_ending(&self) -> bool {
        self.settings.once || *self.stop.borrow()
    }

    async fn start_and_replicate(&mut self) -> Result<(), BackupError> {
        let Some((capture, mut lease)) = self.start().await? else {
            return Ok(());
        };
        self.tenure = Box::new(lease.tenure());
        let done = tokio::select! {
            done = self.replicate(capture) => done,
            error = lease.lost() => Err(error),
        };
        match lease.end().await {
            Err(error) if error.retry() == Retry::Safe => {
                tracing::warn!(%error, "failed to release the backup lease; it will expire");
                done
            }
            ended => done.and(ended),
        }
    }

    /// Opens the database and takes the lease. Returns `None` if shutdown is requested before
    /// there is anything to upload.
    async fn start(&self) -> Result<Option<(Capture, LeaseGuard)>, BackupError> {
        let (process, random) = (std::process::id(), self.env.entropy.next());
        let path = self.path.display();
        let owner = format!("process {process} for {path} ({random:016x})");
        let mut backoff = Retries::new(self);
        loop {
            if !self.settings.once && !wait_for_database(&self.path, self.stop.clone()).await {
                return Ok(None);
            }
            // The database is closed between attempts, so that its WAL can restart.
            let (error, can_pass) = match Capture::open(&self.path, &self.control.tuning) {
                Ok(mut capture) => {
                    let (store, clock) = (self.store.clone(), self.env.clock.clone());
                    let lease = LeaseFile::new(store, clock, owner.clone());
                    match Box::pin(self.acquire(&mut capture, lease)).await {
                        Ok(Admission::Leased(lease)) => {
                            return Ok(Some((capture, lease.keep_alive())));
                        }
                        Ok(Admission::Complete) => return Ok(None),
                        Ok(Admission::Reopen) => continue,
                        Ok(Admission::Rejected(error)) => return Err(error),
                        Err(error) => {
                            let can_pass = error.retry() == Retry::Safe;
                            (error, can_pass)
                        }
                    }
                }
                Err(error) => {
                    let can_pass = !is_unusable_database(&error);
                    (error, can_pass)
                }
            };
            let keeps_trying = self.control.keep_trying && !self.is_ending();
            if self.settings.once || !(can_pass || keeps_trying) {
                return Err(error);
            }
            backoff.wait_after_any(error).await?;
        }
    }

    async fn replicate(&self, mut capture: Capture) -> Result<(), BackupError> {
        let mut tenure = (self.tenure)();
        let mut writer = match Writer::resume(self.store.clone()).await {
            Ok(writer) => writer,
            Err(error) => {
                drop(capture);
                Retries::new(self).wait(error).await?;
                let Some(resumed) = self.resume().await? else {
                    return Ok(());
                };
                (tenure, capture) = (resumed.tenure, resumed.capture);
                resumed.writer
            }
        };
        let (mut reopens_left, mut backoff) = (REOPENS_MAX, Retries::new(self));
        loop {
            let opened = self.env.clock.now();
            let replicator = Replicator::new(self, &mut capture, writer, tenure);
            let ended = replicator.run().await;
            let is_complete = matches!(ended, Err(Interrupt::StoppedWithoutLog));
            let (reason, failure) = match ended {
                Ok(()) => return Ok(()),
                Err(Interrupt::StoppedWithoutLog) => ("the WAL was removed", None),
                Err(Interrupt::Reopen(reason)) => (reason, None),
                Err(Interrupt::Failed(
                    error @ (BackupError::Source { .. } | BackupError::Local { .. }),
                )) => ("the database could not be read", Some(error)),
                Err(Interrupt::Failed(error)) => return Err(error),
            };
            if self.is_ending() {
                if reopens_left == 0 {
                    return Err(failure.unwrap_or_else(|| source_error(reason)));
                }
                reopens_left -= 1;
            }
            let files = capture.files().clone();
            let is_same_database = !files.are_replaced();
            let handle = capture.close();
            // Wait for any snapshot or audit that is still reading the database file.
            while handle.strong_count() > 0 {
                sleep(RETRY_DELAY_MIN).await;
            }
            if let Some(error) = failure {
                if self.env.clock.now().since(opened) >= STABLE_AFTER {
                    backoff = Retries::new(self);
                }
                backoff.wait_after_any(error).await?;
            }
            // A new connection wouldn't see the commits of an application that uses a removed WAL.
            // The WAL is checked again because an application may have started during the probe.
            while is_same_database
                && files.is_log_removed()
                && is_open_elsewhere(&self.path)
                && files.is_log_removed()
            {
                if is_complete {
                    return Ok(());
                }
                let what = "another process uses a WAL that was removed; restart that process";
                if self.is_ending() {
                    return Err(source_error(what));
                }
                backoff.wait_after_any(source_error(what)).await?;
            }
            tracing::warn!(path = %self.path.display(), "{reason}; reopening the database");
            let Some(resumed) = self.resume().await? else {
                return Ok(());
            };
            (tenure, writer, capture) = (resumed.tenure, resumed.writer, resumed.capture);
        }
    }

    /// Opens a writer, and then the database. The database stays closed until the destination is
    /// reachable, so that its WAL can restart. Returns `None` if shutdown is requested before a
    /// database exists.
    async fn resume(&self) -> Result<Option<Resumed>, BackupError> {
        let mut backoff = Retries::new(self);
        let (tenure, writer) = loop {
            let tenure = (self.tenure)();
            match Writer::resume(self.store.clone()).await {
                Ok(writer) => break (tenure, writer),
                Err(error) => backoff.wait(error).await?,
            }
        };
        Ok(self.reopen().await?.map(|capture| Resumed {
            tenure,
            writer,
            capture,
        }))
    }

    /// Opens the database that is currently at the path. Returns `None` if shutdown is requested
    /// before a database exists.
    async fn reopen(&self) -> Result<Option<Capture>, BackupError> {
        let mut backoff = Retries::new(self);
        loop {
            if !self.settings.once && !wait_for_database(&self.path, self.stop.clone()).await {
                return Ok(None);
            }
            for _ in 0..SETTLE_POLLS_MAX {
                let before = Version::of(&self.path).filter(|version| version.bytes > 0);
                sleep(SETTLE_POLL).await;
                if before.is_some() && before == Version::of(&self.path) {
                    break;
                }
            }
            match Capture::open(&self.path, &self.control.tuning) {
                Ok(capture) => return Ok(Some(capture)),
                Err(error) => backoff.wait_after_any(error).await?,
            }
        }
    }
}
