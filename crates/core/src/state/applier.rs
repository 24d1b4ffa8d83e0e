//! The apply worker: every entry goes through here, on every node, one after the other.
//!
//! Invariant 1: an entry's end, its metadata and the watch of the applied position move together, and
//! replies leave after that.
//! Invariant 2: an entry at or below the state's own applied position is skipped (safety rule 16: repair below Raft).

use crate::codec::{self, CodecError};
use crate::state::in_flight::Settled;
use crate::state::keys::{Plan, Verdict};
use crate::state::replay::{Over, Progress, Replay};
use crate::state::{
    Content, Done, Envelope, Item, Keys, LoadEnd, LoadStep, LocalState, Members, Metadata, Origin,
    Staged, Start, TrustEvent,
};
use crate::worker::Worker;
use crate::{
    Applied, Committed, Entry, EntryEnd, EntryId, KeyTable, MachineError, Mismatch, Payload, Retry,
    SnapshotSink, StateMachine, Which, WriteError,
};
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::Arc;

/// Runs jobs on the one thread that changes the state. Clones share it.
pub(crate) type ApplyWorker<M> = Worker<Applier<M>>;

/// Starts it at `start`, where the state machine stands.
pub(crate) fn apply_worker<M: StateMachine>(
    state: Arc<LocalState<M>>,
    start: Start,
) -> ApplyWorker<M> {
    let executor = state.env.executor.clone();
    Worker::start(&*executor, "apply", Applier::new(state, start))
}

/// The apply worker's value.
pub(crate) struct Applier<M: StateMachine> {
    pub(super) state: Arc<LocalState<M>>,
    metadata: Arc<Metadata>,
    /// `metadata` as bytes.
    pub(super) encoded: Bytes,
    keys: Keys,
    /// `keys` as the state keeps them.
    pub(super) table: KeyTable,
    replay: Replay,
    /// A state on its way through the log.
    pub(super) staged: Option<Staged<M::Sink>>,
    /// The entry up to which the state may be replaced.
    pub(super) replaceable: Option<EntryId>,
}

/// Entries that couldn't be applied; the first of them is why.
pub(crate) struct Stuck {
    pub rest: VecDeque<Entry>,
    pub halt: Halt,
}

/// Why an entry couldn't be applied.
pub(crate) enum Halt {
    Failed(MachineError),
    /// Others come before it, which a repair is reading back.
    Behind,
    /// It replaces the state, which has to be made ready for that.
    Replaces,
}

/// A command's way back to its clients.
struct Back<R> {
    origin: Origin,
    sequence: u64,
    settled: Settled<R>,
}

/// What an entry changes beside the database.
struct Prepared<R> {
    metadata: Option<Metadata>,
    keys: Option<Keys>,
    back: Option<Back<R>>,
    load: Option<LoadStep>,
}

impl<R> Default for Prepared<R> {
    fn default() -> Self {
        Self {
            metadata: None,
            keys: None,
            back: None,
            load: None,
        }
    }
}

fn malformed(error: CodecError) -> MachineError {
    MachineError::new(error, Retry::Useless)
}

impl<M: StateMachine> Applier<M> {
    fn new(state: Arc<LocalState<M>>, start: Start) -> Self {
        let Start { id, metadata, keys } = start;
        let replay = Replay::new(state.log.state().last, id);
        Self {
            replay,
            state,
            encoded: codec::encode(&metadata),
            metadata: Arc::new(metadata),
            table: keys.shared(),
            keys,
            staged: None,
            replaceable: None,
        }
    }

    /// The state may be replaced by entries up to this one (see `loads`).
    pub(crate) fn make_replaceable(&mut self, upto: EntryId) {
        self.replaceable = Some(upto);
    }

    /// The newest state, pinned; none if there is none yet.
    pub(crate) fn newest(&mut self) -> Result<Option<M::Source>, MachineError> {
        self.state.machine.snapshot(Which::Newest)
    }

    /// Applies `entries` in order.
    pub(crate) fn apply(&mut self, mut entries: VecDeque<Entry>) -> Result<(), Stuck> {
        while let Some(entry) = entries.pop_front() {
            let applied = match self.is_behind(entry.id) {
                true => Err(Halt::Behind),
                false => self.one(&entry),
            };
            if let Err(halt) = applied {
                entries.push_front(entry);
                let rest = entries;
                return Err(Stuck { rest, halt });
            }
        }
        Ok(())
    }

