//! `sqlrep bench http`: runs three nodes as child processes and sends them load over HTTP.
//!
//! ```text
//!   this process (load generator, raw probe, plain SQLite) ──HTTP──► node 1, node 2, node 3
//! ```
//!
//! | part | clusters | measures |
//! | --- | --- | --- |
//! | writes | one per sync floor | single-row INSERTs from 1 and 64 clients |
//! | bulk | two | 50,000 INSERTs in one request |
//! | reads | one | point SELECTs at each consistency level |
//! | backup | two | the cost and latency of a continuous backup |
//! | holders | one | the effect of open transactions on other writers |
//! | drivers | one | the overhead of libSQL's protocol |
//! | kills | one | failover time after the leader is killed |
//! | secured | two | the cost of TLS and authentication |
//! | rolling | one | the longest write gap during a rolling restart |
//! | restart | one | the restart time of a killed node, and how much log it replays |
//! | sustained | one | the rate of INSERTs with random keys after a long load |
//!
//! `sqlrep bench library` uses the same kind of cluster, through `libsqlrep` instead of HTTP, and
//! `sqlrep bench changes` uses two such clusters to measure the change feed.
//!
//! The nodes and the load generator share the machine. Rates therefore depend on all of them
//! together, whereas counters and node CPU times describe only the nodes.

mod backup;
mod bulk;
mod changes;
pub(crate) mod client;
mod drivers;
mod failover_clients;
mod holders;
mod kills;
#[cfg(unix)]
mod library;
pub(crate) mod load;
mod neighbors;
pub(crate) mod nodes;
mod reads;
mod restart;
pub(crate) mod rolling;
mod secured;
mod sustained;
mod writes;

pub use neighbors::neighbors;
pub use sustained::sustained;

pub use changes::changes;
#[cfg(unix)]
pub use library::{library, library_with_delay};

use crate::{BenchError, Report};
use nodes::{Cluster, NODES, Nodes};
use sqlrep_env::Env;
use sqlrep_node::Mode;
use std::path::PathBuf;
use std::time::Duration;
use tokio::runtime::Runtime;

/// The kind of failure that an acknowledged write survives.
pub(crate) const REPLICATED: &str = "power loss (fdatasync on 2 of 3 nodes)";

/// One of the HTTP benchmarks. Each starts its own cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// Single-row INSERTs.
    Writes,
    /// Many INSERTs in one request.
    Bulk,
    /// Point SELECTs.
    Reads,
    /// TLS and authentication.
    Secured,
    /// A continuous backup.
    Backup,
    /// Transactions that are held open.
    Holders,
    /// libSQL's protocol.
    Drivers,
    /// Failover after the leader is killed.
    Kills,
    /// A rolling restart of all nodes.
    Rolling,
    /// Restart of a node with a large database.
    Restart,
}

/// Configuration of the HTTP benchmarks.
pub struct HttpBench {
    /// Path of the `sqlrep` binary that runs the nodes.
    pub program: PathBuf,
    /// An empty directory on the disk under test.
    pub work_directory: PathBuf,
    /// The source of time, randomness and threads.
    pub env: Env,
    /// The replication mode.
    pub mode: Mode,
    /// Number of rounds.
    pub rounds: usize,
    /// Duration of each slice of a round.
    pub slice: Duration,
    /// Minimum duration of each sync, in the nodes and the baselines. If `None`, writes are
    /// measured three times: with no minimum, with 1 ms and with 4 ms. The other parts then run
    /// with no minimum.
    pub sync_floor: Option<Duration>,
    /// Number of times the leader is killed.
    pub kills: usize,
    /// Size of the database in the restart benchmark, in bytes.
    pub database_bytes: u64,
    /// Duration of the write load before each restart.
    pub restart_load: Duration,
}

impl HttpBench {
    /// Creates the default configuration: statement mode, nine rounds, one-second slices, 20 kills,
    /// and a 200 MB database with 60 s of load before a restart.
    #[must_use]
    pub fn new(program: PathBuf, work_directory: PathBuf, env: Env) -> Self {
        Self {
            program,
            work_directory,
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

    /// Starts a cluster whose nodes have additional flags.
    async fn nodes_with(
        &self,
        name: &str,
        floor: Option<Duration>,
        flags: Vec<String>,
    ) -> Result<Nodes, BenchError> {
        let cluster = self.cluster(name, floor, flags)?;
        Nodes::start(cluster).await
    }

    fn cluster(
        &self,
        name: &str,
        sync_floor: Option<Duration>,
        flags: Vec<String>,
    ) -> Result<Cluster, BenchError> {
        let work_directory = self.work_directory.join(name);
        std::fs::create_dir(&work_directory).map_err(BenchError::Runtime)?;
        Ok(Cluster {
            program: self.program.clone(),
            work_directory,
            mode: self.mode,
            size: NODES,
            sync_floor,
            delay: None,
            flags,
            separate_cpus: false,
        })
    }
}

/// Runs one of the HTTP benchmarks, and passes each report to `on_result` as soon as it is
/// available.
///
/// # Errors
///
/// Fails if a node, the disk or plain SQLite fails, or if no round was stable.
pub fn http(
    bench: &HttpBench,
    part: Part,
    on_result: &mut dyn FnMut(Report),
) -> Result<(), BenchError> {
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
                on_result(writes::writes(bench, &runtime, *floor)?);
            }
        }
        Part::Bulk => on_result(runtime.block_on(bulk::bulk(bench))?),
        Part::Reads => on_result(reads::reads(bench, &runtime)?),
        Part::Secured => on_result(secured::secured(bench, &runtime)?),
        Part::Backup => on_result(runtime.block_on(backup::backup(bench))?),
        Part::Holders => on_result(runtime.block_on(holders::holders(bench))?),
        Part::Drivers => on_result(runtime.block_on(drivers::drivers(bench))?),
        Part::Kills => on_result(runtime.block_on(kills::kills(bench))?),
        Part::Rolling => on_result(runtime.block_on(rolling::rolling(bench))?),
        Part::Restart => on_result(runtime.block_on(restart::restart(bench))?),
    }
    Ok(())
}

/// Creates the single-threaded runtime for the load generator. Baselines run on the same thread,
/// between the slices of load.
pub(crate) fn runtime() -> Result<Runtime, BenchError> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(BenchError::Runtime)
}
