//! `sqlrep bench modes`: compares statement mode and page mode on the same workloads, with plain
//! SQLite and raw writes and syncs as baselines.
//!
//! ```text
//!   a round:  raw │ 1 client: statement, page │ 16: page, statement │ … │ plain SQLite │ raw
//! ```
//!
//! | deployment | clusters |
//! | --- | --- |
//! | http | three processes each, on loopback; one thread of this process sends load over HTTP |
//! | embedded | three nodes each, in this process; tasks on the same threads send load |
//!
//! Both clusters of a deployment run all the time, and one is idle while the other is measured. The
//! order of the modes alternates. A round is stable if its raw probes are similar, no leader
//! changed and no request was rejected. A workload without a stable round is reported as such.
//!
//! Reads under write load are measured by [`embedded`](crate::embedded), and failover and restarts
//! by [`http`](crate::http), in either mode.

pub(crate) mod chart;
pub(crate) mod cluster;
pub(crate) mod comparison;
pub(crate) mod embedded_cluster;
pub(crate) mod page;
pub(crate) mod process_cluster;
pub(crate) mod verdict;
pub(crate) mod workload;

pub use comparison::{Comparison, SubjectResult};
pub use page::page;
pub use workload::Workload;

use crate::plain;
use crate::raw::{Probes, Raw, WRITE_BYTES};
use crate::report::Rounds;
use crate::slice::{Slice, measure};
use crate::{BenchError, with_sync_floor};
use cluster::{Cluster, ClusterSpec, GroupCommit, LoadSpec, Measurement};
use embedded_cluster::EmbeddedCluster;
use process_cluster::ProcessCluster;
use sqlrep_disk::{RealDisk, SyncFloor};
use sqlrep_env::Env;
use sqlrep_node::Mode;
use sqlrep_vfs::rusqlite::Connection;
use std::path::{Path, PathBuf};
use std::time::Duration;
use workload::tables;

/// Both modes, in report order.
pub(crate) const MODES: [Mode; 2] = [Mode::Statement, Mode::Page];

/// Gap between the first job numbers of consecutive slices. It exceeds the number of jobs in any
/// slice.
pub(crate) const JOB_NUMBER_STRIDE: u64 = 1 << 32;

/// The way in which the nodes are deployed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deployment {
    /// Each node runs in a separate process.
    Http,
    /// All nodes run in this process.
    Embedded,
}

impl Deployment {
    /// Both deployments, in report order.
    pub const ALL: [Self; 2] = [Self::Http, Self::Embedded];

    /// Returns the description for display.
    #[must_use]
    pub fn title(self) -> &'static str {
        match self {
            Self::Http => "three processes, over HTTP",
            Self::Embedded => "three nodes in one process, embedded",
        }
    }

    /// Returns the name used in JSON output and in flags.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Embedded => "embedded",
        }
    }
}

/// Configuration of the mode comparison.
pub struct ModesBench {
    /// Path of the `sqlrep` binary that runs the nodes.
    pub program: PathBuf,
    /// An empty directory on the disk under test.
    pub work_directory: PathBuf,
    /// The source of time, randomness and threads.
    pub env: Env,
    /// Number of rounds for each workload.
    pub rounds: usize,
    /// Duration of each slice of a round.
    pub slice: Duration,
    /// Minimum duration of each sync, in the nodes and the baselines.
    pub sync_floor: Option<Duration>,
    /// Latency that a relay adds in each direction between nodes.
    pub delay: Option<Duration>,
    /// The deployments to measure.
    pub places: Vec<Deployment>,
    /// The workloads to measure.
    pub works: Vec<Workload>,
    /// The numbers of concurrent clients to measure, in ascending order.
    pub clients: Vec<usize>,
}

impl ModesBench {
    /// Creates the default configuration: both deployments, all workloads, 1, 16, 64 and 256
    /// clients, and nine rounds with one-second slices.
    #[must_use]
    pub fn new(program: PathBuf, work_directory: PathBuf, env: Env) -> Self {
        Self {
            program,
            work_directory,
            env,
            rounds: 9,
            slice: Duration::from_secs(1),
            sync_floor: None,
            delay: None,
            places: Deployment::ALL.to_vec(),
            works: Workload::ALL.to_vec(),
            clients: vec![1, 16, 64, 256],
        }
    }

    fn cluster(&self, place: Deployment, mode: Mode) -> Result<Box<dyn Cluster>, BenchError> {
        let work_directory = self.work_directory.join(format!("{}-{mode}", place.name()));
        std::fs::create_dir(&work_directory).map_err(BenchError::Runtime)?;
        let start = ClusterSpec {
            mode,
            work_directory,
            sync_floor: self.sync_floor,
            delay: self.delay,
            group_commit: GroupCommit::Enabled,
        };
        Ok(match place {
            Deployment::Http => Box::new(ProcessCluster::start(&self.program, start, &self.env)?),
            Deployment::Embedded => Box::new(EmbeddedCluster::start(&start, &self.env)?),
        })
    }

