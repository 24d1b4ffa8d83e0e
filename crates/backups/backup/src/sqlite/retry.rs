//! Decides which failures are retried, and for how long.
//!
//! A continuous replication retries without a limit. A single run, or a replication that was asked
//! to stop, gives up after a while, because someone is waiting for its result.

use super::run::Run;
use crate::error::BackupError;
use rusqlite::ErrorCode;
use sqlrep_env::Retry;
use std::io::ErrorKind;
use std::time::Duration;
use tokio::time::sleep;

/// Initial and maximum delay between retries.
pub(super) const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);

/// Default limit for the time spent waiting between retries in a single run, or after shutdown was
/// requested.
const FINAL_RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// Retries with growing delays, which end some time after a shutdown was requested.
pub(super) struct Retries<'a> {
    run: &'a Run,
    pause: Duration,
    /// Remaining retry time, which counts down only while the run is ending.
    left: Duration,
}

impl<'a> Retries<'a> {
    pub(super) fn new(run: &'a Run) -> Self {
        let timeout = run.control.tuning.shutdown_timeout;
        Self {
            run,
            pause: RETRY_DELAY_MIN,
            left: timeout.unwrap_or(FINAL_RETRY_TIMEOUT),
        }
    }

    /// Sleeps until the next retry of a request to the destination. Returns `error` if it is
    /// permanent or the retry time is used up.
    pub(super) async fn wait(&mut self, error: BackupError) -> Result<(), BackupError> {
        if error.retry() == Retry::Useless {
            return Err(error);
        }
        self.wait_after_any(error).await
    }

    /// Like [`wait`](Self::wait), but retries every kind of error.
    pub(super) async fn wait_after_any(&mut self, error: BackupError) -> Result<(), BackupError> {
        if self.left.is_zero() && self.run.is_ending() {
            return Err(error);
        }
        tracing::warn!(path = %self.run.path.display(), %error, "backup failed; retrying");
        self.run.control.report_error(&error);
        if self.run.is_ending() {
            let interval = self.run.control.tuning.shutdown_interval;
            self.pause = interval.unwrap_or(self.pause).min(self.left);
        }
        sleep(self.pause).await;
        if self.run.is_ending() {
            self.left = self.left.saturating_sub(self.pause);
        }
        self.pause = self.pause.saturating_mul(2).min(RETRY_DELAY_MAX);
        Ok(())
    }
}

/// Returns whether an error from opening the database means that the path names the wrong file, or
/// a file that this process may not use. Other causes, such as a lock or a full disk, can pass.
pub(super) fn is_unusable_database(error: &BackupError) -> bool {
    match error {
        BackupError::Local { source, .. } => matches!(
            source.kind(),
            ErrorKind::PermissionDenied | ErrorKind::NotADirectory | ErrorKind::IsADirectory
        ),
        BackupError::Source { source } => {
            let code = source
                .downcast_ref()
                .and_then(rusqlite::Error::sqlite_error_code);
            !matches!(
                code,
                Some(
                    ErrorCode::DatabaseBusy
                        | ErrorCode::DatabaseLocked
                        | ErrorCode::DiskFull
                        | ErrorCode::FileLockingProtocolFailed
                        | ErrorCode::OutOfMemory
                        | ErrorCode::SystemIoFailure
                )
            )
        }
        _ => true,
    }
}
