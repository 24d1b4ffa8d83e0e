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
//!
//! Invariant 3 (safety rule 24: epochs): an epoch begins only when this node has applied the first
//! entry of its term, no command is in flight, and the cluster has an id.
//!
//! | result from Raft | result for the client |
//! | --- | --- |
//! | applied | its reply, from the apply worker |
//! | not submitted: neither this node nor another voter has log space | `DiskFull` |
//! | forward to another node | `NotLeader` |
//! | forward to no node (no lease yet, or a transfer) | `NotDone` |
//! | discarded | `Unknown`, because another leader may commit it |
//! | stopped before submission | `Stopped` |
//! | stopped after submission | `Unknown` |

use crate::log_store::ENTRY_FRAME_BYTES;
use crate::raft::{Proposal, ProposalError, Raft, StepDown, Tasks};
use crate::read::Rounds;
use crate::state::epochs::Running;
use crate::state::in_flight::{Batch, Claims, reply_to};
use crate::state::{BatchResult, Content, Done, Envelope, Item, Key, LocalState};
use crate::write::Writes;
use crate::write::batcher::Batcher;
use crate::write::counters::Counters;
use crate::write::requests::{ClientOf, Requests, Waiting};
use crate::{EntryId, EpochEnd, EpochId, NodeId, Retry, Sealed, StateMachine, Step, WriteError};
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// Maximum size of a command. A frame can hold a command of this size and its envelope with a wide
/// margin.
const COMMAND_BYTES_MAX: usize = 32 << 20;

/// Maximum number of parts of one split set in flight. This bounds the memory that a set occupies
/// on the leader and in its log.
const PARTS_IN_FLIGHT_MAX: usize = 3;

/// Polling interval for conditions that have no event to wait on.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A batch that is queued or running on the writer.
struct Round<M: StateMachine> {
    epoch: EpochId,
    slot: OwnedSemaphorePermit,
    running: Running<Waiting<M>, M::Reply, Claims>,
}

/// The single task that proposes client requests.
pub(crate) struct Proposer<M: StateMachine> {
    pub(super) raft: Raft<M>,
    pub(super) state: Arc<LocalState<M>>,
    pub(super) queue: Arc<Requests<M>>,
    /// The rounds that confirm this node's leadership.
    pub(super) confirmations: Rounds,
    step_down: StepDown,
    batcher: Arc<Batcher<M>>,
    /// Whether a second batch may be queued while one is running.
    queues_ahead: bool,
    tasks: Tasks,
    /// Number of commands sealed by this process.
    sequence: u64,
    /// Number of epochs begun by this process.
    epochs: u64,
}

impl<M: StateMachine> Proposer<M> {
    pub(crate) fn new(
        writes: &Writes<M>,
        counters: Arc<Counters>,
        confirmations: Rounds,
        step_down: StepDown,
        tasks: Tasks,
    ) -> Self {
        let (state, queue) = (writes.state.clone(), writes.queue.clone());
        Self {
            raft: writes.raft.clone(),
            confirmations,
            step_down,
            batcher: Arc::new(Batcher::new(state.clone(), queue.clone(), counters)),
            queues_ahead: state.machine.executes_ahead(),
            state,
            queue,
            tasks,
            sequence: 0,
            epochs: 0,
        }
    }

    /// Runs the proposer until its task is aborted.
    pub(crate) async fn run(mut self) {
        let slots = Arc::new(Semaphore::new(self.state.settings.in_flight_entries_max));
        let mut round = None;
        loop {
            round = match round {
                None => self.start_first(&slots).await,
                Some(round) => self.finish_and_start_next(round, &slots).await,
            };
        }
    }

