//! Fixture that runs complete nodes on one thread, with simulated disks, network and time.

use super::mode::mode;
use crate::SEGMENT_BYTES;
use sqlrep_core::memory::{MemoryNetwork, RuntimeTimer};
use sqlrep_core::{NodeId, ReadLevel};
use sqlrep_disk::{Disk, Loss, SimulatedDisk};
use sqlrep_env::{Env, Timer};
use sqlrep_node::{ContinuousBackup, Net, Node, NodeError, NodeOptions, Platform};
use sqlrep_service::QueryOptions;
use sqlrep_sql::{Outcome, Request, Rules, Value};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub(crate) const LIMIT: Duration = Duration::from_secs(60);

fn address(id: u64) -> String {
    MemoryNetwork::peer(NodeId::new(id).unwrap()).raft
}

fn cost(_: &'static str) -> Duration {
    Duration::from_micros(50)
}

pub(crate) struct World {
    seed: u64,
    pub(crate) network: MemoryNetwork,
    pub(crate) timer: Arc<RuntimeTimer>,
    pub(crate) disks: Vec<SimulatedDisk>,
    /// Returns the simulated duration of one tick of the named worker.
    pub(crate) cost: fn(&'static str) -> Duration,
    pub(crate) queue_requests_max: usize,
    pub(crate) log_retention_entries: u64,
    pub(crate) cluster_settings: BTreeMap<String, String>,
    pub(crate) rules_max: Rules,
    pub(crate) change_feed_bytes_max: u64,
    pub(crate) backup: Option<ContinuousBackup>,
    /// Adapts the options of the node with this ID.
    pub(crate) configure: fn(u64, &mut NodeOptions),
    /// Number of nodes that form the cluster. The nodes of later disks join it.
    founders: u64,
    runs: u64,
}

impl World {
    /// Creates a world with three empty disks.
    pub(crate) fn new(seed: u64) -> Self {
        Self::with_size(seed, 3)
    }

    pub(crate) fn with_size(seed: u64, size: u64) -> Self {
        let disk = |id| SimulatedDisk::new(seed * 10 + id);
        Self {
            seed,
            network: MemoryNetwork::default(),
            timer: RuntimeTimer::begin(),
            disks: (1..=size).map(disk).collect(),
            cost,
            queue_requests_max: 1000,
            log_retention_entries: 100_000,
            cluster_settings: BTreeMap::new(),
            rules_max: Rules::default(),
            change_feed_bytes_max: 256 << 20,
            backup: None,
            configure: |_, _| (),
            founders: size,
            runs: 0,
        }
    }

    pub(crate) async fn start(&mut self) -> Vec<Node> {
        let mut nodes = Vec::new();
        for at in 0..self.disks.len() {
            nodes.push(self.start_one(at).await.unwrap());
        }
        nodes
    }

    /// Starts all nodes, and waits until they are ready.
    pub(crate) async fn ready(&mut self) -> Vec<Node> {
        let nodes = self.start().await;
        for node in &nodes {
            Box::pin(node.ready(LIMIT)).await.unwrap();
        }
        nodes
    }

    /// Starts the node that uses the disk at index `at`.
    pub(crate) async fn start_one(&mut self, at: usize) -> Result<Node, NodeError> {
        self.runs += 1;
        let size = self.disks.len() as u64;
        let id = at as u64 + 1;
        let node = NodeId::new(id).unwrap();
        let timer: Arc<dyn Timer> = self.timer.clone();
        let mut options = NodeOptions::new(format!("node-{id}"));
        options.mode = Some(mode());
        options.node_id = Some(node);
        options.raft_address = address(id);
        if id <= self.founders {
            options.join = (1..=self.founders).map(address).collect();
            options.bootstrap_expect = Some(u32::try_from(self.founders).unwrap());
        } else {
            options.join = (1..size).map(address).collect();
        }
        options.change_feed_bytes_max = self.change_feed_bytes_max;
        options.log_segment_bytes = SEGMENT_BYTES;
        options.queue_requests_max = self.queue_requests_max;
        options.log_retention_entries = self.log_retention_entries;
        options.cluster_settings = self.cluster_settings.clone();
        options.rules_max = self.rules_max;
        self.network.announce_rules(node, self.rules_max.number());
        options.backup.clone_from(&self.backup);
        options.platform = Some(Platform {
            disk: Arc::new(self.disks[at].clone()) as Arc<dyn Disk>,
            network: Net::Links(Arc::new(self.network.plug(node))),
            env: Env::simulated(self.seed * 1000 + self.runs, timer, self.cost),
        });
        (self.configure)(id, &mut options);
        Box::pin(Node::start(options)).await
    }

    /// Starts a node on a new disk, and waits until it has joined the cluster.
    pub(crate) async fn add_node(&mut self) -> Node {
        let at = self.disks.len();
        let disk = SimulatedDisk::new(self.seed * 10 + at as u64 + 1);
        self.disks.push(disk);
        let node = self.start_one(at).await.unwrap();
        Box::pin(node.ready(LIMIT)).await.unwrap();
        node
    }

    /// Simulates a power loss on the disk at index `at`, which also clears its injected faults.
    pub(crate) fn power_loss(&mut self, at: usize, loss: Loss) {
        self.disks[at] = self.disks[at].crash(loss);
    }

    /// Starts the cluster, inserts `rows` rows, and stops the cluster.
    pub(crate) async fn populate(&mut self, rows: i64) {
        let nodes = self.ready().await;
        write(
            &nodes[0],
            "CREATE TABLE t (id INTEGER PRIMARY KEY, text)".to_owned(),
        )
        .await;
        for id in 1..=rows {
            let sql = format!("INSERT INTO t VALUES ({id}, 'the same on every node {id}')");
            write(&nodes[0], sql).await;
        }
        for node in nodes {
            Box::pin(node.stop()).await;
        }
    }
}

pub(crate) async fn write(node: &Node, sql: String) {
    Box::pin(node.execute(Request::execute(sql))).await.unwrap();
}

pub(crate) async fn rows(node: &Node, sql: &str, level: ReadLevel) -> Option<Vec<Vec<Value>>> {
    let options = QueryOptions {
        level,
        ..QueryOptions::linearizable()
    };
    let response = Box::pin(node.query(Request::query(sql), options)).await;
    match response.ok()?.reply.outcomes.into_iter().next().unwrap() {
        Outcome::Rows(rows) => Some(rows.values),
        other => panic!("{other:?}"),
    }
}

pub(crate) fn simulated<T>(test: impl AsyncFnOnce() -> T) -> T {
    sqlrep_core::memory::exit_at_task_panics();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    runtime.block_on(Box::pin(test()))
}
