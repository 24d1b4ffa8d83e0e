//! A rolling restart, as in an upgrade: three nodes are stopped and restarted one at a time while
//! 32 clients write.
//!
//! Each node, including the leader, is ready again before the next node stops. A client whose
//! request fails retries on the next node. If the retry fails too, it counts as an error.

use super::failover_clients::{
    WriteProgress, verify_no_lost_writes, wait_for_writes, with_concurrent_writes,
};
use super::nodes::{NODES, Nodes};
use super::{HttpBench, REPLICATED};
use crate::BenchError;
use crate::plain::CREATE;
use crate::report::{Report, Row, Target};
use sqlrep_env::Clock;

const CLIENTS: usize = 32;
const GAP_MAX_S: f64 = 1.0;

/// The result of one round.
struct RoundResult {
    longest_gap_s: f64,
    errors: f64,
}

pub(super) async fn rolling(bench: &HttpBench) -> Result<Report, BenchError> {
    let mut nodes = bench.nodes("rolling", bench.sync_floor).await?;
    let rows = rolling_restarts(&*bench.env.clock, &mut nodes, bench.rounds).await?;
    nodes.end().await?;
    Ok(Report {
        title: format!(
            "rolling restart, {} mode, {CLIENTS} writing clients",
            bench.mode
        ),
        rounds: bench.rounds,
        left_out: Vec::new(),
        rows: rows.into(),
    })
}

/// Performs `times` rolling restarts while clients write to a new table.
pub(crate) async fn rolling_restarts(
    clock: &dyn Clock,
    nodes: &mut Nodes,
    times: usize,
) -> Result<[Row; 2], BenchError> {
    nodes.execute(CREATE).await?;
    let progress = WriteProgress::default();
    let addresses = nodes.all_http();
    let rolling_restarts = async {
        let mut rounds = Vec::new();
        for _ in 0..times {
            rounds.push(round(nodes, &progress).await?);
        }
        Ok::<_, BenchError>(rounds)
    };
    let rounds =
        with_concurrent_writes(clock, &addresses, CLIENTS, &progress, rolling_restarts).await?;
    verify_no_lost_writes(nodes, progress.acknowledged.get()).await?;
    let row = |name: &str, unit, of: fn(&RoundResult) -> f64| {
        let values: Vec<f64> = rounds.iter().map(of).collect();
        Row::of(name, REPLICATED, unit, &values)
    };
    Ok([
        row("longest gap without an acknowledged write", "s", |round| {
            round.longest_gap_s
        })
        .target(Target::AtMost(GAP_MAX_S)),
        row("writes that failed at two nodes in a row", "", |round| {
            round.errors
        })
        .target(Target::AtMost(0.0)),
    ])
}

async fn round(nodes: &mut Nodes, progress: &WriteProgress) -> Result<RoundResult, BenchError> {
    wait_for_writes(progress).await?;
    let before = progress.errors.get();
    progress.longest.set(std::time::Duration::ZERO);
    for node in 0..NODES {
        nodes.stop(node).await?;
        nodes.start_one(node)?;
        nodes.ready(node).await?;
    }
    wait_for_writes(progress).await?;
    let errors = u32::try_from(progress.errors.get() - before).map_or(f64::INFINITY, f64::from);
    Ok(RoundResult {
        longest_gap_s: progress.longest.get().as_secs_f64(),
        errors,
    })
}
