//! Loads: replacing the whole state with one that is replicated through the log.
//!
//! ```text
//!   Load 1, Load 2, … ─► staged in a sink ─► Replace ─► installed at that entry on every node
//! ```
//!
//! The parts consist of snapshot chunks. The membership, settings and idempotency keys are not
//! replaced, and neither are the other databases. One load runs at a time.
//!
//! Invariant 1: the log alone determines whether the state is replaced. All parts must have arrived
//! in order, with no write in between if the load is exclusive. If this node fails to write the
//! state, it stages the parts again from the log after a transient error, such as a full disk, and
//! goes out of service after any other error.
//!
//! Invariant 2: no state is checkpointed or sent while a load is staged. A node that starts from a
//! checkpoint or snapshot therefore finds all parts later in the log.
//!
//! Invariant 3: an installed state is durable, so its entry must be durable in the log first, and
//! no epoch may be live on the previous state.

use crate::codec;
use crate::state::applier::Replaced;
use crate::state::named::end_at;
use crate::state::{Applier, ApplyWorker, Envelope, LocalState};
use crate::worker::await_callback;
use crate::{
    DatabaseId, Entry, EntryId, LogIndex, MachineError, Payload, Retry, SnapshotSink, StateMachine,
};
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks of the log's durable position.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A load in progress.
pub(crate) struct Staged<M: StateMachine> {
    pub(super) database: DatabaseId,
    machine: Arc<M>,
    load: u64,
    /// The number of the next expected part.
    next: u32,
    /// The log entries of the parts that were accepted, in order.
    entries: Vec<EntryId>,
    /// Whether a write between the parts invalidates the load.
    exclusive: bool,
    invalidated: bool,
    /// The staged data, or the error that this node hit while writing it.
    sink: Result<M::Sink, MachineError>,
}

/// The status of loads as of the applied entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Loads {
    /// The id of the load in progress, and the number of its next expected part.
    pub staged: Option<(u64, u32)>,
    /// The id and result of the last finished load.
    pub finished: Option<(u64, LoadEnd)>,
}

/// The result of a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoadEnd {
    /// The loaded state replaced the cluster's state at this entry.
    Replaced(EntryId),
    /// The state is unchanged, because parts were missing or the load was abandoned.
    Dropped,
    /// The state was not replaced, because it was written to during the load.
    Invalidated,
    /// This node has installed a snapshot instead of applying the rest of the load.
    Unknown,
}

/// A load operation from the log.
#[derive(Clone, Debug)]
pub(crate) enum LoadStep {
    Part {
        database: DatabaseId,
        load: u64,
        part: u32,
        exclusive: bool,
        chunks: Bytes,
    },
    Replace {
        load: u64,
        parts: u32,
    },
}

impl<M: StateMachine> Applier<M> {
    /// Applies a load operation. Returns `true` if it replaced the default database, which also
    /// completes the entry.
    pub(super) fn load(&mut self, at: EntryId, step: LoadStep) -> Result<bool, MachineError> {
        match step {
            LoadStep::Part {
                database,
                load,
                part,
                exclusive,
                chunks,
            } => {
                if part == 1 {
                    self.begin_load(database, load, exclusive, at)?;
                }
                self.take_part(at, load, part, &chunks);
                Ok(false)
            }
            LoadStep::Replace { load, parts } => self.end_load(at, load, parts),
        }
    }

    fn begin_load(
        &mut self,
        database: DatabaseId,
        load: u64,
        exclusive: bool,
        at: EntryId,
    ) -> Result<(), MachineError> {
        if self
            .staged
            .as_ref()
            .is_some_and(|staged| staged.load == load)
        {
            return Ok(()); // The first part was sent twice.
        }
        let Some(machine) = self.machine_of(database)? else {
            return Ok(());
        };
        self.drop_load(LoadEnd::Dropped);
        self.state.machine.stage(true);
        self.staged = Some(Staged {
            database,
            load,
            next: 1,
            entries: Vec::new(),
            exclusive,
            invalidated: false,
            sink: machine.receive(end_at(at)),
            machine,
        });
        Ok(())
    }

    /// Stages a part. An unexpected part is ignored: it is a duplicate, or belongs to a finished
    /// load.
    fn take_part(&mut self, at: EntryId, load: u64, part: u32, chunks: &[u8]) {
        let due = |staged: &&mut Staged<M>| staged.load == load && staged.next == part;
        let Some(staged) = self.staged.as_mut().filter(due) else {
            return;
        };
        staged.next += 1;
        staged.entries.push(at);
        if let Ok(sink) = &mut staged.sink
            && let Err(error) = write(sink, chunks)
        {
            tracing::warn!(
                node = %self.state.node,
                %error,
                "failed to write a part of the database being loaded"
            );
            staged.sink = Err(error);
        }
        let now = Some((load, staged.next));
        self.state.loads.send_modify(|loads| loads.staged = now);
    }

    /// Invalidates an exclusive load, because client requests were applied to `database`.
    pub(super) fn invalidate_load(&mut self, database: DatabaseId) {
        if let Some(staged) = &mut self.staged {
            staged.invalidated |= staged.exclusive && staged.database == database;
        }
    }

    /// Discards the load in progress.
    pub(super) fn drop_load(&mut self, end: LoadEnd) {
        if let Some(staged) = self.staged.take() {
            self.finish_load(staged.load, end);
        }
    }

    fn finish_load(&self, load: u64, end: LoadEnd) {
        self.state.machine.stage(false);
        self.state.loads.send_replace(Loads {
            staged: None,
            finished: Some((load, end)),
        });
    }

