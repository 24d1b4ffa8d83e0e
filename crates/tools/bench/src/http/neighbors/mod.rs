//! The second part of `sqlrep bench databases`: the memory of many busy databases, their isolation
//! and their migration, on three node processes.

mod floods;

use super::client::{Connection, post};
use super::nodes::Nodes;
use super::{HttpBench, REPLICATED, runtime};
use crate::report::Rounds;
use crate::{BenchError, Report, Row, Target};
use futures_util::future::try_join_all;
use std::process::Command;

const MEMORY_MIB: u64 = 256;
const TABLES: usize = 20;
const CLIENTS: usize = 32;

/// Number of random requests for each database.
const REQUESTS: usize = 4;

const READ: &str = r#"["SELECT b FROM t1 WHERE id = 5"]"#;
const WRITE: &str = r#"["INSERT INTO t2 (b) VALUES (hex(randomblob(20)))"]"#;

/// Sends a request that must succeed, and returns the body of its response.
async fn send(connection: &mut Connection, path: &str, body: &str) -> Result<String, BenchError> {
    let mut request = Vec::new();
    post(&mut request, path, body);
    let response = connection.call(&request).await.map_err(BenchError::Http)?;
    match response.is_success() || response.status == 201 {
        true => Ok(String::from_utf8_lossy(response.body).into_owned()),
        false => Err(response.to_error()),
    }
}

/// Sends `count` requests, from clients of all nodes.
async fn send_all(
    nodes: &Nodes,
    count: usize,
    request: impl Fn(usize) -> (String, &'static str),
) -> Result<(), BenchError> {
    let addresses = nodes.all_http();
    let client = async |first: usize| {
        let address = &addresses[first % addresses.len()];
        let mut connection = Connection::open(address).await.map_err(BenchError::Http)?;
        for (path, body) in (first..count).step_by(CLIENTS).map(&request) {
            send(&mut connection, &path, body).await?;
        }
        Ok(())
    };
    try_join_all((0..CLIENTS).map(client)).await.map(drop)
}

/// Forks the databases, and reads and writes them at random.
async fn populate(bench: &HttpBench, nodes: &Nodes, count: usize) -> Result<(), BenchError> {
    for table in 0..TABLES {
        let sql = format!(
            "CREATE TABLE t{table} (id INTEGER PRIMARY KEY, b); CREATE INDEX i{table} ON \
             t{table} (b); INSERT INTO t{table} (b) VALUES {}",
            ["(hex(randomblob(20)))"; 10].join(", ")
        );
        nodes.execute_with_retries(&sql).await?;
    }
    send_all(nodes, count, |at| {
        (format!("/v1/namespaces/default/fork/t{at}"), "{}")
    })
    .await?;
    send_all(nodes, count * REQUESTS, |_| {
        let random = bench.env.entropy.next();
        let (route, body) = [("query?level=linearizable", READ), ("execute", WRITE)]
            [usize::from(random.is_multiple_of(2))];
        (
            format!("/dbs/t{}/db/{route}", random / 2 % count as u64),
            body,
        )
    })
    .await
}

/// Returns the seconds that `sqlrep db migrate` takes for the databases that match `pattern`.
async fn migrate(
    bench: &HttpBench,
    nodes: &Nodes,
    pattern: &str,
    version: usize,
) -> Result<f64, BenchError> {
    let script = bench.work_directory.join("migration.sql");
    let sql = format!("ALTER TABLE t3 ADD c{version}; CREATE INDEX m{version} ON t3 (c{version});");
    std::fs::write(&script, sql).map_err(BenchError::Runtime)?;
    nodes.checkpoint().await?;
    let mut command = Command::new(&bench.program);
    command.env_clear().args([
        "db",
        "migrate",
        "--each",
        pattern,
        "--to-version",
        &version.to_string(),
    ]);
    command
        .args(["--addr", nodes.http(nodes.leader().await?)])
        .arg(script);
    let began = bench.env.clock.now();
    let output = command.output().map_err(BenchError::Runtime)?;
    match output.status.success() {
        true => Ok(bench.env.clock.now().since(began).as_secs_f64()),
        false => Err(BenchError::Response(
            String::from_utf8_lossy(&output.stderr).into_owned(),
        )),
    }
}

async fn scale_rows(
    bench: &HttpBench,
    nodes: &Nodes,
    count: usize,
) -> Result<Vec<Row>, BenchError> {
    populate(bench, nodes, count).await?;
    let all = migrate(bench, nodes, "t*", 1).await?;
    // Whether a checkpoint falls into such a short run is a matter of chance.
    let mut tenth = 0.0;
    for pattern in ["t*0", "t*1", "t*2"] {
        tenth += migrate(bench, nodes, pattern, 2).await? / 3.0;
    }
    nodes.checkpoint().await?;
    let row = |name, unit, value| Row::of(name, REPLICATED, unit, &[value]);
    let peak = nodes.peak_resident().and_then(|all| all.into_iter().max());
    let memory = peak.map(|bytes| bytes as f64 / (MEMORY_MIB << 20) as f64);
    let memory = memory
        .map(|it| row("peak resident memory / --memory", "x", it).target(Target::AtMost(1.25)));
    let migration = [
        row("migration of all", "s", all),
        row("migration, all / a tenth", "x", all / tenth).target(Target::AtMost(12.0)),
    ];
    Ok(memory.into_iter().chain(migration).collect())
}

/// Runs the benchmark with `count` databases, or with as many as it has clients.
///
/// # Errors
///
/// Fails if a node fails, or if it rejects a request that isn't part of a flood.
pub fn neighbors(bench: &HttpBench, count: usize) -> Result<Report, BenchError> {
    let (runtime, count) = (runtime()?, count.max(CLIENTS));
    let memory = format!("--memory={MEMORY_MIB}MiB");
    let flags = vec!["--databases".to_owned(), memory.clone()];
    let nodes = runtime.block_on(bench.nodes_with("tenants", bench.sync_floor, flags))?;
    let mut rows = runtime.block_on(scale_rows(bench, &nodes, count))?;
    let rounds = Rounds::run(bench.rounds, || {
        Ok((floods::round(bench, &runtime, &nodes)?, true))
    })?;
    runtime.block_on(nodes.end())?;
    rows.extend(floods::rows(&rounds));
    let title = format!(
        "{count} named databases of {TABLES} tables, three node processes with {memory}, {} mode",
        bench.mode
    );
    Ok(rounds.report(title, rows))
}
