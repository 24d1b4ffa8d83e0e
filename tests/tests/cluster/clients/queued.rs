//! Queued writes are executed exactly once despite failover, and are flushed on graceful shutdown.

use crate::harness::cluster::Cluster;
use crate::harness::trap::{Hold, MARK};
use crate::harness::waiting::until;
use serde_json::json;

const QUEUE: &str = "/db/execute?queue";

#[test]
#[cfg_attr(not(target_env = "gnu"), ignore = "traps need glibc")]
fn queued_writes_are_executed_once_and_in_order() {
    let mut cluster = Hold::cluster();
    cluster.nodes[0].execute_ok("CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, x, note)");
    let leader = cluster.leader();
    let (one, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let insert = |node: usize, x: usize, more: &str| {
        let body = json!([["INSERT INTO t (x) VALUES (?)", x]]);
        let path = format!("{QUEUE}{more}");
        let (status, response) = cluster.nodes[node].post(&path, &body).unwrap();
        assert_eq!(status, 200, "{response}");
        response["sequence_number"].as_u64().unwrap()
    };
    let numbers: Vec<u64> = (0..299).map(|x| insert(one, x, "&noleader")).collect();
    assert!(numbers.is_sorted_by(|one, next| one < next));
    // The next leader commits this batch, and the queue sends it again because it got no response.
    let hold = Hold::start(&cluster, one, other);
    let marked = json!([["INSERT INTO t (x, note) VALUES (299, ?)", MARK]]);
    let client = cluster.nodes[one].client.clone();
    let path = format!("{QUEUE}&noleader&wait&timeout=300s");
    let queued = hold.kill(&mut cluster, leader, move || client.post(&path, &marked));
    assert_eq!(queued.join().unwrap().unwrap().0, 200);
    let insert = |node: usize, x: usize, more: &str| {
        let body = json!([["INSERT INTO t (x) VALUES (?)", x]]);
        cluster.nodes[node]
            .post(&format!("{QUEUE}{more}"), &body)
            .unwrap()
    };
    for x in 300..400 {
        assert_eq!(insert(one, x, "&noleader").0, 200);
    }
    // An acknowledgment with `wait` means that this write and all earlier writes are committed.
    assert_eq!(insert(one, 400, "&noleader&wait&timeout=300s").0, 200);
    cluster.nodes[one].kill();
    cluster.start_all();
    let rows = cluster.query_all("SELECT count(*), count(DISTINCT x), sum(x <> id - 1) FROM t");
    assert_eq!(rows, json!([[401, 401, 0]]));
    // A graceful shutdown flushes the queue.
    for x in 401..600 {
        let body = json!([["INSERT INTO t (x) VALUES (?)", x]]);
        let (status, _) = cluster.nodes[other].post(QUEUE, &body).unwrap();
        assert_eq!(status, 200);
    }
    assert!(cluster.nodes[other].stop().success());
    cluster.start_all();
    assert_eq!(cluster.query_all("SELECT count(*) FROM t"), json!([[600]]));
}

#[test]
fn failed_queued_write_is_logged_and_counted() {
    let mut cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    let (status, _) = node
        .post(
            &format!("{QUEUE}&wait"),
            &json!(["INSERT INTO nowhere VALUES (1)"]),
        )
        .unwrap();
    assert_eq!(status, 200);
    until("the error is logged", || {
        node.stderr()
            .contains("no such table: nowhere")
            .then_some(())
    });
    let (_, metrics) = node.get("/metrics").unwrap();
    assert!(metrics.contains("\nsqlrep_queue_failures_total 1\n"));
    // Other endpoints that rqlite's operators use.
    node.execute_ok("CREATE TABLE t (x)");
    assert_eq!(node.send("/snapshot", "").unwrap().status, 200);
    assert_eq!(node.send("/snapshot", "").unwrap().status, 204);
    assert!(
        node.send("/reap", "")
            .unwrap()
            .text
            .contains("snapshots_reaped")
    );
    assert!(node.get("/licenses").unwrap().1.contains("openraft"));
    let (_, vars) = node.get("/debug/vars?key=queue").unwrap();
    assert_eq!(vars, "{\"queue\":{\"waiting\":0,\"failed\":1}}\n");
    let rewritten = node.send("/db/sql", r#"["INSERT INTO t VALUES (random())","SELEC"]"#);
    let results = rewritten.unwrap().json()["results"].clone();
    assert_eq!(results[0]["rewritten"], results[0]["original"]);
    assert!(
        results[1]["error"]
            .as_str()
            .unwrap()
            .contains("syntax error")
    );
    let handed = cluster.nodes[0].send("/leader", "any body");
    assert!(handed.unwrap().status < 600);
    assert!(cluster.nodes[0].stop().success());
}

#[test]
fn leaving_node_flushes_its_queue_first() {
    // The last batch isn't full, so it would normally wait for more writes.
    let flags = ["--leave-on-stop", "--write-queue-timeout=60s"];
    let mut cluster = Cluster::with_flags(3, &flags);
    cluster.start_all();
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    let leaves = (cluster.leader() + 1) % 3;
    for x in 0..300 {
        let body = json!([["INSERT INTO t VALUES (?)", x]]);
        let (status, _) = cluster.nodes[leaves].post(QUEUE, &body).unwrap();
        assert_eq!(status, 200);
    }
    assert!(cluster.nodes[leaves].stop().success());
    let others = (leaves + 1) % 3;
    let rows = until("the remaining nodes respond", || {
        let rows = cluster.nodes[others].rows("SELECT count(*) FROM t", "linearizable");
        rows.ok()
    });
    assert_eq!(rows, json!([[300]]));
}
