//! Proposal counters, for metrics.

use std::sync::atomic::{AtomicU64, Ordering};

/// Monotonic counters of one member.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Number of requests taken into batches.
    pub requests: AtomicU64,
    /// Number of attempts to commit a transaction that has the writer.
    pub commits: AtomicU64,
    /// Largest number of requests in one batch.
    pub batch_max: AtomicU64,
}

impl Counters {
    pub(crate) fn committing(&self, transactions: usize) {
        (self.commits).fetch_add(transactions as u64, Ordering::Relaxed);
    }

    /// Returns the number of requests and commits.
    pub(crate) fn writes(&self) -> u64 {
        self.requests.load(Ordering::Relaxed) + self.commits.load(Ordering::Relaxed)
    }

    /// Records a batch with this number of requests.
    pub(crate) fn batched(&self, requests: usize) {
        let requests = requests as u64;
        self.requests.fetch_add(requests, Ordering::Relaxed);
        self.batch_max.fetch_max(requests, Ordering::Relaxed);
    }
}
