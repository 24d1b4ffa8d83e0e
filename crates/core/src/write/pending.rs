//! Counts the client writes that are pending on this node, so that shutdown can wait for them
//! (safety rule 20: leadership transfer).

use tokio::sync::watch;

pub(crate) struct PendingWrites(watch::Sender<Count>);

#[derive(Clone, Copy, Default)]
struct Count {
    writes: usize,
    closed: bool,
}

/// A guard for one pending write.
pub(crate) struct PendingWrite<'a>(&'a PendingWrites);

impl PendingWrites {
    pub(crate) fn new() -> Self {
        Self(watch::channel(Count::default()).0)
    }

    /// Registers a write. Returns `None` once the node is shutting down.
    pub(crate) fn enter(&self) -> Option<PendingWrite<'_>> {
        let mut entered = false;
        self.0.send_if_modified(|count| {
            entered = !count.closed;
            count.writes += usize::from(entered);
            entered
        });
        entered.then(|| PendingWrite(self))
    }

    /// Rejects all further writes.
    pub(crate) fn close(&self) {
        self.0.send_modify(|count| count.closed = true);
    }

    /// Waits until no write is pending.
    pub(crate) async fn wait_until_empty(&self) {
        let mut count = self.0.subscribe();
        // This cannot fail, because `self` owns the sender.
        count.wait_for(|count| count.writes == 0).await.ok();
    }
}

impl Drop for PendingWrite<'_> {
    fn drop(&mut self) {
        self.0.0.send_modify(|count| count.writes -= 1);
    }
}
