//! Shared test helpers: a simple model of the log, scripts of operations, and a manually driven
//! executor.

use sqlrep_core::{
    DirectoryId, Entry, EntryId, LogIndex, LogState, LogStore, NodeId, Payload, StorageError, Term,
    Vote,
};
use sqlrep_disk::{Disk, SimulatedDisk};
use sqlrep_env::{Env, Executor, Turn, Wake, Worker};
use sqlrep_raft_log::{LogError, LogIdentity, Options, RaftLog};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};

pub(crate) fn identity() -> LogIdentity {
    LogIdentity {
        node: NodeId::new(1).unwrap(),
        directory: DirectoryId(77),
    }
}

/// Returns options with a tiny cache, and segments that are full after a few entries.
pub(crate) fn small() -> Options {
    Options {
        segment_bytes: 4096,
        cache_bytes_max: 600,
        ..Options::default()
    }
}

pub(crate) fn id(term: u64, index: u64) -> EntryId {
    EntryId {
        term: Term(term),
        index: LogIndex(index),
    }
}

pub(crate) fn vote(term: u64) -> Vote {
    Vote {
        term: Term(term),
        node: NodeId::new(1),
        committed: true,
    }
}

/// Creates an entry whose payload starts with `stamp`, which identifies the write.
pub(crate) fn entry(id: EntryId, bytes: usize, stamp: u64) -> Entry {
    let mut content = stamp.to_le_bytes().to_vec();
    content.resize(bytes.max(8), 0x5a);
    Entry {
        id,
        payload: Payload::Command(content.into()),
    }
}

/// An executor that runs workers only when the test asks it to.
#[derive(Default)]
pub(crate) struct ManualExecutor(Mutex<Vec<Arc<Slot>>>);

struct Slot {
    name: &'static str,
    worker: Mutex<Option<Box<dyn Worker>>>,
    woken: AtomicBool,
}

impl Wake for Slot {
    fn wake(&self) {
        self.woken.store(true, Ordering::Release);
    }
}

impl Executor for ManualExecutor {
    fn start(&self, name: &'static str, worker: Box<dyn Worker>) -> Arc<dyn Wake> {
        let slot = Arc::new(Slot {
            name,
            worker: Mutex::new(Some(worker)),
            woken: AtomicBool::new(false),
        });
        self.0.lock().unwrap().push(slot.clone());
        slot
    }
}

impl ManualExecutor {
    pub(crate) fn env(self: &Arc<Self>) -> Env {
        Env {
            executor: self.clone(),
            ..Env::inline(1)
        }
    }

    /// Runs the workers whose name satisfies `which`, until none of them has been woken.
    pub(crate) fn run_only(&self, which: impl Fn(&str) -> bool) {
        let woken = |slot: &&Arc<Slot>| which(slot.name) && slot.woken.load(Ordering::Acquire);
        loop {
            let slot = self.0.lock().unwrap().iter().find(woken).cloned();
            let Some(slot) = slot else { return };
            slot.woken.store(false, Ordering::Release);
            let mut worker = slot.worker.lock().unwrap();
            match worker.as_mut().map(|worker| worker.turn()) {
                Some(Turn::Again) => slot.woken.store(true, Ordering::Release),
                Some(Turn::Stop) => *worker = None,
                _ => {}
            }
        }
    }

    pub(crate) fn run(&self) {
        self.run_only(|_| true);
    }
}

/// An open log with a manually driven executor.
pub(crate) struct TestLog {
    pub(crate) log: Arc<RaftLog>,
    pub(crate) executor: Arc<ManualExecutor>,
}

pub(crate) fn open_with(disk: &SimulatedDisk, options: Options) -> Result<TestLog, LogError> {
    let executor = Arc::new(ManualExecutor::default());
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let log = RaftLog::open(disk, &executor.env(), options, identity())?;
    executor.run();
    Ok(TestLog { log, executor })
}

pub(crate) fn open(disk: &SimulatedDisk) -> Result<TestLog, LogError> {
    open_with(disk, small())
}

impl Drop for TestLog {
    fn drop(&mut self) {
        // The workers hold references to the log, so close it to avoid leaking one per test case.
        self.log.close(Box::new(|| ()));
        self.executor.run();
    }
}

impl TestLog {
    /// Simulates a process crash: nothing more is written.
    pub(crate) fn kill(self, disk: &SimulatedDisk) {
        disk.crash_at(1);
        drop(self);
    }

