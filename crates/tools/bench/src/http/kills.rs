//! Failover time. Repeatedly kills the leader with SIGKILL while 8 clients write, and measures the
//! longest period in which no client receives an acknowledgement.
//!
//! A gap starts at the last acknowledgement before the kill. The killed node is restarted and
//! becomes ready before the next kill.

use super::failover_clients::{
    WriteProgress, verify_no_lost_writes, wait_for_writes, with_concurrent_writes,
};
use super::nodes::Nodes;
use super::{HttpBench, REPLICATED};
use crate::BenchError;
use crate::plain::CREATE;
use crate::report::{Report, Row, Target};
use std::time::Duration;

const CLIENTS: usize = 8;

const P50_MAX_S: f64 = 1.2;
const OFTEN_MAX_S: f64 = 1.5;
const LONGEST_MAX_S: f64 = 2.5;

pub(super) async fn kills(bench: &HttpBench) -> Result<Report, BenchError> {
    let mut nodes = bench.nodes("kills", bench.sync_floor).await?;
    nodes.execute(CREATE).await?;
    let progress = WriteProgress::default();
    let addresses = nodes.all_http();
    let killing = kill_repeatedly(bench, &mut nodes, &progress);
    let gaps =
        with_concurrent_writes(&*bench.env.clock, &addresses, CLIENTS, &progress, killing).await?;
    verify_no_lost_writes(&nodes, progress.acknowledged.get()).await?;
    nodes.end().await?;
    Ok(report(bench, &gaps))
}

/// Kills the leader repeatedly, and returns the longest gap around each kill.
async fn kill_repeatedly(
    bench: &HttpBench,
    nodes: &mut Nodes,
    progress: &WriteProgress,
) -> Result<Vec<Duration>, BenchError> {
    let mut gaps = Vec::new();
    for _ in 0..bench.kills {
        wait_for_writes(progress).await?;
        let leader = nodes.leader().await?;
        progress.longest.set(Duration::ZERO);
        nodes.kill(leader).await?;
        wait_for_writes(progress).await?;
        nodes.start_one(leader)?;
        nodes.ready(leader).await?;
        gaps.push(progress.longest.get());
    }
    Ok(gaps)
}

fn report(bench: &HttpBench, gaps: &[Duration]) -> Report {
    let seconds: Vec<f64> = gaps.iter().map(Duration::as_secs_f64).collect();
    let row = |name: &str, unit, values: &[f64]| Row::of(name, REPLICATED, unit, values);
    let above = seconds.iter().filter(|gap| **gap > OFTEN_MAX_S).count();
    let above = u32::try_from(above).map_or(f64::INFINITY, f64::from);
    let longest = seconds.iter().copied().fold(0.0, f64::max);
    let rows = vec![
        row(
            "longest gap without an acknowledged write: p50",
            "s",
            &seconds,
        )
        .target(Target::AtMost(P50_MAX_S)),
        row("kills with a gap above 1.5 s", "", &[above]).target(Target::AtMost(1.0)),
        row("longest gap of all", "s", &[longest]).target(Target::AtMost(LONGEST_MAX_S)),
    ];
    Report {
        title: format!(
            "kill -9 of the leader, {} mode, {CLIENTS} clients, {} kills; each kill is one round",
            bench.mode, bench.kills
        ),
        rounds: gaps.len(),
        left_out: Vec::new(),
        rows,
    }
}
