//! Up-to-date reads and single-row writes with read leases, compared with read indexes.

use super::reads::NO_WRITES;
use super::{Mounted, open};
use crate::http::{HttpBench, REPLICATED};
use crate::report::{Report, Rounds};
use crate::{BenchError, plain};
use std::time::Duration;
use tokio::runtime::Runtime;

const LEVELS: [&str; 2] = ["lease", "linearizable"];

/// The name and durability of each workload, in the order of [`Rates`].
const WORKLOADS: [(&str, &str); 4] = [
    ("point read on the leader", NO_WRITES),
    ("point read on a follower", NO_WRITES),
    ("INSERT on the leader", REPLICATED),
    ("INSERT on a follower", REPLICATED),
];

/// Transactions per second.
type Rates = [f64; 4];

pub(super) fn leases(
    bench: &HttpBench,
    delay: Option<Duration>,
    runtime: &Runtime,
) -> Result<Report, BenchError> {
    let start = |level| {
        let cluster = Mounted::start(bench, delay, runtime, level, level)?;
        open(&cluster.on_leader)?.execute_batch(&[plain::CREATE, &plain::fill()].join(";"))?;
        Ok::<_, BenchError>(cluster)
    };
    let clusters = [start(LEVELS[0])?, start(LEVELS[1])?];
    let rounds = Rounds::run(bench.rounds, || {
        let [leased, indexed] = &clusters;
        let round = [measure(bench, leased)?, measure(bench, indexed)?];
        let is_valid = leased.has_same_leader(runtime)? && indexed.has_same_leader(runtime)?;
        Ok((round, is_valid))
    });
    for cluster in clusters {
        runtime.block_on(cluster.nodes.end())?;
    }
    Ok(report(rounds?))
}

fn measure(bench: &HttpBench, cluster: &Mounted) -> Result<Rates, BenchError> {
    let (leader, follower) = (open(&cluster.on_leader)?, open(&cluster.on_follower)?);
    let (clock, slice) = (&*bench.env.clock, bench.slice);
    let slices = [
        plain::reads(&leader, clock, slice)?,
        plain::reads(&follower, clock, slice)?,
        plain::writes(&leader, clock, slice, None)?,
        plain::writes(&follower, clock, slice, None)?,
    ];
    Ok(slices.map(|slice| slice.per_second()))
}

fn report(rounds: Rounds<[Rates; 2]>) -> Report {
    let mut rows = Vec::new();
    for (at, (name, durability)) in WORKLOADS.into_iter().enumerate() {
        for (side, level) in LEVELS.into_iter().enumerate() {
            let name = format!("{name}, {level}");
            rows.push(rounds.row(&name, durability, "/s", |it| it[side][at]));
        }
        let name = format!("{name}, lease / linearizable");
        rows.push(rounds.row(&name, durability, "x", |it| it[0][at] / it[1][at]));
    }
    rounds.report("read leases, three nodes".to_owned(), rows)
}
