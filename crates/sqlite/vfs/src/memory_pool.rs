//! The memory pool shared by a node's queries and uncommitted sessions.
//!
//! Each connection's [`Meter`](crate::Meter) reserves SQLite's memory here. Temporary files and
//! changed pages may use up to a quarter of the pool, and spill to scratch files beyond that.

use crate::budget::Budget;
use std::sync::Arc;

/// A memory budget for all connections whose statements aren't replicated.
#[derive(Debug)]
pub struct MemoryPool {
    bytes_max: u64,
    all: Budget,
    files: Budget,
}

impl MemoryPool {
    /// Creates a pool of `bytes_max` bytes.
    #[must_use]
    pub fn new(bytes_max: u64) -> Arc<Self> {
        Arc::new(Self {
            bytes_max,
            all: Budget::new(bytes_max),
            files: Budget::new(bytes_max / 4),
        })
    }

    /// Returns the size of the pool.
    #[must_use]
    pub const fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// Returns the number of bytes currently reserved.
    #[must_use]
    pub fn bytes_reserved(&self) -> u64 {
        self.all.bytes().memory
    }

    /// Whether idle connections should release their caches.
    pub(crate) fn is_under_pressure(&self) -> bool {
        self.bytes_reserved() > self.bytes_max / 4
    }

    pub(crate) fn reserve(&self, bytes: u64) -> bool {
        self.all.take(bytes)
    }

    pub(crate) fn release(&self, bytes: u64) {
        self.all.release(bytes);
    }

    pub(crate) fn reserve_for_files(&self, bytes: u64) -> bool {
        if !self.files.take(bytes) {
            return false;
        }
        let reserved = self.reserve(bytes);
        if !reserved {
            self.files.release(bytes);
        }
        reserved
    }

    pub(crate) fn release_for_files(&self, bytes: u64) {
        self.files.release(bytes);
        self.release(bytes);
    }
}
