//! The proposer's side of an interactive transaction, from the front of the queue until the
//! transaction ends.

use crate::state::in_flight::Claims;
use crate::state::keys::KeyOutcome;
use crate::state::{BatchResult, Key, epochs};
use crate::write::proposer::Proposer;
use crate::write::queue::Exclusive;
use crate::write::requests::{Grant, GrantOf, Proposed, ResponseOf, TransactionCall, Waiting};
use crate::{
    CommitStep, Epoch, EpochEnd, EpochId, Interactive, Interrupt, StateMachine, Step, StepOutcome,
    WriteError,
};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};

type CallOf<M> = TransactionCall<<M as StateMachine>::Request, <M as StateMachine>::Reply>;
type RanOf<M> = BatchResult<Waiting<M>, <M as StateMachine>::Reply>;
/// The result of a commit, the claim on its key, and the channel for its outcome.
type ClosedOf<M> = (
    Closed<<M as StateMachine>::Reply, RanOf<M>>,
    Claims,
    oneshot::Receiver<ResponseOf<M>>,
);
type Begun = Result<Arc<dyn Interrupt>, WriteError>;

/// The result of a step, and the reason why the epoch ended, if it did.
type StepResult<T> = (T, Option<EpochEnd>);

/// The result of a commit within the epoch.
enum Closed<R, Run> {
    Open(R),
    Over(Run),
}

impl<M: StateMachine> Proposer<M> {
    /// Grants one client exclusive use of the epoch until its transaction ends, and then rolls back
    /// any uncommitted changes.
    pub(crate) async fn run_reservation(
        &mut self,
        slot: OwnedSemaphorePermit,
        epoch: EpochId,
        exclusive: Exclusive<GrantOf<M>>,
    ) {
        let Exclusive { base, to } = exclusive;
        // Send errors are ignored below: they mean that the client has stopped waiting.
        let interrupt = match self.begin_in(epoch, base).await {
            Ok(interrupt) => interrupt,
            Err(error) => return drop(to.send(Err(error))),
        };
        match self.confirmed(epoch).await {
            Ok(()) => self.grant(slot, epoch, to, interrupt).await,
            Err(error) => drop(to.send(Err(error))),
        }
        self.revoke(epoch).await;
    }

    async fn grant(
        &mut self,
        slot: OwnedSemaphorePermit,
        epoch: EpochId,
        to: oneshot::Sender<Result<GrantOf<M>, WriteError>>,
        interrupt: Arc<dyn Interrupt>,
    ) {
        let (calls_sender, calls) = mpsc::channel(1);
        let (over, over_receiver) = watch::channel(None);
        let grant = Grant {
            calls_sender,
            interrupt: interrupt.clone(),
            over: over_receiver,
        };
        // If the client has stopped waiting, the grant is dropped and `serve` returns immediately.
        drop(to.send(Ok(grant)));
        let end = self.serve(slot, epoch, calls, interrupt).await;
        over.send_replace(Some(end));
    }

    async fn begin_in(&self, epoch: EpochId, base: Option<u64>) -> Begun {
        let begun = self.step_in(epoch, move |it| it.begin(base)).await;
        let none = || match self.state.epochs.current() == Some(epoch) {
            true => WriteError::Unsupported {
                what: "this mode does not support exclusive use of the writer".to_owned(),
            },
            false => self.not_leader_error(),
        };
        begun.unwrap_or_else(|| Err(none()))
    }

    /// Waits until the base state is committed and leadership is confirmed (invariant 2 of
    /// `reserve`).
    async fn confirmed(&self, epoch: EpochId) -> Result<(), WriteError> {
        let confirmation = self.confirmation(epoch);
        tokio::select! {
            biased;
            error = self.wait_for_abort(epoch) => Err(error),
            confirmation = confirmation => confirmation.then_some(()).ok_or(WriteError::NotDone),
        }
    }

    /// Executes the client's calls. Returns the reason why the reservation ended.
    async fn serve(
        &mut self,
        slot: OwnedSemaphorePermit,
        epoch: EpochId,
        mut calls: mpsc::Receiver<CallOf<M>>,
        interrupt: Arc<dyn Interrupt>,
    ) -> WriteError {
        loop {
            let call = tokio::select! {
                biased;
                error = self.wait_for_abort(epoch) => return error,
                call = calls.recv() => call,
            };
            match call {
                // The client has dropped its handle, so it never sees this error.
                None => return WriteError::NotDone,
                Some(TransactionCall::Run(request, to)) => {
                    let result = self.run_in(epoch, request, &*interrupt).await;
                    let end = match &result {
                        Ok(outcome) if outcome.open => None,
                        Ok(_) => Some(WriteError::NotDone),
                        Err(error) => Some(error.clone()),
                    };
                    // If the client is gone, the next iteration detects that.
                    to.send(result).ok();
                    if let Some(end) = end {
                        return end;
                    }
                }
                Some(TransactionCall::Commit(key, to)) => match self.close(epoch, key).await {
                    Err(error) => {
                        to.send(Err(error.clone())).ok();
                        return error;
                    }
                    Ok((Closed::Open(reply), ..)) => drop(to.send(Ok(Proposed::Open(reply)))),
                    Ok((Closed::Over(result), claims, outcome)) => {
                        // The commit is proposed even if the client has stopped waiting.
                        to.send(Ok(Proposed::InFlight(outcome))).ok();
                        self.propose(slot, epoch, result, claims).await;
                        return WriteError::NotDone;
                    }
                },
            }
        }
    }

    async fn run_in(
        &self,
        epoch: EpochId,
        request: M::Request,
        interrupt: &dyn Interrupt,
    ) -> Result<StepOutcome<M::Reply>, WriteError> {
        let running = self.step_in(epoch, move |it| it.step(request));
        tokio::pin!(running);
        tokio::select! {
            biased;
            result = &mut running => result.unwrap_or_else(|| Err(self.not_leader_error())),
            error = self.wait_for_abort(epoch) => {
                interrupt.interrupt();
                // Wait for the step to stop, and discard its result.
                drop(running.await);
                Err(error)
            }
        }
    }

    async fn close(&self, epoch: EpochId, key: Option<Key>) -> Result<ClosedOf<M>, WriteError> {
        if self.state.log.is_full() {
            return Err(WriteError::DiskFull);
        }
        let claims = self.claim_key(key.as_ref())?;
        let (client, outcome) = oneshot::channel();
        let closed = self
            .state
            .epochs
            .within(epoch, |it| commit_and_seal::<M>(it, (client, key)));
        let closed = closed
            .await
            .flatten()
            .ok_or_else(|| self.not_leader_error())?;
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

    async fn revoke(&self, epoch: EpochId) {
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

/// Commits the transaction and seals its command.
fn commit_and_seal<M: StateMachine>(
    epoch: &mut M::Epoch,
    client: Waiting<M>,
) -> Option<Closed<M::Reply, RanOf<M>>> {
    Some(match epoch.interactive()?.commit() {
        CommitStep::Open(reply) => Closed::Open(reply),
        CommitStep::Over(step) => {
            let steps: Vec<(Waiting<M>, Step<M::Reply>)> = vec![(client, step)];
            Closed::Over(epochs::seal_batch(epoch, steps))
        }
    })
}
