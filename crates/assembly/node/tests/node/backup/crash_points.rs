//! Crashes the leader at each step of its backup: before, during and after each kind of call to the
//! backup store.

use super::cluster::Cluster;
use super::flaky_store::truncated;
use super::{LIMIT, assert_restores_to_log_state, wait_until};
use async_trait::async_trait;
use bytes::Bytes;
use sqlrep_backup::{
    BackupError, Content, Destination, FileId, Level, Levels, Store, StoredFile, list_files,
};
use sqlrep_env::Lock;
use sqlrep_node::{ContinuousBackup, Mode, Node};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Time by which all clocks advance after each write, so that periodic backup tasks soon become
/// due.
const AHEAD_MS: u64 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Call {
    List,
    Read,
    PutChanges,
    PutMerged,
    PutSnapshot,
    Delete,
    ReadNote,
    SetNote,
}

impl Call {
    const ALL: [Self; 8] = [
        Self::List,
        Self::Read,
        Self::PutChanges,
        Self::PutMerged,
        Self::PutSnapshot,
        Self::Delete,
        Self::ReadNote,
        Self::SetNote,
    ];

    fn put(level: Level) -> Self {
        match level {
            Level::CHANGES => Self::PutChanges,
            Level::SNAPSHOTS => Self::PutSnapshot,
            _ => Self::PutMerged,
        }
    }

    fn is_upload(self) -> bool {
        matches!(self, Self::PutChanges | Self::PutMerged | Self::PutSnapshot)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Point {
    Before,
    During,
    After,
}

/// The step at which the next node crashes. The node that reaches this step notifies the test and
/// then blocks forever.
struct Trap {
    step: Lock<Option<(Call, Point)>>,
    caught: mpsc::UnboundedSender<usize>,
}

impl Trap {
    fn set(&self, step: (Call, Point)) {
        *self.step.lock() = Some(step);
    }

    fn triggers(&self, step: (Call, Point)) -> bool {
        let mut next = self.step.lock();
        next.take_if(|next| *next == step).is_some()
    }
}

/// A backup store that checks for the trap. Each start of a node gets its own instance.
struct TrappedStore {
    store: Arc<dyn Store>,
    trap: Arc<Trap>,
    start: usize,
}

impl fmt::Debug for TrappedStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.store.fmt(f)
    }
}

/// A call that has triggered the trap. It notifies the test when it is dropped, so the trap isn't
/// lost if the call is cancelled first, as happens when its node loses the leadership.
struct Caught<'a>(&'a TrappedStore);

impl Drop for Caught<'_> {
    fn drop(&mut self) {
        self.0.trap.caught.send(self.0.start).ok();
    }
}

impl Caught<'_> {
    async fn block_forever<T>(self) -> T {
        drop(self);
        std::future::pending().await
    }
}

impl TrappedStore {
    async fn intercept<T>(&self, call: Call, operation: impl Future<Output = T>) -> T {
        if self.trap.triggers((call, Point::Before)) {
            return Caught(self).block_forever().await;
        }
        let result = operation.await;
        if self.trap.triggers((call, Point::After)) {
            return Caught(self).block_forever().await;
        }
        result
    }
}

#[async_trait]
impl Store for TrappedStore {
    fn name(&self) -> String {
        self.store.name()
    }

    async fn list(&self, level: Level) -> Result<Vec<StoredFile>, BackupError> {
        self.intercept(Call::List, self.store.list(level)).await
    }

    async fn read(&self, file: FileId, range: Range<u64>) -> Result<Bytes, BackupError> {
        self.intercept(Call::Read, self.store.read(file, range))
            .await
    }

    async fn put(&self, file: FileId, unix_ms: i64, content: Content) -> Result<bool, BackupError> {
        let call = Call::put(file.level);
        if self.trap.triggers((call, Point::During)) {
            let caught = Caught(self);
            let (_open, truncated) = truncated(content).await;
            return tokio::select! {
                biased;
                stored = self.store.put(file, unix_ms, truncated) => stored,
                never = caught.block_forever() => never,
            };
        }
        let put = self.store.put(file, unix_ms, content);
        self.intercept(call, put).await
    }