    /// Describes the settings, for use in titles.
    fn conditions(&self) -> String {
        let mut text = format!("slices of {:?}", self.slice);
        if let Some(floor) = self.sync_floor {
            text += &format!(", each sync at least {floor:?}");
        }
        if let Some(delay) = self.delay {
            text += &format!(", {delay:?} more between nodes in each direction");
        }
        text
    }
}

/// One round of one workload.
pub(crate) struct Round {
    raw: Probes,
    plain: Slice,
    /// The results of both modes for each number of clients.
    cells: Vec<[Measurement; 2]>,
}

/// The baselines.
struct Baselines {
    raw: Raw,
    plain: Connection,
    floor: Option<SyncFloor>,
}

impl Baselines {
    fn open(bench: &ModesBench, place: Deployment) -> Result<Self, BenchError> {
        let disk = with_sync_floor(
            RealDisk::open(&bench.work_directory)?,
            bench.sync_floor,
            &bench.env,
        );
        let path = bench.work_directory.join(format!("{}.db", place.name()));
        let clock = &bench.env.clock;
        Ok(Self {
            raw: Raw::new(&*disk, WRITE_BYTES)?,
            plain: filled(&path)?,
            floor: bench
                .sync_floor
                .map(|lasts| SyncFloor::new(lasts, clock.clone())),
        })
    }

    /// Measures plain SQLite with one client, because it supports only one writer.
    fn plain(&self, bench: &ModesBench, work: Workload, first: u64) -> Result<Slice, BenchError> {
        let mut number = first;
        measure(&*bench.env.clock, bench.slice, || {
            let job = work.job(number);
            number += 1;
            match &self.floor {
                Some(floor) if !job.reads() => floor.hold(|| job.plain(&self.plain))?,
                _ => job.plain(&self.plain)?,
            }
            Ok(1)
        })
    }
}

fn filled(path: &Path) -> Result<Connection, BenchError> {
    let sqlite = plain::open(path, "FULL")?;
    for sql in tables() {
        sqlite.execute_batch(&sql)?;
    }
    Ok(sqlite)
}

/// Runs the comparison, and passes the result of each workload and deployment to `on_result` as
/// soon as it is available.
///
/// # Errors
///
/// Fails if a node, the disk or plain SQLite fails, or if no workload had a stable round.
pub fn modes(bench: &ModesBench, on_result: &mut dyn FnMut(Comparison)) -> Result<(), BenchError> {
    let mut stable = false;
    for place in &bench.places {
        let [first, second] = MODES;
        let clusters = [
            bench.cluster(*place, first)?,
            bench.cluster(*place, second)?,
        ];
        let mut baselines = Baselines::open(bench, *place)?;
        let mut next = 0;
        for work in &bench.works {
            let rounds = rounds(bench, *work, &clusters, &mut baselines, &mut next);
            let compared = match rounds {
                Err(BenchError::Unsteady { .. }) => Comparison::unsteady(bench, *place, *work),
                rounds => Comparison::of(bench, *place, *work, &rounds?),
            };
            stable |= compared.rounds > 0;
            on_result(compared);
        }
        for cluster in clusters {
            cluster.end()?;
        }
    }
    if stable {
        Ok(())
    } else {
        Err(BenchError::Unsteady {
            rounds: bench.rounds,
        })
    }
}

fn rounds(
    bench: &ModesBench,
    work: Workload,
    clusters: &[Box<dyn Cluster>; 2],
    baselines: &mut Baselines,
    next: &mut u64,
) -> Result<Rounds<Round>, BenchError> {
    let mut round = 0;
    Rounds::run(bench.rounds, || {
        let first = baselines.raw.slice(&*bench.env.clock, bench.slice)?;
        let mut cells = Vec::new();
        round += 1;
        for (cell, clients) in bench.clients.iter().enumerate() {
            *next += JOB_NUMBER_STRIDE;
            let spec = LoadSpec {
                work,
                clients: *clients,
                first: *next,
                slice: bench.slice,
            };
            cells.push(both(clusters, spec, is_reversed(round, cell))?);
        }
        *next += JOB_NUMBER_STRIDE;
        let plain = baselines.plain(bench, work, *next)?;
        let raw = Probes([first, baselines.raw.slice(&*bench.env.clock, bench.slice)?]);
        let stable = raw.are_stable() && cells.iter().flatten().all(|cell| cell.stable);
        Ok((Round { raw, plain, cells }, stable))
    })
}

/// Returns whether the second cluster goes first in a round's pair of slices number `cell`. The
/// order of each pair alternates between rounds, so that a drifting machine favors neither cluster.
pub(crate) fn is_reversed(round: usize, cell: usize) -> bool {
    (round + cell) % 2 == 1
}

fn both(
    [statement, page]: &[Box<dyn Cluster>; 2],
    spec: LoadSpec,
    page_first: bool,
) -> Result<[Measurement; 2], BenchError> {
    if page_first {
        let page = page.slice(spec)?;
        Ok([statement.slice(spec)?, page])
    } else {
        Ok([statement.slice(spec)?, page.slice(spec)?])
    }
}
