//! A local cluster, and the invariants that tests verify on it.

use crate::harness::client::Outcome;
use crate::harness::mode::database;
use crate::harness::process::{NodeProcess, free_addresses};
use crate::harness::waiting::{LIMIT, until, until_within};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;
use tempfile::TempDir;

/// A cluster of node processes on the loopback interface.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<NodeProcess>,
    temp_dir: TempDir,
    /// Flags that are passed to every node.
    flags: Vec<String>,
    pub(crate) is_aged: bool,
}

impl Cluster {
    /// Creates a cluster of `size` initial members without starting them.
    pub(crate) fn new(size: usize) -> Self {
        Self::with_flags(size, &[])
    }

    /// Like [`new`](Self::new), but passes `flags` to every node.
    pub(crate) fn with_flags(size: usize, flags: &[&str]) -> Self {
        let temp_dir = tempfile::tempdir().unwrap();
        let addresses = free_addresses(2 * size);
        let nodes = (1..)
            .zip(addresses.as_chunks::<2>().0)
            .map(|(id, pair)| NodeProcess::new(id, temp_dir.path(), &pair[0], &pair[1]))
            .collect();
        let databases = database().map(|_| &"--databases");
        Self {
            nodes,
            temp_dir,
            flags: flags
                .iter()
                .chain(databases)
                .map(|&flag| flag.to_owned())
                .collect(),
            is_aged: false,
        }
    }

    /// Gives nodes that haven't started yet such small limits that they purge their logs, begin new
    /// segments, spill pages, and evict keys and events all the time. A node that was down for a
    /// moment then often needs a snapshot.
    pub(crate) fn aged(mut self) -> Self {
        self.nodes.iter_mut().for_each(NodeProcess::age);
        self.is_aged = true;
        self
    }

    /// Like [`start`](Self::start), for an [aged](Self::aged) cluster.
    pub(crate) fn start_aged(size: usize) -> Self {
        let mut cluster = Self::new(size).aged();
        cluster.start_all();
        cluster
    }

    /// Starts `size` initial members and waits until all are ready.
    pub(crate) fn start(size: usize) -> Self {
        let mut cluster = Self::new(size);
        cluster.start_all();
        cluster
    }

    /// Returns the flags of an initial member, apart from its own ID, directory and addresses.
    pub(crate) fn bootstrap_flags(&self) -> Vec<String> {
        let mut flags = self.join_flags();
        flags.push(format!("--bootstrap-expect={}", self.nodes.len()));
        flags
    }

    /// Returns the flags of a node that joins later.
    pub(crate) fn join_flags(&self) -> Vec<String> {
        let addresses: Vec<&str> = self.nodes.iter().map(|node| node.raft.as_str()).collect();
        let join = format!("--join={}", addresses.join(","));
        self.flags.iter().cloned().chain([join]).collect()
    }

    /// Starts every node that isn't running, and waits until all are ready.
    pub(crate) fn start_all(&mut self) {
        self.start_all_within(LIMIT);
    }

    /// Like [`start_all`](Self::start_all), but with an explicit timeout.
    pub(crate) fn start_all_within(&mut self, limit: Duration) {
        let bootstrap_flags = self.bootstrap_flags();
        for node in &mut self.nodes {
            if !node.is_running() {
                node.spawn(&bootstrap_flags);
            }
        }
        self.wait_until_ready_within(limit);
    }

    pub(crate) fn wait_until_ready(&self) {
        self.wait_until_ready_within(LIMIT);
    }

    fn wait_until_ready_within(&self, limit: Duration) {
        for node in &self.nodes {
            until_within(limit, &format!("node {} is ready", node.id), || {
                node.is_ready().then_some(())
            });
        }
        if let Some(name) = database() {
            let path = format!("/v1/namespaces/{name}/create");
            let created = self.nodes[0].send(&path, "{}").unwrap();
            assert!(
                created.status == 200 || created.text.contains("exists"),
                "{created:?}"
            );
        }
    }

    /// Creates an additional node with its own directory and ports, without starting it.
    pub(crate) fn new_node(&self, id: u64) -> NodeProcess {
        let addresses = free_addresses(2);
        let mut node = NodeProcess::new(id, self.temp_dir.path(), &addresses[0], &addresses[1]);
        if self.is_aged {
            node.age();
        }
        node
    }

