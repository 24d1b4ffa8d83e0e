//! No protocol lets a client's comment act as control data.

use crate::clients::dqlite;
use serde_json::json;

const INSERT: &str = "INSERT INTO t WITH RECURSIVE n (i) AS
    (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2000) SELECT max(i) FROM n";

#[test]
fn comments_have_no_effect_in_any_protocol() {
    let (cluster, addresses) = dqlite::start_cluster();
    let mut driver = dqlite::Client::open(&dqlite::leader(&addresses).1);
    driver.execute_ok("CREATE TABLE t (a)");
    // Otherwise the pragma would be the first statement of each request.
    let without_keys = "PRAGMA foreign_keys=OFF";
    driver.execute_ok(without_keys);
    for (counters, timeout) in [
        ("--counters", "/*sqlrep_timeout_ns=1*/"),
        ("--count\u{ffff}", "/*sqlrep_timeout\u{ffff}=1*/"),
    ] {
        let insert = format!("{timeout}{INSERT}");
        driver.execute_ok(&insert);
        for node in &cluster.nodes {
            node.execute_ok(&insert);
            let execute = |sql| json!({"type": "execute", "stmt": {"sql": sql}});
            let body = json!({"requests": [execute(without_keys), execute(&insert)]});
            let (_, reply) = node.post("/v2/pipeline", &body).unwrap();
            assert_eq!(reply["results"][1]["type"], "ok", "{reply}");

            let rowid = "INSERT INTO t VALUES (last_insert_rowid())";
            let body = json!([rowid, [counters, 77, 1, 1]]);
            let (_, reply) = node.post("/db/execute", &body).unwrap();
            // The HTTP API gives every comment an empty result.
            assert_eq!(reply["results"].as_array().unwrap()[1..], [json!({})]);
        }
    }
    let rows = cluster.query_all("SELECT a, count(*) FROM t GROUP BY a");
    assert_eq!(rows, json!([[0, 6], [2000, 14]]));
    cluster.assert_same_checksums();
}
