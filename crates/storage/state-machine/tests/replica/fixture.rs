//! The test fixture: a disk, a replica and a writer connection. Each call to `entry` simulates one
//! log entry.

use bytes::Bytes;
use sqlrep_core::{
    AppliedState, CheckpointStep, EncodeTable, EntryId, KeyTable, LogIndex, SnapshotSink,
    SnapshotSource, TableChunks, Term,
};
use sqlrep_disk::{Disk, Loss, SimulatedDisk};
use sqlrep_env::Env;
use sqlrep_state_machine::{CheckpointPolicy, Finished, Replica, ReplicaError, Sink, Source};
use sqlrep_store::{Options, PageNumber, PageSize, PinKind, Store, StoreError};
use sqlrep_vfs::{Connection, Kind};
use std::sync::Arc;
use std::time::Duration;

/// A small page size, so that small databases have many pages.
pub(crate) const PAGE_BYTES: u32 = 512;
/// A slice of only a few pages, so that each checkpoint phase takes several steps.
const SLICE_BYTES: usize = 8 * PAGE_BYTES as usize;

pub(crate) struct Node {
    pub(crate) disk: SimulatedDisk,
    pub(crate) env: Env,
    pub(crate) replica: Arc<Replica>,
    writer: Option<Connection>,
}

pub(crate) fn id(index: u64) -> EntryId {
    EntryId {
        term: Term(1),
        index: LogIndex(index),
    }
}

/// Returns the idempotency keys at `index`: none for the first two entries, and afterwards more
/// than fit in one snapshot chunk.
pub(crate) fn keys(index: u64) -> KeyTable {
    let pieces = move || {
        let piece = Bytes::from(format!("keys {index} ").repeat(60_000));
        Box::new(std::iter::repeat_n(piece, 2)) as TableChunks
    };
    KeyTable::new((index > 2).then(|| Arc::new(pieces) as EncodeTable))
}

pub(crate) fn open_store(disk: &SimulatedDisk, page_bytes: u32) -> Result<Arc<Store>, StoreError> {
    Store::open(options(disk, page_bytes))
}

fn options(disk: &SimulatedDisk, page_bytes: u32) -> Options {
    Options {
        page_size: PageSize::new(page_bytes),
        checkpoint_slice_bytes: SLICE_BYTES,
        ..Options::new(Arc::new(disk.clone()) as Arc<dyn Disk>)
    }
}

impl Node {
    pub(crate) fn new(seed: u64) -> Self {
        Self::on(SimulatedDisk::new(seed), CheckpointPolicy::default())
    }

    /// Creates a node in the given environment, which may use real threads and clocks.
    pub(crate) fn on_env(seed: u64, env: Env) -> Self {
        Self::with(SimulatedDisk::new(seed), env, CheckpointPolicy::default())
    }

    pub(crate) fn on(disk: SimulatedDisk, policy: CheckpointPolicy) -> Self {
        Self::with(disk, Env::inline(7), policy)
    }

    fn with(disk: SimulatedDisk, env: Env, policy: CheckpointPolicy) -> Self {
        let store = open_store(&disk, PAGE_BYTES).unwrap();
        Self::of(disk, store, env, policy)
    }

    fn of(disk: SimulatedDisk, store: Arc<Store>, env: Env, policy: CheckpointPolicy) -> Self {
        let replica = Arc::new(Replica::new(store, env.clone(), policy));
        Self {
            disk,
            env,
            replica,
            writer: None,
        }
    }

    /// Returns the node restarted after a power loss.
    pub(crate) fn crashed(&self, loss: Loss) -> Self {
        Self::on(self.disk.crash(loss), CheckpointPolicy::default())
    }

    pub(crate) fn store(&self) -> &Arc<Store> {
        self.replica.store()
    }

    /// Runs SQL on the writer. Its commits are private until [`finish`](Self::finish).
    pub(crate) fn run(&mut self, sql: &str) {
        let (store, env) = (self.replica.store(), &self.env);
        let kind = Kind::Writer {
            normalize_version: true,
        };
        let writer = self
            .writer
            .get_or_insert_with(|| Connection::open(store, env, kind).unwrap());
        writer
            .sqlite()
            .execute_batch(sql)
            .unwrap_or_else(|error| panic!("{sql}: {error}"));
    }

    pub(crate) fn close_writer(&mut self) {
        self.writer = None;
    }

    /// Finishes the entry at `index` with the SQL that has run so far.
    pub(crate) fn finish(&self, index: u64, anchor: bool) {
        self.replica
            .finish(Finished {
                version: self.writer.as_ref().and_then(Connection::take_published),
                end: AppliedState {
                    id: Some(id(index)),
                    side: format!("core {index}").into(),
                    keys: keys(index),
                },
                mode: format!("mode {index}").into(),
                anchor,
                took: Duration::from_millis(1),
            })
            .unwrap();
    }

    /// Applies `sql` as one entry.
    pub(crate) fn entry(&mut self, index: u64, sql: &str, anchor: bool) {
        self.run(sql);
        self.finish(index, anchor);
    }

    /// Creates a node whose first entry, an anchor, fills a table of a few dozen pages.
    pub(crate) fn filled(seed: u64) -> Self {
        Self::new(seed).fill()
    }

    /// Like [`filled`](Self::filled), with the given version memory limit.
    pub(crate) fn filled_with(seed: u64, version_bytes_max: u64) -> Self {
        let disk = SimulatedDisk::new(seed);
        let store = Store::open(Options {
            version_bytes_max,
            ..options(&disk, PAGE_BYTES)
        });
        let policy = CheckpointPolicy::default();
        Self::of(disk, store.unwrap(), Env::inline(7), policy).fill()
    }

