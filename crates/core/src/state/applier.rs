//! The apply worker, which applies every entry in log order on every node.
//!
//! Invariant 1: the applied state, its metadata and the published applied position advance
//! together, and replies are sent only afterwards.
//!
//! Invariant 2: an entry at or before the state machine's applied position is skipped (safety rule
//! 16: repair below Raft).

use crate::codec::{self, CodecError};
use crate::state::in_flight::CommandOutcome;
use crate::state::keys::{KeyOutcome, Plan};
use crate::state::lookahead::{Early, Failure, Turn};
use crate::state::named::{Unsettled, end_at};
use crate::state::replay::{Progress, Replay, Summary};
use crate::state::{
    Catalog, Content, Done, Envelope, Item, Keys, LoadEnd, LoadStep, LocalState, Members, Metadata,
    Origin, Staged, Start, TrustEvent,
};
use crate::worker::Worker;
use crate::{
    Applied, AppliedState, Committed, DatabaseId, Entry, EntryId, KeyTable, MachineError, Payload,
    Retry, SnapshotKind, SnapshotSink, StateMachine, WriteError,
};
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A handle to the only thread that modifies the state. Clones share the worker.
pub(crate) type ApplyWorker<M> = Worker<Applier<M>>;

/// Starts the apply worker at `start`, the state machine's current position.
pub(crate) fn apply_worker<M: StateMachine>(
    state: Arc<LocalState<M>>,
    start: Start,
) -> ApplyWorker<M> {
    let executor = state.env.executor.clone();
    Worker::start(&*executor, "apply", Applier::new(state, start))
}

/// The state owned by the apply worker.
pub(crate) struct Applier<M: StateMachine> {
    pub(super) state: Arc<LocalState<M>>,
    metadata: Arc<Metadata>,
    /// The encoded form of `metadata`.
    pub(super) encoded: Bytes,
    pub(super) keys: Keys,
    pub(super) catalog: Catalog,
    pub(super) unsettled: Unsettled<M>,
    /// `keys` and `catalog` in the form that the state machine stores.
    pub(super) table: KeyTable,
    replay: Replay,
    /// The load in progress, if any.
    pub(super) staged: Option<Staged<M>>,
    /// The last entry that is allowed to replace the state.
    pub(super) replaceable: Option<EntryId>,
}

/// The entries that remain after applying has stopped. The first of them caused the stop.
pub(crate) struct Unapplied {
    pub rest: VecDeque<Entry>,
    pub halt: Halt,
}

/// The reason why an entry could not be applied.
pub(crate) enum Halt {
    Failed(MachineError),
    /// Earlier entries are missing, and a repair is still replaying them.
    Gap,
    /// The lookahead is executing the entry.
    Running,
    /// The entry replaces the state, which requires a call to `make_replaceable` first.
    Replaces,
    /// The entry is a command for an earlier engine (see `cluster::upgrade`).
    EarlierEngine,
}

impl From<MachineError> for Halt {
    fn from(error: MachineError) -> Self {
        Self::Failed(error)
    }
}

/// What an installed state replaces.
#[derive(Clone, Copy)]
pub(super) enum Replaced {
    AllDatabases,
    DefaultDatabase,
}

/// The outcome of a command, with the information needed to find its waiting clients.
struct CommandResult<R> {
    database: DatabaseId,
    origin: Origin,
    sequence: u64,
    settled: CommandOutcome<R>,
}

/// The effects of an entry other than its changes to the database.
struct Prepared<M: StateMachine> {
    metadata: Option<Metadata>,
    keys: Option<Keys>,
    catalog: Option<Catalog>,
    /// The named database that has prepared the entry.
    named: Option<(DatabaseId, Arc<M>)>,
    result: Option<CommandResult<M::Reply>>,
    load: Option<LoadStep>,
}

impl<M: StateMachine> Default for Prepared<M> {
    fn default() -> Self {
        Self {
            metadata: None,
            keys: None,
            catalog: None,
            named: None,
            result: None,
            load: None,
        }
    }
}

fn malformed(error: CodecError) -> MachineError {
    MachineError::new(error, Retry::Useless)
}

impl<M: StateMachine> Applier<M> {
    fn new(state: Arc<LocalState<M>>, start: Start) -> Self {
        let Start {
            id,
            metadata,
            keys,
            catalog,
        } = start;
        catalog.apply_limits(&*state.machine);
        let replay = Replay::new(state.log.state().last, id);
        Self {
            replay,
            state,
            encoded: codec::encode(&metadata),
            metadata: Arc::new(metadata),
            table: catalog.table_with(&keys),
            keys,
            catalog,
            unsettled: Unsettled::default(),
            staged: None,
            replaceable: None,
        }
    }

