//! A three-node cluster inside this process, without HTTP. The clients are tasks on the same
//! threads as the nodes, as in an application that embeds sqlrep.

use super::cluster::{
    COUNTERS, Cluster, ClusterSpec, Counts, GroupCommit, LoadSpec, Measurement, counter_deltas,
};
use super::workload::{Job, tables};
use crate::http::nodes::{NODES, READY_TIMEOUT, with_ready_timeout};
use crate::network::{Addresses, Relays, allocate_addresses};
use crate::slice::{Latencies, Slice};
use crate::{BenchError, cpu};
use futures_util::future::try_join_all;
use sqlrep_core::{ReadLevel, Retry};
use sqlrep_env::{Clock, Env, Moment, memory};
use sqlrep_node::{Node, NodeOptions};
use sqlrep_service::{Database, QueryOptions, Role, WriteOptions};
use sqlrep_sql::{Outcome, Request};
use sqlrep_state_machine::LocalReader;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::runtime::Runtime;

/// Interval between two checks for a leader.
const PAUSE: Duration = Duration::from_millis(5);

/// The nodes, and the runtime that they share with the clients.
pub(crate) struct EmbeddedCluster {
    runtime: Runtime,
    nodes: Vec<Node>,
    env: Env,
    _relays: Option<Relays>,
}

impl EmbeddedCluster {
    /// Starts the cluster and creates the tables.
    pub(crate) fn start(start: &ClusterSpec, env: &Env) -> Result<Self, BenchError> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .enable_all()
            .build()
            .map_err(BenchError::Runtime)?;
        let (addresses, relays) = allocate_addresses(NODES, start.delay)?;
        let nodes = runtime.block_on(async {
            let nodes = Box::pin(start_nodes(start, &addresses)).await?;
            let database = nodes[0].database();
            for sql in tables() {
                with_ready_timeout(
                    "the cluster to accept writes",
                    execute_with_retries(&*database, &sql),
                )
                .await?;
            }
            Ok::<_, BenchError>(nodes)
        });
        Ok(Self {
            nodes: nodes?,
            runtime,
            env: env.clone(),
            _relays: relays,
        })
    }

    async fn leader(&self) -> Result<usize, BenchError> {
        let polling = async {
            loop {
                let leads = |node: &Node| node.admin().role() == Role::Leader;
                if let Some(leader) = self.nodes.iter().position(leads) {
                    return Ok(leader);
                }
                tokio::time::sleep(PAUSE).await;
            }
        };
        with_ready_timeout("a leader", polling).await
    }

    /// Sends load to the leader while `read` runs on the leader in a separate thread.
    pub(crate) fn slice_with_reader<T: Send + 'static>(
        &self,
        spec: LoadSpec,
        read: impl FnOnce(&mut LocalReader) -> Result<T, BenchError> + Send + 'static,
    ) -> Result<(Measurement, T), BenchError> {
        self.runtime.block_on(async {
            let leader = self.leader().await?;
            let mut reader = self.nodes[leader].reader();
            let read = tokio::task::spawn_blocking(move || read(&mut reader));
            let measured = self.run_slice(spec).await?;
            let read = read.await.expect("the reader thread panicked")?;
            Ok((measured, read))
        })
    }

    async fn run_slice(&self, spec: LoadSpec) -> Result<Measurement, BenchError> {
        let leader = self.leader().await?;
        let (before, cpu_before) = (self.counts(leader), cpu::used());
        let (slice, rejected) = self.clients(leader, spec).await?;
        let ended = self.env.clock.now();
        for node in &self.nodes {
            Box::pin(node.ready(READY_TIMEOUT)).await?;
        }
        let drain = self.env.clock.now().since(ended);
        let cpu = cpu::used().zip(cpu_before);
        let counted = counter_deltas(&before, &self.counts(leader));
        let led = self.leader().await? == leader;
        Ok(Measurement {
            slice,
            drain,
            stable: led && rejected == 0,
            cpu: cpu.map(|(after, before)| vec![after.saturating_sub(before)]),
            counted,
            resident: memory::resident_of(std::process::id()).map(|bytes| vec![bytes]),
        })
    }

    /// Keeps one request per client in flight for one slice. Also returns the number of rejected
    /// requests.
    async fn clients(&self, leader: usize, spec: LoadSpec) -> Result<(Slice, u64), BenchError> {
        let (clock, next) = (&self.env.clock, Arc::new(AtomicU64::new(spec.first)));
        let began = clock.now();
        let until = began.after(spec.slice);
        let clients = (0..spec.clients).map(|_| {
            let (database, next) = (self.nodes[leader].database(), next.clone());
            tokio::spawn(client(database, clock.clone(), until, spec, next))
        });
        let ended = try_join_all(clients).await;
        let each: Result<Vec<(Vec<Duration>, u64)>, BenchError> =
            ended.expect("a client task panicked").into_iter().collect();
        let took = clock.now().since(began);
        let each = each?;
        let rejected = each.iter().map(|(_, rejected)| rejected).sum();
        let mut times: Vec<Duration> = each.into_iter().flat_map(|(times, _)| times).collect();
        let slice = Slice {
            operations: f64::from(u32::try_from(times.len()).unwrap_or(u32::MAX)),
            took,
            times: Latencies::of(&mut times),
            cpu: None,
        };
        Ok((slice, rejected))
    }

    fn counts(&self, leader: usize) -> Counts {
        let node = |node: &Node| {
            let metrics = node.status().metrics;
            COUNTERS.map(|name| metrics.get(name).copied().unwrap_or(f64::NAN))
        };
        let mut counts: Counts = self.nodes.iter().map(node).collect();
        counts.rotate_left(leader);
        counts
    }
}