    /// Whether entries are missing between the state and this one (see `repair`).
    fn is_behind(&self, id: EntryId) -> bool {
        id.index.0 > self.state.next_index()
    }

    fn one(&mut self, entry: &Entry) -> Result<(), Halt> {
        if Some(entry.id) <= *self.state.applied.borrow() {
            return Ok(());
        }
        self.log_replay(entry.id);
        let Prepared {
            metadata,
            keys,
            back,
            load,
        } = self.prepare(entry).map_err(Halt::Failed)?;
        if matches!(load, Some(LoadStep::Replace { .. })) && self.replaceable < Some(entry.id) {
            return Err(Halt::Replaces);
        }
        if let Some(step) = load
            && self.load(entry.id, step).map_err(Halt::Failed)?
        {
            return Ok(());
        }
        if let Some(what) = self.state.machine.unforeseen() {
            self.state.withhold(entry.id, &what);
        }
        if let Some(metadata) = &metadata {
            self.configure(metadata).map_err(Halt::Failed)?;
        }
        let encoded = metadata.as_ref().map(codec::encode);
        let table = keys.as_ref().map(Keys::shared);
        let end = EntryEnd {
            id: Some(entry.id),
            side: encoded.clone().unwrap_or_else(|| self.encoded.clone()),
            keys: table.clone().unwrap_or_else(|| self.table.clone()),
        };
        self.state.machine.finish(end).map_err(Halt::Failed)?;
        if let (Some(metadata), Some(encoded)) = (metadata, encoded) {
            self.publish_metadata(metadata, encoded);
        }
        if let (Some(keys), Some(table)) = (keys, table) {
            self.publish_keys(keys, table);
        }
        debug_assert!(
            *self.state.applied.borrow() < Some(entry.id),
            "entries follow each other"
        );
        self.publish(entry.id);
        self.log_replayed(entry.id);
        if let Some(back) = back {
            self.spoil_load();
            let in_flight = &self.state.in_flight;
            in_flight.settle(back.origin, back.sequence, entry.id, back.settled);
        }
        if let Some(Mismatch {
            index,
            ours,
            recorded,
        }) = self.state.machine.mismatch()
        {
            let why = format!(
                "at entry {index} its checksum is {ours:016x}, the log says {recorded:016x}"
            );
            self.state.suspect(why);
        }
        Ok(())
    }

    fn log_replay(&mut self, entry: EntryId) {
        let now = || self.state.env.clock.now();
        if let Some(Progress { upto, entries }) = self.replay.begins(entry, now) {
            tracing::info!(node = %self.state.node, entry = %entry.index, %upto, applied = entries, "replaying the log");
        }
    }

    fn log_replayed(&mut self, entry: EntryId) {
        let now = || self.state.env.clock.now();
        if let Some(Over {
            from,
            entries,
            took,
        }) = self.replay.ended(entry, now)
        {
            tracing::info!(node = %self.state.node, from = %from.index, applied = entries, ?took, "log replayed");
        }
    }

