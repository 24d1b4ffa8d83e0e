//! `sqlrep bench embedded`: measures nodes and their components inside this process, without HTTP.
//!
//! | part | measures |
//! | --- | --- |
//! | node | point reads and single-row writes from one thread on a single node |
//! | machines | log bytes and follower apply rate of both state machines |
//! | gathering | the benefit of group commit on three nodes |
//! | readers | read latency on three nodes while 64 clients write |

mod databases;
mod group_commit;
mod machines;
mod node;
mod readers;

pub use databases::databases;

use crate::{BenchError, Report};
use sqlrep_env::Env;
use sqlrep_node::Mode;
use std::path::PathBuf;
use std::time::Duration;

/// Configuration of the embedded benchmarks.
pub struct EmbeddedBench {
    /// An empty directory on the disk under test.
    pub work_directory: PathBuf,
    /// The source of time and threads.
    pub env: Env,
    /// The replication mode.
    pub mode: Mode,
    /// Number of rounds.
    pub rounds: usize,
    /// Duration of each slice of a round.
    pub slice: Duration,
    /// Minimum duration of each sync, including those of the raw probe. If `None`, the group commit
    /// benchmark uses 1 ms, which is the value that its targets assume.
    pub sync_floor: Option<Duration>,
}

/// One of the embedded benchmarks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// A single node.
    Node,
    /// The state machines of both modes in isolation.
    Machines,
    /// Group commit, on and off.
    Gathering,
    /// A reader that runs concurrently with writers.
    Readers,
}

impl Part {
    /// All parts, in report order.
    pub const ALL: [Self; 4] = [Self::Node, Self::Machines, Self::Gathering, Self::Readers];
}

/// Runs one of the embedded benchmarks.
///
/// # Errors
///
/// Fails if the disk, a node or SQLite fails, or if no round was stable.
pub fn embedded(bench: &EmbeddedBench, part: Part) -> Result<Report, BenchError> {
    match part {
        Part::Node => node::node(bench),
        Part::Machines => machines::machines(bench),
        Part::Gathering => group_commit::group_commit(bench),
        Part::Readers => readers::readers(bench),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a few short rounds in page mode.
    pub(super) fn short_run(part: Part, slice: Duration, sync_floor: Option<Duration>) -> Report {
        let work_directory = tempfile::tempdir().unwrap();
        let bench = EmbeddedBench {
            work_directory: work_directory.path().to_owned(),
            env: Env::real(),
            mode: Mode::Page,
            rounds: 3,
            slice,
            sync_floor,
        };
        crate::error::until_steady(|| embedded(&bench, part))
    }
}