    /// Submits one operation and runs the workers until it completes.
    pub(crate) fn done(
        &self,
        call: impl FnOnce(&RaftLog, sqlrep_core::Done<()>),
    ) -> Result<(), StorageError> {
        let (sender, receiver) = mpsc::channel();
        call(
            &self.log,
            Box::new(move |result| sender.send(result).unwrap()),
        );
        self.executor.run();
        receiver
            .try_recv()
            .expect("the operation completes before the workers become idle")
    }

    pub(crate) fn append(&self, entries: Vec<Entry>) -> Result<(), StorageError> {
        self.done(|log, done| log.append(entries, done))
    }

    pub(crate) fn save_vote(&self, vote: Vote) -> Result<(), StorageError> {
        self.done(|log, done| log.save_vote(vote, done))
    }

    pub(crate) fn truncate(&self, last: Option<EntryId>) -> Result<(), StorageError> {
        self.done(|log, done| log.truncate_after(last, done))
    }

    pub(crate) fn purge(&self, upto: EntryId) -> Result<(), StorageError> {
        self.done(|log, done| log.purge(upto, done))
    }

    pub(crate) fn read(&self, from: u64, to: u64) -> Result<Vec<Entry>, StorageError> {
        let (sender, receiver) = mpsc::channel();
        let done = Box::new(move |found| sender.send(found).unwrap());
        self.log.read(LogIndex(from)..LogIndex(to), 700, done);
        self.executor.run();
        receiver
            .try_recv()
            .expect("the read completes before the workers become idle")
    }

    /// Reads all entries, using several reads.
    pub(crate) fn entries(&self) -> Result<Vec<Entry>, StorageError> {
        let state = self.log.state();
        let mut next = state.purged.map_or(0, |id| id.index.0 + 1);
        let end = state.last.map_or(0, |id| id.index.0 + 1);
        let mut all = Vec::new();
        while next < end {
            let part = self.read(next, end)?;
            next = part
                .last()
                .expect("a read returns at least one entry")
                .id
                .index
                .0
                + 1;
            all.extend(part);
        }
        Ok(all)
    }

    pub(crate) fn model(&self) -> Result<Model, StorageError> {
        let LogState { purged, vote, .. } = self.log.state();
        Ok(Model {
            purged,
            vote,
            entries: self.entries()?,
        })
    }
}

/// The expected contents of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Model {
    pub(crate) purged: Option<EntryId>,
    pub(crate) vote: Option<Vote>,
    pub(crate) entries: Vec<Entry>,
}

/// A change that is atomic with respect to crashes.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    Push(Entry),
    Truncate(Option<EntryId>),
    Purge(EntryId),
    Vote(Vote),
}

impl Model {
    pub(crate) fn last(&self) -> Option<EntryId> {
        self.entries.last().map(|entry| entry.id).or(self.purged)
    }

    pub(crate) fn change(&mut self, change: &Change) {
        match change {
            Change::Push(entry) => self.entries.push(entry.clone()),
            Change::Truncate(last) => {
                let last = last.map(|id| id.index);
                self.entries.retain(|entry| Some(entry.id.index) <= last);
            }
            Change::Purge(upto) => {
                self.entries.retain(|entry| entry.id.index > upto.index);
                self.purged = Some(*upto);
            }
            Change::Vote(vote) => self.vote = Some(*vote),
        }
    }
}

/// One operation of a script. Positions are relative to the log's contents at that time.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    Append {
        count: usize,
        bytes: usize,
    },
    /// Starts a new term with a vote and a first entry.
    Elect,
    Truncate {
        back: usize,
    },
    Purge {
        ahead: usize,
    },
    /// Purges beyond the end of the log, as after a snapshot install.
    Install,
    Mark,
    /// Runs the workers.
    Run,
}

/// A log and its model, driven by steps.
pub(crate) struct Run {
    pub(crate) opened: TestLog,
    /// The initial state, followed by the state after each change.
    pub(crate) states: Vec<Model>,
    /// Number of acknowledged changes, and whether an operation failed.
    acknowledged: Arc<Mutex<(usize, bool)>>,
    pub(crate) term: u64,
    pub(crate) stamp: u64,
    /// The latest commit mark.
    pub(crate) mark: Option<EntryId>,
}

impl Run {
    pub(crate) fn start(opened: TestLog, from: Model, stamp: u64) -> Self {
        let term = from.vote.map_or(0, |vote| vote.term.0);
        Self {
            opened,
            states: vec![from],
            acknowledged: Arc::default(),
            term,
            stamp,
            mark: None,
        }
    }

    pub(crate) fn now(&self) -> &Model {
        self.states.last().unwrap()
    }

    /// Returns the states that a crash may leave: the last acknowledged state and all later ones.
    pub(crate) fn possible(&self) -> &[Model] {
        &self.states[self.acknowledged.lock().unwrap().0..]
    }

