//! The table of proposed commands whose outcome is not yet known, with the clients waiting for
//! them.
//!
//! Each command gets exactly one outcome. It comes either from the apply worker (applied, or
//! rejected on every node) or from Raft (never appended, or discarded with an unknown result).
//!
//! Invariant 1: each command in the table holds an in-flight slot, as required by safety rule 21
//! (entries in flight). The slot is released only when the command has its outcome.
//!
//! Invariant 2: all commands in the table belong to one epoch, because a new epoch begins only when
//! the table is empty (safety rule 24: epochs).

use crate::state::keys::KeyKind;
use crate::state::{CommitDelay, Key, Origin};
use crate::{EntryId, WriteError};
use bytes::Bytes;
use sqlrep_env::Lock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, oneshot, watch};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Done<R> {
    pub reply: R,
    pub at: EntryId,
    /// Whether an earlier request with the same key executed the write.
    pub replayed: bool,
}

impl<R> Done<R> {
    pub(crate) fn now(reply: R, at: EntryId) -> Self {
        let replayed = false;
        Self {
            reply,
            at,
            replayed,
        }
    }
}

/// The apply worker's outcome for a command.
#[derive(Debug)]
pub(crate) enum CommandOutcome<R> {
    /// The command was executed while being applied, with one result per request.
    Replies(Vec<Result<Done<R>, WriteError>>),
    /// The command was applied, and the held replies can be sent.
    Accepted,
    /// The command was rejected on every node.
    Rejected,
    /// A later part decides the outcome.
    Part,
}

/// The proposer's response to a queued request.
pub(crate) enum QueueResponse<Q, R> {
    Outcome(Result<Done<R>, WriteError>),
    /// The request is returned unprocessed, for example because this node is not the leader.
    Back(Q, WriteError),
}

/// The channel on which a client receives its response.
pub(crate) type Client<Q, R> = oneshot::Sender<QueueResponse<Q, R>>;

/// A request in a command: its reply, if the leader has already computed it, and its client.
pub(crate) type Pending<Q, R> = (Option<R>, Client<Q, R>);

type KeyName = (KeyKind, Bytes);

/// The keys of all requests that are running on the writer or awaiting their outcome.
type Claimed = Arc<Lock<BTreeSet<KeyName>>>;

/// The idempotency keys of one batch, claimed from before the batch runs until its outcome is
/// known. No other request with one of these keys is executed in that time (safety rule 27: keys in
/// flight).
#[derive(Debug)]
pub(crate) struct Claims {
    own: Vec<KeyName>,
    all: Claimed,
}

impl Claims {
    /// Claims `key` for this batch. Returns `false` if a request with that key is already in
    /// flight.
    pub(crate) fn claim(&mut self, key: &Key) -> bool {
        let name = (key.kind, key.name.clone());
        let is_free = self.all.lock().insert(name.clone());
        if is_free {
            self.own.push(name);
        }
        is_free
    }

    /// Takes over the claims of `other`.
    pub(crate) fn absorb(&mut self, mut other: Self) {
        self.own.append(&mut other.own);
    }
}

impl Drop for Claims {
    fn drop(&mut self) {
        if !self.own.is_empty() {
            let mut all = self.all.lock();
            for name in &self.own {
                all.remove(name);
            }
        }
    }
}

/// The clients of one command.
pub(crate) struct Batch<Q, R> {
    pub clients: Vec<Pending<Q, R>>,
    /// The idempotency keys of the requests.
    pub keys: Claims,
    /// The in-flight slot, which is released with the batch.
    pub slot: OwnedSemaphorePermit,
}

struct InFlightCommand<Q, R> {
    batch: Batch<Q, R>,
    /// Channels that report whether the command was applied. Replies that were computed on top of
    /// the command wait for this (safety rule 25: confirmed replies).
    dependents: Vec<oneshot::Sender<bool>>,
}

/// The status of the earlier commands that a reply depends on, for a reply that has no log entry of
/// its own.
#[derive(Debug)]
pub(crate) enum Base {
    /// All of the commands have been applied.
    Done,
    /// A command of this epoch failed, which invalidates everything computed after it.
    Failed,
    /// The newest command is in flight. The channel reports whether it was applied.
    Open(oneshot::Receiver<bool>),
}

