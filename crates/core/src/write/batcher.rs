//! Builds a batch from the write queue. The batch is built only when the job that runs it starts.
//!
//! The batch therefore includes all requests that arrived while the previous batch was running, and
//! the writer is never idle between the two.

use crate::state::in_flight::{Claims, reply_to};
use crate::state::keys::KeyOutcome;
use crate::state::{LocalState, WriteState};
use crate::write::counters::Counters;
use crate::write::queue::return_request;
use crate::write::requests::{BatchOf, ClientOf, KeyedOf, Requests};
use crate::write::writers::Writer;
use crate::{StateMachine, WriteError};
use std::sync::Arc;

/// Takes batches from the write queue.
pub(crate) struct Batcher<M: StateMachine> {
    state: Arc<LocalState<M>>,
    database: Arc<WriteState<M>>,
    queue: Arc<Requests<M>>,
    counters: Arc<Counters>,
}

impl<M: StateMachine> Batcher<M> {
    pub(super) fn new(
        state: Arc<LocalState<M>>,
        writer: &Writer<M>,
        counters: Arc<Counters>,
    ) -> Self {
        Self {
            state,
            database: writer.database.clone(),
            queue: writer.queue.clone(),
            counters,
        }
    }

    /// Takes the oldest requests and claims their keys. Returns `None` if no request can be taken
    /// now.
    pub(crate) fn next(&self) -> Option<(BatchOf<M>, Claims)> {
        let settings = &self.state.settings;
        let taken = self
            .queue
            .take_batch(settings.gather_requests_max, settings.gather_bytes_max);
        if taken.is_empty() {
            return None;
        }
        self.counters.batched(taken.len());
        Some(self.claimed(taken))
    }

    /// Returns the requests to execute and the claims on their keys. A request whose key is already
    /// in the applied state gets its response immediately. A request whose key is in flight is
    /// returned to its caller for a retry (safety rule 27: keys in flight).
    fn claimed(&self, taken: Vec<(ClientOf<M>, KeyedOf<M>)>) -> (BatchOf<M>, Claims) {
        let (mut batch, mut claims) = (
            Vec::with_capacity(taken.len()),
            self.database.in_flight.claims(),
        );
        let newest = self.state.log.state().last.map(|id| id.index);
        let mut rejected = false;
        let mut taken = taken.into_iter().peekable();
        while let Some((client, keyed)) = taken.next() {
            // The rest of a batch must not overtake a request that may be retried.
            rejected &= keyed.follows;
            if rejected {
                return_request(client, keyed, &WriteError::NotDone);
                continue;
            }
            let key = &keyed.key;
            // Claim the key before looking it up. An earlier claim is released only after its
            // outcome has been recorded.
            let is_free = key.as_ref().is_none_or(|key| claims.claim(key));
            // If the entries in flight filled the table, only this request would be rejected when
            // it is applied, and the rest of its batch would overtake it.
            let next = taken.peek().map(|(_, next)| next);
            let follower = next.filter(|next| next.follows);
            let limits = match follower {
                Some(_) => self.state.key_limits.with_headroom(),
                None => self.state.key_limits,
            };
            let known = key
                .as_ref()
                .and_then(|key| self.state.keys.borrow().check(limits, newest, key));
            match known {
                Some(KeyOutcome::Replayed { at, reply }) => {
                    reply_to(client, self.state.replayed(at, reply.as_ref()));
                }
                Some(KeyOutcome::Rejected(error)) => {
                    rejected = true;
                    reply_to(client, Err(error));
                }
                _ if is_free && !self.state.is_bound(keyed.binding) => {
                    rejected = true;
                    return_request(client, keyed, &WriteError::Unbound);
                }
                _ if is_free => {
                    // The same holds if they expired its key, so an old key ends its batch.
                    rejected = follower.is_some_and(|next| self.may_be_overtaken(&keyed, next));
                    batch.push(((client, keyed.key), (keyed.request, keyed.cancellation)));
                }
                _ => {
                    rejected = true;
                    return_request(client, keyed, &WriteError::NotDone);
                }
            }
        }
        (batch, claims)
    }

    /// Returns whether `first` could be rejected for an expired key while `next` is executed.
    fn may_be_overtaken(&self, first: &KeyedOf<M>, next: &KeyedOf<M>) -> bool {
        let (Some(first), Some(next)) = (&first.key, &next.key) else {
            return false;
        };
        let keys = self.state.keys.borrow();
        keys.may_expire_before(self.state.key_limits, first, next)
    }
}
