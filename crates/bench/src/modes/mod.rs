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
mod comparison;
pub(crate) mod inside;
pub(crate) mod page;
mod served;
pub(crate) mod work;

pub use comparison::{Comparison, Line};
pub use page::page;
pub use work::Work;

use crate::plain;
use crate::raw::{Probes, Raw, WRITE_BYTES};
use crate::report::Rounds;
use crate::slice::{Slice, measure};
use crate::{BenchError, floored};
use cluster::{Asked, Cluster, Gathers, Measured, Start};
use inside::Inside;
use served::Served;
use sqlrep_disk::{RealDisk, SyncFloor};
use sqlrep_env::Env;
use sqlrep_node::Mode;
use sqlrep_vfs::rusqlite::Connection;
use std::path::{Path, PathBuf};
use std::time::Duration;
use work::tables;

/// Both modes, in report order.
pub(crate) const MODES: [Mode; 2] = [Mode::Statement, Mode::Page];

/// Distance between the first job numbers of two slices. It exceeds the number of jobs in any
/// slice.
pub(crate) const JOBS_APART: u64 = 1 << 32;

/// The way in which the nodes are deployed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// Each node runs in a separate process.
    Http,
    /// All nodes run in this process.
    Embedded,
}

impl Place {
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
    pub folder: PathBuf,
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
    pub places: Vec<Place>,
    /// The workloads to measure.
    pub works: Vec<Work>,
    /// The numbers of concurrent clients to measure, in ascending order.
    pub clients: Vec<usize>,
}

impl ModesBench {
    /// Creates the default configuration: both deployments, all workloads, 1, 16, 64 and 256
    /// clients, and nine rounds with one-second slices.
    #[must_use]
    pub fn new(program: PathBuf, folder: PathBuf, env: Env) -> Self {
        Self {
            program,
            folder,
            env,
            rounds: 9,
            slice: Duration::from_secs(1),
            sync_floor: None,
            delay: None,
            places: Place::ALL.to_vec(),
            works: Work::ALL.to_vec(),
            clients: vec![1, 16, 64, 256],
        }
    }

    fn cluster(&self, place: Place, mode: Mode) -> Result<Box<dyn Cluster>, BenchError> {
        let folder = self.folder.join(format!("{}-{mode}", place.name()));
        std::fs::create_dir(&folder).map_err(BenchError::Runtime)?;
        let start = Start {
            mode,
            folder,
            sync_floor: self.sync_floor,
            delay: self.delay,
            gathers: Gathers::AsUsual,
        };
        Ok(match place {
            Place::Http => Box::new(Served::start(&self.program, start, &self.env)?),
            Place::Embedded => Box::new(Inside::start(&start, &self.env)?),
        })
    }

    /// Describes the settings, for use in titles.
    fn conditions(&self) -> String {
        let mut said = format!("slices of {:?}", self.slice);
        if let Some(floor) = self.sync_floor {
            said += &format!(", each sync at least {floor:?}");
        }
        if let Some(delay) = self.delay {
            said += &format!(", {delay:?} more between nodes in each direction");
        }
        said
    }
}

/// One round of one workload.
pub(crate) struct Round {
    raw: Probes,
    plain: Slice,
    /// The results of both modes for each number of clients.
    cells: Vec<[Measured; 2]>,
}

/// The baselines.
struct Beside {
    raw: Raw,
    plain: Connection,
    floor: Option<SyncFloor>,
}

impl Beside {
    fn open(bench: &ModesBench, place: Place) -> Result<Self, BenchError> {
        let disk = floored(RealDisk::open(&bench.folder)?, bench.sync_floor, &bench.env);
        let path = bench.folder.join(format!("{}.db", place.name()));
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
    fn plain(&self, bench: &ModesBench, work: Work, first: u64) -> Result<Slice, BenchError> {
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
pub fn modes(bench: &ModesBench, told: &mut dyn FnMut(Comparison)) -> Result<(), BenchError> {
    let mut steady = false;
    for place in &bench.places {
        let [first, second] = MODES;
        let clusters = [
            bench.cluster(*place, first)?,
            bench.cluster(*place, second)?,
        ];
        let mut beside = Beside::open(bench, *place)?;
        let mut next = 0;
        for work in &bench.works {
            let rounds = rounds(bench, *work, &clusters, &mut beside, &mut next);
            let compared = match rounds {
                Err(BenchError::Unsteady { .. }) => Comparison::unsteady(bench, *place, *work),
                rounds => Comparison::of(bench, *place, *work, &rounds?),
            };
            steady |= compared.rounds > 0;
            told(compared);
        }
        for cluster in clusters {
            cluster.end()?;
        }
    }
    if steady {
        Ok(())
    } else {
        Err(BenchError::Unsteady {
            rounds: bench.rounds,
        })
    }
}

fn rounds(
    bench: &ModesBench,
    work: Work,
    clusters: &[Box<dyn Cluster>; 2],
    beside: &mut Beside,
    next: &mut u64,
) -> Result<Rounds<Round>, BenchError> {
    let mut page_first = false;
    Rounds::run(bench.rounds, || {
        let first = beside.raw.slice(&*bench.env.clock, bench.slice)?;
        let mut cells = Vec::new();
        for clients in &bench.clients {
            *next += JOBS_APART;
            page_first = !page_first;
            let asked = Asked {
                work,
                clients: *clients,
                first: *next,
                slice: bench.slice,
            };
            cells.push(both(clusters, asked, page_first)?);
        }
        *next += JOBS_APART;
        let plain = beside.plain(bench, work, *next)?;
        let raw = Probes([first, beside.raw.slice(&*bench.env.clock, bench.slice)?]);
        let steady = raw.are_steady() && cells.iter().flatten().all(|cell| cell.steady);
        Ok((Round { raw, plain, cells }, steady))
    })
}

fn both(
    [statement, page]: &[Box<dyn Cluster>; 2],
    asked: Asked,
    page_first: bool,
) -> Result<[Measured; 2], BenchError> {
    if page_first {
        let page = page.slice(asked)?;
        Ok([statement.slice(asked)?, page])
    } else {
        Ok([statement.slice(asked)?, page.slice(asked)?])
    }
}
