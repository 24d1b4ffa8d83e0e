//! The step budget of a write request, counted in steps of SQLite's virtual machine (safety rule
//! 37: step budget).
//!
//! Whether a statement exceeds the budget depends on its own step count, which SQLite maintains per
//! statement. The progress handler only interrupts statements that would otherwise run forever.
//!
//! 1. A statement whose own steps exceed the remaining budget is rejected. It does not matter where
//!    the statement was interrupted, because running longer would only have added steps.
//! 2. The progress handler also sees the steps of internal statements (full-text search, VACUUM),
//!    and their number depends on what ran earlier on the connection. The handler therefore
//!    interrupts late, when the request's total reaches [`TOTAL_STEPS_FACTOR`] times the budget. If
//!    internal statements alone use a whole budget, the result relies on all nodes having run the
//!    same statements since the last reset point (safety rule 33: reset points). In no other case
//!    does the result depend on earlier statements.
//!
//! In page mode a request may also have a deadline, and may be canceled. A statement that starts
//! after either, or is interrupted by it, is treated like a statement that exceeds the budget.

use rusqlite::Statement;
use rusqlite::StatementStatus::VmStep;
use sqlrep_env::{Clock, Lock, Moment};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, OnceLock};

/// Number of steps between two calls of the progress handler.
const PROGRESS_INTERVAL_STEPS: i32 = 1_000;

/// Limit on the total steps of a request, including internal statements, as a multiple of the
/// budget.
const TOTAL_STEPS_FACTOR: u64 = 2;

/// A cancellation token for a writer, usable from any thread. Once the token is stopped, the
/// running statement fails promptly, and so does every later statement.
#[derive(Clone, Debug, Default)]
pub struct Stop(Arc<AtomicBool>);

impl Stop {
    /// Cancels the running statement and all later statements.
    pub fn stop(&self) {
        self.0.store(true, Ordering::Release);
    }

    /// Whether [`stop`](Self::stop) has been called.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// Returns whether the request that the writer is running has been canceled.
pub(crate) type CancelCheck = Arc<dyn Fn() -> bool + Send + Sync>;

/// What the progress handler shares with its [`Budget`].
struct ProgressState {
    cancel_check: OnceLock<CancelCheck>,
    clock: Arc<dyn Clock>,
    deadline: Lock<Option<Moment>>,
    timed_out: AtomicBool,
    /// The cancellation token that the writer was opened with.
    writer_stop: Stop,
    /// The cancellation token of the open interactive transaction, if there is one.
    transaction_stop: Lock<Option<Stop>>,
    /// Number of calls of the handler until the request has used its total steps.
    calls_left: AtomicU64,
    is_counting: AtomicBool,
    /// Whether the running statement has run out of steps or of time.
    is_exhausted: AtomicBool,
}

/// The remaining step budget of the current request.
pub(crate) struct Budget {
    progress: Arc<ProgressState>,
    steps_max: u64,
    steps_left: u64,
    /// Whether `progress` has a deadline. Most requests have none, and needn't take its lock.
    has_deadline: bool,
}

impl Budget {
    pub(crate) fn install(
        sqlite: &mut rusqlite::Connection,
        steps_max: u64,
        stop: Stop,
        clock: Arc<dyn Clock>,
    ) -> rusqlite::Result<Self> {
        let progress = ProgressState {
            cancel_check: OnceLock::new(),
            clock,
            deadline: Lock::default(),
            timed_out: AtomicBool::default(),
            writer_stop: stop,
            transaction_stop: Lock::default(),
            calls_left: AtomicU64::default(),
            is_counting: AtomicBool::default(),
            is_exhausted: AtomicBool::default(),
        };
        let progress = Arc::new(progress);
        let own = progress.clone();
        sqlite.progress_handler(
            PROGRESS_INTERVAL_STEPS,
            Some(move || own.should_interrupt()),
        )?;
        Ok(Self {
            progress,
            steps_max,
            steps_left: steps_max,
            has_deadline: false,
        })
    }

    /// Sets an additional cancellation token. `None` leaves only the token that the writer was
    /// opened with.
    pub(crate) fn set_transaction_stop(&self, stop: Option<Stop>) {
        *self.progress.transaction_stop() = stop;
    }

    /// Whether either cancellation token has been stopped.
    pub(crate) fn is_stopped(&self) -> bool {
        self.progress.is_stopped()
    }

