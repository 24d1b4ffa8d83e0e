//! Exclusive use of the writer for one interactive transaction (safety rule 41: sessions).
//!
//! ```text
//!   Member::reserve ─► write queue ─► begin, and wait until the base is committed ─► Reserved
//!   run ─► executes in the epoch ─► immediate reply
//!   commit ─► a command of its own ─► quorum ─► applied ─► outcome
//!   drop, or the epoch ends ─► rollback, and the queue continues
//! ```
//!
//! Invariant 1: nothing else runs in the epoch during a reservation. Other requests wait in order,
//! each with its own deadline.
//!
//! Invariant 2 (safety rule 25: confirmed replies): no result is returned until the base state is
//! committed and leadership has been confirmed after the transaction began. The client therefore
//! sees a current, committed state even if it never commits.
//!
//! Invariant 3: only `commit` proposes an entry.

mod serve;

use crate::deadline::after;
use crate::state::QueueResponse;
use crate::write::requests::{Grant, Proposed, TransactionCall};
use crate::write::{Writes, Written};
use crate::{IdempotencyKey, Interrupt, StateMachine, StepOutcome, WriteError};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The request bytes from which the digest of a commit's key is computed.
const COMMIT: &[u8] = b"COMMIT";

/// An open transaction with exclusive use of the writer. Dropping it rolls back uncommitted
/// changes.
pub struct Reserved<M: StateMachine> {
    grant: Grant<M::Request, M::Reply>,
    writes: Arc<Writes<M>>,
}

/// Outcome of a COMMIT.
#[derive(Debug)]
pub enum CommitOutcome<R> {
    /// The transaction was committed.
    Done(Written<R>),
    /// The transaction cannot commit in its current state and remains open. The reply gives the
    /// reason.
    Open(R),
}

/// Interrupts the running request if the caller's future is dropped.
struct InterruptOnDrop {
    interrupt: Arc<dyn Interrupt>,
    completed: bool,
}

impl Drop for InterruptOnDrop {
    fn drop(&mut self) {
        if !self.completed {
            self.interrupt.interrupt();
        }
    }
}

impl<M: StateMachine> Writes<M> {
    /// See [`Member::reserve`](crate::Member::reserve).
    pub(crate) async fn reserve(
        self: &Arc<Self>,
        base: Option<u64>,
        wait_max: Duration,
    ) -> Result<Reserved<M>, WriteError> {
        if !self.state.serves() {
            return Err(self.not_leader());
        }
        let since = Instant::now();
        self.state.in_flight.commit_delay.record_request();
        let waits = self.queue.push_exclusive(base)?;
        let granted = waits.granted(since, after(since, wait_max)).await;
        let grant = granted.map_err(|error| self.unproposed(error))?;
        let writes = self.clone();
        Ok(Reserved { grant, writes })
    }
}

impl<M: StateMachine> Reserved<M> {
    /// Runs one request. Dropping the future before it completes ends the transaction.
    ///
    /// # Errors
    ///
    /// Any error means that the transaction has ended and none of its changes will be applied.
    pub async fn run(&mut self, request: M::Request) -> Result<StepOutcome<M::Reply>, WriteError> {
        let mut guard = InterruptOnDrop {
            interrupt: self.grant.interrupt.clone(),
            completed: false,
        };
        let (to, response) = oneshot::channel();
        let batch_result = self.call(TransactionCall::Run(request, to), response).await;
        guard.completed = true;
        batch_result
    }

    /// Commits the transaction.
    ///
    /// # Errors
    ///
    /// Can return any [`WriteError`], which ends the transaction. If the commit does not complete
    /// within `wait_max`, its outcome is unknown.
    pub async fn commit(
        &mut self,
        wait_max: Duration,
    ) -> Result<CommitOutcome<M::Reply>, WriteError> {
        self.commit_keyed(None, wait_max).await
    }

    /// Commits the transaction with an idempotency key, so that its outcome can be determined
    /// later. After the commit, any other write with that key is rejected. If another write used
    /// the key first, the commit is rejected.
    ///
    /// # Errors
    ///
    /// As for [`commit`](Self::commit), and [`WriteError::KeyReused`] if the key is already in use.
    pub async fn commit_keyed(
        &mut self,
        key: Option<&IdempotencyKey>,
        wait_max: Duration,
    ) -> Result<CommitOutcome<M::Reply>, WriteError> {
        let writes = self.writes.clone();
        let key = key.map(|key| key.of_request(COMMIT, writes.state.applied_index()));
        let _pending = writes.pending.enter().ok_or(WriteError::Stopped)?;
        let deadline = after(Instant::now(), wait_max);
        let (to, response) = oneshot::channel();
        let outcome = match self
            .call(TransactionCall::Commit(key, to), response)
            .await?
        {
            Proposed::Open(reply) => return Ok(CommitOutcome::Open(reply)),
            Proposed::InFlight(outcome) => outcome,
        };
        let unknown = |cause: &str| {
            let cause = cause.to_owned();
            Err(WriteError::Unknown { cause })
        };
        match tokio::time::timeout_at(deadline, outcome).await {
            Ok(Ok(QueueResponse::Outcome(done))) => Ok(CommitOutcome::Done(writes.own(done?))),
            Ok(Ok(QueueResponse::Back(_, error))) => Err(error),
            Ok(Err(_)) => unknown("the node stopped before the request completed"),
            Err(_) => unknown("timed out after the request was proposed"),
        }
    }

    /// Waits until the reservation has ended, and returns the reason.
    pub async fn lost(&mut self) -> WriteError {
        let over = self.grant.over.wait_for(Option::is_some).await;
        // If the channel closed without a reason, the node has stopped.
        let why = over.ok().and_then(|why| why.clone());
        why.unwrap_or(WriteError::Stopped)
    }

    async fn call<T>(
        &mut self,
        call: TransactionCall<M::Request, M::Reply>,
        response: oneshot::Receiver<Result<T, WriteError>>,
    ) -> Result<T, WriteError> {
        // If the proposer no longer accepts calls, report why the reservation ended.
        if self.grant.calls_sender.send(call).await.is_ok()
            && let Ok(result) = response.await
        {
            return result;
        }
        Err(self.lost().await)
    }
}
