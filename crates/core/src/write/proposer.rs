//! Group commit on top of Raft. Requests accumulate while earlier entries are in flight, run in an
//! epoch, and are proposed as one command.
//!
//! ```text
//!   queue ─► slot ─► epoch ─► batch ─► run, seal ─► in-flight table ─► Raft
//!                      ▲                                                │
//!                      └──────── any rejection ends the epoch ◄─────────┘
//! ```
//!
//! If the mode executes requests before they are committed, a second batch is queued on the writer
//! while the first runs, and is filled when the first is sealed. The writer thus does not wait for
//! this task between batches. An interactive transaction has exclusive use of the epoch from when
//! it reaches the front of the queue until it ends (see `reserve`).
//!
//! Invariant 1 (safety rule 21: entries in flight): a slot is acquired before requests are taken
//! from the queue, and is released when the command has its outcome.
//!
//! Invariant 2 (safety rule 23: pipeline holes): every proposal specifies the term in which its
//! epoch began. A rejected proposal ends the epoch, and nothing more from that epoch is proposed.
//! Only a rejection for a lapsed quorum is first retried, before anything else is submitted.
//!
//! Invariant 3 (safety rule 24: epochs): an epoch begins only when this node has applied the first
//! entry of its term, no command is in flight, the cluster has an id, and no member runs an
//! earlier engine.
//!
//! | result from Raft | result for the client |
//! | --- | --- |
//! | applied | its reply, from the apply worker |
//! | not submitted: too few voters have log space | `DiskFull` |
//! | forward to another node | `NotLeader` |
//! | forward to no node (no lease yet, or a transfer) | `NotDone` |
//! | discarded | `Unknown`, because another leader may commit it |
//! | stopped before submission | `Stopped` |
//! | stopped after submission | `Unknown` |

use crate::log_store::ENTRY_FRAME_BYTES;
use crate::raft::{Proposal, ProposalError, Raft};
use crate::state::epochs::Running;
use crate::state::in_flight::{Batch, Claims, reply_to};
use crate::state::{BatchResult, Content, Done, Envelope, Item, Key, LocalState, WriteState};
use crate::write::batcher::Batcher;
use crate::write::requests::{ClientOf, Requests, Waiting};
use crate::write::writers::{Writer, Writers};
use crate::{
    DatabaseId, EntryId, EpochEnd, EpochId, NodeId, Retry, Sealed, StateMachine, Step, WriteError,
};
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout, timeout_at};

/// Maximum size of a command. A frame can hold a command of this size and its envelope with a wide
/// margin.
const COMMAND_BYTES_MAX: usize = 32 << 20;

/// Maximum number of parts of one split set in flight. This bounds the memory that a set occupies
/// on the leader and in its log.
const PARTS_IN_FLIGHT_MAX: usize = 3;

/// Number of election timeouts for which a command waits for a quorum. Its requests have left the
/// queue, so they can't all be retried.
const STALL_TIMEOUTS_MAX: u32 = 8;

/// Polling interval for conditions that have no event to wait on.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A batch that is queued or running on the writer.
struct Round<M: StateMachine> {
    epoch: EpochId,
    slot: OwnedSemaphorePermit,
    running: Running<Waiting<M>, M::Reply, Claims>,
}

/// The task that proposes the client requests of one database.
pub(crate) struct Proposer<M: StateMachine> {
    pub(super) raft: Raft<M>,
    pub(super) state: Arc<LocalState<M>>,
    pub(super) database: Arc<WriteState<M>>,
    pub(super) queue: Arc<Requests<M>>,
    pub(super) writers: Arc<Writers<M>>,
    batcher: Arc<Batcher<M>>,
    /// Whether a second batch may be queued while one is running.
    queues_ahead: bool,
}

