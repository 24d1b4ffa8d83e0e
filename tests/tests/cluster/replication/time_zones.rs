//! Nodes start in three different time zones, and `'localtime'` in SQL gives the same result on all
//! of them.

use crate::backups::continuous::write_durably;
use crate::harness::cluster::Cluster;
use crate::harness::command::sqlrep;
use crate::harness::mode::test_in_both_modes;
use crate::harness::process::NodeProcess;
use serde_json::json;

/// POSIX time zone rules, which need no time zone database on the host.
const ZONES: [&str; 3] = [
    "EST5EDT,M3.2.0,M11.1.0",
    "XXX-5:45",
    "CET-1CEST,M3.5.0,M10.5.0/3",
];

const NOON: &str = "SELECT time('2024-07-03 12:00', 'localtime')";

fn spawn_in(zone: &str, node: &mut NodeProcess, flags: &[String]) {
    let mut command = node.command(flags);
    command.env("TZ", zone);
    node.spawn_as(command);
}

/// Starts each node in its zone.
fn start_in(zones: &[&str], cluster: &mut Cluster) {
    let flags = cluster.bootstrap_flags();
    for (node, zone) in cluster.nodes.iter_mut().zip(zones) {
        spawn_in(zone, node, &flags);
    }
    cluster.wait_until_ready();
}

/// Asserts the local time of noon in UTC, in a write through each node and in a read on each node.
fn assert_noon_is(expected: &str, cluster: &Cluster) {
    for node in &cluster.nodes {
        node.execute_ok(&format!("CREATE TABLE noon AS {NOON}"));
        for sql in [NOON, "SELECT * FROM noon"] {
            assert_eq!(cluster.query_all(sql), json!([[expected]]), "{sql}");
        }
        node.execute_ok("DROP TABLE noon");
    }
    cluster.assert_same_checksums();
}

/// Rule 35: all nodes use the zone of the first founder, whatever the zone of their own machine.
fn all_nodes_adopt_the_time_zone_of_the_first_founder() {
    let mut cluster = Cluster::new(3);
    start_in(&ZONES, &mut cluster);
    let mut joiner = cluster.new_node(4);
    spawn_in("JST-9", &mut joiner, &cluster.join_flags());
    cluster.nodes.push(joiner);
    cluster.wait_until_ready();
    assert_noon_is("08:00:00", &cluster);

    let change = [
        "settings",
        "--addr",
        &cluster.nodes[1].http,
        "local_time=IST-5:30",
    ];
    let changed = sqlrep(&change, "");
    assert_eq!(changed.code, Some(0), "{changed:?}");
    assert_noon_is("17:30:00", &cluster);

    // The node replays entries from before and after the change.
    let flags = cluster.join_flags();
    cluster.nodes[2].kill();
    spawn_in(ZONES[2], &mut cluster.nodes[2], &flags);
    cluster.wait_until_ready();
    assert_noon_is("17:30:00", &cluster);
}

fn only_a_flag_changes_the_time_zone_at_a_restart() {
    let mut cluster = Cluster::new(1);
    for (flag, expected) in [
        (Some("--local-time=UTC"), "12:00:00"),
        (None, "12:00:00"),
        (Some("--local-time=CET-1CEST,M3.5.0,M10.5.0/3"), "14:00:00"),
    ] {
        let mut flags = cluster.bootstrap_flags();
        flags.extend(flag.map(str::to_owned));
        spawn_in("JST-9", &mut cluster.nodes[0], &flags);
        cluster.wait_until_ready();
        assert_noon_is(expected, &cluster);
        assert!(cluster.nodes[0].stop().success());
    }
}

#[test]
fn a_restored_cluster_has_the_time_zone_of_its_backup() {
    for (zone, expected) in [("UTC0", "12:00:00"), ("JST-9", "21:00:00")] {
        let destination = tempfile::tempdir().unwrap();
        let destination = destination.path().display();
        let mut original = Cluster::with_flags(1, &[&format!("--backup={destination}")]);
        start_in(&[zone], &mut original);
        write_durably(&original.nodes[0], "CREATE TABLE t (x)");
        assert!(original.nodes[0].stop().success());

        let mut restored = Cluster::with_flags(1, &[&format!("--restore-from={destination}")]);
        start_in(&ZONES, &mut restored);
        assert_noon_is(expected, &restored);
    }
}

test_in_both_modes!(
    all_nodes_adopt_the_time_zone_of_the_first_founder,
    only_a_flag_changes_the_time_zone_at_a_restart,
);
