//! Rolling upgrades from the last release while the cluster serves. A node can be downgraded until
//! the last node runs the new release.

mod init;
mod raft;
mod sqlite;

use crate::backups::continuous::{restore, write_durably};
use crate::backups::retention::{self, retention};
use crate::compatibility::released::transactions;
use crate::harness::client::Outcome;
use crate::harness::cluster::Cluster;
use crate::harness::mode::{mode, test_in_both_modes};
use crate::harness::waiting::until;
use serde_json::json;

/// Returns the binary of the last release.
pub(crate) fn released_program() -> std::ffi::OsString {
    std::env::var_os("SQLREP_TEST_RELEASED")
        .expect("the path of the released binary is not set; run cargo xtask upgrade")
}

/// Starts the given nodes with the binary of the last release.
pub(crate) fn spawn_released(cluster: &mut Cluster, nodes: std::ops::Range<usize>) {
    let program = released_program();
    let bootstrap_flags = cluster.bootstrap_flags();
    for node in &mut cluster.nodes[nodes] {
        let command_line = node.command_line(Some(&node.id.to_string()), &bootstrap_flags);
        node.spawn_as(command_line.build(&program));
    }
    cluster.wait_until_ready();
}

pub(crate) fn spawn(cluster: &mut Cluster, at: usize) {
    let bootstrap_flags = cluster.bootstrap_flags();
    cluster.nodes[at].spawn(&bootstrap_flags);
    cluster.wait_until_ready();
}

/// Returns the nodes that can lead writes while the first `upgraded` of three run this release. In
/// statement mode, all entries must be for the SQLite of the last release until no node has that.
pub(crate) fn writing_leaders(upgraded: usize) -> std::ops::Range<usize> {
    match (mode(), upgraded) {
        ("statement", 1) => 1..3,
        ("statement", 2) => 0..0,
        _ => 0..3,
    }
}

/// Writes one row through each running node, and retries while leadership is changing.
fn write(cluster: &mut Cluster, rows: &mut u64) {
    for node in &mut cluster.nodes {
        if !node.is_running() {
            continue;
        }
        until("a write is acknowledged", || {
            let outcome = node.execute("INSERT INTO t(x) VALUES (sqrt(2) || datetime('now'))");
            (outcome == Outcome::Committed).then_some(())
        });
        *rows += 1;
    }
}

fn check_rows(cluster: &Cluster, rows: u64) {
    let found = cluster.query_all("SELECT count(*), max(id) FROM t");
    assert_eq!(found, json!([[rows, rows]]));
    cluster.assert_same_checksums();
}

/// Stops a node, writes through the others, and restarts the node with the current release.
fn upgrade(cluster: &mut Cluster, at: usize, rows: &mut u64) {
    cluster.nodes[at].stop();
    if !writing_leaders(at).is_empty() {
        write(cluster, rows);
    }
    spawn(cluster, at);
}

/// Downgrades a node, verifies the data, and restarts the node with the current release.
fn downgrade_and_upgrade(cluster: &mut Cluster, at: usize, rows: &mut u64) {
    cluster.nodes[at].stop();
    spawn_released(cluster, at..at + 1);
    write(cluster, rows);
    check_rows(cluster, *rows);
    cluster.nodes[at].stop();
    spawn(cluster, at);
}

pub(crate) fn make_leader(cluster: &mut Cluster, leader: usize) {
    let target = json!({"id": cluster.nodes[leader].id.to_string()}).to_string();
    until("leadership is transferred", || {
        cluster.nodes[leader].send("/leader?wait", &target).ok()?;
        (cluster.leader() == leader).then_some(())
    });
}

