//! The rule by which databases share a pool that clients' requests fill.
//!
//! One database can fill the pool. Beyond its limit the pool has a *reserve*, which only a database
//! that holds next to nothing may use. A node with one database thus never exceeds the limit.

use crate::{DatabaseId, Lock};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The size of a pool without its reserve.
#[derive(Clone, Copy, Debug)]
pub struct PoolLimit(pub usize);

impl PoolLimit {
    /// Returns the size of the reserve: a quarter of the limit, and at least four.
    #[must_use]
    pub fn reserve(self) -> usize {
        self.0.div_ceil(4).max(4)
    }

    /// Returns the size of the pool including its reserve.
    #[must_use]
    pub fn with_reserve(self) -> usize {
        self.0.saturating_add(self.reserve())
    }

    const fn is_little(self, own: usize) -> bool {
        own <= self.0.div_ceil(64)
    }

    /// Returns whether a database may hold `own` while all databases together hold `total`.
    pub(crate) fn allows(self, total: usize, own: usize) -> bool {
        total <= self.0 || (self.is_little(own) && total <= self.with_reserve())
    }
}

/// What each database holds of a pool. `K` identifies a database.
#[derive(Debug)]
pub struct Shares<K = DatabaseId> {
    limit: PoolLimit,
    held: Lock<Held<K>>,
}

#[derive(Debug)]
struct Held<K> {
    total: usize,
    by_database: BTreeMap<K, usize>,
}

/// A part of a pool, which is returned on drop.
#[derive(Debug)]
pub struct PoolShare<K: Ord = DatabaseId> {
    pool: Arc<Shares<K>>,
    database: K,
    amount: usize,
}

impl<K: Clone + Ord> Shares<K> {
    /// Creates an empty pool.
    #[must_use]
    pub fn new(limit: usize) -> Arc<Self> {
        let held = Held {
            total: 0,
            by_database: BTreeMap::new(),
        };
        Arc::new(Self {
            limit: PoolLimit(limit),
            held: Lock::new(held),
        })
    }

    /// Returns the size of the pool without its reserve.
    pub const fn limit(&self) -> usize {
        self.limit.0
    }

    /// Returns what all databases hold together.
    pub fn total(&self) -> usize {
        self.held.lock().total
    }

    /// Returns an empty share.
    pub fn share(self: &Arc<Self>, database: K) -> PoolShare<K> {
        PoolShare {
            pool: self.clone(),
            database,
            amount: 0,
        }
    }

    /// Returns a share of this size, if the rule allows that now.
    pub fn take(self: &Arc<Self>, database: K, amount: usize) -> Option<PoolShare<K>> {
        let mut share = self.share(database);
        share.grow(amount).then_some(share)
    }
}

impl<K: Clone + Ord> PoolShare<K> {
    /// Adds `amount` and returns true, if the rule allows that now.
    pub fn grow(&mut self, amount: usize) -> bool {
        if amount == 0 {
            return true;
        }
        let Held { total, by_database } = &mut *self.pool.held.lock();
        let own = by_database.get_mut(&self.database);
        let grown = own.as_deref().unwrap_or(&0).saturating_add(amount);
        if !self.pool.limit.allows(total.saturating_add(amount), grown) {
            return false;
        }
        match own {
            Some(own) => *own = grown,
            None => _ = by_database.insert(self.database.clone(), grown),
        }
        *total += amount;
        self.amount += amount;
        true
    }

    /// Returns whether the database holds little enough to use the reserve.
    pub fn may_use_reserve(&self) -> bool {
        let held = self.pool.held.lock();
        (held.by_database.get(&self.database)).is_none_or(|own| self.pool.limit.is_little(*own))
    }
}

impl<K: Ord> PoolShare<K> {
    /// Returns everything to the pool.
    pub fn release(&mut self) {
        let amount = std::mem::take(&mut self.amount);
        if amount == 0 {
            return;
        }
        let mut held = self.pool.held.lock();
        held.total -= amount;
        // The only entry stays, because most nodes have one database.
        let is_only = held.by_database.len() == 1;
        match held.by_database.get_mut(&self.database) {
            Some(own) if *own > amount || is_only => *own -= amount,
            _ => drop(held.by_database.remove(&self.database)),
        }
    }
}

impl<K: Ord> Drop for PoolShare<K> {
    fn drop(&mut self) {
        self.release();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_database_gets_the_limit_and_the_others_a_bounded_reserve() {
        let pool = Shares::new(256);
        let fill = |id| Vec::from_iter(std::iter::from_fn(|| pool.take(DatabaseId(id), 1)));
        let shares = Vec::from_iter((0..18).map(fill));
        let admitted = Vec::from_iter(shares.iter().map(Vec::len));
        assert_eq!(admitted, [&[256][..], &[4; 16], &[0]].concat());
        drop(shares);
        assert_eq!((pool.total(), pool.held.lock().by_database.len()), (0, 1));
    }
}
