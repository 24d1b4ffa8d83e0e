//! Two clusters with one backup destination: an owner, and a successor that is restored from it.
//!
//! Both write, stop and restart in a random order. Nobody allows a takeover, so the backup must
//! never lose a write that it once contained. The main simulation's checks assume a single history,
//! so this scenario has a network and an object store of its own.

use crate::bucket::Bucket;
use crate::random::Random;
use crate::scratch::{ScratchDisk, host_directory};
use crate::sockets::SimulatedSockets;
use crate::time::NodeClock;
use crate::world::World;
use async_trait::async_trait;
use bytes::Bytes;
use sqlrep_backup::{Goal, Levels, Plan, read_back};
use sqlrep_core::NodeId;
use sqlrep_core::memory::RuntimeTimer;
use sqlrep_disk::{Loss, SimulatedDisk};
use sqlrep_env::{Env, SimulatedEntropy, SimulatedExecutor};
use sqlrep_node::{ContinuousBackup, Mode, Net, Node, NodeOptions, Platform, Profile};
use sqlrep_service::{ByteStream, LoadOptions};
use sqlrep_sql::Request;
use sqlrep_vfs::rusqlite::Connection;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::sleep;

const CONTINUED: &str = "successors that continued the backup";
const REJECTED: &str = "successors that were rejected";

/// Names of the counters for the outcomes of a successor's first write.
pub(crate) const COUNTERS: [&str; 2] = [CONTINUED, REJECTED];

const STEPS: u32 = 6;

/// Time within which a write must be backed up. It is much shorter than a lease.
const DURABLE_MAX: Duration = Duration::from_secs(2);

/// Time within which a successor sees the owner renew its lease.
const RENEWAL_MAX: Duration = Duration::from_secs(11);

const READY_MAX: Duration = Duration::from_secs(30);

const OWNER: usize = 0;
const SUCCESSOR: usize = 1;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// Runs the scenario of the seed, and records its problems and counters in `world`.
pub(crate) fn run(world: &World) {
    let mut sim = turmoil::Builder::new()
        .rng_seed(world.seed)
        .simulation_duration(Duration::from_secs(600))
        .tcp_capacity(1_024)
        .build();
    world.note("a successor cluster");
    let scenario = Scenario {
        world: world.clone(),
        random: Random::new(world.seed, "succession"),
        bucket: Bucket::new(world),
        scratch: host_directory(),
        clusters: Default::default(),
        stored: BTreeSet::new(),
        owner: OWNER,
    };
    sim.client("clusters", scenario.run());
    if let Err(error) = sim.run() {
        world.problem(format_args!("with a successor cluster: {error}"));
    }
}

#[derive(Default)]
struct Cluster {
    disks: Vec<SimulatedDisk>,
    nodes: Vec<Node>,
    rows: BTreeSet<u64>,
}

struct Scenario {
    world: World,
    random: Random,
    bucket: Bucket,
    scratch: TempDir,
    clusters: [Cluster; 2],
    /// The rows that the backup must contain.
    stored: BTreeSet<u64>,
    /// The cluster that must own the destination.
    owner: usize,
}

struct File(Option<Bytes>);

#[async_trait]
impl ByteStream for File {
    async fn next(&mut self) -> Result<Option<Bytes>, String> {
        Ok(self.0.take())
    }
}

impl Scenario {
    async fn run(mut self) -> Outcome {
        for cluster in &mut self.clusters {
            let size = *self.random.pick(&[1, 3]);
            cluster.disks = (0..size)
                .map(|_| SimulatedDisk::new(self.random.any()))
                .collect();
        }
        self.start(OWNER).await?;
        let create = Request::execute("CREATE TABLE t (id INTEGER PRIMARY KEY)");
        self.node(OWNER).execute(create).await?;
        self.write(OWNER).await?;
        if self.random.chance(50) {
            self.stop(OWNER).await?;
        }
        self.start(SUCCESSOR).await?;
        let file = Box::new(File(Some(self.restore().await?.into())));
        self.node(SUCCESSOR)
            .admin()
            .load(file, LoadOptions::default())
            .await?;
        self.clusters[SUCCESSOR].rows = self.stored.clone();
        for _ in 0..STEPS {
            let at = *self.random.pick(&[OWNER, SUCCESSOR]);
            if self.clusters[at].nodes.is_empty() {
                self.start(at).await?;
            } else if self.random.chance(60) {
                self.write(at).await?;
            } else {
                self.stop(at).await?;
            }
            sleep(self.random.millis(300, 1_000)).await;
            self.check_backup().await?;
        }
        for at in [OWNER, SUCCESSOR] {
            if !self.clusters[at].nodes.is_empty() {
                self.stop(at).await?;
            }
        }
        self.check_backup().await
    }

    fn node(&self, at: usize) -> &Node {
        self.random.pick(&self.clusters[at].nodes)
    }