/// Makes each possible leader lead, and writes through every node with each kind of request.
fn write_under_each_leader(cluster: &mut Cluster, upgraded: usize, rows: &mut u64) {
    const INSERT: &str = "INSERT INTO t(x) VALUES (random())";
    for leader in writing_leaders(upgraded) {
        make_leader(cluster, leader);
        write(cluster, rows);
        for node in &cluster.nodes {
            let queued = node.send("/db/execute?queue&wait", &json!([INSERT]).to_string());
            assert_eq!(queued.unwrap().status, 200);
            let statements = json!({"requests": [{"type": "sequence",
                "sql": format!("BEGIN; {INSERT}; COMMIT")}]});
            let (_, response) = node.post("/v2/pipeline", &statements).unwrap();
            assert_eq!(response["results"][0]["type"], "ok", "{response}");
            write_durably(node, INSERT);
            *rows += 3;
        }
    }
    check_rows(cluster, *rows);
}

fn backup_continues_during_an_upgrade() {
    let backup = tempfile::tempdir().unwrap();
    let destination = format!("--backup={}", backup.path().display());
    let mut cluster = Cluster::with_flags(3, &[&destination, "--backup-interval=20ms"]);
    spawn_released(&mut cluster, 0..3);
    let mut rows = 0;
    cluster.nodes[0].execute_ok("CREATE TABLE t(id INTEGER PRIMARY KEY, x)");
    write(&mut cluster, &mut rows);
    for at in 0..3 {
        upgrade(&mut cluster, at, &mut rows);
        write_under_each_leader(&mut cluster, at + 1, &mut rows);
        let (_directory, file) = restore(backup.path(), &[]);
        let database = rusqlite::Connection::open(file).unwrap();
        let count = database.query_row("SELECT count(*) FROM t", [], |row| row.get::<_, u32>(0));
        assert_eq!(u64::from(count.unwrap()), rows);
        if at < 2 {
            downgrade_and_upgrade(&mut cluster, at, &mut rows);
        }
    }
}

/// The last release can't apply a load that leaves out the unchanged pages.
#[test]
#[ignore = "needs the binary of the last release; run by `cargo xtask upgrade`"]
fn a_rewind_works_at_each_stage_of_an_upgrade_and_survives_a_crash() {
    let backup = tempfile::tempdir().unwrap();
    let destination = format!("--backup={}", backup.path().display());
    let mut cluster = Cluster::with_flags(3, &[&destination]);
    spawn_released(&mut cluster, 0..3);
    cluster.nodes[0].execute_ok("CREATE TABLE t(id INTEGER PRIMARY KEY, x)");
    cluster.nodes[0].execute_ok("CREATE TABLE unchanged AS SELECT randomblob(500000)");
    let mut rows = 0;
    for at in 0..3 {
        upgrade(&mut cluster, at, &mut rows);
        make_leader(&mut cluster, at);
        let node = &cluster.nodes[at];
        let newest = json!({"timestamp": "2200-01-01T00:00:00Z", "dry_run": true});
        let (_, state) = node.post("/v1/rewind", &newest).unwrap();
        node.execute_ok("DELETE FROM t");
        let request = json!({"txid": state["txid"]});
        let (_, rewound) = node.post("/v1/rewind", &request).unwrap();
        assert!(rewound["replaced_txid"].is_string(), "{rewound}");
        check_rows(&cluster, rows);
    }
    for node in &mut cluster.nodes {
        node.kill();
    }
    cluster.start_all();
    check_rows(&cluster, rows);
}

#[test]
#[ignore = "needs the binary of the last release; run by `cargo xtask upgrade`"]
fn an_upgrade_keeps_the_longest_retention_of_the_members() {
    let backup = tempfile::tempdir().unwrap();
    let destination = format!("--backup={}", backup.path().display());
    let mut cluster = Cluster::with_flags(3, &[&destination]);
    let periods = ["1h", "2h", "720h"];
    let common = cluster.bootstrap_flags();
    for (node, period) in cluster.nodes.iter_mut().zip(periods) {
        let flags = [&common[..], &[format!("--backup-retention={period}")]].concat();
        let command_line = node.command_line(Some(&node.id.to_string()), &flags);
        node.spawn_as(command_line.build(released_program()));
    }
    cluster.wait_until_ready();
    for (at, period) in periods.into_iter().enumerate().take(2) {
        retention::start(&mut cluster, at, Some(period));
        assert_eq!(retention(&cluster.nodes[at]), "");
    }
    retention::start(&mut cluster, 2, Some(periods[2]));
    let chosen = until("the members have chosen", || {
        Some(retention(&cluster.nodes[0])).filter(|value| !value.is_empty())
    });
    assert_eq!(chosen, "720h");
}

