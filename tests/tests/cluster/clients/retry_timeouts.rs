//! Retries with an idempotency key whose timeouts differ from those of the first attempt.

use crate::harness::client::{Client, Response};
use crate::harness::cluster::Cluster;
use crate::harness::mode::test_in_both_modes;
use serde_json::json;

fn insert(node: &Client, key: &str, parameters: &str, value: u8) -> Response {
    let body = json!([["INSERT INTO t VALUES (?)", value]]).to_string();
    let (path, headers) = (
        format!("/db/execute?{parameters}"),
        [("idempotency-key", key)],
    );
    node.request_with("POST", &path, &headers, &body).unwrap()
}

fn a_retry_may_have_another_db_timeout() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    node.execute_ok("CREATE TABLE t (v)");
    let all = [
        "db_timeout=50s",
        "db_timeout=40s",
        "timeout=50s",
        "queue&wait&db_timeout=30s",
    ];
    for first in all {
        for parameters in [first].into_iter().chain(all) {
            let response = insert(node, first, parameters, 1);
            assert_eq!(
                response.header("x-sqlrep-outcome"),
                "committed",
                "{first}, {parameters}"
            );
            assert_eq!(insert(node, first, parameters, 2).status, 422);
        }
    }
    assert_eq!(cluster.query_all("SELECT count(*) FROM t"), json!([[4]]));
}

fn a_retry_that_times_out_in_the_queue_gets_the_stored_reply() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    node.execute_ok("CREATE TABLE t (v)");
    assert_eq!(insert(node, "done", "", 1).status, 200);
    let hold = json!({"requests": [{"type": "execute", "stmt": {"sql": "BEGIN IMMEDIATE"}}]});
    node.post("/v3/pipeline", &hold).unwrap();
    let retry = insert(node, "done", "timeout=200ms", 1);
    assert!(retry.text.contains("\"replayed\":true"), "{}", retry.text);
    assert_eq!(insert(node, "new", "timeout=200ms", 1).status, 503);
}

test_in_both_modes!(
    a_retry_may_have_another_db_timeout,
    a_retry_that_times_out_in_the_queue_gets_the_stored_reply,
);
