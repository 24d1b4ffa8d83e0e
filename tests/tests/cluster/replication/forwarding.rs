//! A follower forwards requests to the leader, or redirects the client if the client asks for that.

use crate::harness::cluster::Cluster;
use serde_json::json;

#[test]
fn followers_forward_or_redirect_and_report_the_serving_node() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let follower = &cluster.nodes[(leader + 1) % 3];
    let body = json!(["CREATE TABLE t (x)"]).to_string();
    let response = follower.send("/db/execute", &body).unwrap();
    assert_eq!(response.status, 200, "{response:?}");
    assert_eq!(response.header("x-sqlrep-outcome"), "committed");
    assert_eq!(
        response.header("x-rqlite-served-by"),
        cluster.nodes[leader].raft,
        "{response:?}"
    );
    let index: u64 = response.header("x-sqlrep-index").parse().unwrap();
    assert!(index > 0);

    let insert = json!(["INSERT INTO t VALUES (1)"]).to_string();
    let path = "/db/execute?redirect&timings";
    let response = follower.send(path, &insert).unwrap();
    assert_eq!(response.status, 301, "{response:?}");
    let location = format!("http://{}{path}", cluster.nodes[leader].http);
    assert_eq!(response.header("location"), location);
    assert_eq!(response.header("x-sqlrep-outcome"), "refused");
    let rows = follower.rows("SELECT count(*) FROM t", "linearizable");
    assert_eq!(
        rows.unwrap(),
        json!([[0]]),
        "a redirected write was executed"
    );

    let response = cluster.nodes[leader].send(path, &insert).unwrap();
    assert_eq!(
        response.status, 200,
        "the leader must not redirect: {response:?}"
    );
    assert_eq!(
        response.header("x-rqlite-served-by"),
        cluster.nodes[leader].http
    );
    // Any node serves a read at level `none`, without a redirect.
    let query = json!(["SELECT 1"]).to_string();
    let response = follower
        .send("/db/query?level=none&redirect", &query)
        .unwrap();
    assert_eq!(response.status, 200, "{response:?}");
    assert_eq!(response.header("x-rqlite-served-by"), follower.http);
}
