//! A benchmark cluster of node processes on loopback, which can be killed and restarted.
//!
//! Invariant 1: no node outlives [`Nodes`]. If the benchmark process is killed, the nodes shut down
//! because their standard input closes.
//!
//! Invariant 2: a node is restarted with the same command line that first started it.

use super::client::{append_request, append_request_with_body, post, send_once, send_with_timeout};
use crate::network::{Addresses, Relays, allocate_addresses};
use crate::{BenchError, affinity, cpu};
use serde_json::Value;
use sqlrep_env::{Clock, memory};
use sqlrep_launcher::{NodeCommand, Process};
use sqlrep_node::Mode;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// Default number of nodes in a benchmark cluster.
pub(crate) const NODES: usize = 3;

/// In a flag, the placeholder for the node ID.
pub(crate) const NODE_NUMBER: &str = "{node}";

/// Timeout for nodes to become ready.
pub(crate) const READY_TIMEOUT: Duration = Duration::from_secs(60);

const CHECKPOINT_MAX: Duration = Duration::from_secs(600);

/// Interval between two polls of a node.
const PAUSE: Duration = Duration::from_millis(5);

/// Configuration of a benchmark cluster.
pub(crate) struct Cluster {
    /// Path of the `sqlrep` binary that runs the nodes.
    pub(crate) program: PathBuf,
    /// An existing directory for the nodes' data.
    pub(crate) work_directory: PathBuf,
    pub(crate) mode: Mode,
    /// Number of initial members.
    pub(crate) size: usize,
    pub(crate) sync_floor: Option<Duration>,
    /// Latency added in each direction between nodes.
    pub(crate) delay: Option<Duration>,
    /// Additional flags for each node, in which [`NODE_NUMBER`] is replaced.
    pub(crate) flags: Vec<String>,
    /// Whether the nodes and the load generator run on separate processors.
    pub(crate) separate_cpus: bool,
}

struct Node {
    at: Addresses,
    running: Option<Process>,
}

/// The running cluster.
pub(crate) struct Nodes {
    cluster: Cluster,
    nodes: Vec<Node>,
    relays: Option<Relays>,
}

impl Nodes {
    /// Starts a new cluster in `folder` and waits until every node is ready.
    pub(crate) async fn start(cluster: Cluster) -> Result<Self, BenchError> {
        let size = cluster.size;
        let (addresses, relays) = allocate_addresses(size, cluster.delay)?;
        let node = |at| Node { at, running: None };
        let mut nodes = Self {
            cluster,
            nodes: addresses.into_iter().map(node).collect(),
            relays,
        };
        for node in 0..size {
            nodes.start_one(node)?;
        }
        nodes.all_ready().await?;
        Ok(nodes)
    }

    /// Waits until each initial member has applied all committed entries.
    pub(crate) async fn all_ready(&mut self) -> Result<(), BenchError> {
        for node in 0..self.cluster.size {
            self.ready(node).await?;
        }
        Ok(())
    }

    /// Starts a node that is not running.
    pub(crate) fn start_one(&mut self, node: usize) -> Result<(), BenchError> {
        let mut command = self.command(node);
        let mut spawn = || Process::spawn(&mut command);
        let started = match self.cluster.separate_cpus {
            true => affinity::on_half(affinity::Half::Nodes, spawn).flatten(),
            false => spawn(),
        };
        self.nodes[node].running = Some(started.map_err(BenchError::Runtime)?);
        Ok(())
    }

    fn command(&self, node: usize) -> Command {
        let initial = &self.nodes[..self.cluster.size];
        let members: Vec<&str> = initial.iter().map(|node| &*node.at.raft).collect();
        let at = &self.nodes[node].at;
        let number = (node + 1).to_string();
        let flags = self.cluster.flags.iter();
        let command = NodeCommand::new(&self.directory(node), &at.http, &at.listens)
            .id(node + 1)
            .mode(self.cluster.mode)
            .option("raft-adv-addr", &at.raft)
            .option("log-level", "off")
            .stop_with_stdin()
            .args(flags.map(|flag| flag.replace(NODE_NUMBER, &number)));
        let mut command = match node < self.cluster.size {
            true => command.bootstrap(&members),
            false => command.join(&members).args(["--non-voter"]),
        };
        if let Some(floor) = self.cluster.sync_floor {
            command = command.option("sync-floor", format!("{}us", floor.as_micros()));
        }
        command.build(&self.cluster.program)
    }

    /// Kills a node with SIGKILL and waits for it to exit.
    pub(crate) async fn kill(&mut self, node: usize) -> Result<(), BenchError> {
        self.terminate(node, Process::kill).await
    }

