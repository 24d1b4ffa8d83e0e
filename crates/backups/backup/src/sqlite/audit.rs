//! Compares the database with the checksum of the replicated state, after something other than our
//! own checkpoint has written to the database file.
//!
//! Such a write is either a checkpoint by the application or an overwrite of the file, and only the
//! contents can distinguish the two. An audit reads the whole database, so it runs in the
//! background and is limited to a fixed fraction of the time.

use crate::error::BackupError;
use crate::writer::PageSource;
use sqlrep_env::{Clock, Moment};
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// The pause after an audit, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 50;

type Outcome = (Result<(), Box<dyn Error + Send + Sync>>, Duration);

/// Runs one audit at a time.
pub(super) struct Auditor {
    clock: Arc<dyn Clock>,
    running: Option<JoinHandle<Outcome>>,
    /// End time and duration of the latest audit.
    latest: Option<(Moment, Duration)>,
}

impl Auditor {
    pub(super) const fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            running: None,
            latest: None,
        }
    }

    pub(super) const fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Returns whether the pause after the latest audit is over.
    pub(super) fn is_ready(&self) -> bool {
        let is_over = |(end, duration)| self.clock.now().since(end) >= duration * PAUSE_FACTOR;
        !self.is_running() && self.latest.is_none_or(is_over)
    }

    /// Starts reading `source`, which verifies its own checksum.
    pub(super) fn start(&mut self, mut source: Box<dyn PageSource>) {
        let clock = self.clock.clone();
        self.running = Some(tokio::task::spawn_blocking(move || {
            let start = clock.now();
            let mut page = vec![0; source.page_size().length()];
            let mut read = || {
                while source.next(&mut page)?.is_some() {}
                Ok(())
            };
            (read(), clock.now().since(start))
        }));
    }

    /// Waits at most `wait_max` for the running audit, if any. Returns an error if the audit
    /// failed.
    pub(super) async fn wait(&mut self, wait_max: Duration) -> Result<(), BackupError> {
        let Some(running) = &mut self.running else {
            return Ok(());
        };
        if wait_max.is_zero() && !running.is_finished() {
            return Ok(());
        }
        let Ok(joined) = timeout(wait_max, running).await else {
            return Ok(());
        };
        self.running = None;
        let (read, duration) = joined.unwrap_or_else(|error| (Err(error.into()), Duration::ZERO));
        self.latest = Some((self.clock.now(), duration));
        read.map_err(|source| BackupError::Source { source })
    }
}
