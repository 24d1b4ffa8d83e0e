//! The state machines of both modes in isolation, without Raft, log syncs or a network. Measures
//! the log bytes per transaction and the rate at which a follower applies entries on one core.
//!
//! A leader of each mode executes the same transactions, 64 per entry. Entry sizes are reported as
//! they are and, for statement mode, also after lz4 compression (page sets are already compressed
//! with lz4). In each round, a new follower of each mode applies all entries. The benchmark fails
//! if a follower's database is not byte-identical to its leader's.

use super::EmbeddedBench;
use crate::modes::Workload;
use crate::modes::workload::tables;
use crate::report::{Rounds, Row, Target};
use crate::{BenchError, Report};
use bytes::Bytes;
use sqlrep_core::{
    Applied, AppliedState, Committed, EntryId, Epoch, EpochId, LogIndex, MachineError, NodeId,
    Sealed, StateMachine, Step, Term,
};
use sqlrep_disk::{Disk, RealDisk};
use sqlrep_env::Env;
use sqlrep_sql::{Reply, Request, SqlSettings};
use sqlrep_state_machine::{CheckpointPolicy, Replica};
use sqlrep_statement_sm::StatementMachine;
use sqlrep_store::{Options, Store};
use sqlrep_wal_sm::PageMachine;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// No log is written here, so nothing is durable.
const DURABILITY: &str = "none: no log is written";

/// Number of entries per workload.
const ENTRIES: u64 = 200;

/// Number of transactions per entry.
const COALESCED: u64 = 64;

/// The measured workloads.
const WORKS: [Workload; 3] = [Workload::Insert, Workload::Update, Workload::Index];

/// Target for the number of transactions per second that a page-mode follower applies.
const APPLIED_PER_SECOND_MIN: f64 = 300_000.0;

/// Target for the log bytes of page mode relative to statement mode.
const BYTES_MAX: f64 = 1.0;

/// Target for the log bytes of page mode relative to statement mode, when both are compressed with
/// lz4.
const COMPRESSED_MAX: f64 = 1.2;

const TERM: Term = Term(1);

/// An entry ID that is greater than that of every entry in the log.
const ALL: EntryId = EntryId {
    term: TERM,
    index: LogIndex(u64::MAX),
};

/// A state machine that can be opened on a replica.
trait OpenMachine: StateMachine<Request = Request, Reply = Reply> + Sized {
    fn open_on(replica: Arc<Replica>) -> Result<Arc<Self>, MachineError>;
}

impl OpenMachine for StatementMachine {
    fn open_on(replica: Arc<Replica>) -> Result<Arc<Self>, MachineError> {
        Ok(Self::open(replica, SqlSettings::default())?)
    }
}

impl OpenMachine for PageMachine {
    fn open_on(replica: Arc<Replica>) -> Result<Arc<Self>, MachineError> {
        Ok(Self::open(replica, SqlSettings::default())?)
    }
}

/// A state machine with its own store, and the index of its last applied entry.
struct MachineDriver<M> {
    machine: Arc<M>,
    replica: Arc<Replica>,
    index: u64,
}

impl<M: OpenMachine> MachineDriver<M> {
    fn open(work_directory: &Path, env: &Env) -> Result<Self, BenchError> {
        std::fs::create_dir_all(work_directory).map_err(BenchError::Runtime)?;
        let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(work_directory)?);
        let store = Store::open(Options::new(disk))?;
        let replica = Replica::new(store, env.clone(), CheckpointPolicy::default());
        let replica = Arc::new(replica);
        Ok(Self {
            machine: M::open_on(replica.clone())?,
            replica,
            index: 0,
        })
    }

    fn apply(&mut self, body: &Bytes) -> Result<(), BenchError> {
        self.index += 1;
        let id = EntryId {
            term: TERM,
            index: LogIndex(self.index),
        };
        let command = Committed {
            id,
            body,
            skip: &[],
        };
        if matches!(self.machine.prepare(command)?, Applied::Refused) {
            let what = format!("entry {} was rejected", self.index);
            return Err(BenchError::Response(what));
        }
        let end = AppliedState {
            id: Some(id),
            ..AppliedState::default()
        };
        Ok(self.machine.finish(end)?)
    }

    /// Checkpoints the applied changes to the database file, which frees their memory.
    fn checkpoint_now(&self) -> Result<(), BenchError> {
        self.machine.checkpoint(ALL, true)?;
        Ok(())
    }

    /// Returns the checksum over all pages of the database.
    fn checksum(&self) -> u64 {
        self.replica.store().committed().checksum.0
    }
}

