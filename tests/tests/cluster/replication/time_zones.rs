//! Nodes start in three different time zones, and `'localtime'` in SQL gives the same result on all
//! of them.

use crate::harness::cluster::Cluster;
use crate::harness::mode::test_in_both_modes;
use serde_json::json;

/// POSIX time zone rules, which need no time zone database on the host.
const ZONES: [&str; 3] = [
    "EST5EDT,M3.2.0,M11.1.0",
    "XXX-5:45",
    "CET-1CEST,M3.5.0,M10.5.0/3",
];

/// Rule 35: by default, local time is UTC for reads and writes, whatever the host's time zone.
fn local_time_is_the_same_in_every_time_zone() {
    let mut cluster = Cluster::new(3);
    let bootstrap_flags = cluster.bootstrap_flags();
    for (node, zone) in cluster.nodes.iter_mut().zip(ZONES) {
        let mut command = node.command(&bootstrap_flags);
        command.env("TZ", zone);
        node.spawn_as(command);
    }
    cluster.wait_until_ready();
    let schema = "CREATE TABLE t (x, at DEFAULT (datetime('now', 'localtime')), utc DEFAULT (datetime('now')))";
    cluster.nodes[0].execute_ok(schema);
    let moments = "SELECT datetime(1720000000, 'unixepoch', 'localtime') || ' ' || datetime('2024-01-01 12:00', 'utc')";
    for node in &cluster.nodes {
        node.execute_ok(&format!("INSERT INTO t (x) {moments}"));
    }
    let here = "2024-07-03 09:46:40 2024-01-01 12:00:00";
    let written = cluster.query_all("SELECT x, at = utc FROM t");
    assert_eq!(written, json!([[here, 1], [here, 1], [here, 1]]));
    assert_eq!(cluster.query_all(moments), json!([[here]]));
    cluster.assert_same_checksums();
}

fn cluster_keeps_the_time_zone_it_was_created_with() {
    let zone = "--local-time=CET-1CEST,M3.5.0,M10.5.0/3";
    let mut cluster = Cluster::with_flags(1, &[zone]);
    cluster.start_all();
    let query = "SELECT datetime('2024-07-03 12:00', 'localtime')";
    let node = &cluster.nodes[0];
    node.execute_ok(&format!("CREATE TABLE t AS {query} AS at"));
    for sql in [query, "SELECT at FROM t"] {
        let shown = node.rows(sql, "linearizable").unwrap();
        assert_eq!(shown, json!([["2024-07-03 14:00:00"]]), "{sql}");
    }
    assert!(cluster.nodes[0].stop().success());
    let rejected = cluster.nodes[0].run_to_exit(&["--local-time=UTC"]);
    assert_eq!(rejected.code, Some(3), "{rejected:?}");
    assert!(rejected.err.contains("local_time"), "{rejected:?}");
}

test_in_both_modes!(
    local_time_is_the_same_in_every_time_zone,
    cluster_keeps_the_time_zone_it_was_created_with,
);