    fn prepare(&self, entry: &Entry) -> Result<Prepared<M::Reply>, MachineError> {
        let mut prepared = Prepared::default();
        match &entry.payload {
            Payload::Blank => {}
            Payload::Membership(bytes) => {
                prepared.metadata = Some(self.with_members(entry.id, bytes)?);
            }
            Payload::Command(bytes) => {
                let (envelope, body) = Envelope::open(bytes).map_err(malformed)?;
                match envelope.content {
                    Content::Genesis { .. } => prepared.metadata = self.named(&envelope.content),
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
                    Content::Load { load, part, alone } => {
                        prepared.load = Some(LoadStep::Part {
                            load,
                            part,
                            alone,
                            chunks: body,
                        });
                    }
                    Content::Replace { load, parts } => {
                        prepared.load = Some(LoadStep::Replace { load, parts });
                    }
                    Content::Requests { items } => {
                        let (origin, sequence) = (envelope.origin, envelope.sequence);
                        let (keys, settled) = self.requests(entry.id, origin, &items, &body)?;
                        prepared.keys = keys;
                        prepared.back = Some(Back {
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

    /// Does what is new of an entry's requests; the keys behind it, if it has any, and what its clients are told.
    fn requests(
        &self,
        id: EntryId,
        origin: Origin,
        items: &[Item],
        body: &Bytes,
    ) -> Result<(Option<Keys>, Settled<M::Reply>), MachineError> {
        let (machine, limits) = (&self.state.machine, self.state.key_limits);
        let plan = Plan::of(&self.keys, limits, id, items);
        let skip = plan.skip();
        let applied = machine.prepare(Committed {
            id,
            body,
            skip: &skip,
        })?;
        let is_keyed = items.iter().any(|item| item.key.is_some());
        let keys = is_keyed.then(|| self.recorded(&plan, items, &applied));
        let recorded = keys.as_ref().unwrap_or(&self.keys);
        let settled = match applied {
            // Nobody else waits for these replies.
            Applied::Replies(_) if origin != self.state.in_flight.origin() => Settled::Part,
            Applied::Replies(replies) => {
                Settled::Replies(self.outcomes(plan, recorded, items, id, replies))
            }
            Applied::Accepted => Settled::Accepted,
            Applied::Refused => Settled::Refused,
            Applied::Part => Settled::Part,
        };
        let expired = |mut keys: Keys| {
            keys.expire(id.index, limits);
            keys
        };
        Ok((keys.map(expired), settled))
    }

    /// The keys behind an entry's requests, before any expire.
    fn recorded(&self, plan: &Plan, items: &[Item], applied: &Applied<M::Reply>) -> Keys {
        let (machine, mut keys) = (&self.state.machine, self.keys.clone());
        match applied {
            Applied::Replies(replies) => plan.record(&mut keys, items, |place, _| {
                replies
                    .get(place)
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
        let verdicts = plan.verdicts(keys, items);
        let outcome = |(reply, verdict)| match verdict {
            Verdict::Executed => Ok(Done::now(reply, id)),
            Verdict::Replayed { at, reply } => self.state.replayed(at, reply.as_ref()),
            Verdict::Refused(error) => Err(error),
        };
        replies.into_iter().zip(verdicts).map(outcome).collect()
    }

    fn with_members(&self, at: EntryId, bytes: &[u8]) -> Result<Metadata, MachineError> {
        let members = codec::decode::<Members>(bytes).map_err(malformed)?;
        Ok(Metadata {
            members_at: Some(at),
            members,
            ..(*self.metadata).clone()
        })
    }

    /// The first name stands; a later leader that didn't know of it changes nothing.
    fn named(&self, content: &Content) -> Option<Metadata> {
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

    /// Tells the state machine of settings that change with this metadata.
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

    fn publish(&self, id: EntryId) {
        self.state.contact.applied(Some(id.index));
        self.state.applied.send_replace(Some(id));
    }

    /// Switches to Raft's snapshot: whatever was held against the former state is void.
    pub(crate) fn install_trusted(&mut self, sink: M::Sink) -> Result<(), MachineError> {
        let end = sink.end().id;
        self.install(sink)?;
        self.state.retention.installed(end.map(|id| id.index));
        self.state.note(TrustEvent::Snapshot);
        Ok(())
    }

    /// Switches to the state that a repair brought. False if Raft has installed a newer one since it was welcome: the log
    /// behind this one may be gone.
    pub(crate) fn install_repair(&mut self, sink: M::Sink) -> Result<bool, MachineError> {
        let overtaken = sink.end().id < self.state.machine.durable().id;
        if !overtaken {
            self.install(sink)?;
        }
        Ok(!overtaken)
    }

    /// Switches to a snapshot, every page of which was verified. The log has what was on its way in behind its end.
    pub(super) fn install(&mut self, sink: M::Sink) -> Result<(), MachineError> {
        self.drop_load(LoadEnd::Dropped);
        let end = sink.end();
        let Start { id, metadata, keys } = Start::at(&end).map_err(malformed)?;
        self.state.machine.install(sink)?;
        self.configure(&metadata)?;
        // Raft purges the log behind an install, which is durable (safety rule 3: whole installs): the floor comes
        // first.
        self.state.retention.durable(id.map(|id| id.index));
        self.publish_metadata(metadata, end.side);
        let table = keys.shared();
        self.publish_keys(keys, table);
        if let Some(id) = id {
            self.publish(id);
        }
        Ok(())
    }
}

/// Splits off the leading entries of one term.
pub(crate) fn one_leadership(entries: &mut VecDeque<Entry>) -> VecDeque<Entry> {
    let term = entries.front().map(|entry| entry.id.term);
    let other = entries.iter().position(|entry| Some(entry.id.term) != term);
    let rest = entries.split_off(other.unwrap_or(entries.len()));
    std::mem::replace(entries, rest)
}