impl<M: StateMachine> Proposer<M> {
    pub(super) fn new(writers: &Arc<Writers<M>>, writer: &Writer<M>) -> Self {
        let state = writers.raft.state().clone();
        Self {
            raft: writers.raft.clone(),
            database: writer.database.clone(),
            queue: writer.queue.clone(),
            writers: writers.clone(),
            batcher: Arc::new(Batcher::new(
                state.clone(),
                writer,
                writers.counters.clone(),
            )),
            queues_ahead: state.machine.executes_ahead(),
            state,
        }
    }

    /// Runs the proposer until its task is aborted, or until its writer is removed.
    pub(super) async fn run(mut self) {
        let slots = Arc::new(Semaphore::new(self.state.settings.in_flight_entries_max));
        let mut round = None;
        while round.is_some() || self.wait_for_work().await {
            round = match round {
                None => self.start_first(&slots).await,
                Some(round) => self.finish_and_start_next(round, &slots).await,
            };
        }
    }

    /// Waits until an item can be taken from the queue. Returns false if the writer was removed.
    async fn wait_for_work(&self) -> bool {
        if self.database.id == DatabaseId::DEFAULT {
            self.queue.filled().await;
            return true;
        }
        while timeout(self.writers.idle_max(), self.queue.filled())
            .await
            .is_err()
        {
            if self.writers.retire(&self.database).await {
                return false;
            }
        }
        true
    }

    /// Starts the oldest queued work while the writer is idle: either a batch or an interactive
    /// transaction.
    async fn start_first(&mut self, slots: &Arc<Semaphore>) -> Option<Round<M>> {
        if !self.raft.wait_for_quorum(1).await {
            // The callers retry until their deadlines, or send their clients to another node.
            self.queue
                .return_all(&WriteError::NotLeader { leader: None });
            return None;
        }
        if !self.queue.is_exclusive_next(|_| true) {
            self.wait_for_batch().await;
        }
        let ready = self.slot_and_epoch(slots).await;
        if ready.is_ok() && self.state.lacks_space() {
            drop(ready);
            // If leadership was transferred, the next iteration returns the queued requests for
            // forwarding.
            if !self.writers.step_down.request().await {
                self.queue.return_all(&WriteError::DiskFull);
            }
            return None;
        }
        match ready {
            Ok((slot, epoch)) => match self.queue.next_exclusive(|_| true) {
                None => return Some(self.start_round(slot, epoch)),
                Some(first) => self.run_reservations(slots, slot, epoch, first).await,
            },
            Err(error) => {
                self.end_epoch().await;
                self.queue.return_all(&error);
            }
        }
        None
    }

    /// Waits for `round` and proposes its result. In the meantime, queues the next batch if there
    /// are requests and a free slot.
    async fn finish_and_start_next(
        &mut self,
        mut round: Round<M>,
        slots: &Arc<Semaphore>,
    ) -> Option<Round<M>> {
        let (result, next) = tokio::select! {
            biased;
            result = round.running.result() => (result, None),
            slot = self.next_slot(slots) => {
                let next = self.start_round(slot, round.epoch);
                (round.running.result().await, Some(next))
            }
        };
        if let Some((batch_result, keys)) = result {
            let was_collected = keys.is_some();
            let keys = keys.unwrap_or_else(|| self.database.in_flight.claims());
            self.propose(round.slot, round.epoch, batch_result, keys)
                .await;
            if was_collected {
                self.queue.mark_submitted();
            }
        }
        next
    }

    /// Waits for the group-commit delay.
    async fn wait_for_batch(&self) {
        let in_flight = &self.database.in_flight;
        in_flight
            .commit_delay
            .wait_for_batch(in_flight.count())
            .await;
    }

    async fn next_slot(&self, slots: &Arc<Semaphore>) -> OwnedSemaphorePermit {
        if !self.queues_ahead || self.state.lacks_space() {
            return std::future::pending().await;
        }
        self.queue.filled_with_requests().await;
        self.wait_for_batch().await;
        let slot = slots.clone().acquire_owned().await;
        slot.expect("the semaphore is never closed")
    }