    /// Allows entries up to `upto` to replace the state (see `loads`).
    pub(crate) fn make_replaceable(&mut self, upto: EntryId) {
        self.replaceable = Some(upto);
    }

    /// Pins and returns the newest state, or `None` if no entry has been applied.
    pub(crate) fn newest(&mut self) -> Result<Option<M::Source>, MachineError> {
        self.state.machine.snapshot(SnapshotKind::Newest)
    }

    /// Applies `entries` in order.
    pub(crate) fn apply(&mut self, entries: VecDeque<Entry>) -> Result<(), Unapplied> {
        self.state.lookahead.set_exclusive(true);
        let applied = self.apply_all(entries);
        self.state.lookahead.set_exclusive(false);
        applied
    }

    fn apply_all(&mut self, mut entries: VecDeque<Entry>) -> Result<(), Unapplied> {
        while let Some(entry) = entries.pop_front() {
            let applied = match self.has_gap_before(entry.id) {
                true => Err(Halt::Gap),
                false => self.apply_entry(&entry),
            };
            if let Err(halt) = applied {
                entries.push_front(entry);
                let rest = entries;
                return Err(Unapplied { rest, halt });
            }
        }
        Ok(())
    }

    /// Returns whether entries are missing between the applied position and `id` (see `replace`).
    fn has_gap_before(&self, id: EntryId) -> bool {
        id.index.0 > self.state.next_index()
    }

    fn apply_entry(&mut self, entry: &Entry) -> Result<(), Halt> {
        if Some(entry.id) <= *self.state.applied.borrow() {
            return Ok(());
        }
        debug_assert_eq!(
            entry.id.index.0,
            self.state.next_index(),
            "entries are applied once and without a gap"
        );
        debug_assert!(
            entry.id.index.0 < self.state.delivered.load(Ordering::SeqCst),
            "only an entry that Raft has delivered is applied"
        );
        self.log_replay(entry.id);
        let Prepared {
            metadata,
            keys,
            catalog,
            named,
            result,
            load,
        } = self.prepare(entry)?;
        if matches!(load, Some(LoadStep::Replace { .. })) && self.replaceable < Some(entry.id) {
            return Err(Halt::Replaces);
        }
        if let Some(step) = load
            && self.load(entry.id, step).map_err(Halt::Failed)?
        {
            return Ok(());
        }
        let is_ahead = (self.state.lookahead).is_ahead(DatabaseId::DEFAULT, entry.id.index);
        let default = (!is_ahead).then_some(&self.state.machine);
        let machine = named.as_ref().map(|(_, it)| it).or(default).cloned();
        if let Some(what) = machine.as_ref().and_then(|it| it.unforeseen()) {
            self.state.withhold(entry.id, &what);
        }
        if let Some((database, machine)) = &named {
            machine.finish(end_at(entry.id)).map_err(Halt::Failed)?;
            self.unsettled.record(*database, machine);
        }
        if let Some(metadata) = &metadata {
            self.configure(metadata).map_err(Halt::Failed)?;
        }
        let encoded = metadata.as_ref().map(codec::encode);
        let newest = catalog.as_ref().unwrap_or(&self.catalog);
        let table = keys.as_ref().map(|keys| newest.table_with(keys));
        let end = AppliedState {
            id: Some(entry.id),
            side: encoded.clone().unwrap_or_else(|| self.encoded.clone()),
            keys: table.clone().unwrap_or_else(|| self.table.clone()),
        };
        match is_ahead {
            true => self.state.databases()?.pass(entry.id),
            false => self.state.machine.finish(end)?,
        }
        if let (Some(metadata), Some(encoded)) = (metadata, encoded) {
            self.publish_metadata(metadata, encoded);
        }
        if let Some(catalog) = catalog {
            self.publish_catalog(catalog);
        }
        if let (Some(keys), Some(table)) = (keys, table) {
            self.publish_keys(keys, table);
        }
        debug_assert!(
            *self.state.applied.borrow() < Some(entry.id),
            "entries must be applied in order"
        );
        debug_assert!(
            is_ahead || self.state.machine.applied().id == Some(entry.id),
            "the state and its published position advance together"
        );
        self.publish(entry.id);
        self.log_replayed(entry.id);
        if let Some(result) = result {
            self.invalidate_load(result.database);
            if let Some(writing) = self.state.writing.get(result.database) {
                (writing.in_flight).settle(
                    result.origin,
                    result.sequence,
                    entry.id,
                    result.settled,
                );
            }
        }
        if let Some(machine) = machine {
            self.state.check_mismatch(&machine);
        }
        Ok(())
    }

