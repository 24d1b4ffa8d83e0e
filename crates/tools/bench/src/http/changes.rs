//! `sqlrep bench changes`: the cost and the latency of the change feed. Two clusters on the same
//! disk are measured alternately, and one of them has the feed on.
//!
//! A client can't observe the moment of a commit, so the latency is measured from the moment at
//! which the write is sent. It is therefore an upper bound, which includes the write's own latency.

use super::client::RESPONSE_TIMEOUT;
use super::load::load_leader;
use super::nodes::{NODES, Nodes};
use super::{HttpBench, REPLICATED, runtime, writes};
use crate::plain::CREATE;
use crate::slice::{Latencies, Slice};
use crate::{BenchError, Report, Row, Target};
use futures_util::future::{Either, select};
use sqlrep_env::{Clock, Moment};
use std::cell::RefCell;
use std::pin::pin;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

const CLIENTS: usize = 64;

const RATE_MIN: f64 = 0.75;
const LATENCY_MS_MAX: f64 = 10.0;

/// Measures the change feed.
///
/// # Errors
///
/// Fails if a node fails, or if the consumer doesn't receive an event for every write.
pub fn changes(bench: &HttpBench) -> Result<Report, BenchError> {
    runtime()?.block_on(measure(bench))
}

/// The measurements of one round.
struct Round {
    off: Slice,
    on: Slice,
    on_leader: Followed,
    on_follower: Followed,
}

/// A slice of load during which a consumer followed the feed.
struct Followed {
    writes: Slice,
    latency: Duration,
}

async fn measure(bench: &HttpBench) -> Result<Report, BenchError> {
    let off = bench.nodes("off", bench.sync_floor).await?;
    let flags = vec!["--change-feed".to_owned()];
    let on = bench.nodes_with("on", bench.sync_floor, flags).await?;
    off.execute(CREATE).await?;
    on.execute(CREATE).await?;
    let mut rounds = Vec::new();
    for _ in 0..bench.rounds {
        let leader = on.leader().await?;
        rounds.push(Round {
            off: load_leader(bench, &off, CLIENTS, &writes::insert).await?,
            on: load_leader(bench, &on, CLIENTS, &writes::insert).await?,
            on_leader: follow(bench, &on, leader).await?,
            on_follower: follow(bench, &on, (leader + 1) % NODES).await?,
        });
    }
    off.end().await?;
    on.end().await?;
    Ok(report(bench, &rounds))
}

fn report(bench: &HttpBench, rounds: &[Round]) -> Report {
    let row = |name, unit, figure: fn(&Round) -> f64| {
        let values: Vec<f64> = rounds.iter().map(figure).collect();
        Row::of(name, REPLICATED, unit, &values)
    };
    let rows = vec![
        row("INSERT, 64 clients, feed off", "/s", |round| {
            round.off.per_second()
        }),
        row("feed on / off", "x", |round| {
            round.on.per_second() / round.off.per_second()
        })
        .target(Target::AtLeast(RATE_MIN)),
        row("feed on with one consumer / off", "x", |round| {
            round.on_follower.writes.per_second() / round.off.per_second()
        }),
        row("write to its response, median", "ms", |round| {
            round.on_leader.writes.p50_us() / 1000.0
        }),
        row("write to a consumer on the leader, median", "ms", |round| {
            round.on_leader.latency.as_secs_f64() * 1000.0
        })
        .target(Target::AtMost(LATENCY_MS_MAX)),
        row("write to a consumer on a follower, median", "ms", |round| {
            round.on_follower.latency.as_secs_f64() * 1000.0
        })
        .target(Target::AtMost(LATENCY_MS_MAX)),
    ];
    Report {
        title: format!("change feed, {} mode, three nodes", bench.mode),
        rounds: rounds.len(),
        left_out: Vec::new(),
        rows,
    }
}

