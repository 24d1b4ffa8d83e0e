//! Crashes the leader at each step of its backup: before, during and after each kind of call to the
//! backup store.

use super::cluster::Cluster;
use super::moody::half;
use super::{LIMIT, compare, until};
use async_trait::async_trait;
use bytes::Bytes;
use sqlrep_backup::{BackupError, Content, FileId, Level, Levels, Place, Store, Stored, known};
use sqlrep_node::{ContinuousBackup, Mode, Node};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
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
    PutWhole,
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
        Self::PutWhole,
        Self::Delete,
        Self::ReadNote,
        Self::SetNote,
    ];

    fn put(level: Level) -> Self {
        match level {
            Level::CHANGES => Self::PutChanges,
            Level::SNAPSHOTS => Self::PutWhole,
            _ => Self::PutMerged,
        }
    }

    fn stores(self) -> bool {
        matches!(self, Self::PutChanges | Self::PutMerged | Self::PutWhole)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Point {
    Before,
    Amid,
    Behind,
}

/// The step at which the next node crashes. The node that reaches this step notifies the test and
/// then blocks forever.
struct Trap {
    step: Mutex<Option<(Call, Point)>>,
    caught: mpsc::UnboundedSender<usize>,
}

impl Trap {
    fn set(&self, step: (Call, Point)) {
        *self.step.lock().unwrap_or_else(PoisonError::into_inner) = Some(step);
    }

    fn springs(&self, step: (Call, Point)) -> bool {
        let mut next = self.step.lock().unwrap_or_else(PoisonError::into_inner);
        next.take_if(|next| *next == step).is_some()
    }
}

/// A backup store that checks for the trap. Each start of a node gets its own instance.
struct Trapped {
    place: Arc<dyn Store>,
    trap: Arc<Trap>,
    start: usize,
}

impl fmt::Debug for Trapped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.place.fmt(f)
    }
}

impl Trapped {
    async fn stay<T>(&self) -> T {
        self.trap.caught.send(self.start).ok();
        std::future::pending().await
    }

    async fn does<T>(&self, call: Call, doing: impl Future<Output = T>) -> T {
        if self.trap.springs((call, Point::Before)) {
            return self.stay().await;
        }
        let done = doing.await;
        if self.trap.springs((call, Point::Behind)) {
            return self.stay().await;
        }
        done
    }
}

#[async_trait]
impl Store for Trapped {
    fn name(&self) -> String {
        self.place.name()
    }

    async fn list(&self, level: Level) -> Result<Vec<Stored>, BackupError> {
        self.does(Call::List, self.place.list(level)).await
    }

    async fn read(&self, file: FileId, range: Range<u64>) -> Result<Bytes, BackupError> {
        self.does(Call::Read, self.place.read(file, range)).await
    }

    async fn put(&self, file: FileId, unix_ms: i64, content: Content) -> Result<bool, BackupError> {
        let call = Call::put(file.level);
        if self.trap.springs((call, Point::Amid)) {
            let (_open, half) = half(content).await;
            return tokio::select! {
                stored = self.place.put(file, unix_ms, half) => stored,
                never = self.stay() => never,
            };
        }
        let put = self.place.put(file, unix_ms, content);
        self.does(call, put).await
    }

    async fn delete(&self, file: FileId) -> Result<(), BackupError> {
        self.does(Call::Delete, self.place.delete(file)).await
    }

    async fn note(&self, name: &str) -> Result<Option<Bytes>, BackupError> {
        self.does(Call::ReadNote, self.place.note(name)).await
    }

    async fn set_note(&self, name: &str, text: Option<Bytes>) -> Result<(), BackupError> {
        let set = self.place.set_note(name, text);
        self.does(Call::SetNote, set).await
    }
}

async fn story(mode: Mode) {
    let copies = TempDir::new().unwrap();
    let place = Place::parse(copies.path().to_str().unwrap(), &|_| None).unwrap();
    let place = place.open().unwrap();
    let (caught, mut ends) = mpsc::unbounded_channel();
    let trap = Arc::new(Trap {
        step: Mutex::new(None),
        caught,
    });
    let backup = {
        let (place, trap) = (place.clone(), trap.clone());
        move |start| ContinuousBackup {
            store: Arc::new(Trapped {
                place: place.clone(),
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
        for point in [Point::Before, Point::Amid, Point::Behind] {
            if point == Point::Amid && !call.stores() {
                continue;
            }
            trap.set((call, point));
            let ends_there = async {
                loop {
                    id += 1;
                    written.insert(id, cluster.write(id).await);
                    for clock in &cluster.clocks {
                        clock.ahead_ms.fetch_add(AHEAD_MS, Ordering::Relaxed);
                    }
                    let soon = timeout(Duration::from_millis(20), ends.recv());
                    let Ok(Some(start)) = soon.await else {
                        continue;
                    };
                    let started = |node: &Option<(usize, _)>| {
                        node.as_ref().is_some_and(|(own, _)| *own == start)
                    };
                    match cluster.nodes.iter().position(started) {
                        Some(at) => return cluster.crash(at).await,
                        // The trap caught a node that had crashed at the previous step and was
                        // still shutting down.
                        None => trap.set((call, point)),
                    }
                }
            };
            let ended = timeout(LIMIT, ends_there).await;
            ended.unwrap_or_else(|_| panic!("no node reached {call:?}, {point:?}"));
        }
    }
    let newest = written[&id];
    let told = |node: &Node| format!("{:?}", node.status().backup);
    let all = until("every node should see that the last write is backed up", || {
        let stored = |node: &Node| node.admin().backed_up_index() >= Some(newest);
        cluster.running().all(stored)
    });
    if timeout(Duration::from_secs(60), all).await.is_err() {
        let states: Vec<String> = cluster.running().map(told).collect();
        panic!("{newest:?} was not backed up: {states:#?}");
    }
    cluster.stop().await;
    let files = known(&*place).await.unwrap();
    let merged = files.iter().filter(|file| file.id.level == Level(1));
    let merged = merged.map(|file| file.id.max).max().unwrap();
    for file in files {
        // Skip change files that have been merged. They are being deleted, so their predecessors
        // may be gone.
        if file.id.level > Level::CHANGES || file.id.max > merged {
            compare(&place, file.id, &written).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_survives_a_leader_crash_at_every_step() {
    Box::pin(story(Mode::Statement)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_survives_a_leader_crash_at_every_step_in_page_mode() {
    Box::pin(story(Mode::Page)).await;
}
