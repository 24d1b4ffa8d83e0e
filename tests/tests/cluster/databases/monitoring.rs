//! What an operator can learn about many databases.

use super::{create, succeed, write};
use crate::harness::cluster::Cluster;
use serde_json::Value;

#[test]
fn the_status_covers_all_databases_and_names_one_at_its_limit() {
    let mut cluster = Cluster::with_flags(1, &["--databases"]);
    cluster.start_all();
    let node = &cluster.nodes[0];
    for name in ["full", "gone", "large"] {
        create(node, name, 1);
    }
    write(node, "large", "CREATE TABLE u (x)");
    succeed(node, &["db", "delete", "gone"]);
    let status = || succeed(node, &["status"]);
    assert!(
        status().contains("32768 bytes in 3 live and 1 deleted databases"),
        "{}",
        status()
    );
    succeed(node, &["db", "purge", "gone"]);
    assert!(
        status().contains("24576 bytes in all 3 databases"),
        "{}",
        status()
    );
    succeed(node, &["db", "limit", "large", "1MiB"]);
    assert!(!status().contains("size limit"));
    succeed(node, &["db", "limit", "full", "10000"]);
    assert!(
        status().contains("\"full\" is at or near its size limit"),
        "{}",
        status()
    );
    for (order, first) in [("name", "default"), ("size", "large"), ("usage", "full")] {
        let list: Value = succeed(node, &["db", "list", "--json", "--sort", order])
            .parse()
            .unwrap();
        assert_eq!(list[0]["name"], first);
    }
}

#[test]
fn the_statistics_of_all_nodes_are_grouped() {
    let mut cluster = Cluster::with_flags(3, &["--databases"]);
    cluster.start_all();
    let node = &cluster.nodes[0];
    create(node, "a", 1);
    create(node, "b", 1);
    succeed(node, &["statistics", "--reset"]);
    for (node, name) in cluster.nodes.iter().zip(["a", "b", "b"]) {
        write(node, name, "DELETE FROM t");
    }
    let groups = |by, key: &str| {
        let all: Value = succeed(node, &["statistics", "--json", "--by", by])
            .parse()
            .unwrap();
        let all = all["groups"].as_array().unwrap().iter();
        let mut lines =
            Vec::from_iter(all.map(|it| format!("{} {}", it[key].as_str().unwrap(), it["calls"])));
        lines.sort();
        lines
    };
    assert_eq!(groups("statement", "sql"), ["DELETE FROM t 3"]);
    assert_eq!(groups("database", "database"), ["a 1", "b 2"]);
}
