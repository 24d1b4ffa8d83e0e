//! A single node inside this process, without HTTP. Point reads through its local reader on one
//! thread are compared with a prepared statement in plain SQLite on a copy of the same file.
//! Single-row writes are compared with raw writes and syncs.
//!
//! The slices of a round are: raw probe, plain reads, local reader, writes, plain reads, raw probe.
//! A round is discarded if its two raw probes or its two plain slices differ by more than
//! [`PROBE_FACTOR_MAX`](crate::PROBE_FACTOR_MAX).

use super::EmbeddedBench;
use crate::plain::{self, CREATE, INSERT, Ids, READ_BATCH, SELECT, TEXT};
use crate::raw::{self, Probes, Raw, WRITE_BYTES};
use crate::report::{Rounds, Target};
use crate::slice::{Slice, measure};
use crate::store::READ;
use crate::{BenchError, Report, with_sync_floor};
use sqlrep_disk::RealDisk;
use sqlrep_node::{Node, NodeOptions};
use sqlrep_sql::{Outcome, Parameter, ReadLimits, Request, Shape, Statement, Value};
use sqlrep_state_machine::LocalReader;
use sqlrep_vfs::rusqlite::Connection;
use std::path::Path;
use std::time::Duration;
use tokio::runtime::Runtime;

/// Target for the rate of the local reader relative to plain SQLite.
const READER_RATIO_MIN: f64 = 0.7;

/// Timeout for the node to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

struct Round {
    raw: Probes,
    plain: Probes,
    reader: Slice,
    writes: Slice,
}

/// Runs the single-node benchmark.
///
/// # Errors
///
/// Fails if the disk, the node or SQLite fails, or if no round was stable.
pub(super) fn node(bench: &EmbeddedBench) -> Result<Report, BenchError> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(BenchError::Runtime)?;
    let node = runtime.block_on(Box::pin(filled(bench)))?;
    let plain = copy(&bench.work_directory.join(COPY))?;
    let disk = with_sync_floor(
        RealDisk::open(&bench.work_directory)?,
        bench.sync_floor,
        &bench.env,
    );
    let mut raw = Raw::new(&*disk, WRITE_BYTES)?;
    let (clock, slice) = (&*bench.env.clock, bench.slice);
    let mut reader = node.reader();
    let rounds = Rounds::run(bench.rounds, || {
        let raw_first = raw.slice(clock, slice)?;
        let plain_first = plain::reads(&plain, clock, slice)?;
        let read = reads(&mut reader, bench)?;
        let writes = writes(&runtime, &node, bench)?;
        let plain = Probes([plain_first, plain::reads(&plain, clock, slice)?]);
        let raw = Probes([raw_first, raw.slice(clock, slice)?]);
        let stable = raw.are_stable() && plain.are_stable();
        let round = Round {
            raw,
            plain,
            reader: read,
            writes,
        };
        Ok((round, stable))
    });
    drop(reader);
    runtime.block_on(Box::pin(node.stop()));
    Ok(report(bench, rounds?))
}

fn report(bench: &EmbeddedBench, rounds: Rounds<Round>) -> Report {
    let row = |name, durability, unit, value: &dyn Fn(&Round) -> f64| {
        rounds.row(name, durability, unit, value)
    };
    let rows = vec![
        row(
            "point SELECT, plain SQLite, prepared",
            READ,
            "/s",
            &|round| round.plain.per_second(),
        ),
        row("point SELECT, Node::reader()", READ, "/s", &|round| {
            round.reader.per_second()
        }),
        row(
            "point SELECT, Node::reader() / plain",
            READ,
            "x",
            &|round| round.reader.per_second() / round.plain.per_second(),
        )
        .target(Target::AtLeast(READER_RATIO_MIN)),
        row("raw write and sync: p50", raw::DURABILITY, "us", &|round| {
            round.raw.p50_us()
        }),
        row(
            "Node::execute, single node, one row: p50",
            raw::DURABILITY,
            "us",
            &|round| round.writes.p50_us(),
        ),
        row(
            "Node::execute: p50 / raw p50",
            raw::DURABILITY,
            "x",
            &|round| round.writes.p50_us() / round.raw.p50_us(),
        ),
    ];
    let title = format!(
        "a node in this process, {} mode, one thread, slices of {:?}",
        bench.mode, bench.slice
    );
    rounds.report(title, rows)
}

