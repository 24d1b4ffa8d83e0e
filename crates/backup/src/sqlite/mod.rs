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

mod audit;
mod capture;
mod checksum;
mod files;
mod pages;
mod replicator;
mod wal;
mod watcher;

use crate::error::BackupError;
use crate::lease::Lease;
use crate::levels::Levels;
use crate::store::Store;
use crate::writer::Writer;
use capture::{Capture, is_open_elsewhere, source_error};
use files::Version;
use replicator::{Interrupt, Replicator};
use sqlrep_env::{Env, Retry};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// Initial and maximum delay between retries of a failed request to the destination.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);

/// Maximum time spent retrying a failing destination after shutdown was requested.
const SHUTDOWN_RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// A replaced database may still be in the middle of being copied. It is reopened once it has been
/// unchanged for one polling interval, or after the maximum number of polls.
const SETTLE_POLL: Duration = Duration::from_millis(100);
const SETTLE_POLLS_MAX: u32 = 20;

/// Maximum number of attempts to open a replaced database, and to upload it during shutdown.
const REOPENS_MAX: u32 = 10;

/// Options for [`replicate`].
#[derive(Clone, Debug)]
pub struct ReplicateOptions {
    /// Minimum interval between two level 0 files.
    pub interval: Duration,
    /// The compaction schedule and retention policy.
    pub levels: Levels,
    /// Whether to stop as soon as everything has been uploaded.
    pub once: bool,
    /// Maximum size of the WAL while the destination is unavailable. Beyond this size the WAL is
    /// released, and the whole database is uploaded later.
    pub log_bytes_max: u64,
}

/// Exponential backoff for a failing destination.
struct Backoff {
    pause: Duration,
    /// Remaining retry time, which counts down only during shutdown.
    left: Duration,
}

impl Default for Backoff {
    fn default() -> Self {
        Self {
            pause: RETRY_DELAY_MIN,
            left: SHUTDOWN_RETRY_TIMEOUT,
        }
    }
}

impl Backoff {
    /// Sleeps until the next retry. Returns `error` if it is permanent or the retry time is used
    /// up.
    async fn wait(&mut self, error: BackupError, is_stopping: bool) -> Result<(), BackupError> {
        if error.retry() == Retry::Useless || self.left.is_zero() {
            return Err(error);
        }
        tracing::warn!(%error, "backup failed; retrying");
        sleep(self.pause).await;
        if is_stopping {
            self.left = self.left.saturating_sub(self.pause);
        }
        self.pause = (self.pause * 2).min(RETRY_DELAY_MAX);
        Ok(())
    }
}

/// The state of one call of [`replicate`] that is kept when the database is reopened.
struct Run {
    path: PathBuf,
    env: Env,
    settings: ReplicateOptions,
    stop: watch::Receiver<bool>,
    store: Arc<dyn Store>,
    /// See `LeaseGuard::tenure`.
    tenure: Box<dyn Fn() -> Option<u64> + Send + Sync>,
}

/// Replicates the database at `path`, waiting for it to be created if necessary. Returns once
/// `stop` is true and all earlier commits have been uploaded.
///
/// # Errors
///
/// Returns [`BackupError::Taken`] if another writer uses the destination. Also fails if the
/// database can't be read or the destination fails permanently.
pub async fn replicate(
    path: &Path,
    store: Arc<dyn Store>,
    settings: ReplicateOptions,
    env: Env,
    stop: watch::Receiver<bool>,
) -> Result<(), BackupError> {
    if !settings.once && !wait_for_database(path, stop.clone()).await {
        return Ok(());
    }
    let capture = Capture::open(path)?;
    let (process, random) = (std::process::id(), env.entropy.next());
    let owner = format!("process {process} for {} ({random:016x})", path.display());
    let lease = Lease::take(store.clone(), env.clock.clone(), owner).await?;
    let mut lease = lease.keep_alive();
    let run = Run {
        path: path.to_owned(),
        env,
        settings,
        stop,
        store,
        tenure: Box::new(lease.tenure()),
    };
    let done = tokio::select! {
        done = run.replicate(capture) => done,
        error = lease.lost() => Err(error),
    };
    let ended = lease.end().await;
    done.and(ended)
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
        () = wait_for_shutdown(&mut stop) => false,
    }
}

/// Completes when shutdown is requested.
async fn wait_for_shutdown(stop: &mut watch::Receiver<bool>) {
    if stop.wait_for(|stop| *stop).await.is_err() {
        // The sender was dropped, so shutdown can no longer be requested.
        std::future::pending::<()>().await;
    }
}

impl Run {
    fn is_stopping(&self) -> bool {
        *self.stop.borrow()
    }

    async fn replicate(&self, mut capture: Capture) -> Result<(), BackupError> {
        let mut tenure = (self.tenure)();
        let mut writer = Writer::resume(self.store.clone()).await?;
        let mut reopens_left = REOPENS_MAX;
        loop {
            let replicator = Replicator::new(self, &mut capture, writer, tenure);
            let ended = replicator.run().await;
            let is_complete = matches!(ended, Err(Interrupt::StoppedWithoutLog));
            let reason = match ended {
                Err(Interrupt::StoppedWithoutLog) => "the WAL was removed",
                Ok(()) => return Ok(()),
                Err(Interrupt::Failed(error)) => return Err(error),
                Err(Interrupt::Reopen(reason)) => reason,
            };
            if self.is_stopping() || self.settings.once {
                reopens_left = reopens_left
                    .checked_sub(1)
                    .ok_or_else(|| source_error(reason))?;
            }
            let files = capture.files().clone();
            let is_same_database = !files.are_replaced();
            let handle = capture.close();
            // Wait for any snapshot or audit that is still reading the database file.
            while handle.strong_count() > 0 {
                sleep(RETRY_DELAY_MIN).await;
            }
            // A new connection wouldn't see the commits of an application that uses a removed WAL.
            // The WAL is checked again because an application may have started during the probe.
            if is_same_database
                && files.is_log_removed()
                && is_open_elsewhere(&self.path)
                && files.is_log_removed()
            {
                let what = "another process uses a WAL that was removed; restart that process";
                return if is_complete {
                    Ok(())
                } else {
                    Err(source_error(what))
                };
            }
            tracing::warn!(path = %self.path.display(), "{reason}; reopening the database");
            // The database stays closed until the destination is reachable, so that its WAL can
            // restart.
            (tenure, writer) = self.resume_writer().await?;
            capture = match self.reopen().await? {
                Some(capture) => capture,
                None => return Ok(()),
            };
        }
    }

    /// Opens a writer. Also returns the lease's tenure number from just before the writer read the
    /// backup.
    async fn resume_writer(&self) -> Result<(Option<u64>, Writer), BackupError> {
        let mut backoff = Backoff::default();
        loop {
            let tenure = (self.tenure)();
            match Writer::resume(self.store.clone()).await {
                Ok(writer) => return Ok((tenure, writer)),
                Err(error) => backoff.wait(error, self.is_stopping()).await?,
            }
        }
    }

    /// Opens the database that is currently at the path. Returns `None` if shutdown is requested
    /// before a database exists.
    async fn reopen(&self) -> Result<Option<Capture>, BackupError> {
        let mut attempts = 0;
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
            attempts += 1;
            match Capture::open(&self.path) {
                Err(error) if attempts < REOPENS_MAX => {
                    tracing::warn!(%error, "failed to reopen the database; retrying");
                    sleep(RETRY_DELAY_MIN * attempts).await;
                }
                opened => return opened.map(Some),
            }
        }
    }
}
