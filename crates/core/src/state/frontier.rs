//! The *frontier*: the newest entry that a client of any node may have seen, as far as this node's
//! read lease is concerned (safety rule 48: read leases).
//!
//! A follower raises the frontier before it acknowledges an entry, and a leader before it announces
//! a commit. Every node raises it before it applies an entry. A read under a lease waits until the
//! frontier is applied.
//!
//! Entries are ordered by term first. An entry that is never committed therefore stops delaying
//! reads when the first entry of a later term is applied.

use crate::EntryId;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use sqlrep_env::Lock;

/// Tells the readers outside this member that their states are outdated unless they contain an
/// entry. If there are such readers, it returns a future that ends once all of them have noticed.
pub(crate) type Observer = Box<dyn Fn(EntryId) -> Option<BoxFuture<'static, ()>> + Send>;

type Notice = Shared<BoxFuture<'static, ()>>;

#[derive(Default)]
pub(crate) struct Frontier(Lock<State>);

#[derive(Default)]
struct State {
    entry: Option<EntryId>,
    observer: Option<Observer>,
    /// The observer's result for `entry`, which covers all earlier entries too.
    notice: Option<Notice>,
}

impl Frontier {
    pub(crate) fn entry(&self) -> Option<EntryId> {
        self.0.lock().entry
    }

    pub(crate) fn set_observer(&self, observer: Observer) {
        self.0.lock().observer = Some(observer);
    }

    /// Returns once no read can begin on a state before `entry`.
    pub(crate) async fn raise(&self, entry: Option<EntryId>) {
        if let Some(notice) = self.notify(entry) {
            notice.await;
        }
    }

    /// The observer runs under the lock, so that a second caller can't overtake it.
    fn notify(&self, entry: Option<EntryId>) -> Option<Notice> {
        let mut state = self.0.lock();
        if let Some(entry) = entry.filter(|_| entry > state.entry) {
            state.entry = Some(entry);
            let notice = state.observer.as_ref().and_then(|observer| observer(entry));
            state.notice = notice.map(FutureExt::shared);
        }
        state.notice.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LogIndex, Term};
    use std::time::Duration;
    use tokio::time::{Instant, sleep};

    /// Rule 48: if readers can't be notified, every acknowledgement waits until they have stopped.
    #[tokio::test(start_paused = true)]
    async fn readers_that_cannot_be_notified_are_waited_for() {
        let (frontier, delay) = (Frontier::default(), Duration::from_millis(100));
        frontier.set_observer(Box::new(move |_| Some(Box::pin(sleep(delay)))));
        let (term, index) = (Term(1), LogIndex(5));
        let raise = async || {
            let began = Instant::now();
            frontier.raise(Some(EntryId { term, index })).await;
            began.elapsed()
        };
        assert_eq!(tokio::join!(raise(), raise()), (delay, delay));
        assert_eq!(raise().await, Duration::ZERO);
    }
}
