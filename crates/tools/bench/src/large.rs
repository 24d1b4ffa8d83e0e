//! `sqlrep bench large`: runs three transactions that are much larger than a node's memory budget
//! on a three-process cluster, and reports the memory use of each node.
//!
//! ```text
//!   INSERT a large table ─► UPDATE every row ─► VACUUM ─► compare the nodes' checksums
//! ```
//!
//! Rows contain random bytes, so compression has no effect. The UPDATE shortens each row, so that
//! VACUUM has to move the rows. Nodes use the default limits, except where transactions of this
//! size require higher ones (see `flags`). Peak memory is measured from the start of the process,
//! so the peak reported for a later statement also covers the earlier statements.
//!
//! A statement is retried if a node rejects it without executing it, for example after a leader
//! change. The reported time is that of the last attempt.
//!
//! There are no rounds: each statement runs once.

use crate::http::client::{Response, append_request, post, send_with_timeout};
use crate::http::nodes::{Cluster, NODES, Nodes};
use crate::http::{REPLICATED, runtime};
use crate::{BenchError, Report, Row, Target};
use serde_json::Value;
use sqlrep_env::Env;
use sqlrep_node::Mode;
use std::path::PathBuf;
use std::time::Duration;

const MIB: u64 = 1 << 20;
const MEMORY_MIB_MAX: f64 = 512.0;
/// Size of a row. About four rows fill a page.
const ROW_BYTES: u64 = 1000;
/// The nodes run with the default page size.
const PAGE_BYTES: u64 = 4096;
/// Timeout for a statement. This is the longest write timeout that a node accepts.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(600);
/// Delay between two attempts.
const PAUSE: Duration = Duration::from_millis(100);

/// Configuration of the large-transaction benchmark.
pub struct LargeBench {
    /// Path of the `sqlrep` binary that runs the nodes.
    pub program: PathBuf,
    /// An empty directory on the disk under test, with free space of about twelve times `mib`.
    pub work_directory: PathBuf,
    /// The source of time, randomness and threads.
    pub env: Env,
    /// The replication mode.
    pub mode: Mode,
    /// Size of the table, in MiB.
    pub mib: u64,
    /// Maximum bytes of page images that a node keeps in memory. `None` uses the node's default.
    pub version_bytes_max: Option<u64>,
    /// Maximum bytes of a transaction that a node keeps in memory. `None` uses the node's default.
    pub transaction_bytes_max: Option<u64>,
}

/// The measurements of one statement.
struct StatementStats {
    name: &'static str,
    took: Duration,
    entries: f64,
    /// Peak memory of each node up to the end of the statement, in bytes. `None` if unavailable.
    most: Option<Vec<u64>>,
}

/// Runs the three statements once.
///
/// # Errors
///
/// Fails if a node or the disk fails, or if a statement is rejected.
pub fn large(bench: &LargeBench) -> Result<Report, BenchError> {
    runtime()?.block_on(run_benchmark(bench))
}

async fn run_benchmark(bench: &LargeBench) -> Result<Report, BenchError> {
    let cluster = Cluster {
        program: bench.program.clone(),
        work_directory: bench.work_directory.clone(),
        mode: bench.mode,
        size: NODES,
        sync_floor: None,
        delay: None,
        flags: flags(bench),
        separate_cpus: false,
    };
    let nodes = Nodes::start(cluster).await?;
    nodes
        .execute_with_retries("CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, v BLOB)")
        .await?;
    let mut rows = Vec::new();
    for (name, sql) in statements(bench.mib * MIB / ROW_BYTES) {
        rows.extend(to_rows(&run_statement(bench, &nodes, name, &sql).await?));
    }
    let pages = nodes.metric(nodes.leader().await?, "store_pages").await?;
    rows.push(row(
        "database",
        "MiB",
        pages * PAGE_BYTES as f64 / MIB as f64,
    ));
    rows.push(equal(&nodes).await?);
    nodes.end().await?;
    Ok(Report {
        title: format!(
            "transactions on a table of {} MiB, {} mode, three nodes; each statement runs once",
            bench.mib, bench.mode
        ),
        rounds: 1,
        left_out: Vec::new(),
        rows,
    })
}

/// Returns the node flags. The transaction limit must allow a change to every page of the table.
fn flags(bench: &LargeBench) -> Vec<String> {
    let pages = bench.mib * MIB / PAGE_BYTES * 2 + 1024;
    let memory = [
        ("--version-memory", bench.version_bytes_max),
        ("--transaction-memory", bench.transaction_bytes_max),
    ];
    let given = memory
        .into_iter()
        .filter_map(|(flag, bytes)| Some((flag, bytes?)));
    [("--transaction-limit", pages)]
        .into_iter()
        .chain(given)
        .map(|(flag, value)| format!("{flag}={value}"))
        .collect()
}

