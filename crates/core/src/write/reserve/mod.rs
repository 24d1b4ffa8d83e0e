//! Exclusive use of the writer for one interactive transaction (safety rule 41: sessions).
//!
//! ```text
//!   Member::reserve ─► write queue ─► begin ─► confirm the leadership ─► Reserved
//!   run ─► executes in the epoch ─► wait until the base is committed ─► reply
//!   commit ─► the next command ─► the queue continues ─► quorum ─► applied ─► outcome
//!   drop, or the epoch ends ─► rollback, and the queue continues
//! ```
//!
//! Invariant 1: nothing else runs in the epoch during a reservation. Other requests wait in order,
//! each with its own deadline.
//!
//! Invariant 2 (safety rule 25: confirmed replies): no result is returned until leadership has been
//! confirmed after the transaction began and, unless the transaction is pipelined, the base state
//! is committed. The client therefore sees a current, committed state even if it never commits.
//!
//! Invariant 3: only a commit proposes an entry. A commit succeeds only if the base state is
//! committed and a quorum has confirmed the leadership, through the entry or through a round.

mod group;
mod serve;

use crate::deadline::after;
use crate::state::{Key, QueueResponse};
use crate::write::queue::ExclusiveRequest;
use crate::write::requests::{CommitCall, CommitJob, Follower, Grant, Proposed, Revocation};
use crate::write::writers::Writer;
use crate::write::{Writes, Written};
use crate::{Binding, EntryId, Epoch, IdempotencyKey, StateMachine, Step, StepOutcome, WriteError};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedRwLockReadGuard, mpsc, oneshot, watch};
use tokio::time::{Instant, timeout_at};

/// The request bytes from which the digest of a commit's key is computed.
const COMMIT: &[u8] = b"COMMIT";

/// Options for [`Member::reserve_with`](crate::Member::reserve_with).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReserveOptions {
    /// Maximum total time to wait for the writer.
    pub wait_max: Duration,
    /// Maximum time to wait for other transactions, if shorter than `wait_max`.
    pub busy_max: Option<Duration>,
    /// The version on which the transaction must begin (see
    /// [`Interactive::begin`](crate::Interactive::begin)).
    pub base: Option<u64>,
    /// Whether the transaction runs in the epoch, through [`Reserved::run`]. If not, the caller
    /// computes its changes on the applied state, and passes them to [`Reserved::commit_request`]
    /// or [`Reserved::commit_with`].
    pub interactive: bool,
    /// Whether the leader's lease may confirm the leadership, as for a weak read. That saves a
    /// round trip to a quorum.
    pub trusts_lease: bool,
    /// Whether results are returned before the preceding commands are committed. The client may
    /// then see changes that are lost with the leader, in which case its commit fails. Consecutive
    /// pipelined transactions may share a command; see [`Interactive`](crate::Interactive).
    pub pipelined: bool,
    /// Time that the transaction has to finish when a leadership transfer, a load or a settings
    /// change needs the writer. It should be well below [`drain_ms`](crate::Settings::drain_ms).
    pub grace: Duration,
    /// Whether the transaction had the writer under the previous leader, and goes to the front of
    /// the queue.
    #[doc(hidden)]
    pub reclaims: bool,
    /// A description of the client, for the status and the log.
    pub client: String,
}

impl ReserveOptions {
    /// Returns the options for an interactive transaction with linearizable results.
    #[must_use]
    pub const fn new(wait_max: Duration) -> Self {
        Self {
            wait_max,
            busy_max: None,
            base: None,
            interactive: true,
            trusts_lease: false,
            pipelined: false,
            grace: Duration::ZERO,
            reclaims: false,
            client: String::new(),
        }
    }
}

/// An open transaction with exclusive use of the writer. Dropping it rolls back uncommitted
/// changes.
pub struct Reserved<M: StateMachine> {
    grant: Grant<M>,
    writes: Arc<Writes<M>>,
    writer: Arc<Writer<M>>,
    pipelined: bool,
    guards: Vec<OwnedRwLockReadGuard<()>>,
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

/// The result of a step that has run, but that may not be shown to the client yet. Pass it to
/// [`Reserved::finish`].
#[must_use]
pub struct PendingStep<R>(Option<Result<StepOutcome<R>, WriteError>>);

/// Runs a step, unless the transaction's access to the epoch has been revoked.
fn step<E: Epoch>(
    epoch: &mut E,
    revocation: &Revocation,
    request: E::Request,
) -> PendingStep<E::Reply> {
    let transaction = epoch.interactive().filter(|_| !revocation.is_revoked());
    let outcome = transaction.map(|transaction| transaction.step(request));
    // An interrupt may have affected the result.
    PendingStep(outcome.filter(|_| !revocation.is_revoked()))
}

/// Ends the transaction if the caller's future is dropped during a step.
struct AbortOnDrop<'a, M: StateMachine> {
    reserved: &'a mut Reserved<M>,
    completed: bool,
}