    /// Waits until a running node reports that it is the leader, and returns its index in `nodes`.
    pub(crate) fn leader(&mut self) -> usize {
        until("a node is the leader", || {
            let running: Vec<bool> = self.nodes.iter_mut().map(NodeProcess::is_running).collect();
            (0..self.nodes.len()).filter(|at| running[*at]).find(|at| {
                let state = self.nodes[*at].get("/status");
                state.is_some_and(|(_, text)| text.contains("\"state\":\"Leader\""))
            })
        })
    }

    /// Kills every node, once `survivor` can be recovered with all writes so far. A node may serve
    /// a write before it has synced it, so the survivor first has to be in a write's majority.
    pub(crate) fn kill_all_for_recovery_of(&mut self, survivor: usize) {
        self.nodes.iter().for_each(NodeProcess::wait_until_joined);
        let size = self.nodes.len();
        let order: Vec<usize> = (0..size).map(|step| (survivor + step) % size).collect();
        let (majority, minority) = order.split_at(size / 2 + 1);
        minority.iter().for_each(|&at| self.nodes[at].kill());
        let node = &self.nodes[survivor];
        let write = json!(["CREATE TABLE synced (a)", "DROP TABLE synced"]);
        until("the survivor has synced a later write", || {
            let outcome = node.write("/db/execute?transaction", &write);
            matches!(outcome, Outcome::Committed).then_some(())
        });
        let status = node.status();
        let line = format!("cluster {}", status["sqlrep"]["cluster"].as_str().unwrap());
        until("the survivor has stored its cluster", || {
            let identity = std::fs::read_to_string(node.directory.join("identity")).unwrap();
            identity.contains(&line).then_some(())
        });
        majority.iter().for_each(|&at| self.nodes[at].kill());
    }

    /// Runs a linearizable query, waits until every node returns the same rows at level `none`,
    /// and returns the rows.
    pub(crate) fn query_all(&self, sql: &str) -> Value {
        let first = until("a linearizable read succeeds", || {
            self.nodes[0].rows(sql, "linearizable").ok()
        });
        for node in &self.nodes {
            until(
                &format!("node {} returns the same rows as the first node", node.id),
                || (node.rows(sql, "none").ok()? == first).then_some(()),
            );
        }
        first
    }

    /// Asserts that `ledger` contains every acknowledged ID, no rejected ID and no duplicate, and
    /// that all databases are identical.
    pub(crate) fn check_ledger(&self, done: &BTreeSet<u64>, rejected: &BTreeSet<u64>) {
        let rows = self.query_all("SELECT id FROM ledger ORDER BY id");
        let found: Vec<u64> = rows
            .as_array()
            .map(|rows| rows.iter().map(|row| row[0].as_u64().unwrap()).collect())
            .unwrap_or_default();
        let distinct: BTreeSet<u64> = found.iter().copied().collect();
        assert_eq!(distinct.len(), found.len(), "a write was applied twice");
        let lost: Vec<_> = done.difference(&distinct).collect();
        assert!(lost.is_empty(), "acknowledged writes were lost: {lost:?}");
        let ghosts: Vec<_> = rejected.intersection(&distinct).collect();
        assert!(ghosts.is_empty(), "rejected writes are present: {ghosts:?}");
        self.assert_same_checksums();
    }

    /// Waits until all nodes have the same applied index, and asserts that their checksums match.
    pub(crate) fn assert_same_checksums(&self) {
        until("all nodes have the same applied index", || {
            let seen: Vec<(Value, Value)> = self
                .nodes
                .iter()
                .map(|node| {
                    let status = node.status();
                    (
                        status["store"]["db_applied_index"].clone(),
                        status["sqlrep"]["checksum"].clone(),
                    )
                })
                .collect();
            let same_index = seen.iter().all(|one| one.0 == seen[0].0);
            if same_index {
                assert!(seen.iter().all(|one| one.1 == seen[0].1), "{seen:?}");
            }
            same_index.then_some(())
        });
    }
}
