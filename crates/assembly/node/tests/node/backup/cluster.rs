//! Fixture for a three-node, in-process cluster with continuous backup and adjustable clocks.

use crate::SEGMENT_BYTES;
use crate::builder::TestNode;
use sqlrep_core::{IdempotencyKey, LogIndex};
use sqlrep_disk::RealDisk;
use sqlrep_env::{Clock, Env, Moment, UnixMillis};
use sqlrep_node::{ContinuousBackup, Mode, Net, Node, NodeError, Platform, Profile};
use sqlrep_sql::Request;
use sqlrep_transport_tcp::system_sockets;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::sleep;

/// Maximum time by which a node's wall clock lags real time.
pub(crate) const JUMP_MAX_MS: u64 = 7_200_000;

/// A node's clock, whose wall time the test can move.
pub(crate) struct AdjustableClock {
    real: Arc<dyn Clock>,
    pub(crate) ahead_ms: AtomicU64,
}

impl Clock for AdjustableClock {
    fn now(&self) -> Moment {
        self.real.now()
    }

    fn wall(&self) -> UnixMillis {
        UnixMillis(self.real.wall().0 - JUMP_MAX_MS + self.ahead_ms.load(Ordering::Relaxed))
    }
}

/// Creates the backup configuration for a node, given the cluster-wide sequence number of the
/// node's start.
type BackupFactory = Box<dyn Fn(usize) -> ContinuousBackup + Send + Sync>;

pub(crate) struct Cluster {
    directory: TempDir,
    mode: Mode,
    backup: BackupFactory,
    pub(crate) clocks: [Arc<AdjustableClock>; 3],
    disks: [Weak<RealDisk>; 3],
    addresses: Vec<String>,
    /// The running nodes, each with the sequence number of its start.
    pub(crate) nodes: Vec<Option<(usize, Node)>>,
    starts: usize,
}

impl Cluster {
    pub(crate) async fn start(mode: Mode, backup: BackupFactory) -> Self {
        let mut cluster = Self {
            directory: TempDir::new().unwrap(),
            mode,
            backup,
            clocks: [(); 3].map(|()| {
                Arc::new(AdjustableClock {
                    real: Env::real().clock,
                    ahead_ms: AtomicU64::new(JUMP_MAX_MS),
                })
            }),
            disks: Default::default(),
            addresses: Vec::new(),
            nodes: vec![None, None, None],
            starts: 0,
        };
        for at in 0..3 {
            cluster.start_node(at).await;
            let address = cluster.node(at).raft_address().to_owned();
            cluster.addresses.push(address);
        }
        let create = "CREATE TABLE t (id INTEGER PRIMARY KEY, x)";
        let created = cluster.node(0).execute(Request::execute(create)).await;
        created.unwrap();
        cluster
    }

    pub(crate) fn node(&self, at: usize) -> &Node {
        &self.nodes[at].as_ref().unwrap().1
    }

    /// Drops a node to simulate a crash, and restarts it once it has released its disk.
    pub(crate) async fn crash(&mut self, at: usize) {
        drop(self.nodes[at].take());
        // The long polls of other members must not keep the node alive.
        let is_released = || self.disks[at].strong_count() == 0;
        super::wait_until("the crashed node should release its disk", is_released).await;
        self.start_node(at).await;
    }

    async fn start_node(&mut self, at: usize) {
        self.starts += 1;
        let node = self.launch(at, (self.backup)(self.starts)).await;
        self.nodes[at] = Some((self.starts, node));
    }

    async fn launch(&mut self, at: usize, backup: ContinuousBackup) -> Node {
        let builder = TestNode::new(self.directory.path().join(at.to_string()))
            .mode(self.mode)
            .profile(Profile::Fast)
            .with(|options| {
                options.backup = Some(backup.clone());
                // Small segments let the threads of a dropped node exit promptly, instead of first
                // filling a large file.
                options.log_segment_bytes = SEGMENT_BYTES;
                let disk = Arc::new(RealDisk::open(&options.directory).unwrap());
                self.disks[at] = Arc::downgrade(&disk);
                options.scratch_directory = Some(options.directory.clone());
                options.platform = Some(Platform {
                    disk,
                    network: Net::Sockets(
                        system_sockets(&sqlrep_transport_tcp::Options::default()),
                    ),
                    env: Env {
                        clock: self.clocks[at].clone(),
                        ..Env::real()
                    },
                });
            });
        let builder = match self.addresses.get(at) {
            Some(own) => builder
                .raft_address(own.clone())
                .join(self.addresses.clone()),
            None => builder.join(self.addresses.first().cloned()),
        };
        let node = loop {
            match builder.clone().start().await {
                // The crashed node may not have released its port yet.
                Err(NodeError::Listen { .. }) => sleep(Duration::from_millis(50)).await,
                started => break started.unwrap(),
            }
        };
        node.entered().await.unwrap();
        node
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().flatten().map(|(_, node)| node)
    }

    pub(crate) async fn stop(self) {
        for (_, node) in self.nodes.into_iter().flatten() {
            Box::pin(node.stop()).await;
        }
    }

    /// Inserts the row `id`, retrying until the write succeeds. Returns the write's log index.
    pub(crate) async fn write(&self, id: i64) -> LogIndex {
        let key = IdempotencyKey::new(&format!("write {id}")).unwrap();
        let insert = format!("INSERT INTO t VALUES ({id}, randomblob(500))");
        loop {
            for node in self.running() {
                let insert = Request::execute(insert.clone());
                if let Ok(response) = node.execute_once(insert, key.clone()).await {
                    return response.entry.unwrap().index;
                }
            }
            sleep(Duration::from_millis(20)).await;
        }
    }
}
