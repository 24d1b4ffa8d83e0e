//! The route of a write to the node that leads.
//!
//! ```text
//!   write ─► this node leads ──── queue ─► proposer
//!         ─► another one does ─── Ask::Write ─► its queue ─► its proposer
//!         ─► nobody does ──────── tried again, until the deadline
//! ```
//!
//! Invariant 1 (safety rule 30: internal retries): a request is tried a second time only after a definite "not proposed", or
//! with the key of its first attempt. What is forwarded has a key, the client's or one that this node draws: if the answer is
//! lost, another attempt finds out what became of it, or does it.

use crate::deadline::after;
use crate::peers::{Answer as PeerAnswer, Ask, AskError, Peers};
use crate::raft::{Raft, Tasks};
use crate::state::{Answer, Done, Key, Keyed, LocalState};
use crate::write::attempts::{Attempts, Written};
use crate::write::requests::{AnswerOf, Requests};
use crate::write::under_way::UnderWay;
use crate::{EntryId, IdempotencyKey, NodeId, StateMachine, WriteError};
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// The leader is given this much less than what is left, so that its own answer, which may be a definite one,
/// arrives before the time is over; an eighth of it if that is less.
const ANSWER_MARGIN: Duration = Duration::from_millis(100);

/// What a node does with a write while another one leads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Route {
    /// Hands it to the leader, and waits for one if there is none.
    #[default]
    Forward,
    /// Answers [`WriteError::NotLeader`] at once.
    Here,
}

/// One member's writes, until they are proposed.
pub(crate) struct Writes<M: StateMachine> {
    pub(super) raft: Raft<M>,
    pub(super) state: Arc<LocalState<M>>,
    pub(super) peers: Arc<Peers<M>>,
    pub(crate) queue: Arc<Requests<M>>,
    pub(crate) under_way: UnderWay,
    /// Keys that this node gave to writes that it forwarded.
    gateway_keys: AtomicU64,
    pub(super) tasks: Tasks,
}

impl<M: StateMachine> Writes<M> {
    pub(crate) fn new(raft: Raft<M>, peers: Arc<Peers<M>>, tasks: Tasks) -> Self {
        let state = raft.state().clone();
        Self {
            queue: Arc::new(Requests::<M>::new(&state.settings)),
            raft,
            state,
            peers,
            under_way: UnderWay::new(),
            gateway_keys: AtomicU64::new(0),
            tasks,
        }
    }

    /// Waits until nothing is proposed here without a verdict; the queue is held.
    pub(crate) async fn drained(&self) {
        self.queue.handed_over().await;
        let mut in_flight = self.state.in_flight.count();
        // The sender lives as long as `state`.
        in_flight.wait_for(|count| *count == 0).await.ok();
    }

    /// See [`Member::write_keyed`](crate::Member::write_keyed).
    pub(crate) async fn write(
        &self,
        request: M::Request,
        key: Option<IdempotencyKey>,
        route: Route,
        wait_max: Duration,
    ) -> Result<Written<M::Reply>, WriteError> {
        let _pass = self.under_way.enter().ok_or(WriteError::Stopped)?;
        let since = Instant::now();
        let deadline = after(since, wait_max);
        let attempts = Attempts::new(&self.state, request, key);
        Box::pin(self.until_written(attempts, route, since, deadline)).await
    }

    async fn until_written(
        &self,
        mut attempts: Attempts<M>,
        route: Route,
        since: Instant,
        deadline: Instant,
    ) -> Result<Written<M::Reply>, WriteError> {
        loop {
            let error = match self.attempt(&mut attempts, route, since, deadline).await {
                Ok(written) => return Ok(attempts.written(written)),
                Err(error) => error,
            };
            let again = attempts.may_retry(&error) && route == Route::Forward;
            if !again || !self.raft.poll_leader(deadline).await {
                return Err(self.unproposed(attempts.outcome(error)));
            }
        }
    }

    async fn attempt(
        &self,
        attempts: &mut Attempts<M>,
        route: Route,
        since: Instant,
        deadline: Instant,
    ) -> Result<Written<M::Reply>, WriteError> {
        let elsewhere = self.raft.leader_elsewhere();
        if let Some(leader) = elsewhere.filter(|_| route == Route::Forward) {
            let (request, key) =
                attempts.forwarded(&self.state, |encoded| self.gateway_key(encoded));
            return self.forward(leader, request, key, deadline).await;
        }
        let request = attempts.proposed(&self.state)?;
        match self.propose(request, since, deadline).await {
            Answer::Outcome(outcome) => outcome.map(|done| self.own(done)),
            Answer::Back(back, error) => {
                attempts.request = Some(back.request);
                Err(error)
            }
        }
    }

    pub(super) fn own(&self, done: Done<M::Reply>) -> Written<M::Reply> {
        let by = self.state.node;
        Written {
            reply: done.reply,
            at: done.at,
            by,
            replayed: done.replayed,
        }
    }

    /// The error of a write that was never proposed: where nobody leads, that is why, however short its wait was.
    pub(super) fn unproposed(&self, error: WriteError) -> WriteError {
        match error {
            WriteError::Expired { .. } if self.raft.leader_heard().is_none() => {
                WriteError::NotLeader { leader: None }
            }
            other => other,
        }
    }

    pub(crate) fn not_leader(&self) -> WriteError {
        let leader = self.raft.leader_elsewhere();
        WriteError::NotLeader { leader }
    }

