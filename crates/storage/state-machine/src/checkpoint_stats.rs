//! Checkpoint statistics for monitoring.

use sqlrep_env::{Latency, LatencyCounts};
use sqlrep_store::Written;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Monotonic checkpoint counters since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checkpoints {
    /// Number of completed checkpoints.
    pub completed: u64,
    /// Number of failed checkpoints.
    pub failed: u64,
    /// Number of pages written to base files.
    pub pages: u64,
    /// Number of bytes written to journals, base files, page hash files and position records.
    pub bytes: u64,
}

/// The live counters behind [`Checkpoints`]. They are not updated atomically as a group.
#[derive(Default)]
pub(crate) struct CheckpointStats {
    took: Latency,
    completed: AtomicU64,
    failed: AtomicU64,
    pages: AtomicU64,
    bytes: AtomicU64,
}

impl CheckpointStats {
    /// Records a completed checkpoint and its duration.
    pub(crate) fn record_completed(&self, took: Duration) {
        self.took.observe(took);
        self.completed.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn record_failed(&self) {
        self.failed.fetch_add(1, Ordering::Relaxed);
    }

    /// Records the writes of one step, given the checkpoint's totals before and after that step.
    pub(crate) fn record_writes(&self, before: Written, now: Written) {
        let (pages, bytes) = (now.pages - before.pages, now.bytes - before.bytes);
        self.pages.fetch_add(pages, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn counts(&self) -> Checkpoints {
        Checkpoints {
            completed: self.completed.load(Ordering::Relaxed),
            failed: self.failed.load(Ordering::Relaxed),
            pages: self.pages.load(Ordering::Relaxed),
            bytes: self.bytes.load(Ordering::Relaxed),
        }
    }

    pub(crate) fn times(&self) -> LatencyCounts {
        self.took.read()
    }
}
