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

type SmallestOfMembers = Box<dyn Fn() -> Option<u64> + Send + Sync>;

/// The memory limits of a replica's connections.
pub struct SqlMemory {
    pool: Arc<MemoryPool>,
    /// The cluster setting; 0 selects the smallest limit among the members.
    configured: Arc<AtomicU64>,
    members: Arc<OnceLock<SmallestOfMembers>>,
}

impl SqlMemory {
    /// Creates the limits. `bytes` is both the size of the pool and this node's budget for one
    /// write.
    pub(crate) fn new(bytes: u64) -> Self {
        Self {
            pool: MemoryPool::new(bytes),
            configured: Arc::default(),
            members: Arc::default(),
        }
    }

    /// Returns another handle to the same limits.
    pub(crate) fn share(&self) -> Self {
        Self {
            pool: self.pool.clone(),
            configured: self.configured.clone(),
            members: self.members.clone(),
        }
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

#[cfg(test)]
mod tests {
    use super::*;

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