struct Entries {
    /// Entries that create the tables.
    tables: Vec<Bytes>,
    load: Vec<Bytes>,
    /// Checksum of the leader's database after all entries.
    checksum: u64,
}

/// Runs a workload on the leader of a single-node cluster, and returns the entries that it
/// produced.
fn run_leader<M: OpenMachine>(
    work_directory: &Path,
    env: &Env,
    (work, entries): (Workload, u64),
) -> Result<Entries, BenchError> {
    let mut driven = MachineDriver::<M>::open(work_directory, env)?;
    let (mut epoch, _) = driven.machine.lead(EpochId {
        term: TERM,
        node: NodeId::new(1).expect("1 is a valid node ID"),
        epoch: 1,
    });
    let mut tables_made = Vec::new();
    for sql in tables() {
        let requests = [Request::execute(sql)];
        tables_made.extend(entry(&mut driven, &mut epoch, requests)?);
    }
    driven.checkpoint_now()?;
    let mut load = Vec::new();
    for number in 0..entries {
        let jobs = (0..COALESCED).map(|at| work.job(number * COALESCED + at).request());
        load.extend(entry(&mut driven, &mut epoch, jobs)?);
    }
    Ok(Entries {
        tables: tables_made,
        load,
        checksum: driven.checksum(),
    })
}

/// Batches `requests` into one entry and applies it. Returns the bodies of all its parts.
fn entry<M: OpenMachine>(
    driven: &mut MachineDriver<M>,
    epoch: &mut M::Epoch,
    requests: impl IntoIterator<Item = Request>,
) -> Result<Vec<Bytes>, BenchError> {
    for request in requests {
        match epoch.run(request) {
            Step::Encoded | Step::Executed { .. } => {}
            other => return Err(BenchError::Response(format!("{other:?}"))),
        }
    }
    let (mut bodies, mut next) = (Vec::new(), epoch.seal());
    while let Some(Sealed { body, parts_left }) = next {
        driven.apply(&body)?;
        bodies.push(body);
        next = if parts_left > 0 {
            epoch.next_part()
        } else {
            None
        };
    }
    Ok(bodies)
}

/// Returns the time that a new follower takes to apply the entries of a workload.
fn run_follower<M: OpenMachine>(
    work_directory: &Path,
    env: &Env,
    entries: &Entries,
) -> Result<Duration, BenchError> {
    let mut follower = MachineDriver::<M>::open(work_directory, env)?;
    for body in &entries.tables {
        follower.apply(body)?;
    }
    follower.checkpoint_now()?;
    let began = env.clock.now();
    for body in &entries.load {
        follower.apply(body)?;
    }
    let took = env.clock.now().since(began);
    if follower.checksum() != entries.checksum {
        let what = "a follower's database differs from its leader's".to_owned();
        return Err(BenchError::Response(what));
    }
    Ok(took)
}

/// A generator of unused directory paths.
struct DirectoryAllocator {
    parent: PathBuf,
    made: u32,
}

impl DirectoryAllocator {
    fn next(&mut self) -> PathBuf {
        self.made += 1;
        self.parent.join(format!("machine-{}", self.made))
    }
}

struct Load {
    work: Workload,
    transactions: f64,
    statement: Entries,
    page: Entries,
}

/// For each workload, the apply time of the statement-mode and the page-mode follower.
type Round = Vec<(Duration, Duration)>;

/// Runs the state machine benchmark.
///
/// # Errors
///
/// Fails if the disk or SQLite fails, or if a follower's database differs from its leader's.
pub(super) fn machines(bench: &EmbeddedBench) -> Result<Report, BenchError> {
    run_benchmark(bench, &WORKS, ENTRIES)
}

