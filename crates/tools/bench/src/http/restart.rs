//! Crash recovery with a large database, immediately after a period of write load. Measures the
//! time until a killed node is ready again, and the amount of log that it replays.
//!
//! First a follower is killed, so that it restarts while the cluster still has a leader. Then all
//! three nodes are killed at once, so that the time includes an election.

use super::load::{connections, load};
use super::nodes::{NODES, Nodes};
use super::{HttpBench, REPLICATED, writes};
use crate::BenchError;
use crate::plain::CREATE;
use crate::report::{Report, Row, Target};
use std::time::Duration;

const CLIENTS: usize = 64;

/// Size of a filler row, in bytes.
const ROW_BYTES: u64 = 1000;
const REQUEST_BYTES: u64 = 10_000_000;

const READY_MAX_S: f64 = 1.0;

struct Restart {
    ready: Duration,
    replayed_bytes: f64,
    replayed_entries: f64,
}

pub(super) async fn restart(bench: &HttpBench) -> Result<Report, BenchError> {
    let mut nodes = bench.nodes("restart", bench.sync_floor).await?;
    nodes.execute(CREATE).await?;
    fill(&nodes, bench.database_bytes).await?;
    let under_load = run_load(bench, &nodes).await?;
    let follower = (nodes.leader().await? + 1) % NODES;
    let one = kill_and_measure(bench, &mut nodes, &[follower]).await?;
    run_load(bench, &nodes).await?;
    let all = kill_and_measure(bench, &mut nodes, &[0, 1, 2]).await?;
    let pages = nodes.metric(0, "store_pages").await?;
    nodes.end().await?;
    let row = |name: &str, unit, value| Row::of(name, REPLICATED, unit, &[value]);
    let mut rows = vec![
        row("database", "MB", pages * PAGE_BYTES / 1e6),
        row("INSERT, 64 clients, before", "/s", under_load),
    ];
    rows.extend(restart_rows("a follower killed", &one, true));
    rows.extend(restart_rows("all three killed, the first", &all, false));
    Ok(Report {
        title: format!(
            "restart after kill -9, {} mode, directly after {:?} of writes from {CLIENTS} \
             clients; one round",
            bench.mode, bench.restart_load
        ),
        rounds: 1,
        left_out: Vec::new(),
        rows,
    })
}

/// The nodes run with the default page size.
const PAGE_BYTES: f64 = 4096.0;

fn restart_rows(who: &str, restart: &Restart, has_target: bool) -> [Row; 3] {
    let row =
        |what: &str, unit, value| Row::of(&format!("{who}: {what}"), REPLICATED, unit, &[value]);
    let ready = row("ready after", "s", restart.ready.as_secs_f64());
    [
        if has_target {
            ready.target(Target::AtMost(READY_MAX_S))
        } else {
            ready
        },
        row("log replayed", "B", restart.replayed_bytes),
        row("entries replayed", "", restart.replayed_entries),
    ]
}

async fn fill(nodes: &Nodes, bytes: u64) -> Result<(), BenchError> {
    nodes.execute("CREATE TABLE filling (x)").await?;
    let rows = REQUEST_BYTES.min(bytes) / ROW_BYTES;
    let sql = format!(
        "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n WHERE x < {rows}) \
         INSERT INTO filling SELECT randomblob({ROW_BYTES}) FROM n"
    );
    for _ in 0..bytes.div_ceil(REQUEST_BYTES) {
        nodes.execute(&sql).await?;
    }
    Ok(())
}

/// Runs the write load that precedes a kill, and returns its writes per second.
async fn run_load(bench: &HttpBench, nodes: &Nodes) -> Result<f64, BenchError> {
    let mut clients = connections(nodes.http(nodes.leader().await?), CLIENTS).await?;
    let clock = &*bench.env.clock;
    let load = load(
        nodes,
        clock,
        &mut clients,
        bench.restart_load,
        &writes::insert,
    )
    .await?;
    Ok(load.slice.per_second())
}

async fn kill_and_measure(
    bench: &HttpBench,
    nodes: &mut Nodes,
    killed: &[usize],
) -> Result<Restart, BenchError> {
    let ready = nodes.kill_and_restart(&*bench.env.clock, killed).await?;
    let first = killed[0];
    Ok(Restart {
        ready,
        replayed_bytes: nodes.metric(first, "replayed_bytes").await?,
        replayed_entries: nodes.metric(first, "replayed_entries").await?,
    })
}