impl Base {
    /// Waits for the outcome of the commands, and returns whether all of them were applied. This
    /// method is cancel safe.
    pub(crate) async fn is_applied(&mut self) -> bool {
        if let Self::Open(outcome) = self {
            *self = match outcome.await {
                Ok(true) => Self::Done,
                Ok(false) | Err(_) => Self::Failed,
            };
        }
        matches!(self, Self::Done)
    }
}

struct Table<Q, R> {
    batches: BTreeMap<u64, InFlightCommand<Q, R>>,
    /// Whether a command of this epoch has failed.
    failed: bool,
}

/// The table of commands in flight.
pub(crate) struct InFlight<Q, R> {
    origin: Origin,
    claimed: Claimed,
    table: Lock<Table<Q, R>>,
    /// Number of commands in flight.
    count: watch::Sender<usize>,
    /// The group-commit delay, which tracks responses and new requests.
    pub commit_delay: CommitDelay,
}

impl<Q, R> InFlight<Q, R> {
    pub(crate) fn new(origin: Origin) -> Self {
        Self {
            origin,
            claimed: Claimed::default(),
            table: Lock::new(Table {
                batches: BTreeMap::new(),
                failed: false,
            }),
            count: watch::channel(0).0,
            commit_delay: CommitDelay::default(),
        }
    }

    /// Resets the table for a new epoch, which starts from committed state.
    pub(crate) fn begin_epoch(&self) {
        let mut table = self.table.lock();
        debug_assert!(
            table.batches.is_empty(),
            "an epoch must begin with no commands in flight"
        );
        table.failed = false;
    }

    /// Returns a channel for watching the number of commands in flight.
    pub(crate) fn count(&self) -> watch::Receiver<usize> {
        self.count.subscribe()
    }

    /// Registers the clients of a command before it is submitted to Raft.
    pub(crate) fn insert(&self, sequence: u64, batch: Batch<Q, R>) {
        let command = InFlightCommand {
            batch,
            dependents: Vec::new(),
        };
        let count = {
            let mut table = self.table.lock();
            let former = table.batches.insert(sequence, command);
            assert!(former.is_none(), "sequence {sequence} is used twice");
            table.batches.len()
        };
        self.count.send_replace(count);
    }

    /// Returns whether a request with this key is running or has been proposed.
    pub(crate) fn is_claimed(&self, key: &Key) -> bool {
        self.claimed.lock().contains(&(key.kind, key.name.clone()))
    }

    /// Returns an empty set of claims for a new batch.
    pub(crate) fn claims(&self) -> Claims {
        Claims {
            own: Vec::new(),
            all: self.claimed.clone(),
        }
    }

    /// Returns the status of the commands that a reply computed now depends on.
    pub(crate) fn after_newest(&self) -> Base {
        let mut table = self.table.lock();
        if table.failed {
            return Base::Failed;
        }
        let Some(newest) = table.batches.values_mut().next_back() else {
            return Base::Done;
        };
        let (sender, receiver) = oneshot::channel();
        newest.dependents.push(sender);
        Base::Open(receiver)
    }

    fn take(&self, sequence: u64, done: bool) -> Option<InFlightCommand<Q, R>> {
        let (taken, count) = {
            let mut table = self.table.lock();
            let taken = table.batches.remove(&sequence);
            table.failed |= taken.is_some() && !done;
            (taken, table.batches.len())
        };
        self.count.send_replace(count);
        taken
    }