fn run_benchmark(
    bench: &EmbeddedBench,
    works: &[Workload],
    entries: u64,
) -> Result<Report, BenchError> {
    let mut directories = DirectoryAllocator {
        parent: bench.work_directory.clone(),
        made: 0,
    };
    let env = &bench.env;
    let mut loads = Vec::new();
    let transactions = entries * COALESCED;
    for work in works {
        let spec = (*work, entries);
        loads.push(Load {
            work: *work,
            transactions: f64::from(
                u32::try_from(transactions).expect("the transaction count fits in u32"),
            ),
            statement: run_leader::<StatementMachine>(&directories.next(), env, spec)?,
            page: run_leader::<PageMachine>(&directories.next(), env, spec)?,
        });
    }
    let rounds = Rounds::run(bench.rounds, || {
        let mut round = Round::new();
        for load in &loads {
            let statement =
                run_follower::<StatementMachine>(&directories.next(), env, &load.statement)?;
            let page = run_follower::<PageMachine>(&directories.next(), env, &load.page)?;
            round.push((statement, page));
        }
        Ok((round, true))
    })?;
    let rows = (0..).zip(&loads).flat_map(|(at, load)| {
        let mut rows = bytes(load);
        rows.extend(rates(load, at, &rounds));
        rows
    });
    let rows = rows.collect();
    let title = format!(
        "state machines in isolation: {transactions} transactions, {COALESCED} per entry, \
         100-byte texts that are half random"
    );
    Ok(rounds.report(title, rows))
}

fn bytes(load: &Load) -> Vec<Row> {
    let each = |lengths: &mut dyn Iterator<Item = usize>| {
        let sum = u32::try_from(lengths.sum::<usize>()).unwrap_or(u32::MAX);
        f64::from(sum) / load.transactions
    };
    let compressed_len = |body: &Bytes| lz4_flex::block::compress(body).len().min(body.len());
    let statement = each(&mut load.statement.load.iter().map(Bytes::len));
    let compressed = each(&mut load.statement.load.iter().map(compressed_len));
    let page = each(&mut load.page.load.iter().map(Bytes::len));
    let row = |what: &str, unit, value| {
        let name = format!("{}: {what}", load.work.title());
        Row::of(&name, DURABILITY, unit, &[value])
    };
    vec![
        row("bytes in the log, statement mode", "B", statement),
        row("bytes in the log, statement mode with lz4", "B", compressed),
        row("bytes in the log, page mode", "B", page),
        with_target(
            load,
            row("page / statement", "x", page / statement),
            BYTES_MAX,
        ),
        with_target(
            load,
            row("page / statement, lz4 in both", "x", page / compressed),
            COMPRESSED_MAX,
        ),
    ]
}

/// Adds the size target, except for the index workload, where each row changes a separate index
/// page.
fn with_target(load: &Load, row: Row, most: f64) -> Row {
    match load.work {
        Workload::Index => row,
        _ => row.target(Target::AtMost(most)),
    }
}

fn rates(load: &Load, at: usize, rounds: &Rounds<Round>) -> [Row; 2] {
    let row = |mode: &str, of: &dyn Fn(&(Duration, Duration)) -> Duration| {
        let name = format!("{}: applied, {mode} mode, one core", load.work.title());
        let rate = |round: &Round| load.transactions / of(&round[at]).as_secs_f64();
        rounds.row(&name, DURABILITY, "/s", rate)
    };
    [
        row("statement", &|(statement, _)| *statement),
        row("page", &|(_, page)| *page).target(Target::AtLeast(APPLIED_PER_SECOND_MIN)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_node::Mode;

    #[test]
    fn followers_match_the_leader_and_page_entries_are_smaller() {
        let work_directory = tempfile::tempdir().unwrap();
        let bench = EmbeddedBench {
            work_directory: work_directory.path().to_owned(),
            env: Env::real(),
            mode: Mode::Page,
            rounds: 1,
            slice: Duration::from_millis(1),
            sync_floor: None,
        };
        let report = run_benchmark(&bench, &[Workload::Insert], 3).unwrap();
        assert_eq!(report.rows.len(), 7);
        let bytes = |at: usize| report.rows[at].median;
        assert!(bytes(0) > 100.0 && bytes(1) < bytes(0), "{report}");
        assert_eq!(report.rows[3].is_met(), Some(true), "{report}");
    }
}