impl<'a, M: StateMachine> AbortOnDrop<'a, M> {
    const fn new(reserved: &'a mut Reserved<M>) -> Self {
        let completed = false;
        Self {
            reserved,
            completed,
        }
    }

    fn disarm(mut self) {
        self.completed = true;
    }
}

impl<M: StateMachine> Drop for AbortOnDrop<'_, M> {
    fn drop(&mut self) {
        if !self.completed {
            self.reserved.grant.revocation.abort();
            self.reserved.release();
        }
    }
}

impl<M: StateMachine> Writes<M> {
    /// See [`Member::reserve_notifying`](crate::Member::reserve_notifying).
    pub(crate) async fn reserve(
        self: &Arc<Self>,
        binding: Binding,
        options: ReserveOptions,
        on_busy: impl FnOnce(),
    ) -> Result<Reserved<M>, WriteError> {
        if !self.state.serves() {
            return Err(self.not_leader());
        }
        let since = Instant::now();
        let deadline = after(since, options.wait_max);
        let writer = self.writers.get(binding.id).await?;
        writer.database.in_flight.commit_delay.record_request();
        let pipelined = options.pipelined && options.interactive;
        let request = ExclusiveRequest {
            base: options.base,
            interactive: options.interactive,
            pipelined,
            grace: options.grace,
            reclaims: options.reclaims,
            client: options.client,
        };
        let granted = match self.take_standing(&writer, &request) {
            Some(grant) => Ok(grant),
            None => {
                let ticket = writer.queue.push_exclusive(request)?;
                if ticket.follows_transaction() {
                    on_busy();
                }
                ticket.granted(since, deadline, options.busy_max).await
            }
        };
        let mut reserved = Reserved {
            grant: granted.map_err(|error| self.unproposed(error))?,
            writes: self.clone(),
            writer: writer.clone(),
            pipelined,
            guards: Vec::new(),
        };
        let confirmation = reserved.confirm_leadership(options.trusts_lease);
        timeout_at(deadline, confirmation).await.map_err(|_| {
            let waited = since.elapsed();
            self.unproposed(WriteError::Expired { waited })
        })??;
        Ok(reserved)
    }

    /// Takes the standing grant, unless the proposer would do more than grant the writer: begin the
    /// transaction or an epoch, wait for a quorum, or react to a full disk.
    fn take_standing(&self, writer: &Writer<M>, request: &ExclusiveRequest) -> Option<Grant<M>> {
        let epochs = &writer.database.epochs;
        if request.interactive || epochs.is_forbidden() || self.state.lacks_space() {
            return None;
        }
        let term = self.raft.leased()?;
        let epoch = epochs.current().filter(|epoch| epoch.term == term)?;
        let (number, grant) = (writer.queue).take_standing(request, |it| it.epoch == epoch)?;
        Some(Grant { number, ..grant })
    }
}

impl<M: StateMachine> Reserved<M> {
    /// Confirms that this node is still the leader of the transaction's term (invariant 2).
    async fn confirm_leadership(&mut self, trusts_lease: bool) -> Result<(), WriteError> {
        let term = self.grant.epoch.term;
        if trusts_lease && self.writes.raft.leased() == Some(term) {
            return Ok(());
        }
        tokio::select! {
            biased;
            error = end_reason(&mut self.grant.over) => Err(error),
            index = self.grant.confirmations.join() => match index {
                Ok(index) if index.term == term => Ok(()),
                _ => Err(WriteError::NotDone),
            },
        }
    }

    /// Waits until everything that was written before the transaction is committed, and applied on
    /// this node.
    ///
    /// # Errors
    ///
    /// Any error means that the transaction has ended.
    pub async fn wait_for_base(&mut self) -> Result<(), WriteError> {
        let is_applied = tokio::select! {
            biased;
            error = end_reason(&mut self.grant.over) => return Err(error),
            is_applied = self.grant.base.is_applied() => is_applied,
        };
        if is_applied && self.writes.state.serves() {
            return Ok(());
        }
        self.release();
        Err(WriteError::NotDone)
    }

