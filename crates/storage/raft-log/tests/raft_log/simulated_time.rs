//! Runs the log entirely on simulated time. Its workers run on `SimulatedExecutor`, each worker
//! step takes a simulated I/O time, and the disk loses power in between. The seed determines the
//! whole history.

use crate::common::{entry, id, identity, small, vote};
use sqlrep_core::{Done, Entry, LogIndex, LogStore, StorageError};
use sqlrep_disk::{Loss, SimulatedDisk};
use sqlrep_env::{Entropy, Env, SimulatedEntropy, Timer};
use sqlrep_raft_log::RaftLog;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Minimum duration of a worker step, which models one sync.
const SYNC: Duration = Duration::from_micros(800);

/// Interval between two appends. It is short enough that several appends share one sync.
const APPEND_INTERVAL: Duration = Duration::from_micros(300);

const ENTRIES: u64 = 60;

type Event = Box<dyn FnOnce() + Send>;

/// The current time, the number of events so far, and the pending events by time and sequence
/// number.
#[derive(Default)]
struct Plan {
    now: Duration,
    count: u64,
    events: BTreeMap<(Duration, u64), Event>,
}

/// A simulated clock and event queue. Time advances only when events are run.
#[derive(Default)]
struct Agenda(Mutex<Plan>);

impl Timer for Agenda {
    fn now(&self) -> Duration {
        self.0.lock().unwrap().now
    }

    fn after(&self, delay: Duration, event: Event) {
        let mut plan = self.0.lock().unwrap();
        plan.count += 1;
        let key = (plan.now + delay, plan.count);
        plan.events.insert(key, event);
    }
}

impl Agenda {
    /// Runs all events that are due up to `end`.
    fn run_until(&self, end: Duration) {
        while let Some(event) = self.next(end) {
            event();
        }
    }

    fn next(&self, end: Duration) -> Option<Event> {
        let mut plan = self.0.lock().unwrap();
        let first = plan.events.first_entry()?;
        if first.key().0 > end {
            return None;
        }
        let ((at, _), event) = first.remove_entry();
        plan.now = at;
        Some(event)
    }

    fn run(&self) {
        self.run_until(Duration::MAX);
    }
}

/// A list of events with their times.
type Trace = Vec<(Duration, String)>;

/// One simulated process with an open log.
struct Process {
    agenda: Arc<Agenda>,
    log: Arc<RaftLog>,
    trace: Arc<Mutex<Trace>>,
}

impl Process {
    fn start(disk: &SimulatedDisk, seed: u64) -> Self {
        let agenda = Arc::new(Agenda::default());
        let jitter = SimulatedEntropy::new(seed);
        let trace = Arc::<Mutex<Trace>>::default();
        let (noted, timer) = (trace.clone(), agenda.clone());
        let env = Env::simulated(seed, agenda.clone(), move |worker| {
            let cost = SYNC + Duration::from_micros(jitter.next() % 400);
            let message = format!("a step of {worker} takes {cost:?}");
            noted.lock().unwrap().push((timer.now(), message));
            cost
        });
        let disk = Arc::new(disk.clone());
        let log = RaftLog::open(disk, &env, small(), identity()).unwrap();
        agenda.run();
        Self { agenda, log, trace }
    }

    fn now(&self) -> Duration {
        self.agenda.now()
    }

    /// Returns a callback that records the time and outcome of the operation `what`.
    fn record_outcome(&self, what: String) -> Done<()> {
        let (trace, agenda) = (self.trace.clone(), self.agenda.clone());
        Box::new(move |done: Result<(), StorageError>| {
            let how = if done.is_ok() { "done" } else { "failed" };
            let message = format!("{what} {how}");
            trace.lock().unwrap().push((agenda.now(), message));
        })
    }

    /// Saves a vote, then schedules the appends of the entries from index `first`.
    fn write(&self, term: u64, first: u64) {
        let done = self.record_outcome(format!("vote {term}"));
        self.log.save_vote(vote(term), done);
        for index in first..ENTRIES {
            let delay = APPEND_INTERVAL * u32::try_from(index - first).unwrap();
            let (log, done) = (
                self.log.clone(),
                self.record_outcome(format!("entry {index}")),
            );
            let bytes = usize::try_from(index * 37 % 500).unwrap();
            let entry = entry(id(term, index), bytes, index);
            self.agenda
                .after(delay, Box::new(move || log.append(vec![entry], done)));
        }
    }

