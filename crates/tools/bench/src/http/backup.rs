//! The cost of a continuous backup. Two clusters on the same disk are measured alternately, and one
//! of them backs up to a local directory.

use super::client::post;
use super::load::{connections, load, load_leader};
use super::nodes::Nodes;
use super::{HttpBench, REPLICATED, writes};
use crate::plain::{CREATE, INSERT, TEXT};
use crate::{BenchError, Report, Row, Target};

const CLIENTS: usize = 64;

const RATE_MIN: f64 = 0.95;
const STORED_MS_MAX: f64 = 100.0;
const MEMORY_MIB_MAX: f64 = 40.0;

/// Builds a single-row INSERT that is acknowledged only after it is stored in the backup.
fn durable(number: u64, out: &mut Vec<u8>) {
    let body = format!("[[\"{INSERT}\",{number},\"{TEXT}\"]]");
    post(out, "/db/execute?durable=backup", &body);
}

pub(super) async fn backup(bench: &HttpBench) -> Result<Report, BenchError> {
    let place = format!("--backup={}", bench.work_directory.join("copy").display());
    let alone = bench.nodes("alone", bench.sync_floor).await?;
    let copied = bench.nodes_with("copied", bench.sync_floor, vec![place]);
    let copied = copied.await?;
    alone.execute(CREATE).await?;
    copied.execute(CREATE).await?;
    let (mut without, mut with, mut stored) = (Vec::new(), Vec::new(), Vec::new());
    let mut memory = Vec::new();
    for _ in 0..bench.rounds {
        without.push(rate(bench, &alone).await?);
        with.push(rate(bench, &copied).await?);
        let mut one = connections(copied.http(copied.leader().await?), 1).await?;
        let load = load(&copied, &*bench.env.clock, &mut one, bench.slice, &durable).await?;
        stored.push(load.slice.p50_us() / 1000.0);
        let more = |copied: f64| Some(copied - alone.resident_mib()?);
        memory.extend(copied.resident_mib().and_then(more));
    }
    alone.end().await?;
    copied.end().await?;
    let ratios: Vec<f64> = with.iter().zip(&without).map(|(a, b)| a / b).collect();
    Ok(Report {
        title: format!(
            "continuous backup to a directory, {} mode, three nodes",
            bench.mode
        ),
        rounds: bench.rounds,
        left_out: Vec::new(),
        rows: vec![
            Row::of("INSERT, 64 clients, no backup", REPLICATED, "/s", &without),
            Row::of("with a backup / without", REPLICATED, "x", &ratios)
                .target(Target::AtLeast(RATE_MIN)),
            Row::of("INSERT, 1 client, durable=backup", STORED, "ms", &stored)
                .target(Target::AtMost(STORED_MS_MAX)),
            Row::of(
                "extra memory of a node with a backup",
                REPLICATED,
                "MiB",
                &memory,
            )
            .target(Target::AtMost(MEMORY_MIB_MAX)),
        ],
    })
}

const STORED: &str = "loss of all nodes (and fsync in the backup)";

async fn rate(bench: &HttpBench, nodes: &Nodes) -> Result<f64, BenchError> {
    let slice = load_leader(bench, nodes, CLIENTS, &writes::insert).await?;
    Ok(slice.per_second())
}