    fn start_round(&self, slot: OwnedSemaphorePermit, epoch: EpochId) -> Round<M> {
        let batcher = self.batcher.clone();
        let keyed = |(_, key): &Waiting<M>| key.is_some();
        let running = self
            .database
            .epochs
            .run(epoch, move || batcher.next(), keyed);
        Round {
            epoch,
            slot,
            running,
        }
    }

    /// Acquires a slot and a live epoch. The error is for the queued requests.
    async fn slot_and_epoch(
        &mut self,
        slots: &Arc<Semaphore>,
    ) -> Result<(OwnedSemaphorePermit, EpochId), WriteError> {
        let (node, raft) = (self.state.node, self.raft.clone());
        let not_leader = |leader| WriteError::NotLeader { leader };
        loop {
            if !self.state.serves() {
                return Err(not_leader(None));
            }
            let term = (raft.leader_term()).ok_or_else(|| not_leader(raft.view().leader))?;
            if self.database.epochs.is_forbidden() {
                return Err(WriteError::Unbound);
            }
            let free = slots.clone().acquire_owned();
            tokio::select! {
                biased;
                () = raft.wait_for_leadership_loss(term) => {}
                slot = free => {
                    let slot = slot.expect("the semaphore is never closed");
                    if let Some(epoch) = self.epoch(EpochId { term, node, epoch: 0 }).await {
                        return Ok((slot, epoch));
                    }
                }
            }
        }
    }

