//! The interface to a three-node cluster under load, and the measurements of one slice.

use super::workload::Workload;
use crate::BenchError;
use crate::slice::{Slice, micros};
use sqlrep_node::Mode;
use std::path::PathBuf;
use std::time::Duration;

pub(crate) struct ClusterSpec {
    pub(crate) mode: Mode,
    /// An existing directory that only this cluster uses.
    pub(crate) work_directory: PathBuf,
    pub(crate) sync_floor: Option<Duration>,
    pub(crate) delay: Option<Duration>,
    pub(crate) group_commit: GroupCommit,
}

/// Whether the leader batches requests into entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GroupCommit {
    /// An entry holds all waiting requests.
    Enabled,
    /// An entry holds one request, and only one entry is in flight.
    Disabled,
}

/// The parameters of one slice of load.
#[derive(Clone, Copy)]
pub(crate) struct LoadSpec {
    pub(crate) work: Workload,
    /// Number of clients. Each keeps one request in flight.
    pub(crate) clients: usize,
    /// Number of the first job.
    pub(crate) first: u64,
    pub(crate) slice: Duration,
}

/// A three-node cluster that can be put under load.
pub(crate) trait Cluster {
    /// Sends load to the leader, and samples all nodes before it and after they have applied it.
    fn slice(&self, spec: LoadSpec) -> Result<Measurement, BenchError>;

    fn end(self: Box<Self>) -> Result<(), BenchError>;
}

/// The node metrics whose increase over a slice is measured.
pub(crate) const COUNTERS: [&str; 3] = [
    "log_syncs_total",
    "log_written_bytes_total",
    "links_out_bytes_total",
];

/// Counter values by node, the leader first.
pub(crate) type Counts = Vec<[f64; COUNTERS.len()]>;

/// The measurements of one slice.
#[derive(Clone, Debug)]
pub(crate) struct Measurement {
    pub(crate) slice: Slice,
    /// Time from the last response until the followers had applied all writes.
    pub(crate) drain: Duration,
    /// Whether the leader stayed the same and rejected no request.
    pub(crate) stable: bool,
    /// CPU time of each process, the leader first. An embedded cluster has one value, for all nodes
    /// and the load generator together.
    pub(crate) cpu: Option<Vec<Duration>>,
    /// The increase of the counters on each node, the leader first.
    pub(crate) counted: Counts,
    /// Resident memory of the same processes as in `cpu` at the end of the slice, in bytes.
    pub(crate) resident: Option<Vec<u64>>,
}

/// Returns the increase of each counter.
pub(crate) fn counter_deltas(before: &Counts, after: &Counts) -> Counts {
    let node =
        |(before, after): (&[f64; 3], &[f64; 3])| std::array::from_fn(|at| after[at] - before[at]);
    before.iter().zip(after).map(node).collect()
}

impl Measurement {
    fn each(&self, value: f64) -> f64 {
        value / self.slice.operations
    }

    fn all(&self, counter: usize) -> f64 {
        self.counted.iter().map(|node| node[counter]).sum()
    }

    pub(crate) fn per_second(&self) -> f64 {
        self.slice.per_second()
    }

    /// Returns the rate at which all nodes applied requests, which a backlog can't inflate.
    pub(crate) fn applied_per_second(&self) -> f64 {
        self.slice.operations / (self.slice.took + self.drain).as_secs_f64()
    }

    /// Returns the CPU time of all nodes per request, in microseconds.
    pub(crate) fn cpu_us(&self) -> Option<f64> {
        let all = self.cpu.as_ref()?.iter().sum();
        Some(self.each(micros(all)))
    }

    /// Returns the CPU time of one process per request, in microseconds.
    pub(crate) fn cpu_us_of(&self, process: usize) -> Option<f64> {
        let one = self.cpu.as_ref()?.get(process)?;
        Some(self.each(micros(*one)))
    }

    pub(crate) fn resident_mb_of(&self, process: usize) -> Option<f64> {
        let bytes = *self.resident.as_ref()?.get(process)?;
        Some(f64::from(u32::try_from(bytes >> 10).ok()?) * 1024.0 / 1e6)
    }

    pub(crate) fn log_bytes(&self) -> f64 {
        self.each(self.counted[0][1])
    }

    pub(crate) fn wire_bytes(&self) -> f64 {
        self.each(self.all(2))
    }

    pub(crate) fn leader_syncs(&self) -> f64 {
        self.each(self.counted[0][0])
    }

    pub(crate) fn all_syncs(&self) -> f64 {
        self.each(self.all(0))
    }

    /// Returns the number of requests per sync on the leader.
    pub(crate) fn requests_per_sync(&self) -> f64 {
        self.slice.operations / self.counted[0][0]
    }
}
