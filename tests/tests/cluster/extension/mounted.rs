//! A cluster in which every node mounts the database.

use crate::harness::cluster::Cluster;
use crate::harness::process::NodeProcess;
use crate::harness::trap::Hold;
use crate::harness::waiting::until;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};

pub(super) fn metric(node: &NodeProcess, name: &str) -> u64 {
    node.metric(name)
}

/// A cluster in page mode. It dereferences to its [`Cluster`].
pub(super) struct Mounted(Cluster);

impl Mounted {
    /// Starts three nodes with the additional `flags`, and waits until all are ready.
    pub(super) fn start(flags: &[&str]) -> Self {
        let flags = [&["--mode=page"], flags].concat();
        Self::mount(Cluster::with_flags(3, &flags))
    }

    /// Starts three aged nodes on which a [`Hold`] is possible, and waits until all are ready.
    pub(super) fn start_with_traps() -> Self {
        let mut cluster = Cluster::with_flags(3, &["--mode=page"]).aged();
        Hold::install(&mut cluster);
        Self::mount(cluster)
    }

    /// Starts the nodes of `cluster` with their mounts, and waits until all are ready.
    pub(super) fn mount(cluster: Cluster) -> Self {
        let mut cluster = Self(cluster);
        (0..3).for_each(|node| cluster.spawn(node));
        cluster.wait_until_ready();
        for node in 0..3 {
            until("the marker exists", || {
                cluster.marker(node).exists().then_some(())
            });
        }
        cluster
    }

    /// Starts a node that isn't running, without waiting for it.
    pub(super) fn spawn(&mut self, node: usize) {
        let mut flags = self.bootstrap_flags();
        flags.push(format!("--mount={}", self.marker(node).display()));
        self.nodes[node].spawn(&flags);
    }

    /// Returns the path that applications on a node's machine open.
    pub(super) fn marker(&self, node: usize) -> PathBuf {
        self.nodes[node].directory.with_extension("db")
    }

    /// Returns the indexes of the leader and of a follower.
    pub(super) fn leader_and_follower(&mut self) -> (usize, usize) {
        let leader = self.leader();
        (leader, (leader + 1) % 3)
    }

    /// Replaces the database with a SQLite file, through `node`.
    pub(super) fn load(&self, node: usize, file: &Path) {
        let response = self.nodes[node].upload("/db/load", &std::fs::read(file).unwrap());
        let response = response.unwrap();
        assert_eq!(response.status, 200, "{}", response.text);
    }
}

impl Deref for Mounted {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.0
    }
}

impl DerefMut for Mounted {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.0
    }
}
