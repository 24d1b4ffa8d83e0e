//! The memory budget for the changed pages and temporary files of one connection.
//!
//! Reservations never exceed the limit. Data that does not fit goes to a scratch file, which
//! changes no result and no byte of the database (safety rules 33 (reset points) and 36 (replies
//! and failures)).

use crate::memory_pool::MemoryPool;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// The space that a write connection uses for changed pages, the rollback journal and temporary
/// files, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransactionBytes {
    /// Bytes currently in memory.
    pub memory: u64,
    /// The peak value of `memory`.
    pub memory_most: u64,
    /// Total bytes written to scratch files.
    pub scratch_written: u64,
}

/// A memory budget with usage statistics.
#[derive(Debug)]
pub(crate) struct Budget {
    bytes_max: u64,
    taken: AtomicU64,
    peak: AtomicU64,
    scratch_written: AtomicU64,
    /// The pool from which the same bytes are reserved, if the connection shares one.
    pool: OnceLock<Arc<MemoryPool>>,
    /// The part of `taken` that is reserved from the pool. The rest was reserved before `join_pool`
    /// was called.
    pooled: AtomicU64,
}

impl Budget {
    pub(crate) fn new(bytes_max: u64) -> Self {
        Self {
            bytes_max,
            taken: AtomicU64::new(0),
            peak: AtomicU64::new(0),
            scratch_written: AtomicU64::new(0),
            pool: OnceLock::new(),
            pooled: AtomicU64::new(0),
        }
    }

    /// Makes all later reservations count against `pool` as well.
    pub(crate) fn join_pool(&self, pool: Arc<MemoryPool>) {
        self.pool.get_or_init(|| pool);
    }

    /// Reserves `bytes` bytes. Returns false if they do not fit.
    pub(crate) fn take(&self, bytes: u64) -> bool {
        let order = Ordering::Relaxed;
        let more = |taken: u64| {
            taken
                .checked_add(bytes)
                .filter(|all| *all <= self.bytes_max)
        };
        let Ok(before) = self.taken.try_update(order, order, more) else {
            return false;
        };
        if let Some(pool) = self.pool.get() {
            if !pool.reserve_for_files(bytes) {
                self.taken.fetch_sub(bytes, order);
                return false;
            }
            self.pooled.fetch_add(bytes, order);
        }
        self.peak.fetch_max(before + bytes, order);
        true
    }

    pub(crate) fn release(&self, bytes: u64) {
        let before = self.taken.fetch_sub(bytes, Ordering::Relaxed);
        assert!(before >= bytes, "more memory was released than reserved");
        if let Some(pool) = self.pool.get() {
            let pooled = self.pooled.load(Ordering::Relaxed).min(bytes);
            self.pooled.fetch_sub(pooled, Ordering::Relaxed);
            pool.release_for_files(pooled);
        }
    }

    pub(crate) fn record_scratch_write(&self, bytes: usize) {
        self.scratch_written
            .fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn bytes(&self) -> TransactionBytes {
        TransactionBytes {
            memory: self.taken.load(Ordering::Relaxed),
            memory_most: self.peak.load(Ordering::Relaxed),
            scratch_written: self.scratch_written.load(Ordering::Relaxed),
        }
    }
}

impl Drop for Budget {
    fn drop(&mut self) {
        // A closing connection drops its page images without releasing their reservations.
        self.release(self.bytes().memory);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservations_never_exceed_the_limit() {
        let budget = Budget::new(10);
        assert!(budget.take(6) && !budget.take(5) && budget.take(4) && !budget.take(1));
        budget.release(6);
        assert!(!budget.take(u64::MAX) && budget.take(2));
        let bytes = budget.bytes();
        assert_eq!((bytes.memory, bytes.memory_most), (6, 10));
    }

    #[test]
    fn connections_together_use_a_quarter_of_their_pool() {
        let pool = MemoryPool::new(40);
        let [first, second] = [Budget::new(8), Budget::new(8)];
        first.join_pool(pool.clone());
        second.join_pool(pool.clone());
        assert!(first.take(8) && !second.take(3) && second.take(2));
        drop(first);
        assert!(second.take(6));
        second.release(8);
        assert_eq!(pool.bytes_reserved(), 0);
    }
}
