//! The same workloads through `sqlrep mount` and through the library, on the leader.

use super::reads::{FILL_LARGE, NO_WRITES, SCAN, query_ms, vary_marker};
use super::writes::rows_per_second;
use super::{BUSY_TIMEOUT, Mounted, open, other};
use crate::http::nodes::READY_TIMEOUT;
use crate::http::{HttpBench, REPLICATED};
use crate::report::{Report, Rounds, Target};
use crate::{BenchError, plain};
use sqlrep_launcher::{Process, clean_command};
use sqlrep_vfs::rusqlite::{Connection, OpenFlags};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::runtime::Runtime;

/// The name, durability and target of each workload, in the order of [`Times`].
const WORKLOADS: [(&str, &str, f64); 4] = [
    ("cold scan of 50 MB", NO_WRITES, 4.0),
    ("point read, local", NO_WRITES, 6.0),
    ("INSERT", REPLICATED, 1.4),
    ("10,000 rows", REPLICATED, 2.2),
];

/// The time of each workload, in microseconds.
type Times = [f64; 4];

struct Round {
    library: Times,
    fuse: Times,
}

/// A running `sqlrep mount`.
struct Daemon {
    process: Process,
    path: PathBuf,
}

impl Daemon {
    /// Returns `None` if the daemon exits at once. It has then printed the reason.
    fn start(bench: &HttpBench, marker: &Path) -> Result<Option<Self>, BenchError> {
        let path = bench.work_directory.join("fuse.db");
        let mut command = clean_command(&bench.program);
        command.args(["mount", "--log-level=error"]);
        // The command reports that the mount is ready, and ends it when this process ends.
        (command.args([marker, &path])).args(["--", "sh", "-c", "echo; exec cat"]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::spawn(&mut command).map_err(other)?;
        let is_ready = process.read_line().map_err(other)?.is_some();
        Ok(is_ready.then_some(Self { process, path }))
    }

    /// Opens a connection that bypasses the library, which is this process's default VFS.
    fn open(&self) -> Result<Connection, BenchError> {
        let flags = OpenFlags::default();
        let connection = Connection::open_with_flags_and_vfs(&self.path, flags, "unix")?;
        connection.busy_timeout(BUSY_TIMEOUT)?;
        Ok(connection)
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // A daemon that is killed leaves its mount behind. A destructor can't report an error.
        drop(self.process.stop(READY_TIMEOUT));
    }
}

pub(super) fn fuse(
    bench: &HttpBench,
    delay: Option<Duration>,
    runtime: &Runtime,
) -> Result<Report, BenchError> {
    let cluster = Mounted::start(bench, delay, runtime, "fuse", "local")?;
    let rounds = measure(bench, runtime, &cluster);
    runtime.block_on(cluster.nodes.end())?;
    Ok(rounds?.map_or_else(unavailable, report))
}

/// Returns `None` if this machine or user can't mount.
fn measure(
    bench: &HttpBench,
    runtime: &Runtime,
    cluster: &Mounted,
) -> Result<Option<Rounds<Round>>, BenchError> {
    let marker = &cluster.on_leader;
    if Daemon::start(bench, marker)?.is_none() {
        return Ok(None);
    }
    open(marker)?.execute_batch(&[plain::CREATE, &plain::fill(), FILL_LARGE].join(";"))?;
    cluster.checkpoint(runtime)?;
    let uncached = vary_marker(marker, "uncached", |marker| marker.cache_mib = 0)?;
    let rounds = Rounds::run(bench.rounds, || {
        // Both caches are empty after these steps.
        drop(open(&uncached)?);
        let daemon = Daemon::start(bench, marker)?;
        let daemon = daemon.ok_or_else(|| std::io::Error::other("sqlrep mount has failed"));
        let daemon = daemon.map_err(BenchError::Runtime)?;
        let round = Round {
            library: times(bench, &|| open(marker))?,
            fuse: times(bench, &|| daemon.open())?,
        };
        Ok((round, cluster.has_same_leader(runtime)?))
    });
    rounds.map(Some)
}

fn times(
    bench: &HttpBench,
    open: &dyn Fn() -> Result<Connection, BenchError>,
) -> Result<Times, BenchError> {
    let (clock, slice) = (&*bench.env.clock, bench.slice);
    let scan = query_ms(clock, SCAN, open)? * 1e3;
    let mut connection = open()?;
    // This slice fills the caches.
    plain::reads(&connection, clock, slice)?;
    Ok([
        scan,
        1e6 / plain::reads(&connection, clock, slice)?.per_second(),
        1e6 / plain::writes(&connection, clock, slice, None)?.per_second(),
        1e10 / rows_per_second(clock, &mut connection)?,
    ])
}

fn report(rounds: Rounds<Round>) -> Report {
    let mut rows = Vec::new();
    for (index, (name, durability, target)) in WORKLOADS.into_iter().enumerate() {
        let row = |suffix: &str, unit, value: &dyn Fn(&Round) -> f64| {
            rounds.row(&format!("{name}, {suffix}"), durability, unit, value)
        };
        let ratio = |round: &Round| round.fuse[index] / round.library[index];
        rows.extend([
            row("library", "us", &|round| round.library[index]),
            row("FUSE", "us", &|round| round.fuse[index]),
            row("FUSE / library", "x", &ratio).target(Target::AtMost(target)),
        ]);
    }
    let title = "times through sqlrep mount on the leader, local reads, three nodes";
    rounds.report(title.to_owned(), rows)
}

fn unavailable() -> Report {
    Report {
        title: "sqlrep mount wasn't measured, because it failed to start".to_owned(),
        rounds: 0,
        left_out: Vec::new(),
        rows: Vec::new(),
    }
}
