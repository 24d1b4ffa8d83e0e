//! Read latency under write load. One closed-loop reader runs on the leader of three nodes while 64
//! clients write. The baseline is the same reader on plain SQLite, with writers that use as much
//! CPU as the nodes and their clients did in the preceding slice.
//!
//! Plain SQLite runs in WAL mode with `synchronous=OFF`. It has two writers on separate files,
//! because one writer cannot use as much CPU as three nodes; the reader reads one of the files. The
//! baseline reader waits only for the processor, whereas the node's reader may also wait for locks
//! and messages.

use super::EmbeddedBench;
use crate::modes::cluster::{Cluster, ClusterSpec, GroupCommit, LoadSpec, Measurement};
use crate::modes::embedded_cluster::EmbeddedCluster;
use crate::modes::workload::{ROWS, SELECT, tables};
use crate::modes::{JOB_NUMBER_STRIDE, Workload};
use crate::plain;
use crate::report::{Rounds, Row, Target};
use crate::slice::{Slice, measure, micros};
use crate::store::READ;
use crate::{BenchError, Report, cpu};
use sqlrep_env::{Clock, Lock, Moment};
use sqlrep_sql::{Outcome, Parameter, ReadLimits, Request, Value};
use sqlrep_state_machine::LocalReader;
use sqlrep_vfs::rusqlite::Connection;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Runtime;

const CLIENTS: usize = 64;

/// Number of plain SQLite writers.
const WRITERS: u32 = 2;

/// Time that a plain SQLite writer sleeps when it has exceeded its CPU share.
const PAUSE: Duration = Duration::from_micros(100);

const P50_MAX: f64 = 1.1;
const P99_MAX: f64 = 3.0;

/// The measurements of a reader, and the CPU time of its thread.
struct Reads {
    slice: Slice,
    cpu: Option<Duration>,
}

/// Calls `read` with scattered row IDs, one at a time, for the duration `slice`.
fn reads(
    clock: &dyn Clock,
    slice: Duration,
    mut read: impl FnMut(i64) -> Result<(), BenchError>,
) -> Result<Reads, BenchError> {
    let before = cpu::used_by_thread();
    let mut random: u64 = 1;
    let slice = measure(clock, slice, || {
        random = (random * 48_261 + 11) % ROWS;
        read(i64::try_from(random + 1).expect("a row ID fits in i64"))?;
        Ok(1)
    })?;
    let cpu = cpu::used_by_thread().zip(before);
    Ok(Reads {
        slice,
        cpu: cpu.map(|(after, before)| after.saturating_sub(before)),
    })
}

/// Measures point reads on a node.
fn local(
    reader: &mut LocalReader,
    clock: &dyn Clock,
    slice: Duration,
) -> Result<Reads, BenchError> {
    let (mut request, limits) = (Request::query(SELECT), ReadLimits::default());
    reads(clock, slice, |id| {
        request.statements[0].parameters = vec![Parameter::Positional(Value::Integer(id))];
        let reply = reader.run(&request, &limits)?;
        match reply.outcomes.first() {
            Some(Outcome::Rows(rows)) if rows.values.len() == 1 => Ok(()),
            other => Err(BenchError::Response(format!("{other:?}"))),
        }
    })
}

/// The plain SQLite baseline: its connections and the runtime for their threads.
struct Plain {
    runtime: Runtime,
    clock: Arc<dyn Clock>,
    reader: Arc<Lock<Connection>>,
    writers: Vec<Arc<Lock<Connection>>>,
}

impl Plain {
    fn open(work_directory: &Path, clock: Arc<dyn Clock>) -> Result<Self, BenchError> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .map_err(BenchError::Runtime)?;
        let mut writers = Vec::new();
        let path = |number| work_directory.join(format!("plain-{number}.db"));
        for number in 0..WRITERS {
            let writer = plain::open(&path(number), "OFF")?;
            for sql in tables() {
                writer.execute_batch(&sql)?;
            }
            writers.push(Arc::new(Lock::new(writer)));
        }
        let reader = plain::open(&path(0), "OFF")?;
        let reader = Arc::new(Lock::new(reader));
        Ok(Self {
            runtime,
            clock,
            reader,
            writers,
        })
    }

    /// Measures point reads while each writer uses the fraction `share` of one processor.
    fn slice(&self, share: f64, slice: Duration, first: u64) -> Result<Reads, BenchError> {
        let until = self.clock.now().after(slice);
        self.runtime.block_on(async {
            let numbered = (0..u64::from(WRITERS)).zip(&self.writers);
            let writers: Vec<_> = numbered
                .map(|(number, writer)| {
                    let (writer, clock) = (writer.clone(), self.clock.clone());
                    let first = first + number * JOB_NUMBER_STRIDE;
                    tokio::task::spawn_blocking(move || {
                        burn(&writer.lock(), &*clock, (until, share), first)
                    })
                })
                .collect();
            let (reader, clock) = (self.reader.clone(), self.clock.clone());
            let read = tokio::task::spawn_blocking(move || {
                let reader = reader.lock();
                let mut select = reader.prepare_cached(SELECT)?;
                reads(&*clock, slice, |id| {
                    let _text: String = select.query_row([id], |row| row.get(0))?;
                    Ok(())
                })
            });
            let read = read.await.expect(NO_PANIC);
            for writer in writers {
                writer.await.expect(NO_PANIC)?;
            }
            read
        })
    }
}