    /// Lets `check` cancel single requests. Only the first call has an effect.
    pub(crate) fn set_cancel_check(&self, check: CancelCheck) {
        self.progress.cancel_check.get_or_init(|| check);
    }

    /// Whether the current request has been canceled.
    pub(crate) fn is_canceled(&self) -> bool {
        self.progress.is_canceled()
    }

    /// Sets the deadline of the current request.
    pub(crate) fn set_deadline(&mut self, deadline: Moment) {
        *self.progress.deadline() = Some(deadline);
        self.has_deadline = true;
    }

    /// Whether a statement of the current request has failed because of the deadline or a
    /// cancellation.
    pub(crate) fn has_timed_out(&self) -> bool {
        self.progress.timed_out.load(Ordering::Relaxed)
    }

    /// Resets the budget and removes the deadline at the start of a request.
    pub(crate) fn refill(&mut self) {
        if std::mem::take(&mut self.has_deadline) {
            *self.progress.deadline() = None;
        }
        self.progress.timed_out.store(false, Ordering::Relaxed);
        self.steps_left = self.steps_max;
        let calls = self.steps_max * TOTAL_STEPS_FACTOR
            / u64::from(PROGRESS_INTERVAL_STEPS.unsigned_abs())
            + 1;
        self.progress.calls_left.store(calls, Ordering::Relaxed);
        self.progress.is_counting.store(false, Ordering::Relaxed);
    }

    /// Returns the number of steps that the request has used. If a statement was interrupted, the
    /// whole budget counts as used, because the point of interruption differs between nodes. That
    /// doesn't apply to a timeout, which must not use up the steps of the entry's other requests.
    pub(crate) fn used(&self, spent: bool) -> u64 {
        if spent && !self.has_timed_out() {
            self.steps_max
        } else {
            self.steps_max - self.steps_left
        }
    }

    pub(crate) fn begin(&self, statement: &Statement<'_>) {
        statement.reset_status(VmStep);
        // The progress handler isn't called for a short statement.
        let late = (self.has_deadline || self.is_canceled()) && self.progress.check_deadline();
        self.progress.is_exhausted.store(late, Ordering::Relaxed);
        self.progress.is_counting.store(true, Ordering::Relaxed);
    }

    /// Charges the steps of a finished statement. Returns false if they exceed the remaining
    /// budget.
    pub(crate) fn end(&mut self, statement: &Statement<'_>) -> bool {
        self.progress.is_counting.store(false, Ordering::Relaxed);
        let steps = u64::from(statement.get_status(VmStep).cast_unsigned());
        let is_exhausted = self.progress.is_exhausted.load(Ordering::Relaxed);
        let enough = !is_exhausted && steps <= self.steps_left;
        self.steps_left = self.steps_left.saturating_sub(steps);
        enough
    }
}

impl ProgressState {
    fn transaction_stop(&self) -> MutexGuard<'_, Option<Stop>> {
        self.transaction_stop.lock()
    }

    fn deadline(&self) -> MutexGuard<'_, Option<Moment>> {
        self.deadline.lock()
    }

    fn is_canceled(&self) -> bool {
        self.cancel_check.get().is_some_and(|check| check())
    }

    /// Returns whether the deadline has passed or the request was canceled, and records that as a
    /// timeout.
    fn check_deadline(&self) -> bool {
        let deadline = *self.deadline();
        let late = deadline.is_some_and(|deadline| self.clock.now() >= deadline);
        let late = late || self.is_canceled();
        self.timed_out.store(late, Ordering::Relaxed);
        late
    }

    fn is_stopped(&self) -> bool {
        let own = || {
            self.transaction_stop()
                .as_ref()
                .is_some_and(Stop::is_stopped)
        };
        self.writer_stop.is_stopped() || own()
    }

    fn should_interrupt(&self) -> bool {
        if self.is_stopped() {
            return true;
        }
        if !self.is_counting.load(Ordering::Relaxed) {
            return false;
        }
        let left = self.calls_left.load(Ordering::Relaxed).saturating_sub(1);
        self.calls_left.store(left, Ordering::Relaxed);
        let interrupts = left == 0 || self.check_deadline();
        if interrupts {
            self.is_exhausted.store(true, Ordering::Relaxed);
        }
        interrupts
    }
}