    fn log_replay(&mut self, entry: EntryId) {
        let now = || self.state.env.clock.now();
        if let Some(Progress { upto, entries }) = self.replay.before_entry(entry, now) {
            tracing::info!(
                node = %self.state.node,
                entry = %entry.index,
                %upto,
                applied = entries,
                "replaying the log"
            );
        }
    }

    fn log_replayed(&mut self, entry: EntryId) {
        let now = || self.state.env.clock.now();
        if let Some(Summary {
            from,
            entries,
            took,
        }) = self.replay.after_entry(entry, now)
        {
            tracing::info!(
                node = %self.state.node,
                from = %from.index,
                applied = entries,
                ?took,
                "log replayed"
            );
        }
    }

    fn prepare(&mut self, entry: &Entry) -> Result<Prepared<M>, Halt> {
        let mut prepared = Prepared::default();
        match &entry.payload {
            Payload::Blank => {}
            Payload::Membership(bytes) => {
                prepared.metadata = Some(self.with_members(entry.id, bytes)?);
            }
            Payload::Command(bytes) => {
                let (envelope, body) = Envelope::open(bytes).map_err(malformed)?;
                let database = envelope.content.database();
                match envelope.content {
                    Content::Genesis { .. } => {
                        prepared.metadata = self.apply_genesis(&envelope.content)
                    }
                    Content::Renamed { cluster } => {
                        prepared.metadata = Some(Metadata {
                            cluster,
                            ..(*self.metadata).clone()
                        });
                    }
                    Content::Settings { from, to } => {
                        let changes = self.metadata.settings == from;
                        prepared.metadata = changes.then(|| Metadata {
                            settings: to,
                            ..(*self.metadata).clone()
                        });
                    }
                    Content::Barrier => {}
                    Content::Load {
                        load,
                        part,
                        exclusive,
                    }
                    | Content::DatabaseLoad {
                        load,
                        part,
                        exclusive,
                        ..
                    } => {
                        prepared.load = Some(LoadStep::Part {
                            database,
                            load,
                            part,
                            exclusive,
                            chunks: body,
                        });
                    }
                    Content::Replace { load, parts } => {
                        prepared.load = Some(LoadStep::Replace { load, parts });
                    }
                    Content::Catalog { change, new, key } => {
                        let (keys, catalog) =
                            self.change_catalog((entry.id, &body), (&change, new), key)?;
                        (prepared.keys, prepared.catalog) = (Some(keys), Some(catalog));
                    }
                    Content::Cut => self.cut(entry.id)?,
                    Content::ExpireKeys(expiry) => {
                        prepared.keys = Some(self.keys.after_expiry(expiry));
                    }
                    Content::Requests { items } | Content::DatabaseRequests { items, .. } => {
                        let (origin, sequence) = (envelope.origin, envelope.sequence);
                        let mut settled = CommandOutcome::Rejected;
                        if let Some(early) = self.take_early(database, entry.id)? {
                            prepared.keys = self.record_early(entry.id, &items, &early);
                            settled = CommandOutcome::Part;
                        } else if let Some(machine) = self.machine_of(database)? {
                            if !self.state.may_execute(&machine, &body) {
                                return Err(Halt::EarlierEngine);
                            }
                            if database != DatabaseId::DEFAULT {
                                self.unsettled.keep(database, &machine);
                                prepared.named = Some((database, machine.clone()));
                            }
                            (prepared.keys, settled) =
                                self.apply_requests(&machine, entry.id, origin, &items, &body)?;
                        }
                        prepared.result = Some(CommandResult {
                            database,
                            origin,
                            sequence,
                            settled,
                        });
                    }
                }
            }
        }
        Ok(prepared)
    }

    /// Returns the machine of a database, or `None` if the catalog lacks that database.
    pub(super) fn machine_of(&self, id: DatabaseId) -> Result<Option<Arc<M>>, MachineError> {
        let exists = id == DatabaseId::DEFAULT || self.catalog.get(id).is_some();
        exists.then(|| self.state.machine_of(id)).transpose()
    }

