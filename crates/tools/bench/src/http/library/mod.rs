//! An application that opens the cluster's database through `libsqlrep`, compared with plain SQLite
//! in WAL mode and with `sqlrep mount`.
//!
//! The application is this process. It runs the same code on both kinds of database, with the same
//! SQLite.

#[cfg(target_os = "linux")]
mod fuse;
mod leases;
mod reads;
mod writes;

use super::HttpBench;
use super::nodes::{NODE_NUMBER, Nodes};
use crate::{BenchError, Report};
use sqlrep_vfs::rusqlite::Connection;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::runtime::Runtime;

const BUSY_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the benchmarks of `libsqlrep` on three nodes, which must use page mode. Afterwards, the
/// library remains the default VFS of this process.
///
/// # Errors
///
/// Fails if a node, the library or plain SQLite fails.
pub fn library(bench: &HttpBench, on_result: &mut dyn FnMut(Report)) -> Result<(), BenchError> {
    library_with_delay(bench, None, on_result)
}

/// Like [`library`], with relays that add `delay` between the nodes, in each direction.
///
/// # Errors
///
/// As for [`library`].
pub fn library_with_delay(
    bench: &HttpBench,
    delay: Option<Duration>,
    on_result: &mut dyn FnMut(Report),
) -> Result<(), BenchError> {
    sqlrep_extension::register().map_err(other)?;
    let runtime = super::runtime()?;
    let mut report = |mut report: Report| {
        if let Some(delay) = delay {
            report.title += &format!(", {delay:?} more between nodes in each direction");
        }
        on_result(report);
    };
    report(reads::reads(bench, delay, &runtime)?);
    report(writes::writes(bench, delay, &runtime)?);
    report(leases::leases(bench, delay, &runtime)?);
    #[cfg(target_os = "linux")]
    report(fuse::fuse(bench, delay, &runtime)?);
    Ok(())
}

fn other(error: impl std::error::Error + Send + Sync + 'static) -> BenchError {
    BenchError::Runtime(std::io::Error::other(error))
}

/// A cluster in which each node has a mount.
struct Mounted {
    nodes: Nodes,
    leader: usize,
    /// The path of the leader's mount.
    on_leader: PathBuf,
    /// The path of a follower's mount.
    on_follower: PathBuf,
}

impl Mounted {
    /// Starts a cluster whose mounts use the consistency level `reads`.
    fn start(
        bench: &HttpBench,
        delay: Option<Duration>,
        runtime: &Runtime,
        name: &str,
        reads: &str,
    ) -> Result<Self, BenchError> {
        let path = |node: &str| bench.work_directory.join(format!("{name}-{node}.db"));
        let flags = vec![
            format!("--mount={}", path(NODE_NUMBER).display()),
            format!("--mount-reads={reads}"),
            // The cache that a node shares then holds only a fifth of the table of the cold reads.
            "--memory=256MiB".to_owned(),
        ];
        let mut cluster = bench.cluster(name, bench.sync_floor, flags)?;
        cluster.delay = delay;
        let nodes = runtime.block_on(Nodes::start(cluster))?;
        let leader = runtime.block_on(nodes.leader())?;
        let follower = usize::from(leader == 0);
        Ok(Self {
            nodes,
            leader,
            on_leader: path(&(leader + 1).to_string()),
            on_follower: path(&(follower + 1).to_string()),
        })
    }

    /// Moves all pages to the nodes' database files, where most of a large database is.
    fn checkpoint(&self, runtime: &Runtime) -> Result<(), BenchError> {
        runtime.block_on(self.nodes.wait_for_followers())?;
        runtime.block_on(self.nodes.checkpoint())
    }

    /// Returns whether the node that was the leader at the start is still the leader.
    fn has_same_leader(&self, runtime: &Runtime) -> Result<bool, BenchError> {
        Ok(runtime.block_on(self.nodes.leader())? == self.leader)
    }
}

fn open(path: &Path) -> Result<Connection, BenchError> {
    let connection = Connection::open(path)?;
    connection.busy_timeout(BUSY_TIMEOUT)?;
    Ok(connection)
}