    /// Starts the oldest queued work while the writer is idle: either a batch or an interactive
    /// transaction.
    async fn start_first(&mut self, slots: &Arc<Semaphore>) -> Option<Round<M>> {
        self.queue.filled().await;
        if !self.queue.is_exclusive_next(|_| true) {
            self.wait_for_batch().await;
        }
        let ready = self.slot_and_epoch(slots).await;
        if ready.is_ok() && self.state.log.is_full() {
            drop(ready);
            // If leadership was transferred, the next iteration returns the queued requests for
            // forwarding.
            if !self.step_down.request().await {
                self.queue.return_all(&WriteError::DiskFull);
            }
            return None;
        }
        match ready {
            Ok((slot, epoch)) => match self.queue.next_exclusive(|_| true) {
                None => return Some(self.start_round(slot, epoch)),
                Some(first) => self.run_reservations(slots, slot, epoch, first).await,
            },
            Err(leader) => {
                self.end_epoch().await;
                self.queue.return_all(&WriteError::NotLeader { leader });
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
            let keys = keys.unwrap_or_else(|| self.state.in_flight.claims());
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
        let in_flight = &self.state.in_flight;
        in_flight
            .commit_delay
            .wait_for_batch(in_flight.count())
            .await;
    }

    async fn next_slot(&self, slots: &Arc<Semaphore>) -> OwnedSemaphorePermit {
        if !self.queues_ahead || self.state.log.is_full() {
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
        let running = self.state.epochs.run(epoch, move || batcher.next(), keyed);
        Round {
            epoch,
            slot,
            running,
        }
    }

    /// Acquires a slot and a live epoch. If this node is not the leader, the error contains the
    /// current leader, if known.
    async fn slot_and_epoch(
        &mut self,
        slots: &Arc<Semaphore>,
    ) -> Result<(OwnedSemaphorePermit, EpochId), Option<NodeId>> {
        let (node, raft) = (self.state.node, self.raft.clone());
        loop {
            if !self.state.serves() {
                return Err(None);
            }
            let term = raft.leader_term().ok_or_else(|| raft.view().leader)?;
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
        let live = self.state.epochs.current();
        if live.is_some_and(|live| live.term == wanted.term) {
            return live;
        }
        let raft = self.raft.clone();
        tokio::select! {
            biased;
            () = raft.wait_for_leadership_loss(wanted.term) => return None,
            () = self.may_begin(wanted) => {}
        }
        self.epochs += 1;
        let id = EpochId {
            epoch: self.epochs,
            ..wanted
        };
        if self.state.epochs.begin(id).await {
            self.state.in_flight.begin_epoch();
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
        // A node that is alone has no clients left from an earlier leader.
        if self.state.metadata.borrow().members.peers.len() > 1 {
            let term_began = *self.state.term_began.borrow();
            self.queue.wait_for_reclaim(wanted.term, term_began).await;
        }
        let mut in_flight = self.state.in_flight.count();
        in_flight.wait_for(|count| *count == 0).await.ok();
        self.state.wait_for_cluster_id().await;
    }

    async fn end_epoch(&self) {
        if let Some(live) = self.state.epochs.current() {
            self.state.epochs.end(live).await;
        }
    }

    pub(crate) async fn propose(
        &mut self,
        slot: OwnedSemaphorePermit,
        epoch: EpochId,
        batch_result: BatchResult<Waiting<M>, M::Reply>,
        keys: Claims,
    ) {
        let is_over = self.state.epochs.current() != Some(epoch);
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
            let first = self.sequence + 1;
            self.sequence = first + u64::from(sealed.parts_left);
            // The last part of a split set decides its outcome (safety rule 26: split page sets).
            let batch = Batch {
                clients,
                keys,
                slot,
            };
            self.state.in_flight.insert(self.sequence, batch);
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
        self.state.epochs.end(epoch).await;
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
        self.tasks.spawn(async move {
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
        let mut base = self.state.in_flight.after_newest();
        let confirmed = self.confirmations.join();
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
        let mut proposals = VecDeque::new();
        let mut next = Some(sealed.body);
        let mut refused = WriteError::NotDone;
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
                self.state.epochs.end(epoch).await;
                (next, refused) = (None, WriteError::DiskFull);
                break;
            }
            let items = if sequence == last {
                std::mem::take(&mut items)
            } else {
                Vec::new()
            };
            let Some(proposal) = self.submit(epoch, sequence, items, &body).await else {
                self.state.in_flight.fail(last, &WriteError::Stopped);
                return;
            };
            proposals.push_back(proposal);
            next = match sequence {
                _ if sequence == last => Some(body),
                _ => self.next_part(epoch, &mut proposals).await,
            };
        }
        let (state, cut) = (self.state.clone(), next.is_none().then_some(refused));
        self.tasks
            .spawn(async move { watch_proposals(&state, epoch, last, proposals, cut).await });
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
            origin: self.state.in_flight.origin(),
            sequence,
            content: Content::Requests { items },
        };
        self.raft.propose(epoch.term, envelope.seal(body)).await
    }

    /// Returns the next part of a set once the number of parts in flight is below the limit.
    /// Returns `None` if the epoch has ended.
    async fn next_part(&self, epoch: EpochId, proposals: &mut VecDeque<Proposal>) -> Option<Bytes> {
        let raft = self.raft.clone();
        while proposals.len() >= PARTS_IN_FLIGHT_MAX {
            let oldest = proposals
                .front_mut()
                .expect("the queue of proposals is not empty");
            let refused = tokio::select! {
                biased;
                () = raft.wait_for_leadership_loss(epoch.term) => true,
                applied = oldest.applied() => {
                    proposals.pop_front();
                    applied.is_err()
                }
            };
            if refused {
                self.state.epochs.end(epoch).await;
                return None;
            }
        }
        match self.state.epochs.next_part(epoch).await {
            Ok(part) => Some(part.body),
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
    state: &LocalState<M>,
    epoch: EpochId,
    last: u64,
    proposals: VecDeque<Proposal>,
    cut: Option<WriteError>,
) {
    let (begun, mut outcome) = (Instant::now(), Ok(()));
    for mut proposal in proposals {
        let applied = proposal.applied().await;
        outcome = applied
            .map(|_at| ())
            .map_err(|error| proposal_error_to_write_error(state.node, error));
        if outcome.is_err() {
            state.epochs.end(epoch).await;
        }
    }
    if outcome.is_ok() {
        state.in_flight.commit_delay.record_latency(begun.elapsed());
    }
    if let Some(refused) = cut {
        outcome = Err(refused);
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