    /// Delivers the apply worker's outcome for a command of `origin`.
    pub(crate) fn settle(
        &self,
        origin: Origin,
        sequence: u64,
        id: EntryId,
        settled: CommandOutcome<R>,
    ) {
        if matches!(settled, CommandOutcome::Part) || origin != self.origin {
            return;
        }
        let done = !matches!(settled, CommandOutcome::Rejected);
        let Some(command) = self.take(sequence, done) else {
            return;
        };
        // Count the clients before responding, so that their next requests cannot arrive first.
        self.commit_delay
            .record_responses(command.batch.clients.len());
        match settled {
            CommandOutcome::Replies(outcomes) => command.applied(outcomes, id),
            CommandOutcome::Accepted => command.accepted(id),
            CommandOutcome::Rejected => command.fail(&WriteError::NotDone),
            CommandOutcome::Part => unreachable!("handled above"),
        }
    }

    /// Fails a command with an error from Raft, unless the apply worker has already delivered its
    /// outcome.
    pub(crate) fn fail(&self, sequence: u64, error: &WriteError) {
        if let Some(command) = self.take(sequence, false) {
            command.fail(error);
        }
    }

    /// Fails all commands in flight.
    pub(crate) fn fail_all(&self, error: &WriteError) {
        let all = {
            let mut table = self.table.lock();
            table.failed = true;
            std::mem::take(&mut table.batches)
        };
        for command in all.into_values() {
            command.fail(error);
        }
        self.count.send_replace(0);
    }
}

impl<Q, R> InFlightCommand<Q, R> {
    /// Delivers the results that were computed while applying (statement mode).
    fn applied(self, outcomes: Vec<Result<Done<R>, WriteError>>, id: EntryId) {
        let (results, waiting) = (outcomes.len(), self.batch.clients.len());
        assert_eq!(
            results, waiting,
            "entry {id} must have one result per request"
        );
        drop(self.batch.keys);
        for (outcome, (_, client)) in outcomes.into_iter().zip(self.batch.clients) {
            reply_to(client, outcome);
        }
        drop(self.batch.slot);
        release(self.dependents, true);
    }

    /// Delivers the replies that were held since execution (page mode).
    fn accepted(self, id: EntryId) {
        drop(self.batch.keys);
        for (reply, client) in self.batch.clients {
            let reply = reply.expect("a request that is not executed on apply has a held reply");
            reply_to(client, Ok(Done::now(reply, id)));
        }
        drop(self.batch.slot);
        release(self.dependents, true);
    }

    fn fail(self, error: &WriteError) {
        drop(self.batch.keys);
        for (_, client) in self.batch.clients {
            reply_to(client, Err(error.clone()));
        }
        drop(self.batch.slot);
        release(self.dependents, false);
    }
}

/// Sends an outcome to a client. If the client has stopped waiting, the outcome is dropped but
/// remains in effect.
pub(crate) fn reply_to<Q, R>(client: Client<Q, R>, outcome: Result<Done<R>, WriteError>) {
    client.send(QueueResponse::Outcome(outcome)).ok();
}

