//! Proposal counters, for metrics.

use std::sync::atomic::{AtomicU64, Ordering};

/// Monotonic counters of one member.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Number of requests taken into batches.
    pub requests: AtomicU64,
    /// Largest number of requests in one batch.
    pub batch_max: AtomicU64,
}

impl Counters {
    /// Records a batch with this number of requests.
    pub(crate) fn batched(&self, requests: usize) {
        let requests = requests as u64;
        self.requests.fetch_add(requests, Ordering::Relaxed);
        self.batch_max.fetch_max(requests, Ordering::Relaxed);
    }
}
