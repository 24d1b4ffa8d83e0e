//! A lock-free latency histogram for a node's metrics.
//!
//! Metric names, formatting and quantiles are left to the caller. The component that is measured
//! owns the histogram, and `sqlrep-node` collects all of them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The upper bounds of the buckets in microseconds. They range from an in-memory read or a fast
/// fsync to a write during an election or a large checkpoint.
const BOUNDS_US: [u64; 13] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 500_000, 2_500_000,
    10_000_000,
];

/// A histogram of the durations of one kind of operation. Its counters are not read atomically, so
/// they can be slightly inconsistent with each other.
#[derive(Debug, Default)]
pub struct Latency {
    /// Number of observations in each bucket. The last bucket is for values above all bounds.
    counts: [AtomicU64; BOUNDS_US.len() + 1],
    sum_us: AtomicU64,
}

/// A snapshot of a [`Latency`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LatencyCounts {
    /// The upper bounds of the buckets, in ascending order.
    pub bounds: Vec<Duration>,
    /// Cumulative number of observations at or below each bound, followed by the total number.
    pub counts: Vec<u64>,
    /// The sum of all observed durations.
    pub sum: Duration,
}

impl Latency {
    /// Records one duration.
    pub fn observe(&self, duration: Duration) {
        let us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        let bucket = BOUNDS_US.partition_point(|bound| *bound < us);
        self.counts[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(us, Ordering::Relaxed);
    }

    /// Returns a snapshot of the counts.
    #[must_use]
    pub fn read(&self) -> LatencyCounts {
        let mut all = 0;
        let below = self.counts.iter().map(|count| {
            all += count.load(Ordering::Relaxed);
            all
        });
        LatencyCounts {
            counts: below.collect(),
            bounds: BOUNDS_US.into_iter().map(Duration::from_micros).collect(),
            sum: Duration::from_micros(self.sum_us.load(Ordering::Relaxed)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_counts_are_cumulative() {
        let latency = Latency::default();
        for us in [100, 101, 30_000_000] {
            latency.observe(Duration::from_micros(us));
        }
        let read = latency.read();
        assert_eq!(read.counts[..2], [1, 2]);
        assert_eq!(read.counts[12..], [2, 3]);
        assert_eq!(read.bounds.len() + 1, read.counts.len());
        assert_eq!(read.sum, Duration::from_micros(30_000_201));
    }
}
