//! What the writer takes from the queue: the batch is put together by the job that runs it, at the moment it begins.
//!
//! So it has everything that came while the one before it ran, and the writer waits for nobody between the two.

use crate::state::LocalState;
use crate::state::in_flight::{Claims, reply_to};
use crate::state::keys::Verdict;
use crate::write::counters::Counters;
use crate::write::queue::give_back;
use crate::write::requests::{BatchOf, ClientOf, KeyedOf, Requests};
use crate::{StateMachine, WriteError};
use std::sync::Arc;

/// Takes from the queue.
pub(crate) struct Batcher<M: StateMachine> {
    state: Arc<LocalState<M>>,
    queue: Arc<Requests<M>>,
    counters: Arc<Counters>,
}

impl<M: StateMachine> Batcher<M> {
    pub(crate) fn new(
        state: Arc<LocalState<M>>,
        queue: Arc<Requests<M>>,
        counters: Arc<Counters>,
    ) -> Self {
        Self {
            state,
            queue,
            counters,
        }
    }

    /// The oldest requests and their keys; none if nothing may be taken out now.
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

    /// What is to be executed, with its keys. A request whose key this node's applied state knows is answered; one whose key
    /// is under way waits for the first one's outcome: it goes back and is looked at again (safety rule 27: keys in flight).
    fn claimed(&self, taken: Vec<(ClientOf<M>, KeyedOf<M>)>) -> (BatchOf<M>, Claims) {
        let (mut batch, mut claims) = (
            Vec::with_capacity(taken.len()),
            self.state.in_flight.claims(),
        );
        let newest = self.state.log.state().last.map(|id| id.index);
        let mut rejected = false;
        for (client, keyed) in taken {
            // The rest of a batch must not overtake a request that may be retried.
            rejected &= keyed.follows;
            if rejected {
                give_back(client, keyed, &WriteError::NotDone);
                continue;
            }
            let key = &keyed.key;
            // Claimed before it is looked up: the outcome of an earlier claim is known before that ends.
            let is_free = key.as_ref().is_none_or(|key| claims.claim(key));
            let known = key.as_ref().and_then(|key| {
                let keys = self.state.keys.borrow();
                keys.verdict(self.state.key_limits, newest, key)
            });
            match known {
                Some(Verdict::Replayed { at, reply }) => {
                    reply_to(client, self.state.replayed(at, reply.as_ref()));
                }
                Some(Verdict::Refused(error)) => {
                    rejected = true;
                    reply_to(client, Err(error));
                }
                _ if is_free => batch.push(((client, keyed.key), keyed.request)),
                _ => {
                    rejected = true;
                    give_back(client, keyed, &WriteError::NotDone);
                }
            }
        }
        (batch, claims)
    }
}
