//! The change feed and the scheduled maintenance of a named database.

use super::{create, fail, live, succeed, sum, write};
use crate::harness::cluster::Cluster;
use crate::harness::mode::test_in_both_modes;
use crate::harness::waiting::until;
use serde_json::Value;

fn a_feed_has_the_events_of_one_database() {
    let mut cluster = Cluster::with_flags(1, &["--databases", "--change-feed"]);
    cluster.start_all();
    let node = &cluster.nodes[0];
    let events = |name: &str, after: &str| -> Vec<Value> {
        let words = ["changes", "--database", name, "--after", after];
        let out = succeed(node, &[&words[..], &["--until", "now"]].concat());
        let lines = out.lines().map(|line| serde_json::from_str(line).unwrap());
        lines.collect()
    };
    let rows = |events: &[Value]| -> Vec<i64> {
        let inserted = events.iter().map(|it| &it["events"][0]["after"]["x"]);
        inserted.filter_map(Value::as_i64).collect()
    };
    create(node, "a", 1);
    create(node, "b", 2);
    let first = events("a", "beginning");
    assert_eq!(rows(&first), [1]);
    assert_eq!(rows(&events("b", "beginning")), [2]);
    assert_eq!(events("default", "beginning"), [Value::Null; 0]);

    let position = first.last().unwrap()["position"].as_str().unwrap();
    write(node, "a", "INSERT INTO t (x) VALUES (3)");
    succeed(node, &["db", "rename", "a", "c"]);
    assert_eq!(rows(&events("c", position)), [3]);
    fail(node, &["changes", "--database", "a"], "`a` doesn't exist");
}

fn scheduled_maintenance_visits_the_databases_that_have_changed() {
    let flags = [
        "--databases",
        "--auto-vacuum-int=100ms",
        "--auto-optimize-int=100ms",
    ];
    let mut cluster = Cluster::with_flags(1, &flags);
    cluster.start_all();
    let node = &cluster.nodes[0];
    let number = |sql: &str| {
        let response = node.client.get(&format!("/dbs/a/db/query?q={sql}"))?;
        let response: Value = serde_json::from_str(&response.1).unwrap();
        response["results"][0]["values"][0][0].as_i64()
    };
    create(node, "a", 1);
    for x in [2, 3] {
        let grow = format!("INSERT INTO t VALUES (0, zeroblob(400000)), ({x}, NULL)");
        write(node, "a", &grow);
        write(node, "a", "DELETE FROM t WHERE x = 0");
        until("the VACUUM", || {
            (live(node)[1]["storage_bytes_used"].as_u64().unwrap() < 100_000).then_some(())
        });
    }
    assert_eq!(sum(node, "a"), 6);
    assert_eq!(number("SELECT+sum(rowid)+FROM+t"), Some(1 + 3 + 5));
    write(node, "a", "CREATE INDEX i ON t (x)");
    until("the statistics", || number("SELECT+1+FROM+sqlite_stat1"));
}

test_in_both_modes!(
    a_feed_has_the_events_of_one_database,
    scheduled_maintenance_visits_the_databases_that_have_changed,
);
