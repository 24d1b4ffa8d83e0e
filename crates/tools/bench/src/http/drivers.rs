//! The overhead of libSQL's protocol compared with the native HTTP API. 64 clients send the same
//! statements through each protocol alternately, on the same connections to the leader.
//!
//! Each statement is sent the way libSQL's drivers send a single statement: one request opens a
//! stream, executes the statement and closes the stream.

use super::client::post;
use super::load::{RequestBuilder, connections, load};
use super::{HttpBench, REPLICATED, writes};
use crate::plain::{self, CREATE, INSERT, SELECT, TEXT};
use crate::store::READ;
use crate::{BenchError, Report, Row, Target};

const CLIENTS: usize = 64;

const RATE_MIN: f64 = 0.9;

/// Builds the request that `@libsql/client` sends for a statement. `arguments` is JSON.
fn hrana(out: &mut Vec<u8>, sql: &str, arguments: &str) {
    let body = format!(
        r#"{{"requests":[{{"type":"execute","stmt":{{"sql":"{sql}","args":[{arguments}],"named_args":[],"want_rows":true}}}},{{"type":"close"}}]}}"#
    );
    post(out, "/v2/pipeline", &body);
}

fn insert(number: u64, out: &mut Vec<u8>) {
    let arguments =
        format!(r#"{{"type":"integer","value":"{number}"}},{{"type":"text","value":"{TEXT}"}}"#);
    hrana(out, INSERT, &arguments);
}

fn select(number: u64, out: &mut Vec<u8>) {
    let arguments = format!(r#"{{"type":"integer","value":"{}"}}"#, number % 1000);
    hrana(out, SELECT, &arguments);
}

fn own_select(number: u64, out: &mut Vec<u8>) {
    let body = format!("[[\"{SELECT}\",{}]]", number % 1000);
    post(out, "/db/query?level=weak", &body);
}

pub(super) async fn drivers(bench: &HttpBench) -> Result<Report, BenchError> {
    let nodes = bench.nodes("drivers", bench.sync_floor).await?;
    nodes.execute(CREATE).await?;
    nodes.execute(&plain::fill()).await?;
    // Each pair holds the native request and the libSQL request.
    let forms: [[RequestBuilder<'_>; 2]; 2] = [[&writes::insert, &insert], [&own_select, &select]];
    let mut rates: [[Vec<f64>; 2]; 2] = Default::default();
    let mut clients = connections(nodes.http(nodes.leader().await?), CLIENTS).await?;
    for round in 0..bench.rounds {
        for (forms, rates) in forms.iter().zip(&mut rates) {
            // Alternate the order, so that neither protocol benefits from a quieter period.
            for at in [round % 2, (round + 1) % 2] {
                let clock = &*bench.env.clock;
                let load = load(&nodes, clock, &mut clients, bench.slice, forms[at]).await?;
                if load.rejected > 0 {
                    let what = format!("{} statements were rejected", load.rejected);
                    return Err(BenchError::Response(what));
                }
                rates[at].push(load.slice.per_second());
            }
        }
    }
    nodes.end().await?;
    let [inserts, selects] = &rates;
    let [own_writes, writes] = rows("INSERT, /db/execute", REPLICATED, inserts);
    let [own_reads, reads] = rows("point SELECT, /db/query?level=weak", READ, selects);
    let writes = writes.target(Target::AtLeast(RATE_MIN));
    Ok(Report {
        title: format!(
            "libSQL's protocol, {CLIENTS} clients, one statement per request, {} mode, slices of \
             {:?}",
            bench.mode, bench.slice
        ),
        rounds: bench.rounds,
        left_out: Vec::new(),
        rows: vec![own_writes, writes, own_reads, reads],
    })
}

fn rows(what: &str, durability: &'static str, [own, libsql]: &[Vec<f64>; 2]) -> [Row; 2] {
    let ratios: Vec<f64> = libsql.iter().zip(own).map(|(a, b)| a / b).collect();
    [
        Row::of(what, durability, "/s", own),
        Row::of(
            "  relative rate through /v2/pipeline",
            durability,
            "x",
            &ratios,
        ),
    ]
}
