//! Ends a read that has timed out or was cancelled.

use super::Cancel;
use crate::classify_error::{Halt, reject};
use rusqlite::ffi;
use sqlrep_env::{Clock, Lock, Moment};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};

/// The deadline and cancellation state that the progress handler checks.
pub(super) struct Deadline {
    pub(super) clock: Arc<dyn Clock>,
    pub(super) until: Lock<Until>,
    pub(super) passed: AtomicBool,
}

#[derive(Clone, Default)]
pub(super) struct Until {
    pub(super) moment: Option<Moment>,
    pub(super) cancel: Cancel,
}

impl Deadline {
    pub(super) fn until(&self) -> MutexGuard<'_, Until> {
        self.until.lock()
    }

    pub(super) fn set(&self, until: Until) {
        *self.until() = until;
        self.passed.store(false, Ordering::Relaxed);
    }

    pub(super) fn passed(&self) -> bool {
        let until = self.until();
        let late = until
            .moment
            .is_some_and(|moment| self.clock.now() >= moment);
        let passed = late || until.cancel.is_cancelled();
        if passed {
            self.passed.store(true, Ordering::Relaxed);
        }
        passed
    }

    /// Returns the error for a read that timed out or was cancelled.
    pub(super) fn to_error(&self) -> Halt {
        let cancelled = self.until().cancel.is_cancelled();
        let text = if cancelled {
            "interrupted"
        } else {
            "query timeout"
        };
        reject(ffi::SQLITE_INTERRUPT, text)
    }
}
