//! `sqlrep bench http`: three nodes in processes of their own, loaded over HTTP by this one.
//!
//! ```text
//!   this process: load (one thread), raw probe, plain SQLite ──HTTP──► node 1, node 2, node 3 (children, kill -9)
//! ```
//!
//! | part | cluster | rows |
//! | --- | --- | --- |
//! | writes | one per sync floor | one-row INSERTs of 1 and 64 clients beside raw syncs and plain SQLite |
//! | bulk | one | 50,000 INSERTs in one request beside plain SQLite |
//! | reads | one | point SELECTs at each level beside an empty answer of the same node |
//! | backup | two | what a continuous backup costs, and how soon a write is in it |
//! | holders | one | what clients that think within a transaction cost others |
//! | drivers | one | what libSQL's protocol costs beside /db/execute and /db/query |
//! | kills | one | how long no write is acknowledged when the leader is killed |
//! | secured | one | what TLS and users cost |
//! | rolling | one | how long no write is acknowledged while all nodes are stopped and started in turn |
//! | releases | two | rates and memory beside another build of sqlrep |
//! | restart | one | how long a killed node takes to be ready, and what it replays |
//!
//! The nodes and the load share the machine: rates tell of all of them together, counts and CPU of the nodes alone.

mod backed_up;
mod bulk;
pub(crate) mod client;
mod drivers;
mod floors;
mod holders;
mod idle;
mod kills;
pub(crate) mod load;
pub(crate) mod nodes;
mod reads;
mod releases;
mod restart;
pub(crate) mod rolling;
mod secured;
mod turning;
mod unreplicated;
mod writes;

use crate::{BenchError, Report};
use nodes::{Cluster, NODES, Nodes};
use sqlrep_env::Env;
use sqlrep_node::Mode;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::runtime::Runtime;

/// What a write survives once it is acknowledged.
pub(crate) const REPLICATED: &str = "power loss (fdatasync on 2 of 3 nodes)";

/// A part of the measurement; each has a cluster of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// One-row INSERTs.
    Writes,
    /// Many INSERTs in one request.
    Bulk,
    /// Point SELECTs.
    Reads,
    /// TLS and users.
    Secured,
    /// A continuous backup.
    Backup,
    /// Transactions that are held open.
    Holders,
    /// libSQL's protocol.
    Drivers,
    /// Lost leaders.
    Kills,
    /// All nodes restarted in turn.
    Rolling,
    /// Restart of a node with a large database.
    Restart,
    /// Another build of sqlrep; there has to be [one](HttpBench::other).
    Releases,
}

/// What is measured, and where.
pub struct HttpBench {
    /// The program that runs a node when called with `node` and a node's flags.
    pub program: PathBuf,
    /// Another build to compare with; none: there is none.
    pub other: Option<PathBuf>,
    /// An empty folder on the disk in question.
    pub folder: PathBuf,
    /// Clocks, randomness and threads.
    pub env: Env,
    /// How changes travel.
    pub mode: Mode,
    /// Rounds.
    pub rounds: usize,
    /// How long each part of a round runs.
    pub slice: Duration,
    /// Each sync of nodes and baselines lasts at least this long; none measures writes with each floor that a target
    /// names, and the rest without.
    pub sync_floor: Option<Duration>,
    /// Leaders that are killed.
    pub kills: usize,
    /// Bytes of the database that a node is restarted with.
    pub database_bytes: u64,
    /// How long it is loaded before.
    pub restart_load: Duration,
}

impl HttpBench {
    /// Statement mode, nine rounds of slices of a second, 20 kills, 200 MB and 60 s of load before the restart.
    #[must_use]
    pub fn new(program: PathBuf, folder: PathBuf, env: Env) -> Self {
        Self {
            program,
            other: None,
            folder,
            env,
            mode: Mode::Statement,
            rounds: 9,
            slice: Duration::from_secs(1),
            sync_floor: None,
            kills: 20,
            database_bytes: 200_000_000,
            restart_load: Duration::from_secs(60),
        }
    }

    async fn nodes(&self, name: &str, floor: Option<Duration>) -> Result<Nodes, BenchError> {
        self.nodes_with(name, floor, Vec::new()).await
    }

    async fn nodes_of(&self, program: &Path, name: &str) -> Result<Nodes, BenchError> {
        let cluster = self.cluster(program, name, self.sync_floor, Vec::new())?;
        Nodes::start(cluster, &self.env).await
    }

    /// Nodes with further flags.
    async fn nodes_with(
        &self,
        name: &str,
        floor: Option<Duration>,
        flags: Vec<String>,
    ) -> Result<Nodes, BenchError> {
        let cluster = self.cluster(&self.program, name, floor, flags)?;
        Nodes::start(cluster, &self.env).await
    }

    fn cluster(
        &self,
        program: &Path,
        name: &str,
        sync_floor: Option<Duration>,
        flags: Vec<String>,
    ) -> Result<Cluster, BenchError> {
        let folder = self.folder.join(name);
        std::fs::create_dir(&folder).map_err(BenchError::Runtime)?;
        Ok(Cluster {
            program: program.to_owned(),
            folder,
            mode: self.mode,
            size: NODES,
            sync_floor,
            delay: None,
            flags,
            apart: false,
        })
    }
}

/// Measures a part; `told` takes each report as soon as it is there.
///
/// # Errors
///
/// A node, the disk or plain SQLite fails, or no round was steady.
pub fn http(bench: &HttpBench, part: Part, told: &mut dyn FnMut(Report)) -> Result<(), BenchError> {
    let runtime = runtime()?;
    match part {
        Part::Writes => {
            let all = [None, Some(writes::FLOOR_RATE), Some(writes::FLOOR_LATENCY)];
            let one = [bench.sync_floor];
            let floors = if bench.sync_floor.is_none() {
                &all[..]
            } else {
                &one
            };
            for floor in floors {
                told(writes::writes(bench, &runtime, *floor)?);
            }
        }
        Part::Bulk => told(runtime.block_on(bulk::bulk(bench))?),
        Part::Reads => told(reads::reads(bench, &runtime)?),
        Part::Secured => told(secured::secured(bench, &runtime)?),
        Part::Backup => told(runtime.block_on(backed_up::backed_up(bench))?),
        Part::Holders => told(runtime.block_on(holders::holders(bench))?),
        Part::Drivers => told(runtime.block_on(drivers::drivers(bench))?),
        Part::Kills => told(runtime.block_on(kills::kills(bench))?),
        Part::Rolling => told(runtime.block_on(rolling::rolling(bench))?),
        Part::Restart => told(runtime.block_on(restart::restart(bench))?),
        Part::Releases => {
            if let Some(other) = &bench.other {
                told(runtime.block_on(releases::releases(bench, other))?);
            }
        }
    }
    Ok(())
}

/// One thread: slices of load run on it, baselines between them.
pub(crate) fn runtime() -> Result<Runtime, BenchError> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(BenchError::Runtime)
}