    /// Returns the result of an entry that the lookahead has executed, if it has.
    fn take_early(&mut self, database: DatabaseId, id: EntryId) -> Result<Option<Early<M>>, Halt> {
        let is_named = database != DatabaseId::DEFAULT;
        match self.state.lookahead.turn(database, id.index) {
            Turn::ApplyWorker => Ok(None),
            Turn::Running => Err(Halt::Running),
            Turn::Done(Ok(mut early)) => {
                if is_named {
                    self.unsettled.set(database, early.unsettled.take());
                }
                Ok(Some(early))
            }
            Turn::Done(Err(Failure { error, machine })) => {
                if let Some(machine) = machine.filter(|_| is_named) {
                    self.unsettled.keep(database, &machine);
                }
                Err(error.into())
            }
        }
    }

    /// Returns the key tables after an entry that was executed early, if the entry has keys.
    fn record_early(&self, id: EntryId, items: &[Item], early: &Early<M>) -> Option<Keys> {
        items.iter().find(|item| item.key.is_some())?;
        let (limits, mut keys) = (self.state.key_limits, self.keys.clone());
        let plan = Plan::of(&keys, limits, id, items);
        assert!(plan.skip().is_empty(), "entry {id} must not have run early");
        if let Some(replies) = &early.key_replies {
            plan.record(&mut keys, items, |at, _| replies.get(at).cloned().flatten());
        }
        keys.expire(id.index, limits);
        Some(keys)
    }

    /// Executes the requests of an entry that are not duplicates. Returns the updated key tables,
    /// if the entry has keys, and the outcome for its clients.
    fn apply_requests(
        &self,
        machine: &M,
        id: EntryId,
        origin: Origin,
        items: &[Item],
        body: &Bytes,
    ) -> Result<(Option<Keys>, CommandOutcome<M::Reply>), MachineError> {
        let limits = self.state.key_limits;
        let plan = Plan::of(&self.keys, limits, id, items);
        let skip = plan.skip();
        self.state.lookahead.set_exclusive(false);
        let applied = machine.prepare(Committed {
            id,
            body,
            skip: &skip,
        });
        self.state.lookahead.set_exclusive(true);
        let applied = applied?;
        let is_keyed = items.iter().any(|item| item.key.is_some());
        let keys = is_keyed.then(|| self.record_keys(&plan, items, &applied));
        let recorded = keys.as_ref().unwrap_or(&self.keys);
        let settled = match applied {
            // Only the proposing process has clients waiting for these replies.
            Applied::Replies(_) if origin != self.state.writing.origin() => CommandOutcome::Part,
            Applied::Replies(replies) => {
                CommandOutcome::Replies(self.outcomes(plan, recorded, items, id, replies))
            }
            Applied::Accepted => CommandOutcome::Accepted,
            Applied::Refused => CommandOutcome::Rejected,
            Applied::Part => CommandOutcome::Part,
        };
        let expired = |mut keys: Keys| {
            keys.expire(id.index, limits);
            keys
        };
        Ok((keys.map(expired), settled))
    }

    /// Returns the key tables with this entry's keys added, before expiry.
    fn record_keys(&self, plan: &Plan, items: &[Item], applied: &Applied<M::Reply>) -> Keys {
        let (machine, mut keys) = (&self.state.machine, self.keys.clone());
        match applied {
            Applied::Replies(replies) => plan.record(&mut keys, items, |position, _| {
                replies
                    .get(position)
                    .and_then(|reply| machine.key_reply(reply))
            }),
            Applied::Accepted => plan.record_executed(&mut keys, items),
            Applied::Refused | Applied::Part => {}
        }
        keys
    }

    fn outcomes(
        &self,
        plan: Plan,
        keys: &Keys,
        items: &[Item],
        id: EntryId,
        replies: Vec<M::Reply>,
    ) -> Vec<Result<Done<M::Reply>, WriteError>> {
        debug_assert_eq!(replies.len(), items.len(), "every request has one reply");
        let outcomes_by_key = plan.outcomes(keys, items);
        let outcome = |(reply, key_outcome)| match key_outcome {
            KeyOutcome::Executed => Ok(Done::now(reply, id)),
            KeyOutcome::Replayed { at, reply } => self.state.replayed(at, reply.as_ref()),
            KeyOutcome::Rejected(error) => Err(error),
        };
        replies
            .into_iter()
            .zip(outcomes_by_key)
            .map(outcome)
            .collect()
    }

    fn with_members(&self, at: EntryId, bytes: &[u8]) -> Result<Metadata, MachineError> {
        let members = codec::decode::<Members>(bytes).map_err(malformed)?;
        Ok(Metadata {
            members_at: Some(at),
            members,
            ..(*self.metadata).clone()
        })
    }

