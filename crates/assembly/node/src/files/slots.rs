//! A limit on concurrent exports, each of which has a thread and buffers.

use sqlrep_core::DatabaseId;
use sqlrep_env::{PoolShare, Shares};
use std::sync::Arc;
use tokio::sync::Notify;

/// A pool for which the callers wait.
#[derive(Clone)]
pub(crate) struct Slots {
    shares: Arc<Shares>,
    freed: Arc<Notify>,
}

pub(super) struct Slot {
    share: PoolShare,
    freed: Arc<Notify>,
}

impl Slots {
    pub(super) fn new(limit: usize) -> Self {
        Self {
            shares: Shares::new(limit),
            freed: Arc::default(),
        }
    }

    pub(super) async fn acquire(&self, database: DatabaseId) -> Slot {
        loop {
            let freed = self.freed.notified();
            match self.shares.take(database, 1) {
                Some(share) => {
                    return Slot {
                        share,
                        freed: self.freed.clone(),
                    };
                }
                None => freed.await,
            }
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.share.release();
        self.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn only_the_database_that_has_filled_the_pool_waits() {
        let (slots, busy) = (Slots::new(1), DatabaseId(1));
        let first = slots.acquire(busy).now_or_never();
        let mut second = Box::pin(slots.acquire(busy));
        assert!(first.is_some() && (&mut second).now_or_never().is_none());
        assert!(slots.acquire(DatabaseId(2)).now_or_never().is_some());
        drop(first);
        assert!(second.now_or_never().is_some());
    }
}
