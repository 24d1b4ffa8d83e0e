//! SQLite's memory limits on this node: a pool for queries and uncommitted sessions, and a limit
//! for each write.
//!
//! The write limit is the cluster setting `write_memory_bytes_max`. If that setting is 0, the write
//! limit is the smallest memory budget among the members. The leader chooses the limit for each log
//! entry. In statement mode it also records the limit in the entry, so that all nodes apply the
//! entry under the same limit.

use sqlrep_vfs::MemoryPool;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// The default size of the pool, and of the write limit. It leaves room for several copies of the
/// largest value and the largest request.
pub const SQL_MEMORY_BYTES_DEFAULT: u64 = 1 << 30;

/// The lowest write limit: SQLite's page cache, a sort and a temporary table need 2 MiB each.
pub const SQL_MEMORY_BYTES_MIN: u64 = 8 << 20;

/// The limit on idle connections for a node with plenty of memory.
const IDLE_BYTES_MAX: u64 = 128 << 20;

type SmallestOfMembers = Box<dyn Fn() -> Option<u64> + Send + Sync>;

/// The memory limits of a replica's connections.
pub struct SqlMemory {
    pool: Arc<MemoryPool>,
    /// The cluster setting; 0 selects the smallest limit among the members.
    configured: Arc<AtomicU64>,
    members: Arc<OnceLock<SmallestOfMembers>>,
    /// The memory of the idle writer connections of all named databases, and this one's part of it.
    idle_writers: Arc<AtomicU64>,
    idle_writer: AtomicU64,
}

impl SqlMemory {
    /// Creates the limits. `bytes` is both the size of the pool and this node's budget for one
    /// write.
    pub(crate) fn new(bytes: u64) -> Self {
        Self {
            pool: MemoryPool::new(bytes),
            configured: Arc::default(),
            members: Arc::default(),
            idle_writers: Arc::default(),
            idle_writer: AtomicU64::new(0),
        }
    }

    /// Returns another handle to the same limits.
    pub(crate) fn share(&self) -> Self {
        Self {
            pool: self.pool.clone(),
            configured: self.configured.clone(),
            members: self.members.clone(),
            idle_writers: self.idle_writers.clone(),
            idle_writer: AtomicU64::new(0),
        }
    }

    /// Returns the limit on the idle readers of the named databases, and again on their writers.
    #[must_use]
    pub fn idle_bytes_max(&self) -> u64 {
        IDLE_BYTES_MAX.min(self.pool.bytes_max() / 2)
    }

    pub(crate) fn set_idle_writer(&self, bytes: u64) {
        // A few stay whatever their size, or a large schema would be parsed for each write.
        let bytes = bytes.min(self.idle_bytes_max() / 4);
        let before = self.idle_writer.swap(bytes, Ordering::Relaxed);
        self.idle_writers
            .fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
    }

    /// Returns whether the idle writer connections of the named databases exceed their limit.
    #[must_use]
    pub fn has_too_many_writers(&self) -> bool {
        self.idle_writers.load(Ordering::Relaxed) > self.idle_bytes_max()
    }

    /// Returns the pool for queries and uncommitted sessions.
    #[must_use]
    pub const fn pool(&self) -> &Arc<MemoryPool> {
        &self.pool
    }

    /// Applies the cluster setting `write_memory_bytes_max`.
    pub fn configure(&self, write_bytes_max: u64) {
        self.configured.store(write_bytes_max, Ordering::Relaxed);
    }

    /// Registers a function that returns the smallest memory budget among the other members, if any
    /// is known. Only the first call has an effect.
    pub fn follow_members(&self, smallest: impl Fn() -> Option<u64> + Send + Sync + 'static) {
        self.members.get_or_init(|| Box::new(smallest));
    }

    /// Returns the limit for a write that starts now.
    #[must_use]
    pub fn write_limit(&self) -> u64 {
        let configured = self.configured.load(Ordering::Relaxed);
        if configured != 0 {
            return configured;
        }
        let others = self.members.get().and_then(|smallest| smallest());
        let smallest = self.pool.bytes_max().min(others.unwrap_or(u64::MAX));
        smallest.max(SQL_MEMORY_BYTES_MIN)
    }
}

impl Drop for SqlMemory {
    fn drop(&mut self) {
        self.set_idle_writer(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_writers_count_until_they_shrink_or_are_dropped() {
        let root = SqlMemory::new(800);
        let mut all = Vec::from_iter((0..5).map(|_| root.share()));
        all.iter().for_each(|one| one.set_idle_writer(1000));
        assert!(root.has_too_many_writers());
        all.pop();
        assert!(!root.has_too_many_writers());
        all[0].set_idle_writer(1);
        assert_eq!(root.idle_writers.load(Ordering::Relaxed), 301);
    }

    #[test]
    fn write_limit_is_the_setting_or_the_smallest_member_limit() {
        for (others, limit) in [
            (None, 64 << 20),
            (Some(128 << 20), 64 << 20),
            (Some(32 << 20), 32 << 20),
            (Some(1), SQL_MEMORY_BYTES_MIN),
        ] {
            let memory = SqlMemory::new(64 << 20);
            memory.follow_members(move || others);
            assert_eq!(memory.write_limit(), limit);
            memory.configure(256 << 20);
            assert_eq!(memory.write_limit(), 256 << 20);
        }
    }
}
