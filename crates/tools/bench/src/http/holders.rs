//! The effect of open interactive transactions on other writers. Plain writers are measured
//! alternately with and without *holders*: clients that keep a transaction open while idle.

use super::client::{Connection, post};
use super::load::{Load, connections, load};
use super::{HttpBench, REPLICATED, writes};
use crate::plain::CREATE;
use crate::{BenchError, Report, Row, Target};
use futures_util::future::try_join_all;
use sqlrep_env::Moment;
use std::time::Duration;

const WRITERS: usize = 32;
const HOLDERS: usize = 20;

/// Time that a holder waits between its write and its COMMIT.
const THINK_TIME: Duration = Duration::from_millis(200);

const P99_MS_MAX: f64 = 250.0;

const ROWS: &str = "CREATE TABLE held (id INTEGER PRIMARY KEY, n INTEGER)";

/// The request body that opens a holder's transaction.
const OPEN_REQUEST: &str = r#"{"begin":"deferred","private":true}"#;

async fn send(connection: &mut Connection, path: &str, body: &str) -> Result<String, BenchError> {
    let mut request = Vec::new();
    post(&mut request, path, body);
    let response = connection.call(&request).await.map_err(BenchError::Http)?;
    if !matches!(response.status, 200 | 201) || response.body.starts_with(b"{\"error\"") {
        return Err(response.to_error());
    }
    Ok(String::from_utf8_lossy(response.body).into_owned())
}

/// Runs one holder until the deadline, and returns the number of committed transactions.
async fn hold(
    bench: &HttpBench,
    connection: &mut Connection,
    row: usize,
    until: Moment,
) -> Result<f64, BenchError> {
    let mut held = 0.0;
    while bench.env.clock.now() < until {
        let opened = send(connection, "/v1/sessions", OPEN_REQUEST).await?;
        let session = opened.split('"').nth(3).unwrap_or_default();
        let path = |what: &str| format!("/v1/sessions/{session}/{what}");
        let write = format!("[\"UPDATE held SET n = n + 1 WHERE id = {row}\"]");
        send(connection, &path("statements"), &write).await?;
        tokio::time::sleep(THINK_TIME).await;
        send(connection, &path("commit"), "").await?;
        held += 1.0;
    }
    Ok(held)
}

pub(super) async fn holders(bench: &HttpBench) -> Result<Report, BenchError> {
    let nodes = bench.nodes("holders", bench.sync_floor).await?;
    nodes.execute(CREATE).await?;
    nodes.execute(ROWS).await?;
    let rows: Vec<String> = (0..HOLDERS).map(|row| format!("({row}, 0)")).collect();
    let rows = format!("INSERT INTO held VALUES {}", rows.join(", "));
    nodes.execute(&rows).await?;
    let address = nodes.http(nodes.leader().await?);
    let mut writers = connections(address, WRITERS).await?;
    let mut holding = connections(address, HOLDERS).await?;
    let (mut alone, mut with_holders, mut transactions) = (Vec::new(), Vec::new(), Vec::new());
    let clock = &*bench.env.clock;
    let p99_ms = |load: &Load| load.slice.times.p99.as_secs_f64() * 1000.0;
    let mut rates = Vec::new();
    for _ in 0..bench.rounds {
        let quiet = load(&nodes, clock, &mut writers, bench.slice, &writes::insert).await?;
        let until = clock.now().after(bench.slice);
        let all = holding.iter_mut().enumerate();
        let all = try_join_all(all.map(|(row, one)| hold(bench, one, row, until)));
        let busy = load(&nodes, clock, &mut writers, bench.slice, &writes::insert);
        let (busy, held) = tokio::try_join!(busy, all)?;
        alone.push(p99_ms(&quiet));
        with_holders.push(p99_ms(&busy));
        rates.push(busy.slice.per_second() / quiet.slice.per_second());
        transactions.push(held.iter().sum::<f64>() / busy.slice.took.as_secs_f64());
    }
    nodes.end().await?;
    Ok(Report {
        title: format!(
            "{WRITERS} writers, with and without {HOLDERS} clients that each hold a transaction \
             open for {THINK_TIME:?}, {} mode",
            bench.mode
        ),
        rounds: bench.rounds,
        left_out: Vec::new(),
        rows: vec![
            Row::of("INSERT, no holders: p99", REPLICATED, "ms", &alone),
            Row::of("INSERT with holders: p99", REPLICATED, "ms", &with_holders)
                .target(Target::AtMost(P99_MS_MAX)),
            Row::of("rate with holders / without", REPLICATED, "x", &rates),
            Row::of(
                "transactions of the holders",
                REPLICATED,
                "/s",
                &transactions,
            ),
        ],
    })
}