    /// Runs one request. Dropping the future before it completes ends the transaction.
    ///
    /// # Errors
    ///
    /// Any error means that the transaction has ended and none of its changes will be applied.
    pub async fn run(&mut self, request: M::Request) -> Result<StepOutcome<M::Reply>, WriteError> {
        let revocation = self.grant.revocation.clone();
        if revocation.is_revoked() {
            return Err(self.lost().await);
        }
        let guard = AbortOnDrop::new(self);
        // A detour through the proposer would double the thread switches per statement.
        let Self { grant, writer, .. } = &*guard.reserved;
        let job = move |epoch: &mut M::Epoch| step(epoch, &revocation, request);
        let pending = writer.database.epochs.within(grant.epoch, job).await;
        guard.disarm();
        self.finish(pending.unwrap_or(PendingStep(None))).await
    }

    /// Runs `request` on the calling thread, which saves the two thread switches of
    /// [`run`](Self::run) but blocks that thread until the request completes.
    ///
    /// # Errors
    ///
    /// Returns the request without running it if the writer is busy or the epoch has ended.
    pub fn run_inline(&mut self, request: M::Request) -> Result<PendingStep<M::Reply>, M::Request> {
        let mut request = Some(request);
        let revocation = &*self.grant.revocation;
        let job = |epoch: &mut M::Epoch| Some(step(epoch, revocation, request.take()?));
        let epochs = &self.writer.database.epochs;
        let pending = epochs.try_within(self.grant.epoch, job).flatten();
        pending.ok_or_else(|| request.expect("a request that did not run was not taken"))
    }

    /// Waits until the result of a step may be shown to the client (invariant 2), and returns it.
    /// Dropping the future before it completes ends the transaction.
    ///
    /// # Errors
    ///
    /// As for [`run`](Self::run).
    pub async fn finish(
        &mut self,
        pending: PendingStep<M::Reply>,
    ) -> Result<StepOutcome<M::Reply>, WriteError> {
        let outcome = match pending.0 {
            Some(Ok(outcome)) => outcome,
            Some(Err(error)) => {
                self.release();
                return Err(error);
            }
            None => {
                self.release();
                return Err(self.lost().await);
            }
        };
        if !self.pipelined {
            let guard = AbortOnDrop::new(self);
            guard.reserved.wait_for_base().await?;
            guard.disarm();
        }
        if !outcome.open {
            self.release();
        }
        Ok(outcome)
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
        self.propose(None, key, Vec::new(), wait_max).await
    }

    /// Ends a transaction that is not [interactive](ReserveOptions::interactive) by writing
    /// `request`. No other request runs between the transaction's base state and `request`.
    ///
    /// # Errors
    ///
    /// As for [`commit_keyed`](Self::commit_keyed).
    pub async fn commit_request(
        &mut self,
        request: M::Request,
        key: Option<&IdempotencyKey>,
        wait_max: Duration,
    ) -> Result<Written<M::Reply>, WriteError> {
        let bytes = self.writes.state.machine.request_bytes(&request);
        let fits = self.writer.queue.check_size(bytes);
        fits.inspect_err(|_| self.release())?;
        let is_keyed = key.is_some();
        let run = move |epoch: &mut M::Epoch| match is_keyed {
            true => epoch.run_keyed(request),
            false => epoch.run(request),
        };
        self.commit_with(run, key, wait_max).await
    }

    /// Like [`commit_request`](Self::commit_request), for changes that aren't a request. `job`
    /// makes them in the epoch, under the contract of [`Epoch::run`], and the epoch is sealed
    /// directly afterwards. If the key is already in use, `job` doesn't run.
    ///
    /// # Errors
    ///
    /// As for [`commit_keyed`](Self::commit_keyed).
    pub async fn commit_with(
        &mut self,
        job: impl FnOnce(&mut M::Epoch) -> Step<M::Reply> + Send + 'static,
        key: Option<&IdempotencyKey>,
        wait_max: Duration,
    ) -> Result<Written<M::Reply>, WriteError> {
        self.propose_job(Box::new(job), key, Vec::new(), wait_max)
            .await
    }

