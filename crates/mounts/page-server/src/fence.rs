//! Orders the commits of a singleton's generation and the entry that ends it, on the leader (safety
//! rule 50: singletons). Both sides lock in ascending order, so they can't deadlock.

use sqlrep_env::Lock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

#[derive(Default)]
pub(super) struct Fence(Lock<BTreeMap<u64, Arc<RwLock<()>>>>);

impl Fence {
    fn lock_of(&self, generation: u64) -> Arc<RwLock<()>> {
        let mut locks = self.0.lock();
        // Each guard, and each task that waits for one, has a reference.
        locks.retain(|it, lock| *it == generation || Arc::strong_count(lock) > 1);
        locks.entry(generation).or_default().clone()
    }

    /// Waits until none of `generations` is being ended, and keeps them from ending.
    pub(super) async fn enter(&self, generations: BTreeSet<u64>) -> Vec<OwnedRwLockReadGuard<()>> {
        let mut guards = Vec::new();
        for generation in generations {
            guards.push(self.lock_of(generation).read_owned().await);
        }
        guards
    }

    /// Waits for the commits of `generations` that have entered, and holds back further ones.
    pub(super) async fn close(&self, generations: BTreeSet<u64>) -> Vec<OwnedRwLockWriteGuard<()>> {
        let mut guards = Vec::new();
        for generation in generations {
            guards.push(self.lock_of(generation).write_owned().await);
        }
        guards
    }
}