    /// Returns the live epoch for the term of `wanted`, beginning one if necessary. Returns `None`
    /// if that fails, in which case the caller must check leadership again.
    async fn epoch(&mut self, wanted: EpochId) -> Option<EpochId> {
        let live = self.database.epochs.current();
        if live.is_some_and(|live| live.term == wanted.term) {
            return live;
        }
        let raft = self.raft.clone();
        tokio::select! {
            biased;
            () = raft.wait_for_leadership_loss(wanted.term) => return None,
            () = self.may_begin(wanted) => {}
        }
        let id = EpochId {
            epoch: self.state.writing.next_epoch(),
            ..wanted
        };
        if self.database.epochs.begin(id).await {
            self.database.in_flight.begin_epoch();
            return Some(id);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        None
    }

    /// Waits until an epoch may begin (invariant 3).
    async fn may_begin(&self, wanted: EpochId) {
        let mut applied = self.state.applied.subscribe();
        let own = |id: &Option<EntryId>| id.is_some_and(|id| id.term == wanted.term);
        // These waits cannot fail, because `state` owns both senders.
        applied.wait_for(own).await.ok();
        self.state.upgrade.wait_until_writable().await;
        // A node that is alone has no clients left from an earlier leader.
        if self.state.metadata.borrow().members.peers.len() > 1 {
            let term_began = *self.state.term_began.borrow();
            self.queue.wait_for_reclaim(wanted.term, term_began).await;
        }
        let mut in_flight = self.database.in_flight.count();
        in_flight.wait_for(|count| *count == 0).await.ok();
        self.state.wait_for_cluster_id().await;
    }

    async fn end_epoch(&self) {
        if let Some(live) = self.database.epochs.current() {
            self.database.epochs.end(live).await;
        }
    }

    pub(crate) async fn propose(
        &mut self,
        slot: OwnedSemaphorePermit,
        epoch: EpochId,
        batch_result: BatchResult<Waiting<M>, M::Reply>,
        keys: Claims,
    ) {
        // The replies without an entry need a quorum too. The epoch may end in the meantime.
        let is_answered = |(_, step): &(_, Step<M::Reply>)| matches!(step, Step::Answered(_));
        if batch_result.steps.iter().any(is_answered) {
            self.raft.wait_for_quorum(STALL_TIMEOUTS_MAX).await;
        }
        let is_over = self.database.epochs.current() != Some(epoch);
        let sealed = match batch_result.sealed {
            // Invariant 2: the batch was computed on top of a rejected command.
            _ if is_over => return not_proposed::<M>(batch_result.steps),
            Ok(sealed) => sealed,
            Err(end) => return self.give_up(epoch, end, batch_result.steps).await,
        };
        let (mut clients, mut items, mut entryless) = (Vec::new(), Vec::new(), Vec::new());
        for ((client, key), step) in batch_result.steps {
            match step {
                Step::Encoded => {
                    clients.push((None, client));
                    items.push(Item { key });
                }
                Step::Executed { reply, key_reply } => {
                    clients.push((Some(reply), client));
                    let reply = key_reply;
                    let key = key.map(|key| Key { reply, ..key });
                    items.push(Item { key });
                }
                Step::Answered(reply) => entryless.push((reply, client)),
                Step::Refused(error) => reply_to(client, Err(error)),
            }
        }
        assert!(
            clients.is_empty() || sealed.is_some(),
            "an epoch that accepted requests must seal a command"
        );
        let (mut proposal, mut spare) = (None, Some(slot));
        if let Some(sealed) = sealed
            && let Some(slot) = spare.take()
        {
            let parts_left = u64::from(sealed.parts_left);
            let first = self.state.writing.next_sequence(parts_left + 1);
            // The last part of a split set decides its outcome (safety rule 26: split page sets).
            let batch = Batch {
                clients,
                keys,
                slot,
            };
            self.database.in_flight.insert(first + parts_left, batch);
            proposal = Some((first, sealed));
        }
        self.hold_replies(epoch, entryless, spare);
        if let Some((first, sealed)) = proposal {
            self.submit_parts(epoch, first, items, sealed).await;
        }
    }

    /// Handles an epoch that has ended on its own. No request of the batch is proposed.
    pub(crate) async fn give_up(
        &self,
        epoch: EpochId,
        end: EpochEnd,
        steps: Vec<(Waiting<M>, Step<M::Reply>)>,
    ) {
        self.handle_epoch_end(epoch, end).await;
        not_proposed::<M>(steps);
    }

    async fn handle_epoch_end(&self, epoch: EpochId, end: EpochEnd) {
        match end {
            EpochEnd::Interrupted => {}
            // The error is transient and affected only speculative state, so a new epoch can start
            // cleanly. Committed entries are not involved.
            EpochEnd::Failed(error) if error.retry == Retry::Safe && !error.is_final => {
                let node = self.state.node;
                tracing::warn!(
                    %node,
                    %error,
                    "failed to execute a request; rolling back its batch"
                );
            }
            EpochEnd::Failed(error) => self.state.quarantine(&error),
        }
        self.database.epochs.end(epoch).await;
    }

    /// Holds back the replies of requests that needed no log entry (safety rule 25: confirmed
    /// replies). They are sent once the commands that they depend on are applied and a new round
    /// has confirmed leadership. That round starts now, after the requests were executed. A read
    /// index from a different term does not count, even if this node is the leader in that term
    /// too.
    ///
    /// If the batch produced no command, the replies keep its slot, which limits how many of them
    /// can wait.
    fn hold_replies(
        &self,
        epoch: EpochId,
        entryless: Vec<(M::Reply, ClientOf<M>)>,
        slot: Option<OwnedSemaphorePermit>,
    ) {
        if entryless.is_empty() {
            return;
        }
        let confirmation = self.confirmation(epoch);
        let state = self.state.clone();
        self.writers.tasks.spawn(async move {
            let confirmation = confirmation.await;
            let at = *state.applied.borrow();
            for (reply, client) in entryless {
                let outcome = match at {
                    Some(at) if confirmation => Ok(Done::now(reply, at)),
                    _ => Err(WriteError::NotDone),
                };
                reply_to(client, outcome);
            }
            drop(slot);
        });
    }

    /// Returns a future that reports whether the results computed so far may be sent to clients.
    /// The confirmation round starts with this call.
    fn confirmation(&self, epoch: EpochId) -> impl Future<Output = bool> + Send + use<M> {
        let mut base = self.database.in_flight.after_newest();
        let confirmed = self.writers.confirmations.join();
        let state = self.state.clone();
        async move {
            let done = base.is_applied().await;
            let confirmed = confirmed.await.is_ok_and(|index| index.term == epoch.term);
            done && confirmed && state.serves()
        }
    }

    /// Submits the parts of one set to Raft, with a few parts in flight at a time, and spawns a
    /// task that waits for the last ones. No other set of the epoch can be interleaved (safety rule
    /// 26: split page sets), because this task submits nothing else in the meantime.
    async fn submit_parts(&self, epoch: EpochId, first: u64, mut items: Vec<Item>, sealed: Sealed) {
        let last = first + u64::from(sealed.parts_left);
        let _only_split_set = match last > first {
            true => Some(self.writers.split_set.lock().await),
            false => None,
        };
        let mut proposals = VecDeque::new();
        let mut next = Some(sealed.body);
        let mut rejected = WriteError::NotDone;
        for sequence in first..=last {
            // A set takes effect only with its last part, so an incomplete set is definitely not
            // executed.
            let Some(body) = next else { break };
            // Parts in flight may not be in the log yet, so check for space for them too. Raft
            // treats a failed append as fatal.
            let pending = proposals.len() as u64 + 1;
            if !self
                .state
                .log
                .has_room(pending * (body.len() as u64 + ENTRY_FRAME_BYTES))
            {
                self.database.epochs.end(epoch).await;
                (next, rejected) = (None, WriteError::DiskFull);
                break;
            }
            let items = if sequence == last {
                std::mem::take(&mut items)
            } else {
                Vec::new()
            };
            let Some(proposal) = self.submit(epoch, sequence, items, &body).await else {
                self.database.in_flight.fail(last, &WriteError::Stopped);
                return;
            };
            proposals.push_back(proposal);
            next = match sequence {
                _ if sequence == last => Some(body),
                _ => self.next_part(epoch, &mut proposals).await,
            };
        }
        let (database, cut) = (self.database.clone(), next.is_none().then_some(rejected));
        let state = self.state.clone();
        let watch =
            async move { watch_proposals(&state, &database, (epoch, last), proposals, cut).await };
        self.writers.tasks.spawn(watch);
    }

    /// Submits one command to Raft. Returns `None` if Raft has stopped.
    async fn submit(
        &self,
        epoch: EpochId,
        sequence: u64,
        items: Vec<Item>,
        body: &Bytes,
    ) -> Option<Proposal> {
        assert!(
            body.len() <= COMMAND_BYTES_MAX,
            "the mode must split larger commands"
        );
        let envelope = Envelope {
            origin: self.state.writing.origin(),
            sequence,
            content: Content::requests(self.database.id, items),
        };
        let (raft, command) = (&self.raft, envelope.seal(body));
        let deadline = Instant::now() + STALL_TIMEOUTS_MAX * raft.election_timeout_max();
        loop {
            let mut proposal = raft.propose(epoch.term, command.clone()).await?;
            // The quorum can lapse until Raft's task sees the command, as on an overloaded
            // machine. The rejection would cost a transaction its turn.
            let may_repeat = async {
                raft.rejects_for_now(&mut proposal).await
                    && raft.wait_for_quorum(STALL_TIMEOUTS_MAX).await
                    && self.database.epochs.current() == Some(epoch)
            };
            if timeout_at(deadline, may_repeat).await != Ok(true) {
                return Some(proposal);
            }
        }
    }

    /// Returns the next part of a set once the number of parts in flight is below the limit.
    /// Returns `None` if the epoch has ended.
    async fn next_part(&self, epoch: EpochId, proposals: &mut VecDeque<Proposal>) -> Option<Bytes> {
        let raft = self.raft.clone();
        while proposals.len() >= PARTS_IN_FLIGHT_MAX {
            let oldest = proposals
                .front_mut()
                .expect("the queue of proposals is not empty");
            let rejected = tokio::select! {
                biased;
                () = raft.wait_for_leadership_loss(epoch.term) => true,
                applied = oldest.applied() => {
                    proposals.pop_front();
                    applied.is_err()
                }
            };
            if rejected {
                self.database.epochs.end(epoch).await;
                return None;
            }
        }
        match self.database.epochs.next_part(epoch).await {
            Ok(part) => (self.database.epochs.current() == Some(epoch)).then_some(part.body),
            Err(end) => {
                self.handle_epoch_end(epoch, end).await;
                None
            }
        }
    }
}

pub(super) fn not_proposed<M: StateMachine>(steps: Vec<(Waiting<M>, Step<M::Reply>)>) {
    for ((client, _), step) in steps {
        let error = match step {
            Step::Refused(error) => error,
            Step::Encoded | Step::Executed { .. } | Step::Answered(_) => WriteError::NotDone,
        };
        reply_to(client, Err(error));
    }
}

/// Waits for the proposals of one set, and fails its clients unless the apply worker has responded
/// to them. If the last part was never submitted, `cut` gives the reason.
async fn watch_proposals<M: StateMachine>(
    local: &LocalState<M>,
    state: &WriteState<M>,
    (epoch, last): (EpochId, u64),
    proposals: VecDeque<Proposal>,
    cut: Option<WriteError>,
) {
    let (begun, mut outcome) = (Instant::now(), Ok(None));
    for mut proposal in proposals {
        let applied = proposal.applied().await;
        outcome = applied
            .map(|at| Some(at.index))
            .map_err(|error| proposal_error_to_write_error(epoch.node, error));
        if outcome.is_err() {
            state.epochs.end(epoch).await;
        }
    }
    // The clients of an entry that ran early haven't waited this long.
    if outcome
        .as_ref()
        .is_ok_and(|at| *at > local.lookahead.seen())
    {
        state.in_flight.commit_delay.record_latency(begun.elapsed());
    }
    if let Some(rejected) = cut {
        outcome = Err(rejected);
    }
    // The apply worker responds to every command that it applies, so a command that is still in the
    // table was skipped.
    let skipped = || "the request was committed, but this node skipped applying it".to_owned();
    let error = outcome
        .err()
        .unwrap_or_else(|| WriteError::Unknown { cause: skipped() });
    state.in_flight.fail(last, &error);
}

/// Converts a proposal error to a client error, following the table in the module documentation.
pub(super) fn proposal_error_to_write_error(node: NodeId, error: ProposalError) -> WriteError {
    let unknown = |cause: &str| WriteError::Unknown {
        cause: cause.to_owned(),
    };
    match error {
        ProposalError::NotLeader(leader) => match leader.filter(|leader| *leader != node) {
            None => WriteError::NotDone,
            leader => WriteError::NotLeader { leader },
        },
        ProposalError::Discarded => {
            unknown("another leader took over before the request was committed")
        }
        ProposalError::Failed(cause) => unknown(&cause),
        ProposalError::Stopped => unknown("the node stopped before the request was committed"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rule 23: a rejected proposal was definitely not executed, while a discarded one has an
    /// unknown outcome.
    #[test]
    fn rejected_proposal_is_definite_and_a_lost_one_is_unknown() {
        let node = |id| NodeId::new(id).unwrap();
        let proposal_error_to_write_error = |error| proposal_error_to_write_error(node(1), error);
        let leader = Some(node(2));
        let elsewhere = proposal_error_to_write_error(ProposalError::NotLeader(leader));
        assert_eq!(elsewhere, WriteError::NotLeader { leader });
        for leader in [None, Some(node(1))] {
            assert_eq!(
                proposal_error_to_write_error(ProposalError::NotLeader(leader)),
                WriteError::NotDone
            );
        }
        for lost in [
            ProposalError::Discarded,
            ProposalError::Stopped,
            ProposalError::Failed("full".to_owned()),
        ] {
            assert_eq!(
                proposal_error_to_write_error(lost).retry(),
                Retry::Ambiguous
            );
        }
    }
}
