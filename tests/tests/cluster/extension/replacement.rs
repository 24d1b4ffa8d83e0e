//! A node replaces its database under open connections, in a snapshot install or in a repair.

use super::application::Application::Bundled;
use super::mounted::Mounted;
use crate::harness::waiting::until;
use crate::replication::divergence::corrupt_row;
use rusqlite::ffi::SQLITE_IOERR;
use sqlrep_pages_wire::Marker;
use std::time::Duration;

/// Loads a database whose size, change counter and schema cookie don't depend on the arguments.
fn load_tables(cluster: &Mounted, node: usize, tables: [&str; 2], value: &str) {
    let file = tempfile::NamedTempFile::new().unwrap();
    let source = Bundled.open(file.path());
    for table in tables {
        source.run(&format!(
            "CREATE TABLE {table} AS SELECT '{value} {table}' v"
        ));
    }
    source.run("CREATE TABLE ballast AS SELECT randomblob(1000000)");
    cluster.load(node, file.path());
}

#[test]
fn snapshot_install_invalidates_pages_and_schemas() {
    let mut cluster = Mounted::start(&[
        "--mount-reads=local",
        "--log-retention-bytes=1MiB",
        "--log-retention-max=1MiB",
    ]);
    let (leader, follower) = cluster.leader_and_follower();
    load_tables(&cluster, follower, ["users", "logs"], "old");
    let connection = Bundled.open(cluster.marker(follower));
    assert_eq!(connection.run("SELECT v FROM users"), "old users");

    let applied = cluster.nodes[follower].status()["store"]["db_applied_index"].as_u64();
    cluster.nodes[follower].pause();
    until("the follower needs a snapshot", || {
        load_tables(&cluster, leader, ["logs", "users"], "new");
        let purged = cluster.nodes[leader].status()["sqlrep"]["purged_index"].as_u64();
        (purged > applied).then_some(())
    });
    cluster.nodes[follower].resume();
    cluster.assert_same_checksums();
    assert_eq!(connection.run("SELECT v FROM users"), "new users");
    connection.run("INSERT INTO users VALUES ('added')");
    let other = Bundled.open(cluster.marker(leader));
    assert_eq!(other.run("SELECT v FROM users"), "new users;added");
    assert_eq!(other.run("SELECT v FROM logs"), "new logs");
    cluster.assert_same_checksums();
}

#[test]
fn corrupt_node_serves_nothing_until_it_is_repaired() {
    let mut cluster = Mounted::start(&["--mount-reads=local"]);
    let path = cluster.marker(1);
    Bundled.open(&path).run(
        "CREATE TABLE t AS WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n \
         LIMIT 70) SELECT printf('the same %.200c', 'x') v FROM n",
    );
    let mut marker = Marker::parse(&std::fs::read(&path).unwrap()).unwrap();
    (marker.path, marker.wait) = (path.with_extension("uncached"), Duration::from_millis(200));
    marker.cache_mib = 0;
    std::fs::write(&marker.path, marker.to_text().unwrap()).unwrap();
    let connection = Bundled.open(&marker.path);
    cluster.assert_same_checksums();
    for node in &mut cluster.nodes {
        assert!(node.stop().success());
    }
    corrupt_row(&cluster.nodes[1]);

    let count = "SELECT count(*) FROM t WHERE v GLOB 'the same*'";
    cluster.spawn(1);
    until("the node is out of service", || {
        assert_eq!(connection.try_run(count).unwrap_err() & 0xff, SQLITE_IOERR);
        // A node that isn't ready serves no application, so an HTTP read has to find the damage.
        assert!(cluster.nodes[1].rows(count, "none").is_err());
        let (_, status) = cluster.nodes[1].get("/status")?;
        status.contains("\"out_of_service\":\"").then_some(())
    });
    let undamaged = connection.try_run("SELECT count(*) FROM sqlite_schema");
    assert_eq!(undamaged.unwrap_err() & 0xff, SQLITE_IOERR);

    cluster.spawn(0);
    cluster.spawn(2);
    let rows = until("the node is repaired", || connection.try_run(count).ok());
    assert_eq!(rows, "70");
    cluster.wait_until_ready();
    Bundled.open(&path).run("DELETE FROM t");
    cluster.assert_same_checksums();
}