    /// Applies a genesis entry. Only the first one takes effect: a later leader may have proposed
    /// another without knowing of it.
    fn apply_genesis(&self, content: &Content) -> Option<Metadata> {
        match content {
            Content::Genesis { cluster, settings } if self.metadata.cluster.0 == 0 => {
                Some(Metadata {
                    cluster: *cluster,
                    settings: settings.clone(),
                    ..(*self.metadata).clone()
                })
            }
            _ => None,
        }
    }

    /// Passes the cluster settings in `metadata` to the state machine if they have changed.
    fn configure(&self, metadata: &Metadata) -> Result<(), MachineError> {
        if metadata.settings == self.metadata.settings {
            return Ok(());
        }
        self.state.machine.configure(&metadata.settings)
    }

    fn publish_metadata(&mut self, metadata: Metadata, encoded: Bytes) {
        self.metadata = Arc::new(metadata);
        self.encoded = encoded;
        self.state.metadata.send_replace(self.metadata.clone());
    }

    fn publish_keys(&mut self, keys: Keys, table: KeyTable) {
        self.state.keys.send_replace(keys.clone());
        (self.keys, self.table) = (keys, table);
    }

    fn publish_catalog(&mut self, catalog: Catalog) {
        catalog.apply_limits(&*self.state.machine);
        self.state.catalog.send_replace(catalog.clone());
        self.catalog = catalog;
    }

    fn publish(&mut self, id: EntryId) {
        let executor = &*self.state.env.executor;
        let need = self.unsettled.need(&self.state.machine, executor);
        (self.state.cut).send_if_modified(|old| std::mem::replace(old, need) != need);
        self.state.contact.applied(Some(id.index));
        if (self.state.applied.borrow()).is_none_or(|applied| applied.term != id.term) {
            (self.state.term_began).send_replace(tokio::time::Instant::now());
        }
        self.state.applied.send_replace(Some(id));
        self.state.lookahead.record_applied(id.index);
    }

    /// Installs a Raft snapshot, which also clears any suspicion or quarantine of the previous
    /// state.
    pub(crate) fn install_trusted(&mut self, sink: M::Sink) -> Result<(), MachineError> {
        let end = sink.end().id;
        self.install(sink, Replaced::AllDatabases)?;
        self.state.retention.installed(end.map(|id| id.index));
        self.state.update_trust(TrustEvent::Snapshot);
        Ok(())
    }

    /// Installs a repair snapshot. Returns `false` without installing it if Raft has installed a
    /// newer snapshot since the repair was admitted, because the log entries after the repair may
    /// have been purged.
    pub(crate) fn install_repair(&mut self, sink: M::Sink) -> Result<bool, MachineError> {
        let overtaken = sink.end().id < self.state.machine.durable().id;
        if !overtaken {
            self.install(sink, Replaced::AllDatabases)?;
        }
        Ok(!overtaken)
    }

    /// Installs a fully verified snapshot. A load in progress is dropped: if it is still needed,
    /// its parts follow the snapshot in the log.
    pub(super) fn install(
        &mut self,
        sink: M::Sink,
        replaced: Replaced,
    ) -> Result<(), MachineError> {
        self.drop_load(LoadEnd::Unknown);
        let end = sink.end();
        let Start {
            id,
            metadata,
            keys,
            catalog,
        } = Start::at(&end).map_err(malformed)?;
        self.state.machine.install(sink)?;
        self.state.lookahead.clear();
        if let Replaced::AllDatabases = replaced {
            self.unsettled = Unsettled::default();
            self.state.writing.close_outdated();
        }
        self.configure(&metadata)?;
        debug_assert_eq!(
            self.state.machine.durable().id,
            id,
            "an installed state is durable"
        );
        // Raft purges the log after an installation, which is durable (safety rule 3: atomic
        // installs). Raise the floor first.
        self.state.retention.durable(id.map(|id| id.index));
        self.publish_metadata(metadata, end.side);
        let table = catalog.table_with(&keys);
        self.publish_catalog(catalog);
        self.publish_keys(keys, table);
        if let Some(id) = id {
            self.publish(id);
        }
        Ok(())
    }
}

/// Removes and returns the leading entries that have the same term.
pub(crate) fn split_off_term(entries: &mut VecDeque<Entry>) -> VecDeque<Entry> {
    let term = entries.front().map(|entry| entry.id.term);
    let other = entries.iter().position(|entry| Some(entry.id.term) != term);
    let rest = entries.split_off(other.unwrap_or(entries.len()));
    std::mem::replace(entries, rest)
}
