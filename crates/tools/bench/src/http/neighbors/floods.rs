//! The latency of a quiet database while the clients of another one flood the leader.

use super::{READ, WRITE, send};
use crate::http::client::{Connection, append_request, post, send_once};
use crate::http::nodes::{Nodes, with_ready_timeout};
use crate::http::{HttpBench, REPLICATED};
use crate::report::Rounds;
use crate::{BenchError, Row, Target};
use futures_util::future::try_join_all;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::time::sleep;

/// As many as the readers that a flood can keep busy.
const BUSY_LOOPS: usize = 4;

/// The time that a flood gets to fill its pools, and that a rejected client waits.
const PAUSE: Duration = Duration::from_millis(500);

/// Number of measured requests, unless a slice has more.
const SAMPLES_MIN: usize = 500;

const SLOW: &str = r#"["WITH n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT max(i) FROM n"]"#;

#[derive(Clone, Copy)]
enum Flood {
    Queries,
    Transactions,
    Loads,
}

/// Each flood with its name and its clients. There are more transactions than a node admits.
const FLOODS: [(Flood, &str, usize); 3] = [
    (Flood::Queries, "slow queries", 64),
    (Flood::Transactions, "transactions", 300),
    (Flood::Loads, "loads", 8),
];

/// The quiet database's p99 in milliseconds.
pub(super) struct Round {
    busy_loops: f64,
    floods: Vec<f64>,
}

/// Opens a session, and returns its path.
async fn begin(connection: &mut Connection, name: &str, body: &str) -> Result<String, BenchError> {
    let path = format!("/dbs/{name}/v1/sessions");
    let opened = send(connection, &path, body).await?;
    Ok(format!(
        "{path}/{}",
        opened.split('"').nth(3).unwrap_or_default()
    ))
}

impl Flood {
    async fn send_one(self, connection: &mut Connection, load: &[u8]) -> Result<(), BenchError> {
        let path = match self {
            Self::Queries => "/dbs/t1/db/query".to_owned(),
            Self::Transactions => {
                let session =
                    begin(connection, "t1", r#"{"begin":"read","total_ms":2000}"#).await?;
                session + "/statements"
            }
            Self::Loads => {
                let response = connection.call(load).await.map_err(BenchError::Http)?;
                return response
                    .is_success()
                    .then_some(())
                    .ok_or_else(|| response.to_error());
            }
        };
        let mut request = Vec::new();
        post(&mut request, &path, SLOW);
        // The statement never ends, so any response is a timeout.
        connection
            .call(&request)
            .await
            .map(drop)
            .map_err(BenchError::Http)
    }

    /// Runs one client until it is dropped.
    async fn client(self, address: &str, load: &[u8]) -> Result<(), BenchError> {
        loop {
            let mut connection = Connection::open(address).await.map_err(BenchError::Http)?;
            // A flood exceeds the node's limits, and a rejected upload may close its connection.
            while self.send_one(&mut connection, load).await.is_ok() {}
            sleep(PAUSE).await;
        }
    }

    /// Returns the metric that shows the flood at work.
    const fn evidence(self) -> &'static str {
        match self {
            Self::Queries => "readers_waiting_requests",
            Self::Transactions => "sessions_open",
            Self::Loads => "load_pages",
        }
    }
}

/// Alternates between a query, an INSERT and a transaction.
async fn quiet_p99_ms(bench: &HttpBench, address: &str) -> Result<f64, BenchError> {
    let (clock, mut times) = (&bench.env.clock, Vec::new());
    let connection = &mut Connection::open(address).await.map_err(BenchError::Http)?;
    sleep(PAUSE).await;
    let until = clock.now().after(bench.slice);
    while times.len() < SAMPLES_MIN || clock.now() < until {
        let began = clock.now();
        match times.len() % 3 {
            0 => send(connection, "/dbs/t0/db/query", READ).await?,
            1 => send(connection, "/dbs/t0/db/execute", WRITE).await?,
            _ => {
                let session = begin(connection, "t0", r#"{"begin":"read"}"#).await?;
                send(connection, &format!("{session}/statements"), READ).await?;
                send(connection, &format!("{session}/commit"), "").await?
            }
        };
        times.push(clock.now().since(began));
    }
    times.sort_unstable();
    Ok(times[times.len() * 99 / 100].as_secs_f64() * 1000.0)
}

/// Returns a request that loads the flooded database with its own file.
async fn load_request(address: &str) -> Result<Vec<u8>, BenchError> {
    let mut request = Vec::new();
    append_request(&mut request, "GET", "/dbs/t1/db/backup");
    let (_, file) = send_once(address, &request).await?;
    let head = format!(
        "POST /dbs/t1/db/load HTTP/1.1\r\nHost: bench\r\nContent-Length: {}\r\n\r\n",
        file.len()
    );
    Ok([head.into_bytes(), file].concat())
}

async fn during(
    bench: &HttpBench,
    nodes: &Nodes,
    flood: Flood,
    clients: usize,
) -> Result<f64, BenchError> {
    let leader = nodes.leader().await?;
    let address = nodes.http(leader);
    let load = load_request(address).await?;
    let wait_until = |is_at_work| {
        with_ready_timeout("the start or end of a flood", async move {
            while (nodes.metric(leader, flood.evidence()).await? > 0.0) != is_at_work {
                sleep(Duration::from_millis(10)).await;
            }
            Ok(())
        })
    };
    let measured = async {
        wait_until(true).await?;
        quiet_p99_ms(bench, address).await
    };
    let p99_ms = tokio::select! {
        Err(error) = try_join_all((0..clients).map(|_| flood.client(address, &load))) => Err(error),
        p99_ms = measured => p99_ms,
    };
    wait_until(false).await?;
    p99_ms
}

pub(super) fn round(
    bench: &HttpBench,
    runtime: &Runtime,
    nodes: &Nodes,
) -> Result<Round, BenchError> {
    let (address, is_done) = (
        nodes.http(runtime.block_on(nodes.leader())?),
        AtomicBool::new(false),
    );
    let busy_loops = std::thread::scope(|scope| {
        for _ in 0..BUSY_LOOPS {
            scope.spawn(|| while !std::hint::black_box(is_done.load(Ordering::Relaxed)) {});
        }
        let p99_ms = runtime.block_on(quiet_p99_ms(bench, address));
        is_done.store(true, Ordering::Relaxed);
        p99_ms
    })?;
    let floods = FLOODS
        .iter()
        .map(|&(flood, _, clients)| runtime.block_on(during(bench, nodes, flood, clients)));
    Ok(Round {
        busy_loops,
        floods: floods.collect::<Result<_, _>>()?,
    })
}

pub(super) fn rows(rounds: &Rounds<Round>) -> Vec<Row> {
    let base = rounds.row("quiet p99 next to busy loops", REPLICATED, "ms", |it| {
        it.busy_loops
    });
    let ratios = FLOODS.iter().enumerate().map(|(at, (_, name, _))| {
        let name = format!("quiet p99, flood of {name} / busy loops");
        rounds
            .row(&name, REPLICATED, "x", |it| it.floods[at] / it.busy_loops)
            .target(Target::AtMost(3.0))
    });
    [base].into_iter().chain(ratios).collect()
}
