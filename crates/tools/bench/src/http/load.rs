//! The closed-loop load generator. All clients run on one thread, so that the load generator takes
//! little CPU from the nodes.

use super::HttpBench;
use super::client::{Connection, RESPONSE_TIMEOUT, Response};
use super::nodes::Nodes;
use crate::slice::{Latencies, Slice};
use crate::{BenchError, cpu};
use futures_util::future::try_join_all;
use sqlrep_env::Clock;
use std::cell::Cell;
use std::time::Duration;

/// A function that writes the request with the given sequence number into an empty buffer.
pub(crate) type RequestBuilder<'a> = &'a dyn Fn(u64, &mut Vec<u8>);

/// The source of a slice's requests, which also examines their responses.
pub(crate) trait Requests {
    /// Writes a request into an empty buffer, or returns `false` if there are no more requests.
    fn build(&self, number: u64, out: &mut Vec<u8>) -> bool;

    /// Returns whether the request succeeded.
    fn examine(&self, number: u64, response: Response<'_>) -> bool;
}

impl<F: Fn(u64, &mut Vec<u8>)> Requests for F {
    fn build(&self, number: u64, out: &mut Vec<u8>) -> bool {
        self(number, out);
        true
    }

    fn examine(&self, _: u64, response: Response<'_>) -> bool {
        response.is_success()
    }
}

/// The measurements of one slice of load.
pub(crate) struct Load {
    /// Throughput and latency. The CPU time is that of the load generator only.
    pub(crate) slice: Slice,
    /// Number of failed requests. They do not count as operations.
    pub(crate) rejected: u64,
    /// CPU time of each node during the slice.
    pub(crate) nodes: Vec<Option<Duration>>,
}

impl Load {
    /// Returns `self` if every request succeeded, and an error otherwise.
    pub(crate) fn require_success(self) -> Result<Self, BenchError> {
        match self.rejected {
            0 => Ok(self),
            rejected => Err(BenchError::Response(format!(
                "{rejected} requests were rejected"
            ))),
        }
    }

    /// Returns the CPU time of all nodes per operation, in microseconds.
    pub(crate) fn nodes_us(&self) -> Option<f64> {
        let all: Option<Duration> = self.nodes.iter().copied().sum();
        all.map(|all| all.as_secs_f64() * 1e6 / self.slice.operations)
    }

    /// Returns the CPU time of one node per operation, in microseconds.
    pub(crate) fn node_us(&self, node: usize) -> Option<f64> {
        self.nodes[node].map(|one| one.as_secs_f64() * 1e6 / self.slice.operations)
    }
}

pub(crate) async fn connections(
    address: &str,
    count: usize,
) -> Result<Vec<Connection>, BenchError> {
    try_join_all((0..count).map(|_| Connection::open(address)))
        .await
        .map_err(BenchError::Http)
}

/// Runs one slice of load on the leader, with new connections. Fails if any request fails.
pub(super) async fn load_leader(
    bench: &HttpBench,
    nodes: &Nodes,
    clients: usize,
    request: RequestBuilder<'_>,
) -> Result<Slice, BenchError> {
    let mut clients = connections(nodes.http(nodes.leader().await?), clients).await?;
    let load = load(nodes, &*bench.env.clock, &mut clients, bench.slice, request).await?;
    Ok(load.require_success()?.slice)
}

/// Keeps one request in flight on each connection for the duration `slice`.
pub(crate) async fn load(
    nodes: &Nodes,
    clock: &dyn Clock,
    connections: &mut [Connection],
    slice: Duration,
    form: RequestBuilder<'_>,
) -> Result<Load, BenchError> {
    load_from(nodes, clock, connections, slice, &form).await
}

/// Like [`load`], but ends early if `requests` runs out.
pub(crate) async fn load_from(
    nodes: &Nodes,
    clock: &dyn Clock,
    connections: &mut [Connection],
    slice: Duration,
    requests: &dyn Requests,
) -> Result<Load, BenchError> {
    let next = Cell::new(0);
    let (nodes_before, cpu_before, began) = (nodes.cpu(), cpu::used(), clock.now());
    let client = |connection| one(clock, connection, began.after(slice), &next, requests);
    let each = tokio::time::timeout(
        slice + RESPONSE_TIMEOUT,
        try_join_all(connections.iter_mut().map(client)),
    );
    let each = each.await.map_err(|_| BenchError::Late {
        what: "the outstanding responses",
        waited: RESPONSE_TIMEOUT,
    })??;
    let took = clock.now().since(began);
    let (cpu_after, nodes_after) = (cpu::used(), nodes.cpu());
    let rejected = each.iter().map(|(_, rejected)| rejected).sum();
    let mut times: Vec<Duration> = each.into_iter().flat_map(|(times, _)| times).collect();
    let spent = |(after, before): (Duration, Duration)| after.saturating_sub(before);
    let nodes = nodes_after.into_iter().zip(nodes_before);
    Ok(Load {
        slice: Slice {
            operations: count(times.len()),
            took,
            times: Latencies::of(&mut times),
            cpu: cpu_after.zip(cpu_before).map(spent),
        },
        rejected,
        nodes: nodes
            .map(|(after, before)| after.zip(before).map(spent))
            .collect(),
    })
}

fn count(operations: usize) -> f64 {
    u32::try_from(operations).map_or(f64::NAN, f64::from)
}

/// Runs one client. Returns the latency of each successful request and the number of failed
/// requests.
async fn one(
    clock: &dyn Clock,
    connection: &mut Connection,
    until: sqlrep_env::Moment,
    next: &Cell<u64>,
    requests: &dyn Requests,
) -> Result<(Vec<Duration>, u64), BenchError> {
    let (mut request, mut times, mut rejected) = (Vec::new(), Vec::new(), 0);
    let mut before = clock.now();
    while before < until {
        request.clear();
        let number = next.replace(next.get() + 1);
        if !requests.build(number, &mut request) {
            break;
        }
        let response = connection.call(&request).await.map_err(BenchError::Http)?;
        let done = requests.examine(number, response);
        let now = clock.now();
        if done {
            times.push(now.since(before));
        } else {
            rejected += 1;
        }
        before = now;
    }
    Ok((times, rejected))
}
