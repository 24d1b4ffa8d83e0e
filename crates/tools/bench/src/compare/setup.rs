//! Starts and fills the clusters of both sides, and finds out whether they accept the user's work.

use super::CompareBench;
use super::changes::{parse_redirected, request_redirected};
use super::error::CompareError;
use super::outcome::Outcome;
use super::script::Script;
use super::traffic::Reply;
use super::work::Mix;
use crate::BenchError;
use crate::http::client::{Connection, Response, send_once};
use crate::http::nodes::{NODES, Nodes};
use crate::modes::MODES;
use crate::modes::cluster::{ClusterSpec, GroupCommit};
use crate::modes::process_cluster::start_nodes;
use crate::modes::workload::tables;
use sqlrep_env::SimulatedEntropy;
use std::num::NonZeroU64;
use std::path::Path;
use std::time::Duration;

/// Number of consecutive failures after which a script counts as rejected. A single failure may be
/// due to its random parameters.
const TRIALS: u64 = 20;

/// Number of retries, and the pause before each, while a new cluster still changes its leader.
const RETRIES: (usize, Duration) = (10, Duration::from_millis(500));

/// Number of checks for an exited node, and the pause after each. A process closes its connections
/// before its exit becomes visible.
const EXIT_CHECKS: (usize, Duration) = (20, Duration::from_millis(50));

const BYTES_PER_MBIT: NonZeroU64 = NonZeroU64::new(125_000).expect("the number isn't zero");

pub(super) async fn start(
    bench: &CompareBench,
    directory: &Path,
    has_relays: bool,
) -> Result<[Nodes; 2], CompareError> {
    let start = async |side: usize| {
        let spec = ClusterSpec {
            mode: bench.same.unwrap_or(MODES[side]),
            work_directory: directory.join(side.to_string()),
            sync_floor: None,
            delay: has_relays.then_some(Duration::ZERO),
            group_commit: GroupCommit::Enabled,
        };
        std::fs::create_dir_all(&spec.work_directory).map_err(BenchError::Runtime)?;
        let started = start_nodes(&bench.program, spec).await;
        started.map_err(|source| blame(bench, side, source))
    };
    Ok([start(0).await?, start(1).await?])
}

fn blame(bench: &CompareBench, side: usize, source: BenchError) -> CompareError {
    let side = bench.sides()[side].clone();
    CompareError::Cluster {
        side,
        source: Box::new(source),
    }
}

/// Replaces a failed request or a timeout with its cause, if a node has exited.
pub(super) async fn explain<T>(
    bench: &CompareBench,
    pair: &mut [Nodes; 2],
    result: Result<T, CompareError>,
) -> Result<T, CompareError> {
    if let Err(CompareError::Bench(_) | CompareError::Stalled { .. }) = result {
        let (checks, pause) = EXIT_CHECKS;
        for _ in 0..checks {
            for (side, nodes) in pair.iter_mut().enumerate() {
                let alive = (0..NODES).try_for_each(|node| nodes.alive(node));
                alive.map_err(|source| blame(bench, side, source))?;
            }
            tokio::time::sleep(pause).await;
        }
    }
    result
}

/// Returns the views and tables whose triggers may write in place of a statement.
pub(super) async fn find_redirected(nodes: &Nodes) -> Result<Vec<String>, CompareError> {
    let (status, body) = send_once(nodes.http(0), &request_redirected()).await?;
    Ok(parse_redirected(Response {
        status,
        body: &body,
    })?)
}

/// Fills the clusters, tries each script, and then limits the bandwidth of any relays. Returns a
/// verdict for each file that only one side accepts.
pub(super) async fn prepare(
    bench: &CompareBench,
    pair: &[Nodes; 2],
    copy: Option<&Path>,
    mix: Option<&Mix>,
) -> Result<Vec<Outcome>, CompareError> {
    if let Some((file, copy)) = bench.database.as_ref().zip(copy) {
        let file = file.display().to_string();
        let errors = [load(&pair[0], copy).await?, load(&pair[1], copy).await?];
        let errors = errors.map(|error| error.map(|(_, message)| format!("{file}: {message}")));
        if let Some(outcome) = judge(bench, &file, errors)? {
            return Ok(vec![outcome]);
        }
    }
    let mut rejections = Vec::new();
    for script in mix.into_iter().flat_map(Mix::scripts) {
        let errors = [
            try_script(&pair[0], script).await?,
            try_script(&pair[1], script).await?,
        ];
        rejections.extend(judge(bench, &script.file, errors)?);
    }
    for nodes in pair {
        if mix.is_none() {
            for sql in tables() {
                nodes.execute_with_retries(&sql).await?;
            }
        }
        nodes.wait_for_followers().await?;
        if let Some(relays) = nodes.relays() {
            relays.limit_bandwidth(BYTES_PER_MBIT.saturating_mul(bench.link_mbit.into()));
        }
    }
    Ok(rejections)
}

fn judge(
    bench: &CompareBench,
    file: &str,
    errors: [Option<String>; 2],
) -> Result<Option<Outcome>, CompareError> {
    let (side, error) = match errors {
        [None, None] => return Ok(None),
        // Page mode's error is never due to the restrictions of statement mode.
        [Some(_), Some(error)] => return Err(CompareError::Rejected(error)),
        [Some(error), None] => (0, error),
        [None, Some(error)] => (1, error),
    };
    Ok(Some(Outcome::rejected(file, bench.sides(), side, &error)))
}

/// The index and the message of the statement that failed, if any.
type Failure = Option<(usize, String)>;

async fn load(nodes: &Nodes, file: &Path) -> Result<Failure, BenchError> {
    let upload = async |address: &str| {
        let mut connection = Connection::open(address).await.map_err(BenchError::Http)?;
        let response = connection
            .upload("/db/load", file)
            .await
            .map_err(BenchError::Http)?;
        Ok((response.status, response.body.to_vec()))
    };
    send_with_retries(nodes, upload).await
}

/// Runs a script until it succeeds. Returns its last error if it never does.
async fn try_script(nodes: &Nodes, script: &Script) -> Result<Option<String>, CompareError> {
    let mut failure = None;
    for trial in 0..TRIALS {
        let mut request = Vec::new();
        script.build(&SimulatedEntropy::new(trial), &mut request)?;
        let send = async |address: &str| send_once(address, &request).await;
        failure = send_with_retries(nodes, send).await?;
        if failure.is_none() {
            break;
        }
    }
    Ok(failure.map(|(statement, message)| format!("{}: {message}", script.locate(statement))))
}

/// Calls `send` with the leader's address until the response says something about the request.
async fn send_with_retries(
    nodes: &Nodes,
    send: impl AsyncFn(&str) -> Result<(u16, Vec<u8>), BenchError>,
) -> Result<Failure, BenchError> {
    let (mut retries, pause) = RETRIES;
    loop {
        let (status, body) = send(nodes.http(nodes.leader().await?)).await?;
        let response = Response {
            status,
            body: &body,
        };
        match Reply::of(response) {
            Reply::Success => return Ok(None),
            Reply::Failed { statement, message } => return Ok(Some((statement, message))),
            Reply::Unavailable if retries == 0 => return Err(response.to_error()),
            Reply::Unavailable => retries -= 1,
        }
        tokio::time::sleep(pause).await;
    }
}
