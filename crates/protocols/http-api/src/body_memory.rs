//! The memory for request bodies, which a write holds for as long as it waits.
//!
//! A body is read before its database is looked up, so the databases are told apart by name.

use sqlrep_env::{MemoryBudget, PoolLimit, PoolShare, Reservation, Shares};
use std::borrow::Cow;
use std::sync::Arc;

type Name = Cow<'static, str>;

pub(crate) struct Bodies {
    budget: Arc<MemoryBudget>,
    shares: Arc<Shares<Name>>,
    /// A budget of its own, because responses can fill `budget` too.
    reserve: Arc<MemoryBudget>,
    limits_clients: bool,
}

/// The memory of one body.
pub(crate) struct BodyMemory {
    share: PoolShare<Name>,
    ordinary: Reservation,
    reserve: Reservation,
}

impl Bodies {
    pub(crate) fn new(budget: Arc<MemoryBudget>, limits_clients: bool) -> Self {
        Self {
            shares: Shares::new(budget.capacity()),
            reserve: MemoryBudget::new(PoolLimit(budget.capacity()).reserve()),
            budget,
            limits_clients,
        }
    }

    /// `client` is the budget of the client's address, which may serve many databases.
    pub(crate) fn begin(&self, database: Name, client: &Arc<MemoryBudget>) -> BodyMemory {
        BodyMemory {
            share: self.shares.share(database),
            ordinary: self.budget.reservation_within(client),
            reserve: match self.limits_clients {
                true => self.reserve.reservation_within(client),
                false => self.reserve.reservation(),
            },
        }
    }
}

impl BodyMemory {
    /// Returns the size of the largest body that fits on an idle node.
    pub(crate) fn capacity(&self) -> usize {
        self.ordinary.capacity()
    }

    /// Returns whether `bytes` more fit. If not, the caller must give up the body.
    pub(crate) fn grow(&mut self, bytes: usize) -> bool {
        self.share.grow(bytes)
            && (self.ordinary.grow(bytes)
                || (self.share.may_use_reserve() && self.reserve.grow(bytes)))
    }

    pub(crate) fn release(&mut self) {
        self.share.release();
        self.ordinary.release();
        self.reserve.release();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_database_gets_the_reserve_unless_its_client_is_at_its_own_limit() {
        for limits_clients in [false, true] {
            let (bodies, client) = (
                Bodies::new(MemoryBudget::new(6400), limits_clients),
                MemoryBudget::new(6400),
            );
            let begin = |name| bodies.begin(Cow::Borrowed(name), &client);
            let mut full = begin("busy");
            assert!(full.grow(6400));
            assert!(!begin("busy").grow(1) && !begin("quiet").grow(101));
            assert_eq!(begin("quiet").grow(100), !limits_clients);
        }
    }
}
