//! Requests for exclusive use of the writer, and the record of the transaction that holds it.

use super::{Position, Queue, State, Waited, Waiting};
use crate::{Term, WriteError};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

/// What a transaction asks for when it queues for the writer.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExclusiveRequest {
    /// The version on which the transaction must begin.
    pub base: Option<u64>,
    /// Whether the transaction's statements run in the epoch.
    pub interactive: bool,
    /// Whether the transaction may see commits that are not decided yet.
    pub pipelined: bool,
    /// Time that the transaction has to finish once the queue is paused.
    pub grace: Duration,
    /// Whether the transaction had the writer before, and goes to the front of the queue.
    pub reclaims: bool,
    /// A description of the client, for the status and the log.
    pub client: String,
}

impl ExclusiveRequest {
    /// Returns whether the transaction may begin before the previous commit is sealed. A base names
    /// a sealed state, so it can't be checked in that case.
    pub(crate) const fn may_join_group(&self) -> bool {
        self.pipelined && self.base.is_none()
    }
}

/// A queued request for exclusive use of the writer.
pub(crate) struct Exclusive<G> {
    pub request: ExclusiveRequest,
    pub to: oneshot::Sender<Result<G, WriteError>>,
}

/// A request that has obtained the writer.
pub(crate) struct Granted {
    /// The argument for [`Queue::release`].
    pub number: u64,
    pub request: ExclusiveRequest,
    pub since: Instant,
}

/// A handle to a queued request for exclusive use of the writer.
pub(crate) struct ExclusiveTicket<'a, Q, R, G> {
    position: Position<'a, Q, R, G>,
    response: oneshot::Receiver<Result<G, WriteError>>,
}

pub(super) struct Holder {
    /// The sequence number that the transaction had in the queue.
    number: u64,
    client: String,
    since: Instant,
}

/// The interactive transaction that holds the leader's writer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WriterHolder {
    /// The description of the transaction's client.
    pub client: String,
    /// Time since the transaction obtained the writer.
    pub held: Duration,
    /// Number of writes and transactions that wait for the writer.
    pub waiting: usize,
}

impl<Q, R, G> Queue<Q, R, G> {
    /// Queues a request for exclusive use of the writer.
    pub(crate) fn push_exclusive(
        &self,
        request: ExclusiveRequest,
    ) -> Result<ExclusiveTicket<'_, Q, R, G>, WriteError> {
        let (to, response) = oneshot::channel();
        let position = self.enter(Waiting::Exclusive(Exclusive { request, to }))?;
        Ok(ExclusiveTicket { position, response })
    }

    pub(crate) fn set_reclaim_time(&self, time: Duration) {
        self.state().reclaim_time = time;
    }

    /// Gives a new queue the treatment of reclaims that `other` has.
    pub(crate) fn copy_reclaims(&self, other: &Self) {
        let (other, mut own) = (other.state(), self.state());
        (own.reclaim_time, own.unclaimed) = (other.reclaim_time, other.unclaimed);
    }

    pub(crate) fn skip_reclaims(&self, term: Term) {
        self.state().unclaimed = Some(term);
        self.filled.notify_one();
    }

    /// Waits until a transaction reclaims the writer, or its time to do so has passed. Only the
    /// proposer may call this.
    pub(crate) async fn wait_for_reclaim(&self, term: Term, term_began: Instant) {
        let end = term_began + self.state().reclaim_time;
        while Instant::now() < end
            && self.state().unclaimed != Some(term)
            && !self.is_exclusive_next(|request| request.reclaims)
        {
            // The loop's condition tells the two results apart.
            timeout_at(end, self.filled.notified()).await.ok();
        }
    }

    /// Returns whether the oldest item is a request for exclusive use that is `wanted`.
    pub(crate) fn is_exclusive_next(&self, wanted: fn(&ExclusiveRequest) -> bool) -> bool {
        self.state().first_exclusive(wanted).is_some()
    }

    /// Takes the oldest item if it is a request for exclusive use that is `wanted`, and records
    /// that it holds the writer. The returned number is the argument for
    /// [`release`](Self::release).
    pub(crate) fn next_exclusive(
        &self,
        wanted: fn(&ExclusiveRequest) -> bool,
    ) -> Option<(u64, Exclusive<G>)> {
        let mut state = self.state();
        let number = state
            .first_exclusive(wanted)
            .filter(|_| state.pauses == 0)?;
        let Waiting::Exclusive(exclusive) = state.remove(number)? else {
            unreachable!("the item was just found to be a request for exclusive use");
        };
        self.record_holder(&mut state, number, &exclusive.request);
        Some((number, exclusive))
    }

    pub(super) fn record_holder(
        &self,
        state: &mut State<Q, R, G>,
        number: u64,
        request: &ExclusiveRequest,
    ) {
        state.holder = Some(Holder {
            number,
            client: request.client.clone(),
            since: Instant::now(),
        });
        // Update the count under the lock, as in `take_batch`.
        self.out.send_modify(|out| *out += 1);
    }

    /// Records that the transaction `number` no longer blocks other writes. Both the proposer and
    /// the transaction's handle call this, so that a write that follows a ROLLBACK is never
    /// rejected as busy merely because the proposer hasn't run yet.
    pub(crate) fn release(&self, number: u64) {
        let mut state = self.state();
        state.holder.take_if(|holder| holder.number == number);
    }

    /// Returns the transaction that holds the writer, if there is one.
    pub(crate) fn holder(&self) -> Option<WriterHolder> {
        let state = self.state();
        state.holder.as_ref().map(|holder| WriterHolder {
            client: holder.client.clone(),
            held: holder.since.elapsed(),
            waiting: state.waiting.len(),
        })
    }
}

impl<Q, R, G> State<Q, R, G> {
    fn first_exclusive(&self, wanted: fn(&ExclusiveRequest) -> bool) -> Option<u64> {
        match self.waiting.first_key_value()? {
            (number, Waiting::Exclusive(first)) if wanted(&first.request) => Some(*number),
            _ => None,
        }
    }

    /// Returns whether a transaction holds the writer or will hold it before the item `number`.
    pub(super) fn follows_transaction(&self, number: u64) -> bool {
        self.holder.is_some() || self.exclusive.first().is_some_and(|first| *first < number)
    }
}

impl<Q, R, G> ExclusiveTicket<'_, Q, R, G> {
    /// Returns whether the request is still queued after another transaction.
    pub(crate) fn follows_transaction(&self) -> bool {
        let (state, number) = (self.position.queue.state(), self.position.number);
        state.waiting.contains_key(&number) && state.follows_transaction(number)
    }

    /// Waits until exclusive use is granted. The request is withdrawn at the deadline, or after
    /// `busy_max` if another transaction is still ahead. A grant that arrives too late is released
    /// by being dropped.
    pub(crate) async fn granted(
        mut self,
        since: Instant,
        deadline: Instant,
        busy_max: Option<Duration>,
    ) -> Result<G, WriteError> {
        let position = &self.position;
        match position
            .wait(&mut self.response, since, deadline, busy_max)
            .await
        {
            Waited::Received(granted) => granted,
            Waited::Closed => Err(WriteError::Stopped),
            Waited::Withdrawn | Waited::Late => {
                let waited = since.elapsed();
                let late = |_| Err(WriteError::Expired { waited });
                self.response.try_recv().unwrap_or_else(late)
            }
        }
    }
}
