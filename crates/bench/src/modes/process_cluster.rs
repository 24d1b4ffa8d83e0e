//! A three-process cluster that receives load over HTTP from one thread of this process.

use super::cluster::{
    COUNTERS, Cluster, ClusterSpec, Counts, LoadSpec, Measurement, counter_deltas,
};
use super::workload::tables;
use crate::BenchError;
use crate::http::load::{connections, load};
use crate::http::nodes::{self, NODES, Nodes};
use sqlrep_env::Env;
use std::path::Path;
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
        let cluster = nodes::Cluster {
            program: program.to_owned(),
            folder: start.folder,
            mode: start.mode,
            size: NODES,
            sync_floor: start.sync_floor,
            delay: start.delay,
            flags: Vec::new(),
            separate_cpus: false,
        };
        let nodes = runtime.block_on(async {
            let nodes = Nodes::start(cluster).await?;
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

    async fn run_slice(&self, spec: LoadSpec) -> Result<Measurement, BenchError> {
        let nodes = &self.nodes;
        let leader = nodes.leader().await?;
        let mut clients = connections(nodes.http(leader), spec.clients).await?;
        let form = |number, out: &mut Vec<u8>| spec.work.job(spec.first + number).http(out);
        let before = self.counts(leader).await?;
        let clock = &*self.env.clock;
        let load = load(nodes, clock, &mut clients, spec.slice, &form).await?;
        let counted = counter_deltas(&before, &self.counts(leader).await?);
        let led = nodes.leader().await? == leader;
        let cpu: Option<Vec<_>> = load.nodes.iter().copied().collect();
        Ok(Measurement {
            slice: load.slice,
            stable: led && load.rejected == 0,
            cpu: cpu.map(|all| from_leader(leader, all)),
            counted,
            resident: nodes.resident().map(|all| from_leader(leader, all)),
        })
    }

    async fn counts(&self, leader: usize) -> Result<Counts, BenchError> {
        let mut counts = Vec::new();
        for node in 0..NODES {
            counts.push(self.nodes.metrics(node, COUNTERS).await?);
        }
        Ok(from_leader(leader, counts))
    }
}

/// Rotates per-node values so that the leader's value comes first.
fn from_leader<T>(leader: usize, mut all: Vec<T>) -> Vec<T> {
    all.rotate_left(leader);
    all
}

impl Cluster for ProcessCluster {
    fn slice(&self, spec: LoadSpec) -> Result<Measurement, BenchError> {
        self.runtime.block_on(self.run_slice(spec))
    }

    fn end(self: Box<Self>) -> Result<(), BenchError> {
        self.runtime.block_on(self.nodes.end())
    }
}
