//! The proposer's side of an interactive transaction, from the front of the queue until the
//! transaction ends.

use super::group::{CommitOf, Group, SealedOf};
use crate::state::in_flight::Claims;
use crate::state::keys::KeyOutcome;
use crate::state::{Key, epochs};
use crate::write::proposer::Proposer;
use crate::write::queue::{Exclusive, ExclusiveRequest, Granted};
use crate::write::requests::{
    CommitCall, CommitJob, Follower, Grant, Proposed, Revocation, Waiting,
};
use crate::{
    CommitStep, Epoch, EpochEnd, EpochId, Interactive, Interrupt, StateMachine, Step, WriteError,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::Instant;

/// A transaction that holds the writer for this long is logged. The message is repeated at
/// doubling intervals.
const LOG_AFTER: Duration = Duration::from_secs(1);

/// Time for which a grant stands. The proposer may not notice its taker any sooner, so this must be
/// less than [`LOG_AFTER`].
const STANDING_TIME: Duration = Duration::from_millis(100);

type Begun = Result<Option<Arc<dyn Interrupt>>, WriteError>;

/// The result of a step, and the reason why the epoch ended, if it did.
type StepResult<T> = (T, Option<EpochEnd>);

/// The result of a commit within the epoch.
enum Closed<M: StateMachine> {
    /// The commit failed, and the transaction is still open.
    Open(M::Reply),
    /// The commit waits for a later seal.
    Deferred(CommitOf<M>),
    Sealed(SealedOf<M>),
}

/// The proposer's end of a [`Grant`].
struct Grantor<M: StateMachine> {
    commits: mpsc::Receiver<CommitCall<M>>,
    /// The commit that has shown that a standing grant was taken.
    received: Option<CommitCall<M>>,
    revocation: Arc<Revocation>,
    over: watch::Sender<Option<WriteError>>,
}

impl<M: StateMachine> Grantor<M> {
    /// Waits for the client's next commit. This method is cancel safe.
    async fn receive(&mut self) -> Option<CommitCall<M>> {
        match self.received.take() {
            None => self.commits.recv().await,
            call => call,
        }
    }
}

/// The proposer's state for the transaction that holds the writer.
struct Reservation<M: StateMachine> {
    number: u64,
    grantor: Grantor<M>,
    since: Instant,
    grace: Duration,
    /// The duration after which the transaction is logged next.
    log_after: Duration,
}

impl<M: StateMachine> Proposer<M> {
    /// Serves the transaction `first`, and then the transactions that share its log entry or take
    /// a standing grant.
    pub(crate) async fn run_reservations(
        &mut self,
        slots: &Arc<Semaphore>,
        slot: OwnedSemaphorePermit,
        epoch: EpochId,
        first: (u64, Exclusive<Grant<M>>),
    ) {
        let mut group = Group::new(slots, slot, epoch);
        let may_stand = !first.1.request.interactive;
        let mut next = Some(first);
        while let Some((number, exclusive)) = next.take() {
            self.run_reservation(&mut group, number, exclusive).await;
            self.queue.release(number);
            if !group.is_empty() && group.has_room() {
                next = self.queue.next_exclusive(ExclusiveRequest::may_join_group);
            }
            if !group.is_empty() && next.is_none() {
                let sealed = self.seal_group(epoch).await;
                self.propose_group(&mut group, sealed).await;
            }
            self.queue.mark_submitted();
        }
        while may_stand && let Some((granted, grantor)) = self.leave_grant(&mut group).await {
            let number = granted.number;
            self.serve_until_end(&mut group, granted, grantor).await;
            self.queue.release(number);
            if !group.is_empty() {
                let sealed = self.seal_group(epoch).await;
                self.propose_group(&mut group, sealed).await;
            }
            self.queue.mark_submitted();
        }
    }

    /// Leaves a standing grant until the proposer has something to do, and returns its taker. The
    /// grant's base stays the newest state, because nothing is proposed in the meantime.
    async fn leave_grant(&self, group: &mut Group<M>) -> Option<(Granted, Grantor<M>)> {
        if self.queue.len() > 0 || !group.try_acquire_slot() {
            return None;
        }
        let epoch = group.epoch;
        // The taker fills in the number.
        let (grant, mut grantor) = self.new_grant(epoch, 0, Revocation::new(None));
        self.queue.leave_standing(grant);
        tokio::select! {
            biased;
            call = grantor.commits.recv() => grantor.received = call,
            () = self.queue.wait_while_idle() => {}
            () = self.raft.wait_for_leadership_loss(epoch.term) => {}
            () = self.database.epochs.wait_until_dropped(epoch) => {}
            () = tokio::time::sleep(STANDING_TIME.min(self.writers.idle_max())) => {}
        }
        Some((self.queue.withdraw_standing()?, grantor))
    }

    fn new_grant(
        &self,
        epoch: EpochId,
        number: u64,
        revocation: Arc<Revocation>,
    ) -> (Grant<M>, Grantor<M>) {
        let (commits_sender, commits) = mpsc::channel(1);
        let (over, over_receiver) = watch::channel(None);
        let grant = Grant {
            commits: commits_sender,
            revocation: revocation.clone(),
            over: over_receiver,
            epoch,
            number,
            base: self.database.in_flight.after_newest(),
            confirmations: self.writers.confirmations.clone(),
        };
        let grantor = Grantor {
            commits,
            received: None,
            revocation,
            over,
        };
        (grant, grantor)
    }

    /// Grants one client exclusive use of the epoch until its transaction ends.
    async fn run_reservation(
        &mut self,
        group: &mut Group<M>,
        number: u64,
        exclusive: Exclusive<Grant<M>>,
    ) {
        let epoch = group.epoch;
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
        let (grant, grantor) = self.new_grant(epoch, number, revocation);
        // If the client has stopped waiting, the grant is dropped and `serve` returns immediately.
        drop(to.send(Ok(grant)));
        let granted = Granted {
            number,
            request,
            since,
        };
        self.serve_until_end(group, granted, grantor).await;
    }

    /// Serves a transaction that has the writer, and then rolls back any uncommitted changes.
    async fn serve_until_end(
        &mut self,
        group: &mut Group<M>,
        granted: Granted,
        grantor: Grantor<M>,
    ) {
        let (epoch, request, since) = (group.epoch, granted.request, granted.since);
        let mut reservation = Reservation {
            number: granted.number,
            grantor,
            since,
            grace: request.grace,
            log_after: LOG_AFTER,
        };
        let served = self.serve(group, &mut reservation).await;
        if reservation.log_after > LOG_AFTER {
            let (client, held) = (&request.client, since.elapsed());
            tracing::info!(%client, ?held, "a long transaction released the writer");
        }
        let reason = served.clone().err().unwrap_or(WriteError::NotDone);
        reservation.grantor.over.send_replace(Some(reason));
        if served.is_err() {
            reservation.grantor.revocation.abort();
            self.roll_back(epoch).await;
        }
    }

    async fn begin_in(&self, epoch: EpochId, request: &ExclusiveRequest) -> Begun {
        if !request.interactive {
            return Ok(None);
        }
        let base = request.base;
        let begun = self.step_in(epoch, move |it| it.begin(base)).await;
        let none = || match self.database.epochs.current() == Some(epoch) {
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
        group: &mut Group<M>,
        reservation: &mut Reservation<M>,
    ) -> Result<(), WriteError> {
        loop {
            let CommitCall {
                job,
                client,
                followers,
                // They must outlive `propose_group` (safety rule 50: singletons).
                guards: _guards,
                to,
            } = self.next_commit(group, reservation).await?;
            let closed = self.close(group, job, client, followers).await;
            if !matches!(closed, Ok(Closed::Open(_))) {
                reservation.grantor.revocation.revoke();
                self.queue.release(reservation.number);
            }
            // A commit is proposed even if its client has stopped waiting.
            match closed {
                Err(error) => {
                    to.send(Err(error.clone())).ok();
                    return Err(error);
                }
                Ok(Closed::Open(reply)) => drop(to.send(Ok(Proposed::Open(reply)))),
                Ok(Closed::Deferred(commit)) => {
                    to.send(Ok(Proposed::InFlight)).ok();
                    group.add(commit);
                    return Ok(());
                }
                Ok(Closed::Sealed(sealed)) => {
                    to.send(Ok(Proposed::InFlight)).ok();
                    self.propose_group(group, Some(sealed)).await;
                    return Ok(());
                }
            }
        }
    }

    /// Waits for the client's next commit. In the meantime, proposes earlier commits when they are
    /// due, and logs a transaction that takes long.
    async fn next_commit(
        &mut self,
        group: &mut Group<M>,
        reservation: &mut Reservation<M>,
    ) -> Result<CommitCall<M>, WriteError> {
        let epoch = group.epoch;
        loop {
            let log_at = reservation.since + reservation.log_after;
            tokio::select! {
                biased;
                error = self.wait_for_abort(epoch, reservation.grace) => return Err(error),
                // The channel closes when the client rolls back or a step ends the transaction.
                call = reservation.grantor.receive() => return call.ok_or(WriteError::NotDone),
                () = group.wait_until_due() => {
                    self.propose_during(group, &reservation.grantor.revocation).await;
                }
                () = tokio::time::sleep_until(log_at) => {
                    reservation.log_after *= 2;
                    self.log_holder();
                }
            }
        }
    }

    /// Proposes the group while a transaction is open. The seal waits for a running statement, so
    /// that statement is interrupted if the transaction must end.
    async fn propose_during(&mut self, group: &mut Group<M>, revocation: &Revocation) {
        let sealed = {
            let sealing = self.seal_group(group.epoch);
            tokio::pin!(sealing);
            tokio::select! {
                biased;
                sealed = &mut sealing => sealed,
                _ = self.wait_for_abort(group.epoch, Duration::ZERO) => {
                    revocation.abort();
                    sealing.await
                }
            }
        };
        self.propose_group(group, sealed).await;
    }

    fn log_holder(&self) {
        if let Some(holder) = self.queue.holder() {
            tracing::info!(
                client = %holder.client,
                held = ?holder.held,
                waiting = holder.waiting,
                "a transaction is holding the writer"
            );
        }
    }

    async fn close(
        &self,
        group: &mut Group<M>,
        job: Option<CommitJob<M>>,
        client: Waiting<M>,
        mut followers: Vec<Follower<M>>,
    ) -> Result<Closed<M>, WriteError> {
        let epoch = group.epoch;
        tokio::select! {
            biased;
            () = group.acquire_slot() => {}
            error = self.wait_for_abort(epoch, Duration::ZERO) => return Err(error),
        }
        if self.state.lacks_space() {
            return Err(WriteError::DiskFull);
        }
        let mut claims = self.claim_key(client.1.as_ref())?;
        // The caller learns why a follower was left out when it commits that follower again.
        let claimed =
            (followers.iter()).map_while(|(_, (_, key))| self.claim_key(key.as_ref()).ok());
        let count = claimed.map(|more| claims.absorb(more)).count();
        followers.truncate(count);
        let defers = job.is_none()
            && group.has_room()
            && self
                .queue
                .is_exclusive_next(ExclusiveRequest::may_join_group);
        let close = move |it: &mut M::Epoch| commit::<M>(it, job, client, followers, defers);
        let closed = self.database.epochs.within(epoch, close).await.flatten();
        let closed = closed.ok_or_else(|| self.not_leader_error())?;
        if !matches!(closed, Closed::Open(_)) {
            group.add_claims(claims);
        }
        Ok(closed)
    }

    /// Claims a commit's key. Fails if the key is already in use, because a caller has then used
    /// the key to resolve this commit's outcome and has been told that the commit will not happen.
    fn claim_key(&self, key: Option<&Key>) -> Result<Claims, WriteError> {
        let mut claims = self.database.in_flight.claims();
        let Some(key) = key else {
            return Ok(claims);
        };
        let is_free = claims.claim(key);
        let newest = self.state.log.state().last.map(|id| id.index);
        let keys = self.state.keys.borrow();
        match keys.check(self.state.key_limits, newest, key) {
            None if is_free => Ok(claims),
            Some(KeyOutcome::Rejected(error)) => Err(error),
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
        let (result, end) = self.database.epochs.within(epoch, job).await.flatten()?;
        if let Some(end) = end {
            self.give_up(epoch, end, Vec::new()).await;
        }
        Some(result)
    }

    /// Waits until the transaction must be aborted, because leadership is lost or being transferred
    /// or the epoch has ended. A pause takes effect only after `grace`. Returns the error for the
    /// client.
    async fn wait_for_abort(&self, epoch: EpochId, grace: Duration) -> WriteError {
        let paused = async {
            self.queue.wait_until_paused().await;
            if !grace.is_zero() {
                tokio::time::sleep(grace).await;
            }
        };
        tokio::select! {
            biased;
            () = self.raft.wait_for_leadership_loss(epoch.term) => {}
            () = paused => {}
            () = self.database.epochs.wait_until_dropped(epoch) => {}
        }
        self.not_leader_error()
    }

    fn not_leader_error(&self) -> WriteError {
        let leader = self.raft.remote_leader();
        WriteError::NotLeader { leader }
    }
}

/// Runs `job` and its followers, or commits the open transaction if there is no job. Then seals the
/// command, unless the commit `defers` that.
fn commit<M: StateMachine>(
    epoch: &mut M::Epoch,
    job: Option<CommitJob<M>>,
    client: Waiting<M>,
    followers: Vec<Follower<M>>,
    defers: bool,
) -> Option<Closed<M>> {
    let step = match job {
        Some(job) => {
            // A transaction that was open by mistake must not become part of the command.
            if let Some(transaction) = epoch.interactive() {
                transaction.roll_back();
            }
            job(epoch)
        }
        None => match epoch.interactive()?.commit() {
            CommitStep::Open(reply) => return Some(Closed::Open(reply)),
            CommitStep::Over(step) => step,
        },
    };
    if defers && epoch.ended().is_none() {
        return Some(Closed::Deferred((client, step)));
    }
    let mut steps = vec![(client, step)];
    for (job, client) in followers {
        if !matches!(steps.last(), Some((_, Step::Executed { .. }))) {
            break;
        }
        steps.push((client, job(epoch)));
    }
    Some(Closed::Sealed(epochs::seal_batch(epoch, steps)))
}
