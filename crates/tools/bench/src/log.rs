//! `sqlrep bench log`: compares the durable log with raw writes and syncs to a file in the same
//! directory.
//!
//! A round has four slices: raw probe, one entry in flight, many entries in flight, raw probe. If
//! the two probes differ by more than [`PROBE_FACTOR_MAX`](crate::PROBE_FACTOR_MAX), the round is
//! discarded and listed in the report.

use crate::raw::{DURABILITY, Probes, Raw, WRITE_BYTES};
use crate::report::{Rounds, Row, Target};
use crate::slice::{Slice, measure, micros};
use crate::{BenchError, Report};
use sqlrep_core::{
    DirectoryId, Entry, EntryId, LogIndex, LogStore, NodeId, Payload, StorageError, Term, Vote,
};
use sqlrep_disk::Disk;
use sqlrep_env::Env;
use sqlrep_raft_log::{LogIdentity, Options, RaftLog};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

/// Configuration of the log benchmark.
pub struct LogBench {
    /// An empty directory on the disk under test.
    pub disk: Arc<dyn Disk>,
    /// The source of time and threads.
    pub env: Env,
    /// Number of rounds.
    pub rounds: usize,
    /// Duration of each slice of a round.
    pub slice: Duration,
    /// Size of an entry, in bytes.
    pub entry_bytes: usize,
    /// Number of entries in flight in the concurrent slice.
    pub in_flight: usize,
    /// The log's limits.
    pub options: Options,
}

impl LogBench {
    /// Creates the default configuration: nine rounds, one-second slices, 200-byte entries, and 1
    /// and 64 entries in flight.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, env: Env) -> Self {
        Self {
            disk,
            env,
            rounds: 9,
            slice: Duration::from_secs(1),
            entry_bytes: WRITE_BYTES,
            in_flight: 64,
            options: Options::default(),
        }
    }
}

struct Round {
    raw: Probes,
    one: Slice,
    /// Time per entry excluding the sync, with one entry in flight.
    excluding_sync_us: f64,
    many: Slice,
    /// Number of entries per sync, with many entries in flight.
    per_sync: f64,
}

/// Runs the log benchmark.
///
/// # Errors
///
/// Fails if the disk or the log fails, or if no round was stable.
pub fn log(bench: LogBench) -> Result<Report, BenchError> {
    let clock = bench.env.clock.clone();
    let mut raw = Raw::new(&*bench.disk, bench.entry_bytes)?;
    let mut loaded = LogLoad::new(&bench)?;
    let rounds = Rounds::run(bench.rounds, || {
        let first = raw.slice(&*clock, bench.slice)?;
        let syncing = loaded.log.sync_times().sum;
        let one = loaded.slice(&bench, 1)?;
        let syncing = loaded.log.sync_times().sum.saturating_sub(syncing);
        let excluding_sync = one.took.saturating_sub(syncing);
        let excluding_sync_us = micros(excluding_sync) / one.operations;
        let syncs = loaded.log.stats().syncs;
        let many = loaded.slice(&bench, bench.in_flight)?;
        let syncs = number(loaded.log.stats().syncs - syncs);
        let raw = Probes([first, raw.slice(&*clock, bench.slice)?]);
        let stable = raw.are_stable();
        let per_sync = many.operations / syncs;
        let round = Round {
            raw,
            one,
            excluding_sync_us,
            many,
            per_sync,
        };
        Ok((round, stable))
    })?;
    loaded.close()?;
    Ok(report(&bench, rounds))
}

#[allow(
    clippy::cast_precision_loss,
    reason = "rounding a count above 2^53 does not matter for a report"
)]
fn number(count: u64) -> f64 {
    count as f64
}

fn report(bench: &LogBench, rounds: Rounds<Round>) -> Report {
    let many = |what: &str| format!("log, {} in flight{what}", bench.in_flight);
    let row =
        |name: &str, unit, value: &dyn Fn(&Round) -> f64| rounds.row(name, DURABILITY, unit, value);
    let mut rows = vec![
        row("raw write and sync", "/s", &|round| round.raw.per_second()),
        row("raw write and sync: p50", "us", &|round| round.raw.p50_us()),
        row("log, 1 in flight", "/s", &|round| round.one.per_second()),
        row("log, 1 in flight / raw", "x", &|round| {
            round.one.per_second() / round.raw.per_second()
        })
        .target(Target::AtLeast(RAW_RATIO_MIN)),
        row(
            "log, 1 in flight: time excluding the sync",
            "us",
            &|round| round.excluding_sync_us,
        ),
        row(&many(""), "/s", &|round| round.many.per_second()),
        row(&many(": entries per sync"), "", &|round| round.per_sync),
    ];
    let cpu = many(": CPU per entry");
    let cpu: Option<Row> = rounds.optional_row(&cpu, DURABILITY, "us", |round| round.many.cpu_us());
    rows.extend(cpu.map(|row| row.target(Target::AtMost(CPU_US_MAX))));
    let title = format!(
        "durable log, entries of {} bytes, slices of {:?}; CPU time includes the load generator",
        bench.entry_bytes, bench.slice
    );
    rounds.report(title, rows)
}