fn release(dependents: Vec<oneshot::Sender<bool>>, done: bool) {
    for dependent in dependents {
        dependent.send(done).ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LogIndex, NodeId, Term};
    use tokio::sync::Semaphore;

    fn origin(boot: u64) -> Origin {
        Origin {
            node: NodeId::new(1).unwrap(),
            boot,
        }
    }

    fn id() -> EntryId {
        EntryId {
            term: Term(2),
            index: LogIndex(9),
        }
    }

    type Waits = oneshot::Receiver<QueueResponse<(), u32>>;

    fn outcome(waits: &mut Waits) -> Option<Result<Done<u32>, WriteError>> {
        match waits.try_recv().ok()? {
            QueueResponse::Outcome(outcome) => Some(outcome),
            QueueResponse::Back((), error) => panic!("the request was returned: {error}"),
        }
    }

    fn batch(slots: &Arc<Semaphore>, reply: Option<u32>) -> (Batch<(), u32>, Waits) {
        let (client, waits) = oneshot::channel();
        let slot = slots.clone().try_acquire_owned().unwrap();
        let clients = vec![(reply, client)];
        let keys = InFlight::<(), u32>::new(origin(1)).claims();
        let batch = Batch {
            clients,
            keys,
            slot,
        };
        (batch, waits)
    }

    /// Rule 21: a slot is not released before its command is applied.
    #[test]
    fn slot_is_held_until_the_outcome_is_known() {
        let (table, slots) = (InFlight::new(origin(1)), Arc::new(Semaphore::new(2)));
        let (first, mut waits) = batch(&slots, Some(7));
        table.insert(1, first);
        assert_eq!((slots.available_permits(), *table.count().borrow()), (1, 1));
        table.settle(origin(2), 1, id(), CommandOutcome::Accepted);
        table.settle(origin(1), 1, id(), CommandOutcome::Part);
        assert_eq!(
            outcome(&mut waits),
            None,
            "another process's command and a non-final part are ignored"
        );
        table.settle(origin(1), 1, id(), CommandOutcome::Accepted);
        assert_eq!(outcome(&mut waits), Some(Ok(Done::now(7, id()))));
        assert_eq!((slots.available_permits(), *table.count().borrow()), (2, 0));
    }

    /// Rule 22: a command that every node rejects is reported as definitely not executed.
    #[test]
    fn rejected_set_fails_its_clients_and_dependents() {
        let (table, slots) = (InFlight::new(origin(1)), Arc::new(Semaphore::new(2)));
        assert!(matches!(table.after_newest(), Base::Done));
        let (first, mut waits) = batch(&slots, Some(7));
        table.insert(1, first);
        let Base::Open(mut dependent) = table.after_newest() else {
            panic!("the command should be in flight");
        };
        table.settle(origin(1), 1, id(), CommandOutcome::Rejected);
        assert_eq!(outcome(&mut waits), Some(Err(WriteError::NotDone)));
        assert_eq!(dependent.try_recv(), Ok(false));
    }

    /// Rule 25: a reply computed on top of a failed command is never sent, even if the command has
    /// already left the table.
    #[test]
    fn failed_command_is_remembered_until_the_next_epoch() {
        let (table, slots) = (InFlight::new(origin(1)), Arc::new(Semaphore::new(2)));
        let (first, _waits) = batch(&slots, Some(7));
        table.insert(1, first);
        table.fail(1, &WriteError::NotDone);
        assert!(matches!(table.after_newest(), Base::Failed));
        let (second, _waits) = batch(&slots, Some(8));
        table.insert(2, second);
        table.settle(origin(1), 2, id(), CommandOutcome::Accepted);
        assert!(matches!(table.after_newest(), Base::Failed));
        table.begin_epoch();
        assert!(matches!(table.after_newest(), Base::Done));
    }

    /// Rule 27: a key is claimed without interruption from before its request runs until its
    /// command has an outcome, or until its batch is dropped. Any gap could let the request execute
    /// twice.
    #[test]
    fn key_is_claimed_until_the_outcome_is_known() {
        let (table, slots) = (InFlight::new(origin(1)), Arc::new(Semaphore::new(1)));
        let key = Key {
            kind: KeyKind::Client,
            name: Bytes::from_static(b"k"),
            digest: 7,
            known: LogIndex(0),
            reply: None,
        };
        let (mut running, mut queued) = (table.claims(), table.claims());
        assert!(running.claim(&key));
        assert!(!queued.claim(&key) && !running.claim(&key));
        drop(queued);
        let (mut command, _waits) = batch(&slots, Some(7));
        command.keys = running;
        table.insert(1, command);
        assert!(
            !table.claims().claim(&key),
            "the command is still in flight"
        );
        table.settle(origin(1), 1, id(), CommandOutcome::Accepted);
        assert!(table.claims().claim(&key));
        assert!(
            table.claims().claim(&key),
            "dropping a batch releases its claims"
        );
    }

    #[test]
    fn first_outcome_wins() {
        let (table, slots) = (InFlight::new(origin(1)), Arc::new(Semaphore::new(1)));
        let (first, mut waits) = batch(&slots, None);
        table.insert(1, first);
        table.settle(
            origin(1),
            1,
            id(),
            CommandOutcome::Replies(vec![Ok(Done::now(3, id()))]),
        );
        table.fail(1, &WriteError::NotDone);
        table.fail_all(&WriteError::Stopped);
        assert_eq!(outcome(&mut waits), Some(Ok(Done::now(3, id()))));
    }
}