const NO_PANIC: &str = "a reader or writer thread panicked";

/// Writes until the deadline, sleeping whenever the thread has exceeded its share of a processor.
fn burn(
    sqlite: &Connection,
    clock: &dyn Clock,
    (until, share): (Moment, f64),
    first: u64,
) -> Result<(), BenchError> {
    let (began, before) = (clock.now(), cpu::used_by_thread().unwrap_or_default());
    let mut number = first;
    loop {
        let now = clock.now();
        if now >= until {
            return Ok(());
        }
        let used = cpu::used_by_thread()
            .unwrap_or_default()
            .saturating_sub(before);
        if used > now.since(began).mul_f64(share) {
            std::thread::park_timeout(PAUSE);
            continue;
        }
        Workload::Update.job(number).plain(sqlite)?;
        number += 1;
    }
}

struct Round {
    writes: Measurement,
    node: Reads,
    plain: Reads,
    /// CPU usage of the write load, in processors.
    share: f64,
}

/// Runs the concurrent reader benchmark.
///
/// # Errors
///
/// Fails if the disk, a node or SQLite fails, or if no round was stable.
pub(super) fn readers(bench: &EmbeddedBench) -> Result<Report, BenchError> {
    let work_directory = bench.work_directory.join("readers");
    std::fs::create_dir(&work_directory).map_err(BenchError::Runtime)?;
    let plain = Plain::open(&work_directory, bench.env.clock.clone())?;
    let start = ClusterSpec {
        mode: bench.mode,
        work_directory,
        sync_floor: bench.sync_floor,
        delay: None,
        group_commit: GroupCommit::Enabled,
    };
    let nodes = EmbeddedCluster::start(&start, &bench.env)?;
    let mut first = 0;
    let rounds = Rounds::run(bench.rounds, || {
        first += JOB_NUMBER_STRIDE * u64::from(WRITERS);
        round(bench, &nodes, &plain, first)
    });
    Box::new(nodes).end()?;
    let title = format!(
        "point reads while {CLIENTS} clients run UPDATEs, three nodes in this process, {} mode, \
         slices of {:?}; the baseline is plain SQLite (WAL, OFF) with writers that use the same \
         CPU",
        bench.mode, bench.slice
    );
    let rounds = rounds?;
    let rows = rows(&rounds);
    Ok(rounds.report(title, rows))
}

fn round(
    bench: &EmbeddedBench,
    nodes: &EmbeddedCluster,
    plain: &Plain,
    first: u64,
) -> Result<(Round, bool), BenchError> {
    let (clock, slice) = (bench.env.clock.clone(), bench.slice);
    let spec = LoadSpec {
        work: Workload::Update,
        clients: CLIENTS,
        first,
        slice,
    };
    let (writes, node) =
        nodes.slice_with_reader(spec, move |reader| local(reader, &*clock, slice))?;
    let used = writes.cpu.iter().flatten().sum::<Duration>();
    let used = used.saturating_sub(node.cpu.unwrap_or_default());
    let share = used.as_secs_f64() / slice.as_secs_f64();
    let plain = plain.slice(share / f64::from(WRITERS), slice, first)?;
    let stable = writes.stable;
    let round = Round {
        writes,
        node,
        plain,
        share,
    };
    Ok((round, stable))
}

fn rows(rounds: &Rounds<Round>) -> Vec<Row> {
    let row = |name: &str, unit, value: &dyn Fn(&Round) -> f64| rounds.row(name, READ, unit, value);
    let (p50, p99) = (
        |reads: &Reads| reads.slice.p50_us(),
        |reads: &Reads| micros(reads.slice.times.p99),
    );
    vec![
        row("concurrent writes", "/s", &|round| {
            round.writes.per_second()
        }),
        row("CPU used by writes, in processors", "", &|round| {
            round.share
        }),
        row("reads, Node::reader()", "/s", &|round| {
            round.node.slice.per_second()
        }),
        row("reads, plain SQLite", "/s", &|round| {
            round.plain.slice.per_second()
        }),
        row("p50, Node::reader()", "us", &|round| p50(&round.node)),
        row("p50, plain SQLite", "us", &|round| p50(&round.plain)),
        row("p50, Node::reader() / plain", "x", &|round| {
            p50(&round.node) / p50(&round.plain)
        })
        .target(Target::AtMost(P50_MAX)),
        row("p99, Node::reader()", "us", &|round| p99(&round.node)),
        row("p99, plain SQLite", "us", &|round| p99(&round.plain)),
        row("p99, Node::reader() / plain", "x", &|round| {
            p99(&round.node) / p99(&round.plain)
        })
        .target(Target::AtMost(P99_MAX)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::embedded::Part;
    use crate::embedded::tests::short_run;

    #[test]
    #[ignore = "benchmark; run by `cargo xtask e2e`"]
    fn short_run_reports_both_readers() {
        let report = short_run(Part::Readers, Duration::from_millis(100), None);
        assert!(report.rows.iter().all(|row| row.median > 0.0), "{report}");
        let judged = report.rows.iter().filter(|row| row.is_met().is_some());
        assert_eq!(judged.count(), 2);
    }
}