    /// A key of this node's own (safety rule 30: internal retries).
    pub(super) fn gateway_key(&self, request: &[u8]) -> Key {
        let counter = self.gateway_keys.fetch_add(1, Ordering::Relaxed);
        let origin = self.state.in_flight.origin();
        let name = (origin.node.get(), origin.boot, counter);
        Key::of_gateway(name, request, self.state.applied_index())
    }

    /// Writes here, if this node leads.
    async fn propose(
        &self,
        request: Keyed<M::Request>,
        since: Instant,
        deadline: Instant,
    ) -> AnswerOf<M> {
        if !self.state.serves() {
            return Answer::Back(request, self.not_leader());
        }
        let bytes = self.state.machine.request_bytes(&request.request);
        self.state.in_flight.crowd.came();
        match self.queue.push(request, bytes) {
            Ok(ticket) => match ticket.answer(since, deadline).await {
                Answer::Outcome(Ok(done)) => Answer::Outcome(self.compared(done, deadline).await),
                answer => answer,
            },
            Err(error) => Answer::Outcome(Err(error)),
        }
    }

    /// Holds a reply back while this node can't know whether the others have the same (safety rule 36: replies and
    /// failures).
    pub(super) async fn compared(
        &self,
        done: Done<M::Reply>,
        deadline: Instant,
    ) -> Result<Done<M::Reply>, WriteError> {
        if self.state.trust.borrow().answers() {
            return Ok(done);
        }
        let cause = match tokio::time::timeout_at(deadline, self.state.may_answer()).await {
            Ok(true) => return Ok(done),
            Ok(false) => "it is committed, but this node's state isn't trusted any more",
            Err(_late) => {
                "it is committed, but this node's state isn't compared with the others' yet"
            }
        };
        let cause = cause.to_owned();
        Err(WriteError::Unknown { cause })
    }

    /// Writes here for another node, which finds another leader by itself.
    pub(crate) async fn write_here(
        &self,
        request: Keyed<M::Request>,
        since: Instant,
        deadline: Instant,
    ) -> Result<Done<M::Reply>, WriteError> {
        match self.propose(request, since, deadline).await {
            Answer::Outcome(outcome) => outcome,
            Answer::Back(_request, error) => Err(error),
        }
    }

    pub(super) async fn forward(
        &self,
        leader: NodeId,
        request: Bytes,
        key: Key,
        deadline: Instant,
    ) -> Result<Written<M::Reply>, WriteError> {
        let wait_ms = leader_wait_ms(deadline);
        let ask = Ask::Write {
            request,
            key,
            wait_ms,
        };
        let answer = self.peers.call(leader, ask, deadline).await;
        match answer.map_err(|error| unanswered(&error))? {
            PeerAnswer::Written(result) => self.decode_result(leader, result),
            _ => Err(unanswered(&AskError::Mismatch { node: leader })),
        }
    }

    /// Converts the leader's result of a forwarded write.
    pub(super) fn decode_result(
        &self,
        leader: NodeId,
        result: Result<(Bytes, EntryId, bool), WriteError>,
    ) -> Result<Written<M::Reply>, WriteError> {
        let (reply, at, replayed) = match result {
            // It stops, this node doesn't.
            Err(WriteError::Stopped) => return Err(WriteError::NotDone),
            result => result?,
        };
        let reply = self.state.machine.decode_reply(&reply);
        let unreadable = |error: crate::MachineError| WriteError::Unknown {
            cause: format!("it was done, but the reply of node {leader} can't be read: {error}"),
        };
        Ok(Written {
            reply: reply.map_err(unreadable)?,
            at,
            by: leader,
            replayed,
        })
    }
}

/// How long the leader may wait for a forwarded write, in milliseconds.
pub(super) fn leader_wait_ms(deadline: Instant) -> u64 {
    let left = deadline.saturating_duration_since(Instant::now());
    let wait = left - ANSWER_MARGIN.min(left / 8);
    u64::try_from(wait.as_millis()).unwrap_or(u64::MAX)
}

/// What a call without an answer means for its write.
pub(super) fn unanswered(error: &AskError) -> WriteError {
    match *error {
        AskError::Unreachable { .. } => WriteError::NotLeader { leader: None },
        AskError::Overloaded { .. } => WriteError::Overloaded,
        AskError::Stopped => WriteError::Stopped,
        AskError::TooLarge { bytes, limit_bytes } => WriteError::TooLarge { bytes, limit_bytes },
        AskError::Lost { .. }
        | AskError::Timeout { .. }
        | AskError::AnswerTooLarge { .. }
        | AskError::Mismatch { .. } => WriteError::Unknown {
            cause: error.to_string(),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Retry;
    use crate::write::attempts::is_not_proposed;

    /// Rule 30: a write goes another way only after a definite "not proposed".
    #[test]
    fn only_a_definite_refusal_is_tried_elsewhere() {
        let node = NodeId::new(2).unwrap();
        let cause = String::new;
        let unreachable = AskError::Unreachable {
            node,
            cause: cause(),
        };
        assert!(is_not_proposed(&unanswered(&unreachable)));
        let waited = Duration::ZERO;
        for error in [
            AskError::Lost {
                node,
                cause: cause(),
            },
            AskError::Timeout { node, waited },
            AskError::AnswerTooLarge { node, bytes: 1 },
            AskError::Mismatch { node },
        ] {
            let outcome = unanswered(&error);
            assert_eq!(outcome.retry(), Retry::Ambiguous, "{error}");
            assert!(!is_not_proposed(&outcome));
        }
    }
}
