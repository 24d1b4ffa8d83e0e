//! A three-process cluster that receives load over HTTP from one thread of this process.

use super::cluster::{
    COUNTERS, Cluster, ClusterSpec, Counts, LoadSpec, Measurement, counter_deltas,
};
use super::workload::tables;
use crate::BenchError;
use crate::http::load::{Requests, connections, load_from};
use crate::http::nodes::{self, NODES, Nodes};
use sqlrep_env::{Clock, Env};
use std::path::Path;
use std::time::Duration;
use tokio::runtime::Runtime;

/// The cluster, and the runtime of its load generator.
pub(super) struct ProcessCluster {
    runtime: Runtime,
    nodes: Nodes,
    env: Env,
}

impl ProcessCluster {
    /// Starts the cluster and creates the tables.
    pub(super) fn start(program: &Path, start: ClusterSpec, env: &Env) -> Result<Self, BenchError> {
        let runtime = crate::http::runtime()?;
        let nodes = runtime.block_on(async {
            let nodes = start_nodes(program, start).await?;
            for sql in tables() {
                nodes.execute_with_retries(&sql).await?;
            }
            Ok::<_, BenchError>(nodes)
        });
        Ok(Self {
            nodes: nodes?,
            runtime,
            env: env.clone(),
        })
    }
}

/// Starts three nodes with an empty database.
pub(crate) async fn start_nodes(program: &Path, start: ClusterSpec) -> Result<Nodes, BenchError> {
    let cluster = nodes::Cluster {
        program: program.to_owned(),
        work_directory: start.work_directory,
        mode: start.mode,
        size: NODES,
        sync_floor: start.sync_floor,
        delay: start.delay,
        flags: Vec::new(),
        separate_cpus: false,
    };
    Nodes::start(cluster).await
}

/// Sends one slice of load to the leader, and waits for the followers. Their backlog would
/// otherwise go uncounted, and slow down the next slice. `tolerated` returns the number of failed
/// requests that don't make the slice unstable.
pub(crate) async fn measure_slice(
    nodes: &Nodes,
    clock: &dyn Clock,
    clients: usize,
    slice: Duration,
    requests: &dyn Requests,
    tolerated: &dyn Fn() -> u64,
) -> Result<Measurement, BenchError> {
    let leader = nodes.leader().await?;
    let mut clients = connections(nodes.http(leader), clients).await?;
    let (before, cpu_before) = (counts(nodes, leader).await?, nodes.cpu());
    let load = load_from(nodes, clock, &mut clients, slice, requests).await?;
    let ended = clock.now();
    nodes.wait_for_followers().await?;
    let drain = clock.now().since(ended);
    let cpu = nodes.cpu().into_iter().zip(cpu_before);
    let cpu: Option<Vec<_>> = cpu
        .map(|(after, before)| after?.checked_sub(before?))
        .collect();
    let counted = counter_deltas(&before, &counts(nodes, leader).await?);
    let led = nodes.leader().await? == leader;
    Ok(Measurement {
        slice: load.slice,
        drain,
        stable: led && load.rejected == tolerated(),
        cpu: cpu.map(|all| from_leader(leader, all)),
        counted,
        resident: nodes.resident().map(|all| from_leader(leader, all)),
    })
}

async fn counts(nodes: &Nodes, leader: usize) -> Result<Counts, BenchError> {
    let mut counts = Vec::new();
    for node in 0..NODES {
        counts.push(nodes.metrics(node, COUNTERS).await?);
    }
    Ok(from_leader(leader, counts))
}

/// Rotates per-node values so that the leader's value comes first.
fn from_leader<T>(leader: usize, mut all: Vec<T>) -> Vec<T> {
    all.rotate_left(leader);
    all
}

impl Cluster for ProcessCluster {
    fn slice(&self, spec: LoadSpec) -> Result<Measurement, BenchError> {
        let form = |number: u64, out: &mut Vec<u8>| spec.work.job(spec.first + number).http(out);
        let clock = &*self.env.clock;
        let slice = measure_slice(&self.nodes, clock, spec.clients, spec.slice, &form, &|| 0);
        self.runtime.block_on(slice)
    }

    fn end(self: Box<Self>) -> Result<(), BenchError> {
        self.runtime.block_on(self.nodes.end())
    }
}
