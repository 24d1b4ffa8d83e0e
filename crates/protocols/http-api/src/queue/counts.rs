//! The numbers of waiting and of failed requests, which the metrics report.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Default)]
pub(super) struct Counts {
    pub(super) waiting: AtomicU64,
    pub(super) failed: AtomicU64,
}

/// Counts a request as waiting. Dropping it counts the failures, so that a request which a panic
/// of its lane has lost is counted too.
pub(crate) struct Counted {
    counts: Arc<Counts>,
    failures: u64,
}

impl Counted {
    pub(super) fn new(counts: Arc<Counts>) -> Self {
        counts.waiting.fetch_add(1, Ordering::Relaxed);
        let failures = 1;
        Self { counts, failures }
    }

    pub(super) fn finish(mut self, failures: u64) {
        self.failures = failures;
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let Counts { waiting, failed } = &*self.counts;
        failed.fetch_add(self.failures, Ordering::Relaxed);
        waiting.fetch_sub(1, Ordering::Relaxed);
    }
}