/// Returns the options of the node with the addresses at index `at`.
pub(crate) fn node_options(start: &ClusterSpec, addresses: &[Addresses], at: usize) -> NodeOptions {
    let mut options = NodeOptions::new(start.work_directory.join(format!("node-{}", at + 1)));
    options.mode = Some(start.mode);
    options.sync_floor = start.sync_floor;
    if start.group_commit == GroupCommit::Disabled {
        (options.gather_requests_max, options.in_flight_entries_max) = (1, 1);
    }
    options.raft_address.clone_from(&addresses[at].listens);
    options.raft_advertised = Some(addresses[at].raft.clone());
    options.join = addresses.iter().map(|node| node.raft.clone()).collect();
    options.bootstrap_expect = u32::try_from(NODES).ok();
    options
}

pub(crate) async fn start_nodes(
    start: &ClusterSpec,
    addresses: &[Addresses],
) -> Result<Vec<Node>, BenchError> {
    let mut nodes = Vec::new();
    for at in 0..addresses.len() {
        nodes.push(Box::pin(Node::start(node_options(start, addresses, at))).await?);
    }
    for node in &nodes {
        Box::pin(node.ready(READY_TIMEOUT)).await?;
    }
    Ok(nodes)
}

/// Runs one client. Returns the latency of each successful request and the number of rejected
/// requests.
async fn client(
    database: Arc<dyn Database>,
    clock: Arc<dyn Clock>,
    until: Moment,
    spec: LoadSpec,
    next: Arc<AtomicU64>,
) -> Result<(Vec<Duration>, u64), BenchError> {
    let (mut times, mut rejected, mut before) = (Vec::new(), 0, clock.now());
    while before < until {
        let job = spec.work.job(next.fetch_add(1, Ordering::Relaxed));
        let done = run(&*database, job).await;
        let now = clock.now();
        match done {
            Ok(()) => times.push(now.since(before)),
            Err(BenchError::Write(_) | BenchError::Query(_)) => {
                rejected += 1;
                tokio::task::yield_now().await;
            }
            Err(error) => return Err(error),
        }
        before = now;
    }
    Ok((times, rejected))
}

async fn run(database: &dyn Database, job: Job) -> Result<(), BenchError> {
    if !job.reads() {
        return write(database, job.request()).await;
    }
    let options = QueryOptions {
        level: ReadLevel::Weak,
        ..QueryOptions::linearizable()
    };
    let response = database.query(job.request(), options).await?;
    match response.reply.outcomes.first() {
        Some(Outcome::Rows(rows)) if rows.values.len() == 1 => Ok(()),
        other => Err(BenchError::Response(format!("{other:?}"))),
    }
}

/// Executes idempotent SQL, retrying while the cluster rejects it with a retryable error.
pub(crate) async fn execute_with_retries(
    database: &dyn Database,
    sql: &str,
) -> Result<(), BenchError> {
    loop {
        match write(database, Request::execute(sql)).await {
            Err(BenchError::Write(error)) if error.retry() == Retry::Safe => {
                tokio::time::sleep(PAUSE).await;
            }
            done => return done,
        }
    }
}

pub(crate) async fn write(database: &dyn Database, request: Request) -> Result<(), BenchError> {
    let statements = request.statements.len();
    let response = database.execute(request, WriteOptions::default()).await?;
    let written = |outcome: &&Outcome| matches!(outcome, Outcome::Written(_));
    let outcomes = &response.reply.outcomes;
    if outcomes.iter().filter(written).count() == statements {
        Ok(())
    } else {
        Err(BenchError::Response(format!("{outcomes:?}")))
    }
}

impl Cluster for EmbeddedCluster {
    fn slice(&self, spec: LoadSpec) -> Result<Measurement, BenchError> {
        self.runtime.block_on(self.run_slice(spec))
    }

    fn end(self: Box<Self>) -> Result<(), BenchError> {
        let Self { runtime, nodes, .. } = *self;
        for node in nodes {
            runtime.block_on(Box::pin(node.stop()));
        }
        Ok(())
    }
}