/// Release 0.1.7 loads such a schema, and then can't apply the next write.
fn a_database_that_the_last_release_cant_open_is_repaired_by_a_load() {
    const SCHEMA: &str = "CREATE TABLE t(id INTEGER PRIMARY KEY, x);
        CREATE VIRTUAL TABLE f USING fts5(a);
        CREATE TRIGGER x AFTER INSERT ON f_data BEGIN SELECT 1; END;";
    const INSERT: &str = "INSERT INTO t(x) VALUES (1)";
    let mut cluster = Cluster::new(1);
    spawn_released(&mut cluster, 0..1);
    let node = &mut cluster.nodes[0];
    node.expect_exit();
    let loaded = node.send("/db/load", SCHEMA).unwrap().json();
    assert!(loaded["results"][0]["error"].is_null(), "{loaded}");
    assert_ne!(node.execute(INSERT), Outcome::Committed);
    match mode() {
        "page" => node.kill(),
        _ => assert_eq!(node.wait_for_exit().code(), Some(7)),
    }

    spawn(&mut cluster, 0);
    let node = &cluster.nodes[0];
    let outcome = node.execute(INSERT);
    let names_cause = matches!(&outcome, Outcome::Rejected(why) if why.contains("x is on f_data"));
    assert!(names_cause, "{outcome:?}");
    node.send("/db/load", "DROP TRIGGER x;").unwrap();
    node.execute_ok(INSERT);
    check_rows(&cluster, 1);
}

/// The transaction moves a unique value between rows, so the order of its events matters.
fn all_nodes_serve_the_same_feed_during_an_upgrade() {
    let mut cluster = Cluster::with_flags(3, &["--change-feed"]);
    spawn_released(&mut cluster, 0..3);
    cluster.nodes[0].execute_ok("CREATE TABLE t(id INTEGER PRIMARY KEY, x)");
    cluster.nodes[0].execute_ok("CREATE TABLE u(id INTEGER PRIMARY KEY, x UNIQUE)");
    cluster.nodes[0].execute_ok("INSERT INTO u VALUES (1, 1), (2, 2)");
    let shift = json!([2, 1].map(|id| format!("UPDATE u SET x = x + 1 WHERE id = {id}")));
    let mut before = transactions(&cluster.nodes[0], "u");
    for at in 0..3 {
        upgrade(&mut cluster, at, &mut 0);
        let leaders = writing_leaders(at + 1);
        for leader in leaders.clone() {
            make_leader(&mut cluster, leader);
            let outcome = cluster.nodes[at].write("/db/execute?transaction", &shift);
            assert_eq!(outcome, Outcome::Committed);
        }
        cluster.assert_same_checksums();
        let now = transactions(&cluster.nodes[at], "u");
        assert_eq!(now[..now.len() - leaders.len()], before);
        for node in &cluster.nodes {
            assert_eq!(transactions(node, "u"), now);
        }
        before = now;
    }
}

test_in_both_modes!(
    #[ignore = "needs the binary of the last release; run by `cargo xtask upgrade`"]
    backup_continues_during_an_upgrade,
    #[ignore = "needs the binary of the last release; run by `cargo xtask upgrade`"]
    all_nodes_serve_the_same_feed_during_an_upgrade,
    #[ignore = "needs the binary of the last release; run by `cargo xtask upgrade`"]
    a_database_that_the_last_release_cant_open_is_repaired_by_a_load,
);
