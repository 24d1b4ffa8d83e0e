//! The proposer's side of an interactive transaction, from the front of the queue until the
//! transaction ends.

use crate::state::in_flight::Claims;
use crate::state::keys::KeyOutcome;
use crate::state::{BatchResult, Key, epochs};
use crate::write::proposer::Proposer;
use crate::write::queue::{Exclusive, ExclusiveRequest};
use crate::write::requests::{
    CommitCall, Grant, GrantOf, Proposed, ResponseOf, Revocation, Waiting,
};
use crate::{
    CommitStep, Epoch, EpochEnd, EpochId, Interactive, Interrupt, StateMachine, WriteError,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};
use tokio::time::Instant;

/// A transaction that holds the writer for this long is logged. The message is repeated at
/// doubling intervals.
const LOG_AFTER: Duration = Duration::from_secs(1);

type CallOf<M> = CommitCall<<M as StateMachine>::Request, <M as StateMachine>::Reply>;
type RanOf<M> = BatchResult<Waiting<M>, <M as StateMachine>::Reply>;
/// The result of a commit, the claim on its key, and the channel for its outcome.
type ClosedOf<M> = (
    Closed<<M as StateMachine>::Reply, RanOf<M>>,
    Claims,
    oneshot::Receiver<ResponseOf<M>>,
);
type Begun = Result<Option<Arc<dyn Interrupt>>, WriteError>;

/// The result of a step, and the reason why the epoch ended, if it did.
type StepResult<T> = (T, Option<EpochEnd>);

/// The result of a commit within the epoch.
enum Closed<R, Run> {
    Open(R),
    Over(Run),
}

/// The proposer's state for the transaction that holds the writer.
struct Reservation<M: StateMachine> {
    epoch: EpochId,
    number: u64,
    commits: mpsc::Receiver<CallOf<M>>,
    revocation: Arc<Revocation>,
    since: Instant,
    /// The duration after which the transaction is logged next.
    log_after: Duration,
}

impl<M: StateMachine> Proposer<M> {
    /// Grants one client exclusive use of the epoch until its transaction ends, and then rolls back
    /// any uncommitted changes.
    pub(crate) async fn run_reservation(
        &mut self,
        slot: OwnedSemaphorePermit,
        epoch: EpochId,
        number: u64,
        exclusive: Exclusive<GrantOf<M>>,
    ) {
        let Exclusive { request, to } = exclusive;
        let since = Instant::now();
        // Send errors are ignored below: they mean that the client has stopped waiting.
        let revocation = match self.begin_in(epoch, &request).await {
            Ok(interrupt) => Revocation::new(interrupt),
            Err(error) => {
                self.queue.release(number);
                return drop(to.send(Err(error)));
            }
        };
        let (commits_sender, commits) = mpsc::channel(1);
        let (over, over_receiver) = watch::channel(None);
        // If the client has stopped waiting, the grant is dropped and `serve` returns immediately.
        drop(to.send(Ok(Grant {
            commits: commits_sender,
            revocation: revocation.clone(),
            over: over_receiver,
            epoch,
            number,
            base: self.state.in_flight.after_newest(),
            confirmations: self.confirmations.clone(),
        })));
        let mut reservation = Reservation {
            epoch,
            number,
            commits,
            revocation,
            since,
            log_after: LOG_AFTER,
        };
        let served = self.serve(slot, &mut reservation).await;
        if reservation.log_after > LOG_AFTER {
            let (client, held) = (&request.client, since.elapsed());
            tracing::info!(%client, ?held, "a long transaction released the writer");
        }
        over.send_replace(Some(served.clone().err().unwrap_or(WriteError::NotDone)));
        if served.is_err() {
            reservation.revocation.abort();
            self.roll_back(epoch).await;
        }
    }

    async fn begin_in(&self, epoch: EpochId, request: &ExclusiveRequest) -> Begun {
        if !request.interactive {
            return Ok(None);
        }
        let base = request.base;
        let begun = self.step_in(epoch, move |it| it.begin(base)).await;
        let none = || match self.state.epochs.current() == Some(epoch) {
            true => WriteError::Unsupported {
                what: "this mode does not support exclusive use of the writer".to_owned(),
            },
            false => self.not_leader_error(),
        };
        begun.unwrap_or_else(|| Err(none())).map(Some)
    }

    /// Waits for the client's commit and proposes it. An error is the reason why the reservation
    /// ended without a commit.
    async fn serve(
        &mut self,
        slot: OwnedSemaphorePermit,
        reservation: &mut Reservation<M>,
    ) -> Result<(), WriteError> {
        let epoch = reservation.epoch;
        loop {
            let CommitCall { request, key, to } = self.next_commit(reservation).await?;
            match self.close(epoch, request, key).await {
                Err(error) => {
                    self.queue.release(reservation.number);
                    to.send(Err(error.clone())).ok();
                    return Err(error);
                }
                Ok((Closed::Open(reply), ..)) => drop(to.send(Ok(Proposed::Open(reply)))),
                Ok((Closed::Over(result), claims, outcome)) => {
                    reservation.revocation.revoke();
                    self.queue.release(reservation.number);
                    // The commit is proposed even if the client has stopped waiting.
                    to.send(Ok(Proposed::InFlight(outcome))).ok();
                    self.propose(slot, epoch, result, claims).await;
                    return Ok(());
                }
            }
        }
    }