    pub(crate) fn failed(&self) -> bool {
        self.acknowledged.lock().unwrap().1
    }

    fn note(&mut self, changes: &[Change]) -> sqlrep_core::Done<()> {
        for change in changes {
            let mut next = self.now().clone();
            next.change(change);
            self.states.push(next);
        }
        let (upto, noted) = (self.states.len() - 1, self.acknowledged.clone());
        Box::new(move |result| {
            let mut noted = noted.lock().unwrap();
            match result {
                Ok(()) => {
                    assert!(!noted.1, "nothing may be acknowledged after a failure");
                    noted.0 = noted.0.max(upto);
                }
                Err(_) => noted.1 = true,
            }
        })
    }

    fn fresh(&mut self, count: usize, bytes: usize) -> Vec<Entry> {
        let mut last = self.now().last();
        let make = |_| {
            self.stamp += 1;
            let index = last.map_or(0, |last| last.index.0 + 1);
            let at = id(self.term, index);
            last = Some(at);
            entry(at, bytes, self.stamp)
        };
        (0..count).map(make).collect()
    }

    pub(crate) fn append(&mut self, count: usize, bytes: usize) {
        let entries = self.fresh(count, bytes);
        let changes: Vec<_> = entries.iter().cloned().map(Change::Push).collect();
        let done = self.note(&changes);
        self.opened.log.append(entries, done);
    }

    pub(crate) fn step(&mut self, step: &Step) {
        if self.failed() {
            return;
        }
        match *step {
            Step::Append { count, bytes } => self.append(count, bytes),
            Step::Elect => {
                self.term += 1;
                let vote = vote(self.term);
                let done = self.note(&[Change::Vote(vote)]);
                self.opened.log.save_vote(vote, done);
                self.append(1, 8);
            }
            Step::Truncate { back } => {
                let entries = &self.now().entries;
                let keep = entries.len().saturating_sub(back);
                let last = keep.checked_sub(1).map(|at| entries[at].id);
                let last = last.or(self.now().purged);
                let done = self.note(&[Change::Truncate(last)]);
                self.opened.log.truncate_after(last, done);
            }
            Step::Purge { ahead } => {
                let Some(entry) = self.now().entries.get(ahead) else {
                    return;
                };
                self.purge(entry.id);
            }
            Step::Install => {
                let last = self.now().last().map_or(0, |last| last.index.0);
                self.purge(id(self.term, last + 3));
            }
            Step::Mark => {
                self.mark = self.now().last();
                self.opened.log.save_committed(self.mark);
            }
            Step::Run => self.opened.executor.run(),
        }
    }

    fn purge(&mut self, upto: EntryId) {
        let done = self.note(&[Change::Purge(upto)]);
        self.opened.log.set_floor(Some(upto.index));
        self.opened.log.purge(upto, done);
    }
}

/// Returns a script that covers multi-operation batches, segment rotation, truncations, purges and
/// votes.
pub(crate) fn script() -> Vec<Step> {
    use Step::{Append, Elect, Install, Mark, Purge, Run, Truncate};
    let mut steps = vec![Elect, Run];
    steps.extend([
        Append {
            count: 3,
            bytes: 40,
        },
        Mark,
        Append {
            count: 1,
            bytes: 300,
        },
        Run,
    ]);
    steps.extend([
        Append {
            count: 2,
            bytes: 900,
        },
        Run,
        Truncate { back: 2 },
    ]);
    steps.extend([
        Elect,
        Append {
            count: 1,
            bytes: 1200,
        },
        Mark,
        Run,
    ]);
    steps.extend([
        Append {
            count: 1,
            bytes: 1500,
        },
        Append {
            count: 1,
            bytes: 700,
        },
        Run,
    ]);
    steps.extend([
        Purge { ahead: 3 },
        Append {
            count: 2,
            bytes: 100,
        },
        Run,
    ]);
    steps.extend([
        Append {
            count: 1,
            bytes: 2500,
        },
        Run,
        Purge { ahead: 5 },
        Run,
    ]);
    steps.extend([
        Append {
            count: 1,
            bytes: 6000,
        },
        Run,
        Truncate { back: 1 },
        Run,
    ]);
    steps.extend([
        Install,
        Elect,
        Mark,
        Append {
            count: 2,
            bytes: 50,
        },
        Run,
    ]);
    // The large entries have left a reserved segment, in which small batches write zeros ahead.
    for _ in 0..9 {
        steps.extend([Append { count: 1, bytes: 8 }, Run]);
    }
    steps
}
