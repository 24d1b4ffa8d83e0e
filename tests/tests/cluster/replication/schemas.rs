//! A table is usable through every node as soon as any node has acknowledged its `CREATE`.

use crate::harness::cluster::Cluster;
use crate::harness::mode::test_in_both_modes;
use serde_json::json;

/// Each table is created through one node and written through another, which may still have an
/// older schema. Set `SQLREP_TEST_TABLES=5000` for a longer run.
fn new_table_is_writable_through_any_node() {
    let is_full = std::env::var_os("SQLREP_TEST_FULL").is_some();
    let default = if is_full { 300 } else { 30 };
    let tables =
        std::env::var("SQLREP_TEST_TABLES").map_or(default, |count| count.parse().unwrap());
    let mut cluster = Cluster::new(3);
    cluster.start_all();
    for table in 0..tables {
        let statements = [
            format!("CREATE TABLE t{table}(a)"),
            format!("INSERT INTO t{table} VALUES (1)"),
            format!("DROP TABLE t{table}"),
        ];
        for (step, sql) in statements.iter().enumerate() {
            let node = &cluster.nodes[(table + step) % 3];
            let (code, response) = node.post("/db/request", &json!([sql])).unwrap();
            let rejected = response.to_string().contains("error");
            assert!(code == 200 && !rejected, "{sql}: {code} {response}");
        }
    }
}

test_in_both_modes!(new_table_is_writable_through_any_node,);