    /// Reads all entries. A single read may return only some of them.
    fn entries(&self) -> Vec<Entry> {
        let end = self.log.state().last.map_or(0, |last| last.index.0 + 1);
        let found = Arc::new(Mutex::new(Vec::new()));
        let count = || found.lock().unwrap().len() as u64;
        while count() < end {
            let before = count();
            let taken = found.clone();
            let done = Box::new(move |read: Result<Vec<Entry>, StorageError>| {
                taken.lock().unwrap().append(&mut read.unwrap());
            });
            let rest = LogIndex(before)..LogIndex(end);
            self.log.read(rest, usize::MAX, done);
            self.agenda.run();
            assert!(count() > before, "a read must return at least one entry");
        }
        std::mem::take(&mut found.lock().unwrap())
    }

    /// Returns the number of acknowledged entries.
    fn acknowledged(&self) -> u64 {
        let trace = self.trace.lock().unwrap();
        let done =
            |(_, what): &&(Duration, String)| what.starts_with("entry ") && what.ends_with(" done");
        trace.iter().filter(done).count() as u64
    }

    fn end(self, trace: &mut Trace) {
        trace.append(&mut self.trace.lock().unwrap());
    }
}

/// Appends entries, loses power shortly after time `crash`, recovers and appends the rest. Returns
/// the trace.
fn history(seed: u64, crash: Duration) -> Trace {
    let mut trace = Trace::new();
    let disk = SimulatedDisk::new(seed);
    let first = Process::start(&disk, seed);
    let begun = first.now();
    let syncs = disk.syncs();
    first.write(1, 0);
    first.agenda.run_until(begun + crash);
    // Crash in the middle of a later worker step. All later operations fail.
    disk.crash_at(1 + seed % 3);
    first.agenda.run();
    assert!(disk.is_dead());
    let acknowledged = first.acknowledged();
    assert!((10..ENTRIES).contains(&acknowledged), "{acknowledged}");
    let syncs = disk.syncs() - syncs;
    assert!(
        syncs < acknowledged,
        "{syncs} syncs for {acknowledged} entries: the appends were not batched"
    );
    let after = disk.crash(Loss::Random { seed });
    first.end(&mut trace);

    let second = Process::start(&after, seed + 1);
    let kept = second.entries();
    let kept_count = kept.len() as u64;
    assert!(kept_count >= acknowledged, "{kept_count} of {acknowledged}");
    assert_eq!(second.log.state().vote, Some(vote(1)));
    for (index, kept) in (0..).zip(&kept) {
        let bytes = usize::try_from(index * 37 % 500).unwrap();
        assert_eq!(*kept, entry(id(1, index), bytes, index));
    }
    second.write(2, kept_count);
    second.agenda.run();
    assert_eq!(second.acknowledged(), ENTRIES - kept_count);
    assert_eq!(second.entries().len() as u64, ENTRIES);
    trace.push((second.now(), format!("{kept_count} were kept")));
    second.end(&mut trace);
    trace
}

#[test]
fn same_seed_gives_the_same_history_across_a_power_loss() {
    for crash in [7, 10, 13].map(Duration::from_millis) {
        for seed in 1..=10 {
            let once = history(seed, crash);
            assert_eq!(once, history(seed, crash), "seed {seed}");
            assert_ne!(once, history(seed + 100, crash), "seed {seed}");
        }
    }
}

#[test]
fn nothing_is_acknowledged_before_its_sync_completes() {
    let process = Process::start(&SimulatedDisk::new(3), 3);
    let begun = process.now();
    process.write(1, 0);
    process.agenda.run_until(begun + SYNC / 2);
    assert_eq!(process.acknowledged(), 0);
    process.agenda.run();
    assert_eq!(process.acknowledged(), ENTRIES);
    for (at, what) in &*process.trace.lock().unwrap() {
        if let Some(index) = what
            .strip_prefix("entry ")
            .and_then(|rest| rest.strip_suffix(" done"))
        {
            let submitted = begun + APPEND_INTERVAL * index.parse::<u32>().unwrap();
            assert!(
                *at > submitted,
                "{what} at {at:?}, submitted at {submitted:?}"
            );
        }
    }
}