/// Number of entries after which a reset point is guaranteed to have occurred. Statement mode
/// checkpoints only at reset points.
const RESET_ENTRIES: u32 = 64;

/// File name of the copy of the base file.
const COPY: &str = "copy.db";

/// Starts a single node with a filled table. The node is restarted once, so that its base file can
/// be copied after the checkpoint at shutdown.
async fn filled(bench: &EmbeddedBench) -> Result<Node, BenchError> {
    let node = Box::pin(start(bench)).await?;
    for sql in [CREATE.to_owned(), plain::fill()] {
        execute(&node, Request::execute(sql)).await?;
    }
    for _ in 0..RESET_ENTRIES {
        execute(&node, Request::execute("UPDATE t SET a = a WHERE id = 1")).await?;
    }
    Box::pin(node.stop()).await;
    copy_base(&bench.work_directory).map_err(BenchError::Runtime)?;
    Box::pin(start(bench)).await
}

async fn start(bench: &EmbeddedBench) -> Result<Node, BenchError> {
    let mut options = NodeOptions::new(bench.work_directory.join("node"));
    options.mode = Some(bench.mode);
    options.sync_floor = bench.sync_floor;
    let node = Box::pin(Node::start(options)).await?;
    Box::pin(node.ready(READY_TIMEOUT)).await?;
    Ok(node)
}

async fn execute(node: &Node, request: Request) -> Result<(), BenchError> {
    let response = node.execute(request).await?;
    match response.reply.outcomes.first() {
        Some(Outcome::Written(_)) => Ok(()),
        other => Err(BenchError::Response(format!("{other:?}"))),
    }
}

/// Copies the base file. A new data directory has exactly one generation.
fn copy_base(work_directory: &Path) -> std::io::Result<()> {
    for generation in std::fs::read_dir(work_directory.join("node").join("db"))? {
        let base = generation?.path().join("main.db");
        if base.exists() {
            std::fs::copy(base, work_directory.join(COPY))?;
        }
    }
    Ok(())
}

/// Opens the copy in WAL mode, where SQLite reads three times as fast as with a rollback journal.
fn copy(path: &Path) -> Result<Connection, BenchError> {
    let sqlite = Connection::open(path)?;
    sqlite.execute_batch("PRAGMA journal_mode=WAL")?;
    Ok(sqlite)
}

fn reads(reader: &mut LocalReader, bench: &EmbeddedBench) -> Result<Slice, BenchError> {
    let mut request = Request::query(SELECT);
    let (mut ids, limits) = (Ids::default(), ReadLimits::default());
    measure(&*bench.env.clock, bench.slice, || {
        for _ in 0..READ_BATCH {
            request.statements[0].parameters =
                vec![Parameter::Positional(Value::Integer(ids.next()))];
            let reply = reader.run(&request, &limits)?;
            match reply.outcomes.first() {
                Some(Outcome::Rows(rows)) if rows.values.len() == 1 => {}
                other => return Err(BenchError::Response(format!("{other:?}"))),
            }
        }
        Ok(READ_BATCH)
    })
}

fn writes(runtime: &Runtime, node: &Node, bench: &EmbeddedBench) -> Result<Slice, BenchError> {
    let mut number = 0;
    measure(&*bench.env.clock, bench.slice, || {
        number += 1;
        let values = [Value::Integer(number), Value::Text(TEXT.to_owned())];
        let request = Request {
            statements: vec![Statement {
                sql: INSERT.to_owned(),
                parameters: values.map(Parameter::Positional).to_vec(),
            }],
            shape: Shape::Execute,
            ..Request::default()
        };
        runtime.block_on(execute(node, request))?;
        Ok(1)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::embedded::Part;
    use crate::embedded::tests::short_run;

    #[test]
    #[ignore = "benchmark; run by `cargo xtask e2e`"]
    fn short_run_reports_rows_with_durability() {
        let report = short_run(
            Part::Node,
            Duration::from_millis(20),
            Some(Duration::from_millis(1)),
        );
        assert!(report.rows.iter().all(|row| row.median > 0.0), "{report}");
        let judged = report.rows.iter().filter(|row| row.is_met().is_some());
        assert_eq!(judged.count(), 1);
        let raw = report.rows.iter().find(|row| row.name.starts_with("raw"));
        assert!(
            raw.unwrap().median >= 1000.0,
            "the sync floor was not applied: {report}"
        );
    }
}