    /// Waits for the client's next commit, and logs a transaction that takes long.
    async fn next_commit(&self, reservation: &mut Reservation<M>) -> Result<CallOf<M>, WriteError> {
        loop {
            let log_at = reservation.since + reservation.log_after;
            tokio::select! {
                biased;
                error = self.wait_for_abort(reservation.epoch) => return Err(error),
                // The channel closes when the client rolls back or a step ends the transaction.
                call = reservation.commits.recv() => return call.ok_or(WriteError::NotDone),
                () = tokio::time::sleep_until(log_at) => reservation.log_after *= 2,
            }
            if let Some(holder) = self.queue.holder() {
                tracing::info!(
                    client = %holder.client,
                    held = ?holder.held,
                    waiting = holder.waiting,
                    "a transaction is holding the writer"
                );
            }
        }
    }

    async fn close(
        &self,
        epoch: EpochId,
        request: Option<M::Request>,
        key: Option<Key>,
    ) -> Result<ClosedOf<M>, WriteError> {
        if self.state.log.is_full() {
            return Err(WriteError::DiskFull);
        }
        let claims = self.claim_key(key.as_ref())?;
        let (client, outcome) = oneshot::channel();
        let job = |it: &mut M::Epoch| commit_and_seal::<M>(it, request, (client, key));
        let closed = self.state.epochs.within(epoch, job).await.flatten();
        let closed = closed.ok_or_else(|| self.not_leader_error())?;
        Ok((closed, claims, outcome))
    }

    /// Claims a commit's key. Fails if the key is already in use, because a caller has then used
    /// the key to resolve this commit's outcome and has been told that the commit will not happen.
    fn claim_key(&self, key: Option<&Key>) -> Result<Claims, WriteError> {
        let mut claims = self.state.in_flight.claims();
        let Some(key) = key else {
            return Ok(claims);
        };
        let is_free = claims.claim(key);
        let newest = self.state.log.state().last.map(|id| id.index);
        let keys = self.state.keys.borrow();
        match keys.check(self.state.key_limits, newest, key) {
            None if is_free => Ok(claims),
            Some(KeyOutcome::Refused(error)) => Err(error),
            _ => Err(WriteError::KeyReused),
        }
    }

    async fn roll_back(&self, epoch: EpochId) {
        // If the epoch has ended, there is nothing to roll back.
        let _gone = self.step_in(epoch, |it| it.roll_back()).await;
    }

    /// Runs a step in the epoch. Returns `None` if the epoch has ended or the mode does not support
    /// interactive transactions.
    async fn step_in<T: Send + 'static>(
        &self,
        epoch: EpochId,
        step: impl FnOnce(&mut dyn Interactive<Request = M::Request, Reply = M::Reply>) -> T
        + Send
        + 'static,
    ) -> Option<T> {
        let job = move |it: &mut M::Epoch| -> Option<StepResult<T>> {
            let result = step(it.interactive()?);
            Some((result, it.ended()))
        };
        let (result, end) = self.state.epochs.within(epoch, job).await.flatten()?;
        if let Some(end) = end {
            self.give_up(epoch, end, Vec::new()).await;
        }
        Some(result)
    }

    /// Waits until the transaction must be aborted, because leadership is lost or being transferred
    /// or the epoch has ended. Returns the error for the client.
    async fn wait_for_abort(&self, epoch: EpochId) -> WriteError {
        tokio::select! {
            biased;
            () = self.raft.wait_for_leadership_loss(epoch.term) => {}
            () = self.queue.wait_until_paused() => {}
            () = self.state.epochs.wait_until_dropped(epoch) => {}
        }
        self.not_leader_error()
    }

    fn not_leader_error(&self) -> WriteError {
        let leader = self.raft.remote_leader();
        WriteError::NotLeader { leader }
    }
}

/// Runs `request`, or commits the open transaction if there is no request, and seals the command.
fn commit_and_seal<M: StateMachine>(
    epoch: &mut M::Epoch,
    request: Option<M::Request>,
    client: Waiting<M>,
) -> Option<Closed<M::Reply, RanOf<M>>> {
    let step = match request {
        Some(request) => {
            // A transaction that was open by mistake must not become part of the command.
            if let Some(transaction) = epoch.interactive() {
                transaction.roll_back();
            }
            match client.1 {
                Some(_) => epoch.run_keyed(request),
                None => epoch.run(request),
            }
        }
        None => match epoch.interactive()?.commit() {
            CommitStep::Open(reply) => return Some(Closed::Open(reply)),
            CommitStep::Over(step) => step,
        },
    };
    let steps = vec![(client, step)];
    Some(Closed::Over(epochs::seal_batch(epoch, steps)))
}
