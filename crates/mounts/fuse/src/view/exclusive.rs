//! Exclusive locking mode, in which SQLite keeps its lock on the database file and reads from its
//! cache without any system call.
//!
//! Such a view holds the cluster's writer for as long as that lock. The writer can still be lost,
//! so a thread regularly compares the view's state with the cluster's, and obtains the writer
//! again. No request is left to fail, so the process is paused while that check is overdue. If the
//! states differ or can't be compared, the process is killed, and the mount is disabled.
//!
//! After a partition or a hang, the pause precedes any other write, which has to wait for an
//! election or for the end of the hold's lease. If the writer is released at once, as by a node
//! that stops or by a load, the process can read its cache until the next check is overdue.
//!
//! SQLite also takes the exclusive lock to close its WAL, which must not compete with writers:
//!
//! | SQLite takes the lock | meaning |
//! | --- | --- |
//! | before it opens the WAL | exclusive mode from the first read, or `vfs=unix-excl` |
//! | within a read transaction | the first write in exclusive mode |
//! | otherwise | the connection closes, or changes its journal mode |
//!
//! After a change of the journal mode, only a missing unlock shows exclusive mode. The view
//! therefore makes SQLite drop its cache during the change, and obtains the writer at the next
//! read.

use std::time::{Duration, Instant};

use sqlrep_extension::Error;

use super::{Index, Lock, Result, View};

/// The longest wait for another transaction, where SQLite's busy handler can't retry.
const PATIENCE: Duration = Duration::from_secs(1);

/// Time after which a check is overdue. With the interval between two checks, it is shorter than
/// the leader's lease, and than the lease of a hold.
const CHECK_MAX: Duration = Duration::from_millis(250);

impl<I: Index> View<I> {
    /// Obtains the writer for the lock with which SQLite enters exclusive mode.
    pub(super) fn enter_exclusive_mode(&mut self, clock: fn() -> Instant) -> Result<()> {
        let is_first = !self.held.is_reading;
        if is_first {
            self.begin(clock, true);
            self.reset();
        }
        let entered = (self.check_usable()).and_then(|()| self.pages.exclude(Duration::ZERO));
        self.seat.leave();
        let result = match entered {
            Err(Error::Busy | Error::Outdated) => {
                self.turn.record_rejection(clock(), self.pages.base());
                Err(Error::Busy)
            }
            other => other,
        };
        if is_first && result.is_err() {
            self.end();
        }
        result
    }

    /// Returns whether SQLite is using a lock that it took to close its WAL.
    pub(super) fn has_kept_lock(&self) -> bool {
        self.held.database == Lock::Exclusive
            && !self.pages.is_exclusive()
            && (!self.is_wal_hidden || self.held.has_left_wal)
    }

    /// Obtains the writer for such a lock, or fails if the database has changed.
    pub(super) fn exclude_for_kept_lock(&mut self) -> Result<()> {
        self.pages.exclude(PATIENCE).map_err(|error| {
            Error::Rejected(format!(
                "failed to lock the database for a connection that has changed its journal mode in \
                 exclusive locking mode: {error}"
            ))
        })
    }

    /// Returns the time until the next [check](Self::check_exclusion), in exclusive mode.
    pub(crate) fn exclusion_interval(&self) -> Option<Duration> {
        (self.pages.is_exclusive()).then(|| self.pages.exclusion_interval())
    }

    /// Keeps the writer in exclusive mode, and stops the program if its cache may be stale.
    pub(crate) fn check_exclusion(&mut self) {
        if !self.pages.is_exclusive() {
            return;
        }
        let program = self.program.clone();
        match program.pause_if_slow(CHECK_MAX, || self.renew_exclusion()) {
            Ok(()) => program.resume(),
            // The transaction that has the writer may still roll back.
            Err(Error::Busy) => program.pause(),
            Err(Error::Outdated) => self.stop_program("the database has changed"),
            Err(error) => self.stop_program(&format!("the database may have changed ({error})")),
        }
    }

    fn renew_exclusion(&mut self) -> Result<()> {
        self.pages.refresh_base()?;
        match self.pages.exclude(PATIENCE) {
            result @ (Ok(()) | Err(Error::Busy | Error::Unavailable(_))) => result,
            // A cluster that rejects writes, as with a full disk, still has the same state.
            Err(error) => {
                tracing::warn!(%error, "failed to renew an exclusive lock; retrying");
                self.pages.refresh_base()
            }
        }
    }

    /// Stops a program whose SQLite would continue to read from a stale cache.
    pub(crate) fn stop_program(&mut self, reason: &str) {
        self.disable(&format!(
            "a connection with locking_mode=EXCLUSIVE has lost its lock, and {reason}"
        ));
        self.program.kill();
        self.end();
        // A pending request would otherwise wait for another pin, and delay the process's exit.
        self.has_failed = true;
    }
}