    /// Calls `terminate` on the process of a running node. The call blocks until the node exits, so
    /// it runs on another thread while the clients on this thread continue.
    async fn terminate<T: Send + 'static>(
        &mut self,
        node: usize,
        terminate: fn(&mut Process) -> std::io::Result<T>,
    ) -> Result<T, BenchError> {
        let process = self.nodes[node].running.take();
        let mut process = process.expect("only a running node can be terminated");
        let result = tokio::task::spawn_blocking(move || terminate(&mut process)).await;
        let result = result.map_err(|error| BenchError::Runtime(error.into()))?;
        result.map_err(BenchError::Runtime)
    }

    /// Kills nodes and restarts them immediately. Returns the time until the first of them is
    /// ready.
    pub(crate) async fn kill_and_restart(
        &mut self,
        clock: &dyn Clock,
        killed: &[usize],
    ) -> Result<Duration, BenchError> {
        for node in killed {
            self.kill(*node).await?;
        }
        let began = clock.now();
        for node in killed {
            self.start_one(*node)?;
        }
        self.ready(killed[0]).await?;
        Ok(clock.now().since(began))
    }

    /// Shuts a node down gracefully and waits for it to exit.
    pub(crate) async fn stop(&mut self, node: usize) -> Result<(), BenchError> {
        let shut_down = |process: &mut Process| {
            process.close_stdin();
            process.wait()
        };
        let status = self.terminate(node, shut_down).await?;
        match status.success() {
            true => Ok(()),
            false => Err(BenchError::Ended {
                node: node + 1,
                status,
            }),
        }
    }

    /// Adds a read replica with an empty disk, and waits until it has caught up.
    pub(crate) async fn learner(&mut self) -> Result<usize, BenchError> {
        let (addresses, _) = allocate_addresses(1, None)?;
        let node = |at| Node { at, running: None };
        self.nodes.extend(addresses.into_iter().map(node));
        let learner = self.nodes.len() - 1;
        self.start_one(learner)?;
        self.ready(learner).await?;
        Ok(learner)
    }

    /// Removes a read replica from the cluster and deletes its data.
    pub(crate) async fn remove_learner(&mut self, learner: usize) -> Result<(), BenchError> {
        self.kill(learner).await?;
        let mut request = Vec::new();
        let body = format!("{{\"id\":\"{}\"}}", learner + 1);
        append_request_with_body(&mut request, "DELETE", "/remove", &body);
        let (status, body) = send_once(self.http(self.leader().await?), &request).await?;
        if status != 200 {
            let text = String::from_utf8_lossy(&body).into_owned();
            return Err(BenchError::Response(text));
        }
        std::fs::remove_dir_all(self.directory(learner)).map_err(BenchError::Runtime)
    }

    fn directory(&self, node: usize) -> PathBuf {
        self.cluster
            .work_directory
            .join(format!("node-{}", node + 1))
    }

    pub(crate) async fn end(mut self) -> Result<(), BenchError> {
        for node in 0..self.nodes.len() {
            if self.nodes[node].running.is_some() {
                self.kill(node).await?;
            }
        }
        Ok(())
    }

    pub(crate) fn http(&self, node: usize) -> &str {
        &self.nodes[node].at.http
    }

    /// Returns the HTTP addresses of the initial members.
    pub(crate) fn all_http(&self) -> Vec<String> {
        (0..self.cluster.size)
            .map(|node| self.http(node).to_owned())
            .collect()
    }

    /// Waits until a node serves linearizable reads.
    pub(crate) async fn ready(&mut self, node: usize) -> Result<(), BenchError> {
        let future = async {
            loop {
                if self.is_caught_up(node).await {
                    return Ok(());
                }
                self.alive(node)?;
                tokio::time::sleep(PAUSE).await;
            }
        };
        with_ready_timeout("a node to become ready", future).await
    }

    async fn is_caught_up(&self, node: usize) -> bool {
        let mut request = Vec::new();
        append_request(&mut request, "GET", "/readyz?sync&timeout=1s");
        matches!(send_once(self.http(node), &request).await, Ok((200, _)))
    }

    /// Completes a checkpoint on every node, which keeps it out of the next measurement.
    pub(crate) async fn checkpoint(&self) -> Result<(), BenchError> {
        let mut request = Vec::new();
        post(&mut request, "/snapshot", "");
        for address in self.all_http() {
            let (status, body) = send_with_timeout(CHECKPOINT_MAX, &address, &request).await?;
            if !(200..300).contains(&status) {
                return Err(BenchError::Response(
                    String::from_utf8_lossy(&body).into_owned(),
                ));
            }
        }
        Ok(())
    }

    /// Waits until the initial members, which must be running, have applied all committed entries.
    pub(crate) async fn wait_for_followers(&self) -> Result<(), BenchError> {
        let future = async {
            for node in 0..self.cluster.size {
                while !self.is_caught_up(node).await {
                    tokio::time::sleep(PAUSE).await;
                }
            }
            Ok(())
        };
        with_ready_timeout("the followers to catch up", future).await
    }

    /// Sends a signal to a running node.
    #[cfg(unix)]
    pub(crate) fn signal(
        &self,
        node: usize,
        signal: sqlrep_launcher::Signal,
    ) -> Result<(), BenchError> {
        let process = self.nodes[node].running.as_ref();
        let process = process.expect("only a running node can receive a signal");
        process.signal(signal).map_err(BenchError::Runtime)
    }

    /// Returns the relays, which exist if the cluster has a delay.
    pub(crate) fn relays(&self) -> Option<&Relays> {
        self.relays.as_ref()
    }

    /// Fails if a node has exited unexpectedly.
    pub(crate) fn alive(&mut self, node: usize) -> Result<(), BenchError> {
        let Some(process) = &mut self.nodes[node].running else {
            return Ok(());
        };
        match process.try_wait().map_err(BenchError::Runtime)? {
            Some(status) => Err(BenchError::Ended {
                node: node + 1,
                status,
            }),
            None => Ok(()),
        }
    }

    /// Waits for a leader and returns its index.
    pub(crate) async fn leader(&self) -> Result<usize, BenchError> {
        let future = async {
            loop {
                for node in
                    (0..self.cluster.size).filter(|node| self.nodes[*node].running.is_some())
                {
                    if self
                        .status(node, "role")
                        .await
                        .is_ok_and(|role| role == "Leader")
                    {
                        return Ok(node);
                    }
                }
                tokio::time::sleep(PAUSE).await;
            }
        };
        with_ready_timeout("a leader", future).await
    }

    /// Returns the field `sqlrep.<name>` of a node's status.
    pub(crate) async fn status(&self, node: usize, name: &str) -> Result<Value, BenchError> {
        let mut request = Vec::new();
        append_request(&mut request, "GET", &format!("/status?key=sqlrep.{name}"));
        let (_, body) = send_once(self.http(node), &request).await?;
        let text = String::from_utf8_lossy(&body).into_owned();
        serde_json::from_slice(&body).map_err(|_| BenchError::Response(text))
    }

    /// Returns the value of one counter or gauge of a node.
    pub(crate) async fn metric(&self, node: usize, name: &str) -> Result<f64, BenchError> {
        let [value] = self.metrics(node, [name]).await?;
        Ok(value)
    }

    /// Returns the values of several metrics, all read at the same time.
    pub(crate) async fn metrics<const N: usize>(
        &self,
        node: usize,
        names: [&str; N],
    ) -> Result<[f64; N], BenchError> {
        let all = self.status(node, "metrics").await?;
        let mut values = [0.0; N];
        for (value, name) in values.iter_mut().zip(names) {
            let found = all.get(name).and_then(Value::as_f64);
            *value =
                found.ok_or_else(|| BenchError::Response(format!("metric {name} is missing")))?;
        }
        Ok(values)
    }

    /// Returns the CPU time of each node since it started.
    pub(crate) fn cpu(&self) -> Vec<Option<Duration>> {
        let used = |node: &Node| cpu::used_by(node.running.as_ref()?.id());
        self.nodes.iter().map(used).collect()
    }

    /// Returns the resident memory of each initial member, in bytes.
    pub(crate) fn resident(&self) -> Option<Vec<u64>> {
        let of = |node: &Node| memory::resident_of(node.running.as_ref()?.id());
        self.nodes[..self.cluster.size].iter().map(of).collect()
    }

    /// Returns the peak resident memory of each initial member, in bytes.
    pub(crate) fn peak_resident(&self) -> Option<Vec<u64>> {
        let of = |node: &Node| memory::most_resident_of(node.running.as_ref()?.id());
        self.nodes[..self.cluster.size].iter().map(of).collect()
    }

    /// Returns the largest resident memory of any initial member in MiB, if it is available.
    pub(crate) fn resident_mib(&self) -> Option<f64> {
        let largest = self.resident()?.into_iter().max()?;
        Some(largest as f64 / f64::from(1 << 20))
    }

    /// Executes idempotent SQL, retrying while the cluster is unavailable. Retries are needed
    /// because a new cluster may still change its leader.
    pub(crate) async fn execute_with_retries(&self, sql: &str) -> Result<(), BenchError> {
        let tried = async {
            loop {
                match self.execute(sql).await {
                    Err(BenchError::Unavailable(_)) => tokio::time::sleep(PAUSE).await,
                    done => return done,
                }
            }
        };
        with_ready_timeout("the cluster to accept writes", tried).await
    }

    /// Runs SQL without parameters on the leader.
    pub(crate) async fn execute(&self, sql: &str) -> Result<(), BenchError> {
        let mut request = Vec::new();
        let body = serde_json::json!([sql]).to_string();
        post(&mut request, "/db/execute", &body);
        self.send_to_leader(&request).await
    }

    /// Sends a request to the leader, and fails unless every statement succeeds.
    pub(crate) async fn send_to_leader(&self, request: &[u8]) -> Result<(), BenchError> {
        let (status, body) = send_once(self.http(self.leader().await?), request).await?;
        let response = super::client::Response {
            status,
            body: &body,
        };
        if response.is_success() {
            Ok(())
        } else {
            Err(response.to_error())
        }
    }
}

/// Awaits a future with the readiness timeout. `what` names the awaited event in the error.
pub(crate) async fn with_ready_timeout<T>(
    what: &'static str,
    future: impl Future<Output = Result<T, BenchError>>,
) -> Result<T, BenchError> {
    match tokio::time::timeout(READY_TIMEOUT, future).await {
        Ok(outcome) => outcome,
        Err(_) => Err(BenchError::Late {
            what,
            waited: READY_TIMEOUT,
        }),
    }
}
