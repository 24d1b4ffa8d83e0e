//! Steady INSERTs with random keys into a growing table.
//!
//! Short slices on a small table overstate the rate that a cluster keeps up. They end before the
//! first checkpoint, and their rows share a few pages, whereas each random key changes another page
//! of a large index.

use super::client::post;
use super::load::{connections, load};
use super::nodes::Nodes;
use super::{HttpBench, REPLICATED};
use crate::slice::{Slice, micros};
use crate::{BenchError, Report, Row};
use std::time::Duration;

const CLIENTS: usize = 64;
const CREATE: &str = "CREATE TABLE events (id TEXT PRIMARY KEY, body TEXT)";

/// The run is divided into this many slices, which follow each other without a pause.
const SLICES: u32 = 12;

/// A row's body repeats its key of 32 digits this many times.
const BODY_REPEATS: usize = 9;

/// Measures the rate of INSERTs in the last third of `duration`.
///
/// # Errors
///
/// Fails if a node fails or rejects a request.
pub fn sustained(bench: &HttpBench, duration: Duration) -> Result<Report, BenchError> {
    super::runtime()?.block_on(async {
        let nodes = bench.nodes("sustained", bench.sync_floor).await?;
        let slices = measure(bench, &nodes, duration / SLICES).await;
        nodes.end().await?;
        Ok(report(bench, duration, &slices?))
    })
}

async fn measure(
    bench: &HttpBench,
    nodes: &Nodes,
    slice: Duration,
) -> Result<Vec<Slice>, BenchError> {
    nodes.execute(CREATE).await?;
    let mut clients = connections(nodes.http(nodes.leader().await?), CLIENTS).await?;
    let entropy = &bench.env.entropy;
    let insert = |_, out: &mut Vec<u8>| {
        let key = format!("{:016x}{:016x}", entropy.next(), entropy.next());
        let body = key.repeat(BODY_REPEATS);
        let statement = format!(r#"[["INSERT INTO events VALUES (?, ?)","{key}","{body}"]]"#);
        post(out, "/db/execute", &statement);
    };
    let mut slices = Vec::new();
    for _ in 0..SLICES {
        let load = load(nodes, &*bench.env.clock, &mut clients, slice, &insert).await?;
        slices.push(load.require_success()?.slice);
    }
    Ok(slices)
}

fn report(bench: &HttpBench, duration: Duration, slices: &[Slice]) -> Report {
    let last_third = &slices[slices.len() / 3 * 2..];
    let row = |name, unit, slices: &[Slice], value: &dyn Fn(&Slice) -> f64| {
        let values: Vec<f64> = slices.iter().map(value).collect();
        Row::of(name, REPLICATED, unit, &values)
    };
    let first_rate = slices[0].per_second();
    Report {
        title: format!(
            "INSERTs with random keys from {CLIENTS} clients for {duration:?}, {} mode",
            bench.mode
        ),
        rounds: last_third.len(),
        left_out: Vec::new(),
        rows: vec![
            row("first slice", "/s", &slices[..1], &Slice::per_second),
            row("last third", "/s", last_third, &Slice::per_second),
            row("last third / first slice", "x", last_third, &|slice| {
                slice.per_second() / first_rate
            }),
            row("last third: p99", "us", last_third, &|slice| {
                micros(slice.times.p99)
            }),
        ],
    }
}
