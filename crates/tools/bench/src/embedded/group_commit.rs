//! The benefit of group commit: compares a default three-node cluster with a cluster that is
//! limited to one request per entry and one entry in flight. Both clusters run all the time; one is
//! idle while the other is measured.
//!
//! A round measures 64 clients with group commit on and then off, and 256 clients with it off and
//! then on. A round is discarded if the leader changed or a request was rejected.

use super::EmbeddedBench;
use crate::http::REPLICATED;
use crate::modes::cluster::{Cluster, ClusterSpec, GroupCommit, LoadSpec, Measurement};
use crate::modes::embedded_cluster::EmbeddedCluster;
use crate::modes::{JOB_NUMBER_STRIDE, Workload};
use crate::report::{Rounds, Row, Target};
use crate::{BenchError, Report};
use std::time::Duration;

/// The sync latency that the targets assume.
const FLOOR: Duration = Duration::from_millis(1);

/// For each number of clients: the target speedup from group commit, and the target number of
/// transactions per sync on the leader.
const TARGETS: [(usize, f64, f64); 2] = [(64, 15.0, 16.0), (256, 40.0, 48.0)];

/// The results for one number of clients, with group commit on and off.
struct Pair {
    on: Measurement,
    off: Measurement,
}

type Round = [Pair; TARGETS.len()];

struct Clusters {
    on: EmbeddedCluster,
    off: EmbeddedCluster,
    slice: Duration,
    /// Number of the next slice's first job.
    first: u64,
}

impl Clusters {
    fn slice(
        &mut self,
        group_commit: GroupCommit,
        clients: usize,
    ) -> Result<Measurement, BenchError> {
        let spec = LoadSpec {
            work: Workload::Insert,
            clients,
            first: self.first,
            slice: self.slice,
        };
        self.first += JOB_NUMBER_STRIDE;
        match group_commit {
            GroupCommit::Enabled => self.on.slice(spec),
            GroupCommit::Disabled => self.off.slice(spec),
        }
    }

    fn round(&mut self) -> Result<(Round, bool), BenchError> {
        let (few, many) = (TARGETS[0].0, TARGETS[1].0);
        let first = Pair {
            on: self.slice(GroupCommit::Enabled, few)?,
            off: self.slice(GroupCommit::Disabled, few)?,
        };
        let off = self.slice(GroupCommit::Disabled, many)?;
        let on = self.slice(GroupCommit::Enabled, many)?;
        let round = [first, Pair { on, off }];
        let stable = round.iter().all(|pair| pair.on.stable && pair.off.stable);
        Ok((round, stable))
    }
}

/// Runs the group commit benchmark.
///
/// # Errors
///
/// Fails if the disk or a node fails, or if no round was stable.
pub(super) fn group_commit(bench: &EmbeddedBench) -> Result<Report, BenchError> {
    let floor = bench.sync_floor.unwrap_or(FLOOR);
    let cluster = |name: &str, group_commit| {
        let work_directory = bench.work_directory.join(name);
        std::fs::create_dir(&work_directory).map_err(BenchError::Runtime)?;
        let start = ClusterSpec {
            mode: bench.mode,
            work_directory,
            sync_floor: Some(floor),
            delay: None,
            group_commit,
        };
        EmbeddedCluster::start(&start, &bench.env)
    };
    let mut clusters = Clusters {
        on: cluster("gathering", GroupCommit::Enabled)?,
        off: cluster("one-by-one", GroupCommit::Disabled)?,
        slice: bench.slice,
        first: 0,
    };
    let rounds = Rounds::run(bench.rounds, || clusters.round());
    Box::new(clusters.on).end()?;
    Box::new(clusters.off).end()?;
    let rounds = rounds?;
    let rows = (0..TARGETS.len()).flat_map(|at| rows(at, floor, &rounds));
    let title = format!(
        "group commit: one-row INSERTs, three nodes in this process, {} mode, slices of {:?}, \
         each sync at least {floor:?}; off means one request per entry and one entry in flight",
        bench.mode, bench.slice
    );
    let rows = rows.collect();
    Ok(rounds.report(title, rows))
}

fn rows(at: usize, floor: Duration, rounds: &Rounds<Round>) -> [Row; 4] {
    let (clients, times, per_sync) = TARGETS[at];
    let row = |what: &str, unit, value: &dyn Fn(&Pair) -> f64| {
        let name = format!("{clients} clients: {what}");
        rounds.row(&name, REPLICATED, unit, |round| value(&round[at]))
    };
    let elsewhere =
        (floor != FLOOR).then(|| format!("the target assumes a sync floor of {FLOOR:?}"));
    [
        row("INSERT", "/s", &|pair| pair.on.per_second()),
        row("INSERT, group commit off", "/s", &|pair| {
            pair.off.per_second()
        }),
        row("on / off", "x", &|pair| {
            pair.on.per_second() / pair.off.per_second()
        })
        .target(Target::AtLeast(times))
        .unjudged(elsewhere),
        row("transactions per sync, leader", "", &|pair| {
            pair.on.requests_per_sync()
        })
        .target(Target::AtLeast(per_sync)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::embedded::Part;
    use crate::embedded::tests::short_run;

    #[test]
    #[ignore = "benchmark; run by `cargo xtask e2e`"]
    fn short_run_compares_group_commit_on_and_off() {
        let report = short_run(
            Part::Gathering,
            Duration::from_millis(100),
            Some(Duration::from_millis(2)),
        );
        assert_eq!(report.rows.len(), 8);
        let times = report.rows.iter().filter(|row| row.unit == "x");
        assert!(times.clone().all(|row| row.median > 1.0), "{report}");
        assert!(
            times.clone().all(|row| row.is_met().is_none()),
            "targets must not apply with a different sync floor: {report}"
        );
    }
}