    /// Like [`commit_with`](Self::commit_with), for consecutive transactions that share an entry.
    /// It stops at the first one that is rejected. Returns the entry, and the number of
    /// transactions that it has.
    ///
    /// `guards` are kept until the entry has its place in the log or never will, even if the caller
    /// stops waiting.
    ///
    /// # Errors
    ///
    /// Returns the error of the first transaction. If its outcome is unknown, so are all others.
    #[doc(hidden)]
    pub async fn commit_chain(
        &mut self,
        chain: impl IntoIterator<
            Item = (
                impl FnOnce(&mut M::Epoch) -> Step<M::Reply> + Send + 'static,
                IdempotencyKey,
            ),
        >,
        guards: Vec<OwnedRwLockReadGuard<()>>,
        wait_max: Duration,
    ) -> Result<(EntryId, usize), WriteError> {
        self.guards = guards;
        let mut chain = chain.into_iter();
        let (job, key) = chain.next().ok_or(WriteError::NotDone)?;
        let (mut followers, mut outcomes) = (Vec::<Follower<M>>::new(), Vec::new());
        for (job, key) in chain {
            let (client, outcome) = oneshot::channel();
            self.writer.database.in_flight.commit_delay.record_request();
            followers.push((Box::new(job), (client, Some(self.commit_key(&key)))));
            outcomes.push(outcome);
        }
        let first = self.propose_job(Box::new(job), Some(&key), followers, wait_max);
        let (at, mut count) = (first.await?.at, 1);
        for outcome in outcomes {
            count += usize::from(matches!(outcome.await, Ok(QueueResponse::Outcome(Ok(_)))));
        }
        Ok((at, count))
    }

    async fn propose_job(
        &mut self,
        job: CommitJob<M>,
        key: Option<&IdempotencyKey>,
        followers: Vec<Follower<M>>,
        wait_max: Duration,
    ) -> Result<Written<M::Reply>, WriteError> {
        match self.propose(Some(job), key, followers, wait_max).await? {
            CommitOutcome::Done(written) => Ok(written),
            CommitOutcome::Open(_) => unreachable!("a job always ends the transaction"),
        }
    }

    fn commit_key(&self, key: &IdempotencyKey) -> Key {
        let key = key.of_request(COMMIT, self.writes.state.applied_index());
        key.within(self.writer.database.id)
    }

    async fn propose(
        &mut self,
        job: Option<CommitJob<M>>,
        key: Option<&IdempotencyKey>,
        followers: Vec<Follower<M>>,
        wait_max: Duration,
    ) -> Result<CommitOutcome<M::Reply>, WriteError> {
        let writes = self.writes.clone();
        let key = key.map(|key| self.commit_key(key));
        let _pending = writes.pending.enter().ok_or(WriteError::Stopped)?;
        writes.writers.counters.committing(1 + followers.len());
        let deadline = after(Instant::now(), wait_max);
        let (to, response) = oneshot::channel();
        let (client, mut outcome) = oneshot::channel();
        let call = CommitCall {
            job,
            client: (client, key),
            followers,
            guards: std::mem::take(&mut self.guards),
            to,
        };
        // If the proposer no longer accepts calls, report why the reservation ended.
        if self.grant.commits.send(call).await.is_err() {
            return Err(self.lost().await);
        }
        // The response precedes the outcome, so waiting in this order wakes the task only once.
        let early = timeout_at(deadline, &mut outcome).await;
        match response.await {
            Err(_) => return Err(self.lost().await),
            Ok(Err(error)) => return Err(error),
            Ok(Ok(Proposed::Open(reply))) => return Ok(CommitOutcome::Open(reply)),
            Ok(Ok(Proposed::InFlight)) => {}
        }
        let unknown = |cause: &str| {
            let cause = cause.to_owned();
            Err(WriteError::Unknown { cause })
        };
        match early.or_else(|_| outcome.try_recv().map(Ok)) {
            Ok(Ok(QueueResponse::Outcome(done))) => {
                let done = writes.withhold_until_confirmed(done?, deadline).await?;
                Ok(CommitOutcome::Done(writes.own(done)))
            }
            Ok(Ok(QueueResponse::Back(_, error))) => Err(error),
            Ok(Err(_)) => unknown("the node stopped before the request completed"),
            Err(_) => unknown("timed out after the request was proposed"),
        }
    }

    /// Waits until the reservation has ended, and returns the reason.
    pub async fn lost(&mut self) -> WriteError {
        end_reason(&mut self.grant.over).await
    }

    /// Ends the reservation. The proposer rolls the transaction back once it sees that the channel
    /// for commits is closed.
    fn release(&mut self) {
        self.grant.revocation.revoke();
        self.grant.commits = mpsc::channel(1).0;
        self.writer.queue.release(self.grant.number);
    }
}

impl<M: StateMachine> Drop for Reserved<M> {
    fn drop(&mut self) {
        self.writer.queue.release(self.grant.number);
    }
}

/// Waits until a reservation has ended, and returns the reason.
async fn end_reason(over: &mut watch::Receiver<Option<WriteError>>) -> WriteError {
    let over = over.wait_for(Option::is_some).await;
    // If the channel closed without a reason, the node has stopped.
    let why = over.ok().and_then(|why| why.clone());
    why.unwrap_or(WriteError::Stopped)
}