fn statements(rows: u64) -> [(&'static str, String); 3] {
    let shorter = ROW_BYTES * 9 / 10;
    [
        (
            "INSERT",
            format!(
                "INSERT INTO t WITH RECURSIVE i(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM i WHERE i < {rows}) \
                 SELECT i, randomblob({ROW_BYTES}) FROM i"
            ),
        ),
        ("UPDATE", format!("UPDATE t SET v = randomblob({shorter})")),
        ("VACUUM", "VACUUM".to_owned()),
    ]
}

/// Runs a statement, retrying while the cluster is unavailable.
async fn run_statement(
    bench: &LargeBench,
    nodes: &Nodes,
    name: &'static str,
    sql: &str,
) -> Result<StatementStats, BenchError> {
    let retrying = async {
        loop {
            match attempt(bench, nodes, name, sql).await {
                Err(BenchError::Unavailable(_)) => tokio::time::sleep(PAUSE).await,
                done => return done,
            }
        }
    };
    with_timeout("a large statement to complete", retrying).await
}

async fn attempt(
    bench: &LargeBench,
    nodes: &Nodes,
    name: &'static str,
    sql: &str,
) -> Result<StatementStats, BenchError> {
    let leader = nodes.leader().await?;
    let before = nodes.metric(leader, "log_entries_total").await?;
    let mut request = Vec::new();
    let path = format!("/db/execute?timeout={}s", STATEMENT_TIMEOUT.as_secs());
    post(&mut request, &path, &serde_json::json!([sql]).to_string());
    let began = bench.env.clock.now();
    let (status, body) = send_with_timeout(STATEMENT_TIMEOUT, nodes.http(leader), &request).await?;
    let took = bench.env.clock.now().since(began);
    let response = Response {
        status,
        body: &body,
    };
    if !response.is_success() {
        return Err(response.to_error());
    }
    let entries = nodes.metric(leader, "log_entries_total").await? - before;
    // Wait for the followers to apply the statement, so that their peak memory includes it.
    check(nodes).await?;
    Ok(StatementStats {
        name,
        took,
        entries,
        most: nodes.peak_resident(),
    })
}

fn to_rows(stats: &StatementStats) -> Vec<Row> {
    let named = |what: &str, unit, value| row(&format!("{}: {what}", stats.name), unit, value);
    let mut rows = vec![
        named("acknowledged after", "s", stats.took.as_secs_f64()),
        named("log entries", "", stats.entries),
    ];
    for (number, bytes) in (1..).zip(stats.most.iter().flatten()) {
        let mib = *bytes as f64 / MIB as f64;
        let most = named(&format!("peak memory of node {number} so far"), "MiB", mib);
        rows.push(most.target(Target::AtMost(MEMORY_MIB_MAX)));
    }
    rows
}

fn row(name: &str, unit: &'static str, value: f64) -> Row {
    Row::of(name, REPLICATED, unit, &[value])
}

async fn equal(nodes: &Nodes) -> Result<Row, BenchError> {
    let response = check(nodes).await?;
    let checksums = response["nodes"].as_array().into_iter().flatten();
    let checksums: Vec<&Value> = checksums.map(|node| &node["checksum"]).collect();
    let first = checksums.first().copied().filter(|first| first.is_string());
    let alike = checksums.iter().filter(|one| Some(**one) == first).count();
    let row = row("nodes with the same checksum", "", alike as f64);
    Ok(row.target(Target::AtLeast(NODES as f64)))
}

/// Waits until all nodes can be compared at the same log index, and returns their checksums.
async fn check(nodes: &Nodes) -> Result<Value, BenchError> {
    let mut request = Vec::new();
    append_request(&mut request, "GET", "/v1/check?timeout=30s");
    let retrying = async {
        loop {
            let (status, body) =
                send_with_timeout(STATEMENT_TIMEOUT, nodes.http(0), &request).await?;
            let response: Option<Value> = serde_json::from_slice(&body).ok();
            if let (200, Some(response)) = (status, response)
                && response["equal"].is_boolean()
            {
                return Ok(response);
            }
            tokio::time::sleep(PAUSE).await;
        }
    };
    with_timeout("the checksum comparison", retrying).await
}

async fn with_timeout<T>(
    what: &'static str,
    retrying: impl Future<Output = Result<T, BenchError>>,
) -> Result<T, BenchError> {
    let waited = STATEMENT_TIMEOUT;
    let with_ready_timeout = |_| Err(BenchError::Late { what, waited });
    tokio::time::timeout(STATEMENT_TIMEOUT, retrying)
        .await
        .unwrap_or_else(with_ready_timeout)
}
