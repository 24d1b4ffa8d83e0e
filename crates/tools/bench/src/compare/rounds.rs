//! Measures one case in paired rounds.

use super::CompareBench;
use super::case::{CLIENTS, Case, Condition};
use super::error::CompareError;
use super::traffic::{Tally, Traffic};
use crate::BenchError;
use crate::http::load::{connections, load_from};
use crate::http::nodes::{NODES, Nodes};
use crate::modes::cluster::Measurement;
use crate::modes::process_cluster::measure_slice;
use crate::modes::{JOB_NUMBER_STRIDE, is_reversed};
use sqlrep_launcher::Signal;
use std::ops::Range;
use std::time::Duration;

/// The time limit of a slice that is meant to end when its requests run out.
const UNLIMITED: Duration = Duration::from_secs(3600);

/// The measurements of one case.
#[derive(Default)]
pub(super) struct Samples {
    pub(super) clients: usize,
    /// Number of requests that a lagging follower misses.
    pub(super) backlog: Option<u64>,
    pub(super) stable: Vec<[Measurement; 2]>,
    /// The numbers of the discarded rounds.
    pub(super) left_out: Vec<usize>,
    /// The requests of all rounds, including the discarded ones.
    pub(super) tallies: [Tally; 2],
}

/// The load of a round.
struct Plan<'a> {
    bench: &'a CompareBench,
    case: &'a Case,
    clients: usize,
    backlog: Option<u64>,
}

pub(super) async fn run(
    bench: &CompareBench,
    pair: &[Nodes; 2],
    case: &Case,
    next_job: &mut u64,
    on_round: &mut dyn FnMut(usize),
) -> Result<Samples, CompareError> {
    let clients = bench.clients.or(case.clients);
    let mut plan = Plan {
        bench,
        case,
        clients: clients.unwrap_or(1),
        backlog: None,
    };
    if clients.is_none() {
        // Each client sends at least one request, so too many clients would overrun the slice.
        let requests = plan.warm_up(pair, next_job).await?;
        plan.clients = usize::try_from(requests).unwrap_or(CLIENTS).min(CLIENTS);
    }
    let requests = plan.warm_up(pair, next_job).await?;
    plan.backlog = (case.condition == Condition::CatchUp).then_some(requests);
    let mut samples = Samples {
        clients: plan.clients,
        backlog: plan.backlog,
        ..Samples::default()
    };
    for round in 1..=bench.rounds {
        on_round(round);
        let both = plan
            .run_round(pair, round, next_job, &mut samples.tallies)
            .await?;
        match both
            .iter()
            .all(|one| one.stable && one.slice.operations > 0.0)
        {
            true => samples.stable.push(both),
            false => samples.left_out.push(round),
        }
    }
    Ok(samples)
}

impl Plan<'_> {
    /// Runs a round that isn't reported, and returns the number of requests of the slower side.
    async fn warm_up(&self, pair: &[Nodes; 2], next_job: &mut u64) -> Result<u64, CompareError> {
        let mut tallies = <[Tally; 2]>::default();
        self.run_round(pair, 0, next_job, &mut tallies).await?;
        Ok(tallies[0].requests.min(tallies[1].requests).max(1))
    }

    async fn run_round(
        &self,
        pair: &[Nodes; 2],
        round: usize,
        next_job: &mut u64,
        tallies: &mut [Tally; 2],
    ) -> Result<[Measurement; 2], CompareError> {
        *next_job += JOB_NUMBER_STRIDE;
        let jobs = *next_job..*next_job + self.backlog.unwrap_or(JOB_NUMBER_STRIDE);
        let mut run = async |side: usize| {
            let slice = self.run_slice(&pair[side], jobs.clone(), &mut tallies[side]);
            slice.await.map_err(|error| match error {
                CompareError::Bench(source @ BenchError::Late { .. }) => {
                    let side = self.bench.sides()[side].clone();
                    CompareError::Stalled { side, source }
                }
                other => other,
            })
        };
        let first = usize::from(is_reversed(round, 0));
        let mut both = [run(first).await?, run(1 - first).await?];
        both.rotate_left(first);
        Ok(both)
    }

    async fn run_slice(
        &self,
        nodes: &Nodes,
        jobs: Range<u64>,
        tally: &mut Tally,
    ) -> Result<Measurement, CompareError> {
        let traffic = Traffic::new(&self.case.work, jobs);
        let (clock, slice) = (&*self.bench.env.clock, self.bench.slice);
        let failed = || traffic.failed();
        let measured = match self.backlog {
            Some(_) => self.measure_catch_up(nodes, &traffic).await?,
            None => measure_slice(nodes, clock, self.clients, slice, &traffic, &failed).await?,
        };
        tally.add(traffic.finish()?);
        Ok(measured)
    }

    /// Pauses a follower during the requests. A restart would instead measure mostly the start of a
    /// process and the leader's wait between connection attempts, which don't depend on the mode.
    async fn measure_catch_up(
        &self,
        nodes: &Nodes,
        traffic: &Traffic<'_>,
    ) -> Result<Measurement, BenchError> {
        let (clock, leader) = (&*self.bench.env.clock, nodes.leader().await?);
        let follower = (leader + 1) % NODES;
        let mut clients = connections(nodes.http(leader), self.clients).await?;
        nodes.signal(follower, Signal::STOP)?;
        let load = load_from(nodes, clock, &mut clients, UNLIMITED, traffic).await?;
        let resumed = clock.now();
        nodes.signal(follower, Signal::CONT)?;
        nodes.wait_for_followers().await?;
        Ok(Measurement {
            slice: load.slice,
            drain: clock.now().since(resumed),
            stable: nodes.leader().await? == leader && load.rejected == traffic.failed(),
            cpu: None,
            counted: Vec::new(),
            resident: None,
        })
    }
}