    async fn delete(&self, file: FileId) -> Result<(), BackupError> {
        self.intercept(Call::Delete, self.store.delete(file)).await
    }

    async fn note(&self, name: &str) -> Result<Option<Bytes>, BackupError> {
        self.intercept(Call::ReadNote, self.store.note(name)).await
    }

    async fn set_note(&self, name: &str, text: Option<Bytes>) -> Result<(), BackupError> {
        let set = self.store.set_note(name, text);
        self.intercept(Call::SetNote, set).await
    }
}

async fn run_scenario(mode: Mode) {
    let directory = TempDir::new().unwrap();
    let destination = Destination::parse(directory.path().to_str().unwrap(), &|_| None).unwrap();
    let store = destination.open().unwrap();
    let (caught, mut caught_starts) = mpsc::unbounded_channel();
    let trap = Arc::new(Trap {
        step: Lock::new(None),
        caught,
    });
    let backup = {
        let (store, trap) = (store.clone(), trap.clone());
        move |start| ContinuousBackup {
            store: Arc::new(TrappedStore {
                store: store.clone(),
                trap: trap.clone(),
                start,
            }),
            interval: Duration::from_millis(5),
            levels: Levels {
                snapshot: Duration::from_secs(60),
                keep_changes: Duration::ZERO,
                ..Levels::default()
            },
            prove: Some(Duration::from_secs(1)),
        }
    };
    let mut cluster = Cluster::start(mode, Box::new(backup)).await;
    let mut written = BTreeMap::new();
    let mut id = 0;
    for call in Call::ALL {
        for point in [Point::Before, Point::During, Point::After] {
            if point == Point::During && !call.is_upload() {
                continue;
            }
            trap.set((call, point));
            let crash_at_step = async {
                loop {
                    id += 1;
                    written.insert(id, cluster.write(id).await);
                    for clock in &cluster.clocks {
                        clock.ahead_ms.fetch_add(AHEAD_MS, Ordering::Relaxed);
                    }
                    let soon = timeout(Duration::from_millis(20), caught_starts.recv());
                    let Ok(Some(start)) = soon.await else {
                        continue;
                    };
                    let started = |node: &Option<(usize, _)>| {
                        node.as_ref()
                            .is_some_and(|(node_start, _)| *node_start == start)
                    };
                    match cluster.nodes.iter().position(started) {
                        Some(at) => return cluster.crash(at).await,
                        // The trap caught a node that had crashed at the previous step and was
                        // still shutting down.
                        None => trap.set((call, point)),
                    }
                }
            };
            let crashed = timeout(LIMIT, crash_at_step).await;
            crashed.unwrap_or_else(|_| panic!("no node reached {call:?}, {point:?}"));
        }
    }
    let newest = written[&id];
    let backup_status = |node: &Node| format!("{:?}", node.status().backup);
    let all = wait_until(
        "every node should see that the last write is backed up",
        || {
            let stored = |node: &Node| node.admin().backed_up_index() >= Some(newest);
            cluster.running().all(stored)
        },
    );
    if timeout(Duration::from_secs(60), all).await.is_err() {
        let states: Vec<String> = cluster.running().map(backup_status).collect();
        panic!("{newest:?} was not backed up: {states:#?}");
    }
    cluster.stop().await;
    let files = list_files(&*store).await.unwrap();
    let merged = files.iter().filter(|file| file.id.level == Level(1));
    let merged = merged.map(|file| file.id.max).max().unwrap();
    for file in files {
        // Skip change files that have been merged. They are being deleted, so their predecessors
        // may be gone.
        if file.id.level > Level::CHANGES || file.id.max > merged {
            assert_restores_to_log_state(&store, file.id, &written).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_survives_a_leader_crash_at_every_step() {
    Box::pin(run_scenario(Mode::Statement)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_survives_a_leader_crash_at_every_step_in_page_mode() {
    Box::pin(run_scenario(Mode::Page)).await;
}