    fn fill(self) -> Self {
        let mut node = self;
        let rows = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 100)
                    INSERT INTO t SELECT i, hex(zeroblob(100)) || i FROM n";
        node.entry(
            1,
            &format!("CREATE TABLE t(a INTEGER PRIMARY KEY, b); {rows}"),
            true,
        );
        node
    }

    /// Runs a query on a new reader and returns its single value.
    pub(crate) fn one(&self, sql: &str) -> String {
        let reader = Connection::open(self.store(), &self.env, Kind::Reader).unwrap();
        let result = reader
            .sqlite()
            .query_row(sql, [], |row| row.get::<_, String>(0));
        result.unwrap_or_else(|error| panic!("{sql}: {error}"))
    }

    pub(crate) fn rows(&self) -> String {
        self.one("SELECT count(*) || '/' || ifnull(max(a), 0) FROM t")
    }

    pub(crate) fn checkpoint(&self) -> AppliedState {
        self.run_checkpoint(id(u64::MAX), true).unwrap()
    }

    pub(crate) fn run_checkpoint(
        &self,
        log_durable: EntryId,
        now: bool,
    ) -> Result<AppliedState, ReplicaError> {
        run_checkpoint(&self.replica, log_durable, now)
    }

    /// Returns the pages of the newest anchor in order.
    pub(crate) fn anchor_pages(&self) -> Vec<Vec<u8>> {
        let pin = self.store().pin_anchor(PinKind::Backup);
        let page = |number| {
            let mut image = vec![0; PAGE_BYTES as usize];
            let page = PageNumber::new(number).unwrap();
            pin.read(page, 0, &mut image).unwrap();
            image
        };
        (1..=pin.end().pages.0).map(page).collect()
    }

    /// Returns the content of the live generation's base file.
    pub(crate) fn base_file(&self) -> Vec<u8> {
        let generation = self.store().stats().generation;
        let files = self.disk.list_all();
        let is_base = |path: &&String| {
            let mut parts = path.split('/');
            let number = parts.nth(1).and_then(|directory| directory.parse().ok());
            number == Some(generation) && path.ends_with("/main.db")
        };
        let path = files
            .iter()
            .find(is_base)
            .unwrap_or_else(|| panic!("{files:?}"));
        self.disk.read_file(path).unwrap()
    }
}

/// Runs a checkpoint to completion.
pub(crate) fn run_checkpoint(
    replica: &Replica,
    log_durable: EntryId,
    now: bool,
) -> Result<AppliedState, ReplicaError> {
    loop {
        if let CheckpointStep::Done(end) = replica.checkpoint_step(log_durable, now)? {
            return Ok(end);
        }
    }
}

/// Returns all remaining chunks of a snapshot.
pub(crate) fn chunks(source: &mut Source) -> Vec<Vec<u8>> {
    let mut chunks = Vec::new();
    while let Some(chunk) = source.next().unwrap() {
        chunks.push(chunk.to_vec());
    }
    chunks
}

/// Writes every chunk to `sink` and completes it.
pub(crate) fn fill(sink: &mut Sink, chunks: &[Vec<u8>]) -> Result<(), String> {
    for chunk in chunks {
        sink.write(chunk).map_err(|error| error.to_string())?;
    }
    sink.complete().map_err(|error| error.to_string())
}

/// Statistics of a transfer with offers.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Sent {
    pub(crate) bytes: usize,
    /// Number of pages omitted.
    pub(crate) omitted: u64,
}

/// Copies chunks from `source` to `sink` while `wanted` returns true for the chunk's index, and
/// delivers the sink's offers to the source as early as possible.
pub(crate) fn exchange(
    source: &mut Source,
    sink: &mut Sink,
    mut wanted: impl FnMut(usize) -> bool,
) -> Result<Sent, String> {
    let omitted = source.spared_pages();
    let mut sent = Sent::default();
    for position in 0.. {
        while let Some(offer) = sink.offer() {
            source.offered(&offer).unwrap();
        }
        assert!(
            !source.awaits_offer(),
            "the awaited offer must have been delivered"
        );
        let next = if wanted(position) {
            source.next()
        } else {
            Ok(None)
        };
        let Some(chunk) = next.map_err(|error| error.to_string())? else {
            break;
        };
        sent.bytes += chunk.len();
        sink.write(&chunk).map_err(|error| error.to_string())?;
    }
    sent.omitted = source.spared_pages() - omitted;
    Ok(sent)
}

/// Sends `from`'s newest snapshot to `to`, with offers.
pub(crate) fn transfer_with_offers(from: &Node, to: &Node) -> Result<Sent, String> {
    let mut source = from
        .replica
        .snapshot(sqlrep_core::SnapshotKind::Newest)
        .unwrap();
    let mut sink = to.replica.receive(source.end());
    let sent = exchange(&mut source, &mut sink, |_| true)?;
    sink.complete().map_err(|error| error.to_string())?;
    let installed = to.replica.install(sink);
    installed.map_err(|error| error.to_string())?;
    Ok(sent)
}

/// Sends `from`'s newest snapshot to `to`, without offers.
pub(crate) fn transfer(from: &Node, to: &Node) -> Result<(), ReplicaError> {
    let mut source = from
        .replica
        .snapshot(sqlrep_core::SnapshotKind::Newest)
        .unwrap();
    let mut sink = to.replica.receive(source.end());
    fill(&mut sink, &chunks(&mut source)).unwrap();
    to.replica.install(sink)
}
