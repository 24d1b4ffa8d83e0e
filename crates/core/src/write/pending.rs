//! Counts the client writes that are pending on this node, so that shutdown can wait for them
//! (safety rule 20: leadership transfer).

use tokio::sync::watch;

pub(crate) struct UnderWay(watch::Sender<Count>);

#[derive(Clone, Copy, Default)]
struct Count {
    writes: usize,
    closed: bool,
}

/// A guard for one pending write.
pub(crate) struct Pass<'a>(&'a UnderWay);

impl UnderWay {
    pub(crate) fn new() -> Self {
        Self(watch::channel(Count::default()).0)
    }

    /// Registers a write. Returns `None` once the node is shutting down.
    pub(crate) fn enter(&self) -> Option<Pass<'_>> {
        let mut entered = false;
        self.0.send_if_modified(|count| {
            entered = !count.closed;
            count.writes += usize::from(entered);
            entered
        });
        entered.then(|| Pass(self))
    }

    /// Rejects all further writes.
    pub(crate) fn close(&self) {
        self.0.send_modify(|count| count.closed = true);
    }

    /// Waits until no write is pending.
    pub(crate) async fn ended(&self) {
        let mut count = self.0.subscribe();
        // This cannot fail, because `self` owns the sender.
        count.wait_for(|count| count.writes == 0).await.ok();
    }
}

impl Drop for Pass<'_> {
    fn drop(&mut self) {
        self.0.0.send_modify(|count| count.writes -= 1);
    }
}
