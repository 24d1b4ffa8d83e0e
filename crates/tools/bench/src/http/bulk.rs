//! Bulk insert: 50,000 parameterized INSERTs as one transaction in one request, compared with the
//! same transaction in plain SQLite.
//!
//! Plain SQLite prepares the statement once and reads its rows from memory, whereas a node parses a
//! JSON request and returns a result for each statement. Three nodes share this machine's
//! processors, and in statement mode each node executes the whole request. A single node, which has
//! the processors to itself, is therefore measured too.

use super::client::{Connection, post};
use super::nodes::Nodes;
use super::{HttpBench, REPLICATED};
use crate::plain::{self, INSERT, SYNCED, TEXT};
use crate::raw::DURABILITY;
use crate::{BenchError, Report, Row, Target};
use sqlrep_env::{Clock, Moment};
use sqlrep_vfs::rusqlite;

const STATEMENTS: i64 = 50_000;
const PATH: &str = "/db/execute?transaction";

pub(super) async fn bulk(bench: &HttpBench) -> Result<Report, BenchError> {
    let mut nodes = bench.nodes("bulk", bench.sync_floor).await?;
    let mut single = bench.cluster("bulk-one", bench.sync_floor, Vec::new())?;
    single.size = 1;
    let mut single = Nodes::start(single).await?;
    for nodes in [&nodes, &single] {
        nodes.execute(plain::CREATE).await?;
    }
    let one = |number| format!("[\"{INSERT}\",{number},\"{TEXT}\"]");
    let body: Vec<String> = (1..=STATEMENTS).map(one).collect();
    let mut request = Vec::new();
    post(&mut request, PATH, &format!("[{}]", body.join(",")));
    let mut sqlite = plain::create(&bench.work_directory.join("bulk.db"), "FULL")?;
    let clock = &*bench.env.clock;
    let (mut alone, mut through) = (Vec::new(), [Vec::new(), Vec::new()]);
    for _ in 0..bench.rounds {
        let began = clock.now();
        insert_rows(&mut sqlite, STATEMENTS)?;
        alone.push(rate(clock, began));
        for (nodes, rates) in [&mut nodes, &mut single].into_iter().zip(&mut through) {
            rates.push(send(nodes, clock, &request).await?);
        }
    }
    nodes.end().await?;
    single.end().await?;
    let ratio = |rates: &[f64], title: &str, durability| {
        let ratios: Vec<f64> = rates.iter().zip(&alone).map(|(a, b)| a / b).collect();
        Row::of(title, durability, "x", &ratios).target(Target::AtLeast(0.5))
    };
    let [three, one] = &through;
    Ok(Report {
        title: format!("{STATEMENTS} INSERTs in one request, {} mode", bench.mode),
        rounds: bench.rounds,
        left_out: Vec::new(),
        rows: vec![
            Row::of(plain::NAME, SYNCED, "/s", &alone),
            Row::of("one request", REPLICATED, "/s", three),
            ratio(three, "one request / plain SQLite", REPLICATED),
            Row::of("one request, a lone node", DURABILITY, "/s", one),
            ratio(one, "one request, a lone node / plain SQLite", DURABILITY),
        ],
    })
}

fn rate(clock: &dyn Clock, began: Moment) -> f64 {
    STATEMENTS as f64 / clock.now().since(began).as_secs_f64()
}

/// Returns statements per second, measured from sending the request to receiving the whole
/// response.
async fn send(nodes: &mut Nodes, clock: &dyn Clock, request: &[u8]) -> Result<f64, BenchError> {
    let leader = nodes.http(nodes.leader().await?);
    let mut client = Connection::open(leader).await.map_err(BenchError::Http)?;
    let began = clock.now();
    let response = client.call(request).await.map_err(BenchError::Http)?;
    let rate = rate(clock, began);
    if !response.is_success() {
        return Err(response.to_error());
    }
    // Followers that are still executing would slow down the next measurement.
    nodes.all_ready().await?;
    Ok(rate)
}

/// Inserts `count` rows in one transaction.
pub(super) fn insert_rows(sqlite: &mut rusqlite::Connection, count: i64) -> rusqlite::Result<()> {
    let transaction = sqlite.transaction()?;
    let mut insert = transaction.prepare(INSERT)?;
    for number in 1..=count {
        insert.execute((number, TEXT))?;
    }
    drop(insert);
    transaction.commit()
}
