//! A table is usable through every node as soon as any node has acknowledged its `CREATE`.

use crate::cluster::Cluster;
use crate::mode::test_in_both_modes;
use serde_json::json;

/// Each table is created through one node and written through another, which may still have an
/// older schema. Set `SQLREP_TEST_TABLES=5000` for a longer run.
fn the_first_write_to_a_table_may_go_through_any_node() {
    let is_full = std::env::var_os("SQLREP_TEST_FULL").is_some();
    let default = if is_full { 300 } else { 90 };
    let tables =
        std::env::var("SQLREP_TEST_TABLES").map_or(default, |count| count.parse().unwrap());
    let mut cluster = Cluster::of(3);
    cluster.start_all();
    for table in 0..tables {
        let said = [
            format!("CREATE TABLE t{table}(a)"),
            format!("INSERT INTO t{table} VALUES (1)"),
            format!("DROP TABLE t{table}"),
        ];
        for (step, sql) in said.iter().enumerate() {
            let node = &cluster.nodes[(table + step) % 3];
            let (code, answer) = node.post("/db/request", &json!([sql])).unwrap();
            let refused = answer.to_string().contains("error");
            assert!(code == 200 && !refused, "{sql}: {code} {answer}");
        }
    }
}

test_in_both_modes!(the_first_write_to_a_table_may_go_through_any_node,);
