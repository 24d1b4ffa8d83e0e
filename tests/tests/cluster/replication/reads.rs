//! The guarantees of each read level, on each node.

use crate::harness::cluster::Cluster;
use crate::harness::mode::test_protocol;
use crate::harness::waiting::until;
use serde_json::json;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

fn every_level_works_on_every_node() {
    let cluster = Cluster::start(3);
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    for round in 1..=10 {
        cluster.nodes[round % 3].execute_ok("INSERT INTO t VALUES (1)");
        for node in &cluster.nodes {
            for level in ["weak", "linearizable", "strong", "auto"] {
                let rows = node.rows("SELECT count(*) FROM t", level).unwrap();
                assert_eq!(rows, json!([[round]]), "{level} on node {}", node.id);
            }
        }
    }
    assert_eq!(cluster.query_all("SELECT count(*) FROM t"), json!([[10]]));
}

#[test]
fn read_waits_for_min_index() {
    let cluster = Cluster::start(3);
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    for count in 1..=10 {
        let body = json!(["INSERT INTO t VALUES (1)"]);
        let written = cluster.nodes[0].post("/db/execute?raft_index", &body);
        let (_, response) = written.unwrap();
        let index = response["raft_index"]
            .as_u64()
            .expect("the response has no raft_index");
        for node in &cluster.nodes {
            let path = format!("/db/query?level=none&min_index={index}");
            let query = json!(["SELECT count(*) FROM t"]);
            let (status, response) = node.post(&path, &query).unwrap();
            assert_eq!(status, 200);
            assert_eq!(
                response["results"][0]["values"],
                json!([[count]]),
                "node {}",
                node.id
            );
        }
    }
}

#[test]
fn node_without_quorum_serves_level_none_but_not_linearizable() {
    let mut cluster = Cluster::start(3);
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    cluster.nodes[0].execute_ok("INSERT INTO t VALUES (7)");
    cluster.query_all("SELECT x FROM t");
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let alone = &cluster.nodes[0];
    assert_eq!(alone.rows("SELECT x FROM t", "none").unwrap(), json!([[7]]));
    let path = "/db/query?level=linearizable&linearizable_timeout=1s";
    let (status, response) = alone.post(path, &json!(["SELECT x FROM t"])).unwrap();
    assert!(
        status == 503 || !response["error"].is_null(),
        "{status} {response}"
    );
}

/// A forwarded query keeps its timeouts: the leader cancels the query and frees its reader. If the
/// leader doesn't respond at all, the forwarding node enforces the timeout.
#[test]
fn forwarded_query_keeps_its_timeouts() {
    let mut cluster = Cluster::start(3);
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    cluster.query_all("SELECT count(*) FROM t");
    let leader = cluster.leader();
    let (leader, via) = (&cluster.nodes[leader], &cluster.nodes[(leader + 1) % 3]);
    // Without its own timeouts, the query would run for a minute.
    let soon = via.with_timeout(Duration::from_secs(30));
    let query = |sql| {
        let path = "/db/query?level=weak&timeout=1s&db_timeout=1s";
        soon.post(path, &json!([sql]))
            .expect("the request timed out")
    };
    let endless =
        "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c) SELECT count(*) FROM c";
    let (status, response) = query(endless);
    assert_eq!(status, 200);
    let error = response["results"][0]["error"].as_str();
    assert_eq!(error, Some("query timeout"), "{response}");
    until("the leader's reader is free", || {
        let (_, metrics) = leader.get("/metrics")?;
        metrics.contains("sqlrep_readers_busy 0\n").then_some(())
    });
    leader.pause();
    let (status, response) = query("SELECT 7 AS x");
    // A new leader may have been elected by now.
    let is_valid = status == 503 || response["results"][0]["values"] == json!([[7]]);
    assert!(
        is_valid || !response["error"].is_null(),
        "{status} {response}"
    );
    leader.resume();
    cluster.wait_until_ready();
}

/// Sends a weak read of `x` without reading the response. The kernel accepts the request even while
/// the node is paused.
fn start_weak_read(http: &str) -> TcpStream {
    let body = json!(["SELECT x FROM t"]).to_string();
    let mut stream = TcpStream::connect(http).unwrap();
    let length = body.len();
    let header = "POST /db/query?level=weak&timeout=5s HTTP/1.1\r\nHost: n\r\nConnection: close";
    let whole = format!("{header}\r\nContent-Length: {length}\r\n\r\n{body}");
    stream.write_all(whole.as_bytes()).unwrap();
    stream
}

/// Rule 42: a leader that resumes after a pause still has its old state. It must not use that state
/// for reads that were sent after a new leader took over.
#[test]
fn resumed_leader_serves_no_stale_weak_reads() {
    let mut cluster = Cluster::start(3);
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    cluster.nodes[0].execute_ok("INSERT INTO t VALUES (0)");
    for round in 1..=3 {
        let leader = cluster.leader();
        let (frozen, other) = (&cluster.nodes[leader], &cluster.nodes[(leader + 1) % 3]);
        let before = frozen.rows("SELECT x FROM t", "weak").unwrap();
        assert_eq!(before, json!([[round - 1]]));
        frozen.pause();
        let write = format!("UPDATE t SET x = {round}");
        until("a new leader accepts the write", || {
            let (_, response) = other.post("/db/execute", &json!([write])).ok()?;
            (response["results"][0]["rows_affected"] == json!(1)).then_some(())
        });
        let streams: Vec<TcpStream> = (0..32).map(|_| start_weak_read(&frozen.http)).collect();
        frozen.resume();
        for mut stream in streams {
            let mut response = String::new();
            stream.read_to_string(&mut response).unwrap();
            let shown = format!("\"values\":[[{round}]]");
            let rejected = !response.contains("\"values\"");
            assert!(
                rejected || response.contains(&shown),
                "round {round}: {response}"
            );
        }
        cluster.wait_until_ready();
    }
}

test_protocol!(every_level_works_on_every_node,);

#[test]
fn a_weak_read_waits_for_the_next_leader() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    let path = "/db/query?level=weak&timeout=60s&q=SELECT+1";
    let (status, body) = cluster.nodes[(leader + 1) % 3].get(path).unwrap();
    assert!(status == 200 && body.contains("[[1]]"), "{status} {body}");
}