/// Target for the log's rate relative to the raw probe. With one entry in flight, the log waits for
/// the disk just as a raw write does, but it also has to wait for two threads to wake each other.
const RAW_RATIO_MIN: f64 = 0.85;

/// Target for the CPU time per 200-byte entry, with 64 entries in flight.
const CPU_US_MAX: f64 = 5.0;

type Completion = Result<(), StorageError>;

/// A load generator for the log.
struct LogLoad {
    log: Arc<RaftLog>,
    next: LogIndex,
    payload: Payload,
    sender: Sender<Completion>,
    receiver: Receiver<Completion>,
}

const TERM: Term = Term(1);

impl LogLoad {
    fn new(bench: &LogBench) -> Result<Self, BenchError> {
        let identity = LogIdentity {
            node: NodeId::MAX,
            directory: DirectoryId(bench.env.entropy.next()),
        };
        let log = RaftLog::open(bench.disk.clone(), &bench.env, bench.options, identity)?;
        let (sender, receiver) = channel();
        let loaded = Self {
            log,
            next: LogIndex(0),
            payload: Payload::Command(vec![0x5a; bench.entry_bytes].into()),
            sender,
            receiver,
        };
        let vote = Vote {
            term: TERM,
            node: Some(identity.node),
            committed: true,
        };
        loaded.log.save_vote(vote, loaded.done());
        loaded.wait_for_completion()?;
        Ok(loaded)
    }

    fn done(&self) -> Box<dyn FnOnce(Completion) + Send> {
        let sender = self.sender.clone();
        Box::new(move |result| {
            // The receiver is gone only if the benchmark has already failed.
            sender.send(result).ok();
        })
    }

    fn wait_for_completion(&self) -> Result<(), BenchError> {
        let result = self.receiver.recv().map_err(|_| BenchError::NoResponse)?;
        Ok(result?)
    }

    fn append(&mut self) {
        let id = EntryId {
            term: TERM,
            index: self.next,
        };
        self.next = id.index.next();
        let payload = self.payload.clone();
        self.log.append(vec![Entry { id, payload }], self.done());
    }

    /// Keeps `in_flight` entries in flight, appending a new entry whenever one becomes durable.
    fn slice(&mut self, bench: &LogBench, in_flight: usize) -> Result<Slice, BenchError> {
        (0..in_flight).for_each(|_| self.append());
        let slice = measure(&*bench.env.clock, bench.slice, || {
            self.wait_for_completion()?;
            self.append();
            Ok(1)
        })?;
        for _ in 0..in_flight {
            self.wait_for_completion()?;
        }
        self.purge()?;
        Ok(slice)
    }

    /// Purges the log to free space for the next slice.
    fn purge(&self) -> Result<(), BenchError> {
        let Some(last) = self.log.state().last else {
            return Ok(());
        };
        self.log.set_floor(Some(last.index));
        self.log.purge(last, self.done());
        self.wait_for_completion()
    }

    fn close(self) -> Result<(), BenchError> {
        let (sender, receiver) = channel();
        self.log.close(Box::new(move || {
            sender.send(()).ok();
        }));
        receiver.recv().map_err(|_| BenchError::NoResponse)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_disk::RealDisk;

    #[test]
    #[ignore = "benchmark; run by `cargo xtask e2e`"]
    fn short_run_reports_rows_with_durability() {
        let report = crate::error::until_steady(|| {
            let work_directory = tempfile::tempdir().unwrap();
            let disk = Arc::new(RealDisk::open(work_directory.path()).unwrap());
            let bench = LogBench {
                rounds: 3,
                slice: Duration::from_millis(20),
                options: Options {
                    segment_bytes: 1 << 20,
                    ..Options::default()
                },
                ..LogBench::new(disk, Env::real())
            };
            log(bench)
        });
        assert_eq!(report.rounds + report.left_out.len(), 3);
        for row in &report.rows {
            // This row is the difference of two measurements, which is 0 if the disk is uneven.
            let is_difference = row.name.ends_with("excluding the sync");
            assert!(
                row.median > 0.0 || is_difference && row.median == 0.0,
                "{report}"
            );
        }
        assert!(report.rows.iter().all(|row| row.durability == DURABILITY));
        let judged = |name: &str| {
            let row = report.rows.iter().find(|row| row.name == name);
            row.unwrap().is_met().is_some()
        };
        assert!(judged("log, 1 in flight / raw"));
        assert!(judged("log, 64 in flight: CPU per entry"));
    }
}
