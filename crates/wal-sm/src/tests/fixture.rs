//! The test fixture: one state machine on a simulated disk.

use crate::{PageEpoch, PageMachine};
use bytes::Bytes;
use sqlrep_core::{
    Applied, AppliedState, Committed, EntryId, Epoch, EpochId, Interrupt, LogIndex, NodeId, Sealed,
    SnapshotKind, SnapshotSink, SnapshotSource, StateMachine, Step, Term,
};
use sqlrep_disk::{Disk, Loss, SimulatedDisk};
use sqlrep_env::Env;
use sqlrep_sql::{Outcome, ReadLimits, Reply, Request, SqlSettings, Value};
use sqlrep_state_machine::{CheckpointPolicy, MemoryChangeSink, Replica};
use sqlrep_store::{Options, PageNumber, PinKind, Store};
use std::sync::Arc;

/// The payload of a log entry.
#[derive(Clone, Debug)]
pub(super) enum Payload {
    Blank,
    Set(Bytes),
}

pub(super) type Entry = (EntryId, Payload);

/// The part size of split page sets in these tests: 8 pages.
pub(super) const PART_BYTES: usize = 8 * 4096;

pub(super) struct Fixture {
    pub(super) node: NodeId,
    pub(super) disk: SimulatedDisk,
    pub(super) env: Env,
    pub(super) machine: Arc<PageMachine>,
    pub(super) sink: Arc<MemoryChangeSink>,
}

pub(super) fn id(term: u64, index: u64) -> EntryId {
    EntryId {
        term: Term(term),
        index: LogIndex(index),
    }
}

impl Fixture {
    pub(super) fn new(node: u64) -> Self {
        Self::on(
            node,
            SimulatedDisk::new(node),
            Env::inline(node),
            Arc::default(),
        )
    }

    fn on(node: u64, disk: SimulatedDisk, env: Env, sink: Arc<MemoryChangeSink>) -> Self {
        let store = Store::open(Options::new(Arc::new(disk.clone()) as Arc<dyn Disk>)).unwrap();
        let replica = Replica::new(store, env.clone(), CheckpointPolicy::default());
        let replica = replica.with_change_sink(sink.clone());
        let (replica, settings) = (Arc::new(replica), SqlSettings::default());
        let machine = PageMachine::with_parts(replica, settings, PART_BYTES).unwrap();
        Self {
            node: NodeId::new(node).unwrap(),
            disk,
            env,
            machine,
            sink,
        }
    }

    /// Returns the node restarted after a power loss. The caller must have dropped its epoch, as a
    /// crash would.
    pub(super) fn crashed(&self, loss: Loss) -> Self {
        let (disk, sink) = (self.disk.crash(loss), Arc::new(self.sink.crashed()));
        Self::on(self.node.into(), disk, self.env.clone(), sink)
    }

    pub(super) fn lead(&self, term: u64, epoch: u64) -> (PageEpoch, Box<dyn Interrupt>) {
        self.machine.lead(EpochId {
            term: Term(term),
            node: self.node,
            epoch,
        })
    }

    /// Prepares an entry without finishing it.
    pub(super) fn prepare(&self, id: EntryId, body: &Bytes) -> Applied<Reply> {
        let command = Committed {
            id,
            body,
            skip: &[],
        };
        self.machine.prepare(command).unwrap()
    }

    pub(super) fn finish(&self, id: EntryId) {
        let end = AppliedState {
            id: Some(id),
            side: format!("core {id}").into(),
            ..AppliedState::default()
        };
        self.machine.finish(end).unwrap();
    }

    pub(super) fn apply(&self, (id, payload): &Entry) -> Option<Applied<Reply>> {
        let applied = match payload {
            Payload::Blank => None,
            Payload::Set(body) => Some(self.prepare(*id, body)),
        };
        self.finish(*id);
        applied
    }

    /// Returns the number of applied entries.
    pub(super) fn applied(&self) -> usize {
        let index = self.machine.applied().id.map_or(0, |id| id.index.0);
        usize::try_from(index).unwrap()
    }

    pub(super) fn checkpoint(&self) {
        self.machine
            .checkpoint(id(u64::MAX, u64::MAX), true)
            .unwrap();
    }

    /// Installs `from`'s newest snapshot if it is ahead of this node.
    pub(super) fn install(&self, from: &Self) {
        let Some(mut source) = from.machine.snapshot(SnapshotKind::Newest).unwrap() else {
            return;
        };
        if source.end().id <= self.machine.applied().id {
            return;
        }
        let mut sink = self.machine.receive(source.end()).unwrap();
        while let Some(chunk) = source.next().unwrap() {
            sink.write(&chunk).unwrap();
        }
        sink.complete().unwrap();
        self.machine.install(sink).unwrap();
    }

    pub(super) fn checksum(&self) -> u64 {
        self.machine.replica().store().committed().checksum.0
    }

    /// Returns all pages as of the last applied entry.
    pub(super) fn pages(&self) -> Vec<Vec<u8>> {
        let store = self.machine.replica().store();
        let pin = store.pin(PinKind::Backup);
        let page = |number| {
            let mut image = vec![0; store.page_size().bytes() as usize];
            pin.read(PageNumber::new(number).unwrap(), 0, &mut image)
                .unwrap();
            image
        };
        (1..=pin.end().pages.0).map(page).collect()
    }

    /// Returns the rows that a reader sees, or SQLite's error.
    pub(super) fn rows(&self, sql: &str) -> Result<Vec<Vec<Value>>, String> {
        let mut reader = self.machine.replica().reader(&SqlSettings::default());
        let reply = reader.run(&Request::query(sql), &ReadLimits::default());
        match &reply.unwrap().outcomes[..] {
            [Outcome::Rows(rows)] => Ok(rows.values.clone()),
            [Outcome::Failed(error)] => Err(error.message.clone()),
            other => panic!("{sql}: {other:?}"),
        }
    }

    /// Returns the first column of the rows as integers.
    pub(super) fn numbers(&self, sql: &str) -> Vec<i64> {
        let number = |row: Vec<Value>| match row[..] {
            [Value::Integer(number), ..] => number,
            _ => panic!("{sql}: {row:?}"),
        };
        let rows = self.rows(sql).unwrap_or_default();
        rows.into_iter().map(number).collect()
    }
}

/// Runs a statement that must succeed and change something.
pub(super) fn change(epoch: &mut PageEpoch, sql: &str) -> Reply {
    match epoch.run(Request::execute(sql)) {
        Step::Executed { reply, .. } => {
            let failed = |outcome: &Outcome| matches!(outcome, Outcome::Failed(_));
            assert!(!reply.outcomes.iter().any(failed), "{sql}: {reply:?}");
            reply
        }
        step => panic!("{sql}: {step:?}"),
    }
}

/// Seals the pending requests into a page set that must have a single part.
pub(super) fn seal(epoch: &mut PageEpoch) -> Payload {
    let mut parts = parts(epoch);
    assert_eq!(parts.len(), 1, "expected a single part");
    Payload::Set(parts.remove(0))
}

/// Seals the pending requests and returns all parts of the page set.
pub(super) fn parts(epoch: &mut PageEpoch) -> Vec<Bytes> {
    let mut parts = Vec::new();
    let mut next = epoch.seal();
    while let Some(Sealed { body, parts_left }) = next {
        parts.push(body);
        next = (parts_left > 0).then(|| {
            epoch
                .next_part()
                .expect("the epoch must produce the remaining parts")
        });
    }
    parts
}