    /// Writes a row, which must be backed up exactly if the cluster is entitled to the destination.
    async fn write(&mut self, at: usize) -> Outcome {
        let id = self.world.unique();
        self.world.note(format_args!("cluster {at} writes {id}"));
        let is_successor = at != self.owner && self.clusters[at].rows == self.stored;
        if is_successor && self.clusters[self.owner].nodes.is_empty() {
            self.owner = at;
            self.world.count(CONTINUED);
        }
        let insert = Request::execute(format!("INSERT INTO t VALUES ({id})"));
        let entry = self.node(at).execute(insert).await?.entry;
        let index = entry.ok_or("a write has no log entry")?.index;
        self.clusters[at].rows.insert(id);
        let durable = self.node(at).admin().backed_up(index, DURABLE_MAX).await;
        if durable.is_ok() != (at == self.owner) {
            let owner = self.owner;
            return Err(format!("cluster {owner} is the owner, but {at} got {durable:?}").into());
        }
        if durable.is_ok() {
            self.stored.insert(id);
        } else if is_successor {
            self.world.count(REJECTED);
            if self.random.chance(50) {
                self.stop(self.owner).await?;
                sleep(DURABLE_MAX).await;
            } else {
                sleep(RENEWAL_MAX).await;
            }
        }
        Ok(())
    }

    /// Stops the nodes in a random order. All must report success exactly if the backup has the
    /// cluster's state.
    async fn stop(&mut self, at: usize) -> Outcome {
        self.world.note(format_args!("cluster {at} stops"));
        let (cluster, mut finished) = (&mut self.clusters[at], Ok(()));
        while !cluster.nodes.is_empty() {
            let next = self.random.below(cluster.nodes.len() as u64);
            let mut node = cluster.nodes.remove(usize::try_from(next)?);
            finished = finished.and(node.finish_backup().await);
            Box::pin(node.stop()).await;
            sleep(self.random.millis(1, 300)).await;
        }
        if finished.is_ok() != (cluster.rows == self.stored) {
            return Err(format!("cluster {at} wrongly stopped with {finished:?}").into());
        }
        Ok(())
    }

    async fn start(&mut self, at: usize) -> Outcome {
        self.world.note(format_args!("cluster {at} starts"));
        for disk in &mut self.clusters[at].disks {
            *disk = disk.crash(Loss::Everything);
        }
        for position in 0..self.clusters[at].disks.len() {
            let node = Box::pin(Node::start(self.options(at, position))).await?;
            self.clusters[at].nodes.push(node);
        }
        for node in &self.clusters[at].nodes {
            node.ready(READY_MAX).await?;
        }
        Ok(())
    }

    fn options(&self, at: usize, position: usize) -> NodeOptions {
        let disks = &self.clusters[at].disks;
        let address = |position| format!("127.0.0.1:40{at}{position}");
        let scratch = self.scratch.path().join(self.world.unique().to_string());
        let mut options = NodeOptions::new(address(position));
        options.mode = Some([Mode::Statement, Mode::Page][usize::from(self.world.seed % 2 == 1)]);
        options.node_id = NodeId::new(position as u64 + 1);
        options.raft_address = address(position);
        options.join = (0..disks.len()).map(address).collect();
        options.bootstrap_expect = u32::try_from(disks.len()).ok();
        options.profile = Profile::Fast;
        options.log_segment_bytes = 1 << 20;
        options.backup = Some(ContinuousBackup {
            store: self.bucket.connect((10 * at + position + 1) as u64),
            interval: self.random.millis(50, 1_000),
            levels: Levels::default(),
            prove: None,
        });
        options.platform = Some(Platform {
            disk: Arc::new(ScratchDisk::new(
                &self.world,
                disks[position].clone(),
                &scratch,
            )),
            network: Net::Sockets(Arc::new(SimulatedSockets)),
            env: self.env(),
        });
        options.scratch_directory = Some(scratch);
        options
    }

    fn env(&self) -> Env {
        let timer = RuntimeTimer::begin();
        Env {
            clock: Arc::new(NodeClock::new(
                timer.clone(),
                self.world.now(),
                Arc::default(),
                Arc::default(),
                100,
            )),
            entropy: Arc::new(SimulatedEntropy::new(self.random.any())),
            executor: Arc::new(SimulatedExecutor::new(timer, |_| Duration::from_micros(50))),
        }
    }

    async fn restore(&self) -> Outcome<Vec<u8>> {
        let store = self.bucket.connect(0);
        let plan = Plan::find(&store, Goal::Newest).await?;
        let (sender, pages) = mpsc::channel();
        let visit = move |number, page: &[u8]| {
            sender
                .send((number, page.to_vec()))
                .expect("the receiver outlives the restore");
        };
        read_back(store, plan, self.env().clock, visit).await?;
        Ok(BTreeMap::from_iter(pages.try_iter())
            .into_values()
            .flatten()
            .collect())
    }

    async fn check_backup(&self) -> Outcome {
        let (bytes, mut sqlite) = (self.restore().await?, Connection::open_in_memory()?);
        sqlite.deserialize_read_exact("main", &bytes[..], bytes.len(), true)?;
        let mut select = sqlite.prepare("SELECT id FROM t")?;
        let rows = select.query_map([], |row| row.get(0).map(i64::cast_unsigned))?;
        let rows = rows.collect::<Result<BTreeSet<_>, _>>()?;
        if rows != self.stored {
            return Err(format!("the backup has {rows:?} instead of {:?}", self.stored).into());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_successor_never_replaces_newer_data() {
        let mut counted = BTreeSet::new();
        for seed in 1..=12 {
            let world = World::new(seed);
            run(&world);
            assert!(world.problems().is_empty(), "{seed}: {:#?}", world.trace());
            counted.extend(world.counts().into_keys());
        }
        assert_eq!(counted, BTreeSet::from(COUNTERS));
    }
}