/// Runs a slice of load while a consumer follows the feed on `node`.
async fn follow(bench: &HttpBench, nodes: &Nodes, node: usize) -> Result<Followed, BenchError> {
    let clock = &*bench.env.clock;
    let mut consumer = Consumer::open(nodes.http(node)).await?;
    // Requests are numbered consecutively from zero.
    let sent = RefCell::new(Vec::new());
    let request = |number, out: &mut Vec<u8>| {
        sent.borrow_mut().push(clock.now());
        writes::insert(number, out);
    };
    let writes = {
        let writing = pin!(load_leader(bench, nodes, CLIENTS, &request));
        match select(writing, pin!(consumer.receive(clock, usize::MAX))).await {
            Either::Left((writes, _)) => writes?,
            Either::Right((received, writing)) => received.and(writing.await)?,
        }
    };
    let sent = sent.into_inner();
    let rest = tokio::time::timeout(RESPONSE_TIMEOUT, consumer.receive(clock, sent.len()));
    rest.await.map_err(|_| BenchError::Late {
        what: "the remaining events",
        waited: RESPONSE_TIMEOUT,
    })??;
    consumer
        .received
        .sort_unstable_by_key(|(number, _)| *number);
    let numbers = consumer.received.iter().map(|(number, _)| *number);
    if !numbers.eq(0..sent.len()) {
        let what = "the change feed didn't contain each write exactly once";
        return Err(BenchError::Response(what.to_owned()));
    }
    let latency = |(number, at): &(usize, Moment)| at.since(sent[*number]);
    let mut latencies: Vec<Duration> = consumer.received.iter().map(latency).collect();
    Ok(Followed {
        writes,
        latency: Latencies::of(&mut latencies).p50,
    })
}

/// A client of `GET /v1/changes`.
struct Consumer {
    stream: BufReader<TcpStream>,
    /// The incomplete line, which is kept here so that a read can be canceled.
    line: Vec<u8>,
    /// The number of each inserted row, and the time at which its event arrived.
    received: Vec<(usize, Moment)>,
}

impl Consumer {
    /// Opens a stream, and waits for its first message, which fixes the starting position.
    async fn open(address: &str) -> Result<Self, BenchError> {
        let connected = TcpStream::connect(address).await;
        let mut stream = connected.map_err(BenchError::Http)?;
        // The body of an HTTP/1.0 response has no chunk headers.
        let sent = stream.write_all(b"GET /v1/changes HTTP/1.0\r\n\r\n").await;
        sent.map_err(BenchError::Http)?;
        let mut consumer = Self {
            stream: BufReader::with_capacity(64 << 10, stream),
            line: Vec::new(),
            received: Vec::new(),
        };
        while !consumer.line.starts_with(b"id:") {
            consumer.line.clear();
            consumer.read_line().await?;
        }
        consumer.line.clear();
        Ok(consumer)
    }

    async fn read_line(&mut self) -> Result<(), BenchError> {
        let read = self.stream.read_until(b'\n', &mut self.line).await;
        read.map_err(BenchError::Http)?;
        if self.line.ends_with(b"\n") {
            return Ok(());
        }
        let rest = String::from_utf8_lossy(&self.line);
        Err(BenchError::Response(format!(
            "the stream of changes ended: {rest}"
        )))
    }

    /// Reads events until `count` rows have been received in total.
    async fn receive(&mut self, clock: &dyn Clock, count: usize) -> Result<(), BenchError> {
        while self.received.len() < count {
            self.read_line().await?;
            let numbers = row_numbers(&self.line);
            self.received
                .extend(numbers.map(|number| (number, clock.now())));
            self.line.clear();
        }
        Ok(())
    }
}

/// Returns the values of the column `a` in a line of the stream. Parsing the JSON would take CPU
/// time from the nodes.
fn row_numbers(line: &[u8]) -> impl Iterator<Item = usize> {
    let values = str::from_utf8(line).unwrap_or_default().split("\"a\":");
    values
        .skip(1)
        .filter_map(|rest| rest.split([',', '}']).next()?.parse().ok())
}
