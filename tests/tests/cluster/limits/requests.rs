//! Large and slow requests, and changing the limits of a running cluster.

use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::harness::command::{Run, sqlrep};
use crate::harness::load::Load;
use crate::harness::mode::test_in_both_modes;
use crate::harness::waiting::until;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;

/// The limits of clusters that were created by the first release.
const FIRST_RELEASE_LIMITS: [&str; 5] = [
    "--request-limit=8388608",
    "--setting=statements_max=1024",
    "--setting=value_bytes_max=16777216",
    "--setting=sql_bytes_max=1048576",
    "--setting=vdbe_operations_max=1000000",
];

fn inserts(count: usize) -> String {
    let one = |id| format!("[\"INSERT INTO t VALUES (?, ?)\",{id},\"row {id}\"]");
    format!("[{}]", (0..count).map(one).collect::<Vec<_>>().join(","))
}

/// Sends a transaction and asserts that it is committed.
fn commit(node: &Client, body: &str) -> Value {
    // On a busy machine, an unoptimized node needs more than the default timeout.
    let response = node
        .send("/db/execute?transaction&timeout=60s", body)
        .unwrap();
    let shown: String = response.text.chars().take(500).collect();
    assert_eq!(response.status, 200, "{shown}");
    assert_eq!(response.header("x-sqlrep-outcome"), "committed", "{shown}");
    response.json()
}

/// The row spans three log entries and exceeds the limits of the first release.
fn request_can_have_20_000_statements_or_a_row_of_18_mb() {
    check_large_requests(20_000, 18_000_000);
}

fn request_can_have_100_000_statements_or_a_row_of_64_mb() {
    check_large_requests(100_000, 64_000_000);
}

fn check_large_requests(statements: usize, row_bytes: usize) {
    let last = statements - 1;
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let (near, far) = (leader, (leader + 1) % 3);
    cluster.nodes[near].execute_ok("CREATE TABLE t (id INTEGER PRIMARY KEY, v)");
    let results = commit(&cluster.nodes[far], &inserts(statements));
    assert_eq!(results["results"].as_array().unwrap().len(), statements);
    assert_eq!(results["results"][last]["last_insert_id"], last);
    assert_eq!(
        cluster.query_all("SELECT count(*), max(v) FROM t"),
        json!([[
            statements,
            (0..statements).map(|id| format!("row {id}")).max()
        ]])
    );

    let text = "x".repeat(row_bytes);
    for (id, node) in [(200_000, far), (200_001, near)] {
        let body = format!("[[\"INSERT INTO t VALUES (?, ?)\",{id},\"{text}\"]]");
        commit(&cluster.nodes[node], &body);
    }
    let lengths = cluster.query_all("SELECT length(v) FROM t WHERE id >= 200000");
    assert_eq!(lengths, json!([[row_bytes], [row_bytes]]));
    let read = cluster.nodes[far].rows("SELECT v FROM t WHERE id = 200001", "weak");
    assert!(
        read.unwrap()[0][0] == text,
        "the text read differs from the text written"
    );
    cluster.assert_same_checksums();
    // A log that contains these requests can also be replayed.
    for node in &mut cluster.nodes {
        node.kill();
    }
    cluster.start_all();
    assert_eq!(
        cluster.query_all("SELECT count(*) FROM t"),
        json!([[statements + 2]])
    );
    cluster.assert_same_checksums();
}

fn settings(cluster: &Cluster, node: usize, values: &[&str]) -> Run {
    let address = format!("http://{}", cluster.nodes[node].http);
    sqlrep(&[&["settings", "--addr", &address], values].concat(), "")
}

