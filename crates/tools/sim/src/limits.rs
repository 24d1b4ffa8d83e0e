//! Lowers a node's limits, so that three databases cause the evictions and queues of thousands, and
//! counts how often limits are reached.

use crate::random::Random;
use crate::world::World;
use sqlrep_env::{Capacity, Executor, Wake, Worker};
use sqlrep_service::Status;
use std::sync::Arc;

const EVICTIONS: &str = "evicted databases";
const URGENT_CUTS: &str = "urgent cuts";
const CROWDED_WRITERS: &str = "writers above the limit";
const QUEUED_UPLOADS: &str = "queued uploads";
const QUEUED_JOBS: &str = "queued maintenance jobs";
pub(crate) const REOPENED_FILES: &str = "reopened files of databases";
const PURGES: &str = "purges of the log";
const EVICTED_KEYS: &str = "evictions of idempotency keys";
const REMOVED_SEGMENTS: &str = "removed segments of the log";

/// The counter names for the limits that were reached.
pub(crate) const COUNTERS: [&str; 9] = [
    EVICTIONS,
    URGENT_CUTS,
    CROWDED_WRITERS,
    QUEUED_UPLOADS,
    QUEUED_JOBS,
    REOPENED_FILES,
    PURGES,
    EVICTED_KEYS,
    REMOVED_SEGMENTS,
];

/// Counts what only an old node does, given two consecutive samples of its status.
pub(crate) fn count_aging(world: &World, before: &Status, after: &Status) {
    if after.log.purged > before.log.purged {
        world.count(PURGES);
    }
    if after.metrics["key_table_bytes"] < before.metrics["key_table_bytes"] {
        world.count(EVICTED_KEYS);
    }
    if after.log.bytes < before.log.bytes {
        world.count(REMOVED_SEGMENTS);
    }
}

/// Returns the value to which `seed` lowers the limit `name`, if it does. A third of the seeds
/// lower every limit to 1, a third lower none, and the others choose for each limit.
pub(crate) fn lowered(seed: u64, name: &str) -> Option<usize> {
    match seed % 3 {
        0 => None,
        1 => Some(1),
        _ => *Random::new(seed, name).pick(&[Some(1), Some(2), None]),
    }
}

/// An executor that has the limits of its world's seed, and counts how often they are reached.
pub(crate) struct LimitedExecutor<E> {
    pub(crate) inner: E,
    pub(crate) world: World,
}

impl<E: Executor> Executor for LimitedExecutor<E> {
    fn start(&self, name: &'static str, worker: Box<dyn Worker>) -> Arc<dyn Wake> {
        self.inner.start(name, worker)
    }

    fn capacity(&self, of: Capacity) -> usize {
        lowered(self.world.seed, &format!("{of:?}")).unwrap_or(of.standard())
    }

    fn exceeds(&self, capacity: Capacity, count: usize) -> bool {
        if count <= self.capacity(capacity) {
            return false;
        }
        self.world.count(match capacity {
            Capacity::OpenDatabases => EVICTIONS,
            Capacity::UnsettledDatabases => URGENT_CUTS,
            Capacity::IdleWriters | Capacity::WriterThreads => CROWDED_WRITERS,
            Capacity::Uploads => QUEUED_UPLOADS,
            Capacity::MaintenanceJobs => QUEUED_JOBS,
        });
        true
    }
}