    fn end_load(&mut self, at: EntryId, load: u64, parts: u32) -> Result<bool, MachineError> {
        let Some(staged) = self.staged.take_if(|staged| staged.load == load) else {
            return Ok(false);
        };
        if staged.next != parts.saturating_add(1) || staged.invalidated {
            let end = match staged.invalidated {
                true => LoadEnd::Invalidated,
                false => LoadEnd::Dropped,
            };
            self.finish_load(load, end);
            return Ok(false);
        }
        let is_default = staged.database == DatabaseId::DEFAULT;
        let mut end = end_at(at);
        if is_default {
            (end.side, end.keys) = (self.encoded.clone(), self.table.clone());
        }
        let installed = staged.sink.and_then(|mut sink| {
            sink.becomes(end)?;
            sink.complete()?;
            if is_default {
                // The entry becomes the durable position, so it must settle every database.
                self.unsettled.cut(at)?;
                return self.install(sink, Replaced::DefaultDatabase);
            }
            staged.machine.install(sink)?;
            self.unsettled.record(staged.database, &staged.machine);
            Ok(())
        });
        if let Err(error) = installed {
            // Keep the load, so that the retry of this entry does not treat it as unknown.
            let sink = Err(error.clone());
            self.staged = Some(Staged { sink, ..staged });
            // The retry passes through `make_replaceable`, which stages the parts again.
            self.replaceable = None;
            return Err(error);
        }
        self.finish_load(load, LoadEnd::Replaced(at));
        tracing::info!(
            node = %self.state.node,
            entry = %at.index,
            "database load complete; replaced the previous database"
        );
        Ok(is_default)
    }

    /// Starts over with an empty sink if staging failed with a transient error. Returns the entries
    /// whose parts must be written again.
    fn reopen_sink(&mut self) -> Vec<EntryId> {
        let is_transient = |error: &MachineError| error.retry == Retry::Safe && !error.is_final;
        let Some(staged) = &mut self.staged else {
            return Vec::new();
        };
        let failed = staged.sink.as_ref().is_err_and(is_transient);
        let Some(first) = staged.entries.first().filter(|_| failed) else {
            return Vec::new();
        };
        staged.sink = staged.machine.receive(end_at(*first));
        staged.entries.clone()
    }

    /// Writes a part that was read from the log. Returns whether to continue with the next part.
    fn rewrite_part(&mut self, chunks: Result<Bytes, MachineError>) -> bool {
        let Some(staged) = &mut self.staged else {
            return false;
        };
        if let Ok(sink) = &mut staged.sink
            && let Err(error) = chunks.and_then(|chunks| write(sink, &chunks))
        {
            staged.sink = Err(error);
        }
        staged.sink.is_ok()
    }

    /// Checks that the staged data of `load` is a complete, valid state. Returns `None` if `load`
    /// is not the load in progress.
    pub(crate) fn check_load(&mut self, load: u64) -> Option<Result<(), MachineError>> {
        let staged = self.staged.as_mut().filter(|staged| staged.load == load);
        Some(match &mut staged?.sink {
            Ok(sink) => sink.becomes(sink.end()),
            Err(error) => Err(error.clone()),
        })
    }
}

fn write(sink: &mut impl SnapshotSink, chunks: &[u8]) -> Result<(), MachineError> {
    let malformed = |error| MachineError::new(error, Retry::Useless);
    let chunks: Vec<Bytes> = codec::decode(chunks).map_err(malformed)?;
    chunks.iter().try_for_each(|chunk| sink.write(chunk))
}

impl<M: StateMachine> LocalState<M> {
    /// Waits until the first of `entries` may replace this state (invariant 3).
    pub(crate) async fn make_replaceable(
        &self,
        worker: &ApplyWorker<M>,
        entries: &VecDeque<Entry>,
    ) {
        let Some(at) = entries.front().map(|first| first.id) else {
            return;
        };
        let loading = worker.call(|applier| applier.staged.as_ref().map(|it| it.database));
        if let Ok(Some(database)) = loading.await {
            self.writing.block_one(database).await;
        }
        while self.log.durable() < Some(at) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.restage(worker).await;
        // An error means that the worker has stopped and nothing more will be applied.
        worker
            .call(move |applier| applier.make_replaceable(at))
            .await
            .ok();
    }

    /// Stages the load again after a transient failure. The log still has its parts (invariant 2).
    async fn restage(&self, worker: &ApplyWorker<M>) {
        let entries = worker.call(Applier::reopen_sink).await;
        for entry in entries.unwrap_or_default() {
            let chunks = self.read_part(entry.index).await;
            let written = worker.call(|applier| applier.rewrite_part(chunks)).await;
            if !written.unwrap_or(false) {
                return;
            }
        }
    }

    async fn read_part(&self, index: LogIndex) -> Result<Bytes, MachineError> {
        let read =
            await_callback(|done| self.log.read(index..LogIndex(index.0 + 1), 1, done)).await;
        let read = read.map_err(|error| MachineError::new(error, Retry::Useless))?;
        let entries = read.map_err(|error| {
            let retry = error.retry();
            MachineError::new(error, retry)
        })?;
        let Some(Payload::Command(bytes)) = entries.first().map(|entry| &entry.payload) else {
            let missing = std::io::Error::other(format!(
                "log entry {index}, which holds part of a database load, is missing"
            ));
            return Err(MachineError::new(missing, Retry::Useless));
        };
        let opened = Envelope::open(bytes);
        let (_, chunks) = opened.map_err(|error| MachineError::new(error, Retry::Useless))?;
        Ok(chunks)
    }
}