fn limits_are_raised_on_a_running_cluster() {
    let mut cluster = Cluster::with_flags(3, &FIRST_RELEASE_LIMITS);
    cluster.start_all();
    let first = &cluster.nodes[0];
    first.execute_ok("CREATE TABLE ledger (id INTEGER)");
    first.execute_ok("CREATE TABLE t (id INTEGER PRIMARY KEY, v)");
    let response = first
        .send("/db/execute?transaction", &inserts(2000))
        .unwrap();
    assert!(response.text.contains("(statements_max)"), "{response:?}");
    let wide = format!(
        "[[\"INSERT INTO t VALUES (-1, ?)\",\"{}\"]]",
        "y".repeat(9 << 20)
    );
    let response = first.send("/db/execute", &wide).unwrap();
    assert_eq!(response.status, 413, "{response:?}");

    let load = Load::start(&cluster);
    let follower = (cluster.leader() + 1) % 3;
    let raised = ["statements_max=100000", "request_bytes_max=33554432"];
    let run = settings(&cluster, follower, &raised);
    assert_eq!(run.code, Some(0), "{run:?}");
    assert!(raised.iter().all(|line| run.out.contains(line)), "{run:?}");
    for (at, node) in cluster.nodes.iter().enumerate() {
        until("the node shows the new settings", || {
            let shown = settings(&cluster, at, &[]).out;
            raised.iter().all(|line| shown.contains(line)).then_some(())
        });
        let range = format!("[[\"DELETE FROM t\"],{}", &inserts(2000)[1..]);
        commit(node, &range);
    }
    commit(&cluster.nodes[follower], &wide);
    let (sent, rejected) = load.finish();
    assert!(!sent.is_empty());

    for (value, expected) in [
        (
            "page_bytes=8192",
            "cannot be changed after the cluster is formed",
        ),
        (
            "recursive_triggers=true",
            "cannot be changed after the cluster is formed",
        ),
        ("statement_max=1", "unknown cluster setting"),
        ("statements_max=many", "expected a number"),
        ("request_bytes_max=1", "expected a value from"),
    ] {
        let run = settings(&cluster, follower, &[value]);
        assert_eq!(run.code, Some(1), "{value}: {run:?}");
        assert!(run.err.contains(expected), "{value}: {run:?}");
    }

    // The new limits persist, although every node restarts with the old flags and one node has lost
    // its data.
    for node in &mut cluster.nodes {
        node.kill();
    }
    std::fs::remove_dir_all(&cluster.nodes[follower].directory).unwrap();
    cluster.start_all();
    let log = cluster.nodes[(follower + 1) % 3].stderr();
    assert!(log.contains("sqlrep settings statements_max="), "{log}");
    let again = format!("[[\"DELETE FROM t\"],{}", &inserts(2000)[1..]);
    commit(&cluster.nodes[follower], &again);
    cluster.check_ledger(&sent, &rejected);
}

#[test]
fn client_receives_the_error_for_an_oversized_body() {
    let cluster = Cluster::start(1);
    let bytes = (192 << 20) + 1;
    let mut stream = TcpStream::connect(&cluster.nodes[0].http).unwrap();
    let header = format!(
        "POST /db/execute HTTP/1.1\r\nHost: n\r\nContent-Length: {bytes}\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(header.as_bytes()).unwrap();
    let chunk = vec![b' '; 1 << 20];
    for _ in 0..192 {
        stream.write_all(&chunk).unwrap();
    }
    stream.write_all(b" ").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 413 "), "{response}");
    assert!(
        response.contains("bytes; use /db/load for files of any size"),
        "{response}"
    );
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
}

/// Only page mode applies `db_timeout` to a write.
fn db_timeout_limits_a_forwarded_write() {
    let mut cluster = Cluster::start(3);
    let follower = (cluster.leader() + 1) % 3;
    let follower = &cluster.nodes[follower];
    follower.execute_ok("CREATE TABLE t (v)");
    let slow = "INSERT INTO t WITH RECURSIVE n (i) AS \
                (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 50000) SELECT max(i) FROM n";
    let limited = crate::harness::mode::mode() == "page";
    for parameters in ["", "&queue&wait"] {
        let path = format!("/db/execute?db_timeout=1us{parameters}");
        let response = follower.send(&path, &json!([slow]).to_string()).unwrap();
        let text = response.text;
        assert_eq!(text.contains("execute timeout"), limited, "{text}");
    }
    follower.execute_ok(slow);
    let expected = if limited { 1 } else { 3 };
    let count = cluster.query_all("SELECT count(*) FROM t");
    assert_eq!(count, json!([[expected]]));
}

test_in_both_modes!(
    db_timeout_limits_a_forwarded_write,
    request_can_have_20_000_statements_or_a_row_of_18_mb,
    #[ignore = "full size; run by `cargo xtask e2e`"]
    request_can_have_100_000_statements_or_a_row_of_64_mb,
    limits_are_raised_on_a_running_cluster,
);
