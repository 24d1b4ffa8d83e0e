//! Rolling upgrades from earlier releases while the cluster serves. A node can be downgraded until
//! the last node runs the new release.

mod init;

use crate::backups::continuous::{restore, write_durably};
use crate::clients::invalid_input::assert_fails;
use crate::compatibility::released::transactions;
use crate::harness::client::Outcome;
use crate::harness::cluster::Cluster;
use crate::harness::command::run;
use crate::harness::mode::test_in_both_modes;
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;
use serde_json::json;
use sqlrep_core::NodeId;

/// Environment variables with the path of each release's binary; `cargo xtask upgrade` sets them.
const FIRST: &str = "SQLREP_TEST_RELEASED_4D6E96B";
const SECOND: &str = "SQLREP_TEST_RELEASED_A834171";
pub(crate) const THIRD: &str = "SQLREP_TEST_RELEASED_A612D3F";
pub(crate) const FOURTH: &str = "SQLREP_TEST_RELEASED_CC58F3E";
pub(crate) const FIFTH: &str = "SQLREP_TEST_RELEASED_8232460";
pub(crate) const SIXTH: &str = "SQLREP_TEST_RELEASED_43452B6";

pub(crate) fn released_program(release: &str) -> std::ffi::OsString {
    std::env::var_os(release)
        .expect("the path of the released binary is not set; run cargo xtask upgrade")
}

/// Starts the given nodes with the binary of an earlier release.
pub(crate) fn spawn_released(release: &str, cluster: &mut Cluster, nodes: std::ops::Range<usize>) {
    let program = released_program(release);
    let bootstrap_flags = cluster.bootstrap_flags();
    for node in &mut cluster.nodes[nodes] {
        let command_line = node.command_line(Some(&node.id.to_string()), &bootstrap_flags);
        let mut command = command_line.build(&program);
        // Release 4d6e96b starts only in UTC.
        command.env("TZ", "UTC");
        node.spawn_as(command);
    }
    cluster.wait_until_ready();
}

pub(crate) fn spawn(cluster: &mut Cluster, at: usize) {
    let bootstrap_flags = cluster.bootstrap_flags();
    cluster.nodes[at].spawn(&bootstrap_flags);
    cluster.wait_until_ready();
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
    write(cluster, rows);
    spawn(cluster, at);
}

/// Restarts a node with an earlier release, and writes through all nodes.
fn downgrade(release: &str, cluster: &mut Cluster, at: usize, rows: &mut u64) {
    cluster.nodes[at].stop();
    spawn_released(release, cluster, at..at + 1);
    write(cluster, rows);
}

/// Downgrades a node, verifies the data, and restarts the node with the current release.
fn downgrade_and_upgrade(release: &str, cluster: &mut Cluster, at: usize, rows: &mut u64) {
    downgrade(release, cluster, at, rows);
    check_rows(cluster, *rows);
    cluster.nodes[at].stop();
    spawn(cluster, at);
}

fn cluster_serves_during_a_rolling_upgrade() {
    let mut cluster = Cluster::new(3);
    spawn_released(FIRST, &mut cluster, 0..3);
    let mut rows = 0;
    cluster.nodes[0].execute_ok("CREATE TABLE t(id INTEGER PRIMARY KEY, x)");
    write(&mut cluster, &mut rows);
    for at in 0..3 {
        upgrade(&mut cluster, at, &mut rows);
        write(&mut cluster, &mut rows);
        check_rows(&cluster, rows);
        if at < 2 {
            // The nodes that run the earlier release couldn't apply this load.
            let early = cluster.nodes[at].upload("/db/load", &vec![b' '; 2 << 20]);
            let early = early.unwrap();
            assert!(early.text.contains("an earlier release"), "{early:?}");
            downgrade_and_upgrade(FIRST, &mut cluster, at, &mut rows);
        }
    }
    // Features of this release become available once all nodes run it.
    let list = json!([
        "BEGIN",
        "EXPLAIN RELEASE x",
        "INSERT INTO t(x) VALUES (1)",
        "COMMIT"
    ]);
    until("the new SQL rules apply", || {
        let done = cluster.nodes[1].write("/db/execute", &list) == Outcome::Committed;
        done.then_some(())
    });
    check_rows(&cluster, rows + 1);
}

/// The earlier release converts names to numeric IDs, and continues to show those IDs.
fn node_names_work_alongside_a_release_without_names() {
    let names = ["db-0", "db-1", "db-2"];
    let numbers = names.map(|name| NodeId::from_name(name).unwrap().get());
    let mut cluster = Cluster::new(3);
    for (node, number) in cluster.nodes.iter_mut().zip(numbers) {
        node.id = number;
    }
    spawn_released(FIRST, &mut cluster, 0..3);
    let mut rows = 0;
    cluster.nodes[0].execute_ok("CREATE TABLE t(id INTEGER PRIMARY KEY, x)");
    let with_name = |cluster: &mut Cluster, at: usize| {
        cluster.nodes[at].stop();
        let command = cluster.nodes[at].command_as(Some(names[at]), &cluster.bootstrap_flags());
        cluster.nodes[at].spawn_as(command);
        cluster.wait_until_ready();
    };
    let show = |cluster: &Cluster, at: usize, mut expected: Vec<String>| {
        expected.sort_unstable();
        until("the node lists the expected members", || {
            let (_, nodes) = cluster.nodes[at].get("/nodes")?;
            let nodes: serde_json::Value = serde_json::from_str(&nodes).ok()?;
            let shown: Vec<&String> = nodes.as_object()?.keys().collect();
            (shown == expected.iter().collect::<Vec<_>>()).then_some(())
        });
    };
    let as_numbers = || numbers.map(|number| number.to_string()).to_vec();
    for at in 0..2 {
        with_name(&mut cluster, at);
        write(&mut cluster, &mut rows);
    }
    let mixed = vec![
        names[0].to_owned(),
        names[1].to_owned(),
        numbers[2].to_string(),
    ];
    show(&cluster, 0, mixed);
    // The earlier release can still read the stored membership after a restart or a downgrade.
    for at in [2, 1] {
        downgrade(FIRST, &mut cluster, at, &mut rows);
        show(&cluster, at, as_numbers());
    }
    for at in [1, 2] {
        with_name(&mut cluster, at);
    }
    write(&mut cluster, &mut rows);
    for at in 0..3 {
        show(&cluster, at, names.map(str::to_owned).to_vec());
    }
    check_rows(&cluster, rows);
}

pub(crate) fn make_leader(cluster: &mut Cluster, leader: usize) {
    let target = json!({"id": cluster.nodes[leader].id.to_string()}).to_string();
    until("leadership is transferred", || {
        cluster.nodes[leader].send("/leader?wait", &target).ok()?;
        (cluster.leader() == leader).then_some(())
    });
}

/// Makes each node the leader in turn, and writes through every node with each kind of request.
fn write_under_each_leader(cluster: &mut Cluster, rows: &mut u64) {
    const INSERT: &str = "INSERT INTO t(x) VALUES (random())";
    for leader in 0..cluster.nodes.len() {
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

fn backup_continues_during_an_upgrade(release: &str) {
    let backup = tempfile::tempdir().unwrap();
    let destination = format!("--backup={}", backup.path().display());
    let mut cluster = Cluster::with_flags(3, &[&destination, "--backup-interval=20ms"]);
    spawn_released(release, &mut cluster, 0..3);
    let mut rows = 0;
    cluster.nodes[0].execute_ok("CREATE TABLE t(id INTEGER PRIMARY KEY, x)");
    write(&mut cluster, &mut rows);
    for at in 0..3 {
        upgrade(&mut cluster, at, &mut rows);
        write_under_each_leader(&mut cluster, &mut rows);
        let (_directory, file) = restore(backup.path(), &[]);
        let database = rusqlite::Connection::open(file).unwrap();
        let count = database.query_row("SELECT count(*) FROM t", [], |row| row.get::<_, u32>(0));
        assert_eq!(u64::from(count.unwrap()), rows);
        if at < 2 {
            downgrade_and_upgrade(release, &mut cluster, at, &mut rows);
        }
    }
}

fn backup_continues_during_an_upgrade_from_a834171() {
    backup_continues_during_an_upgrade(SECOND);
}

fn backup_continues_during_an_upgrade_from_a612d3f() {
    backup_continues_during_an_upgrade(THIRD);
}

fn backup_continues_during_an_upgrade_from_cc58f3e() {
    backup_continues_during_an_upgrade(FOURTH);
}

fn backup_continues_during_an_upgrade_from_8232460() {
    backup_continues_during_an_upgrade(FIFTH);
}

fn backup_continues_during_an_upgrade_from_43452b6() {
    backup_continues_during_an_upgrade(SIXTH);
}

fn all_nodes_serve_the_same_feed_during_an_upgrade_from_a612d3f() {
    all_nodes_serve_the_same_feed_during_an_upgrade(THIRD);
}

fn all_nodes_serve_the_same_feed_during_an_upgrade_from_cc58f3e() {
    all_nodes_serve_the_same_feed_during_an_upgrade(FOURTH);
}

fn all_nodes_serve_the_same_feed_during_an_upgrade_from_8232460() {
    all_nodes_serve_the_same_feed_during_an_upgrade(FIFTH);
}

fn all_nodes_serve_the_same_feed_during_an_upgrade_from_43452b6() {
    all_nodes_serve_the_same_feed_during_an_upgrade(SIXTH);
}

/// The transaction moves a unique value between rows, so the order of its events matters.
fn all_nodes_serve_the_same_feed_during_an_upgrade(release: &str) {
    let mut cluster = Cluster::with_flags(3, &["--change-feed"]);
    spawn_released(release, &mut cluster, 0..3);
    cluster.nodes[0].execute_ok("CREATE TABLE t(id INTEGER PRIMARY KEY, x)");
    cluster.nodes[0].execute_ok("CREATE TABLE u(id INTEGER PRIMARY KEY, x UNIQUE)");
    cluster.nodes[0].execute_ok("INSERT INTO u VALUES (1, 1), (2, 2)");
    let shift = json!([2, 1].map(|id| format!("UPDATE u SET x = x + 1 WHERE id = {id}")));
    let mut before = transactions(&cluster.nodes[0], "u");
    for at in 0..3 {
        upgrade(&mut cluster, at, &mut 0);
        for leader in 0..3 {
            make_leader(&mut cluster, leader);
            let outcome = cluster.nodes[at].write("/db/execute?transaction", &shift);
            assert_eq!(outcome, Outcome::Committed);
        }
        cluster.assert_same_checksums();
        let now = transactions(&cluster.nodes[at], "u");
        assert_eq!(now[..now.len() - 3], before);
        for node in &cluster.nodes {
            assert_eq!(transactions(node, "u"), now);
        }
        before = now;
    }
}

/// `--foreign-keys` is added together with the new binary, and takes effect with the last node.
fn an_upgrade_changes_only_the_settings_that_the_operator_changes() {
    let mut cluster = Cluster::new(3);
    spawn_released(SECOND, &mut cluster, 0..3);
    let setting = |node: &NodeProcess, name| node.status()["sqlrep"]["settings"][name].clone();
    let turn_on = |node: &NodeProcess| node.send("/settings", r#"{"writers_wait":true}"#).unwrap();
    for at in 0..3 {
        cluster.nodes[at].stop();
        let mut flags = cluster.bootstrap_flags();
        flags.extend((at == 0).then(|| "--foreign-keys".to_owned()));
        cluster.nodes[at].spawn(&flags);
        cluster.wait_until_ready();
        if at < 2 {
            let early = turn_on(&cluster.nodes[at]);
            assert!(early.text.contains("an earlier release"), "{early:?}");
            assert_eq!(setting(&cluster.nodes[at], "foreign_keys"), "false");
        }
    }
    for node in &cluster.nodes {
        until("the flag takes effect", || {
            (setting(node, "foreign_keys") == "true").then_some(())
        });
        assert_eq!(setting(node, "writers_wait"), "false");
        assert_eq!(setting(node, "driver_foreign_keys"), "false");
    }
    assert_eq!(turn_on(&cluster.nodes[1]).status, 200);
    let join = [format!("--join={}", cluster.nodes[1].raft)];
    let late = cluster.new_node(4).command_line(Some("4"), &join);
    let rejected = run(late.build(std::env::var_os(SECOND).unwrap()), "");
    assert_fails(&rejected, 3, "the cluster setting writers_wait is on");
}

test_in_both_modes!(
    #[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
    an_upgrade_changes_only_the_settings_that_the_operator_changes,
    #[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
    cluster_serves_during_a_rolling_upgrade,
    #[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
    node_names_work_alongside_a_release_without_names,
    #[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
    backup_continues_during_an_upgrade_from_a834171,
    #[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
    backup_continues_during_an_upgrade_from_a612d3f,
    #[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
    all_nodes_serve_the_same_feed_during_an_upgrade_from_a612d3f,
    #[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
    backup_continues_during_an_upgrade_from_cc58f3e,
    #[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
    backup_continues_during_an_upgrade_from_8232460,
    #[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
    backup_continues_during_an_upgrade_from_43452b6,
    #[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
    all_nodes_serve_the_same_feed_during_an_upgrade_from_cc58f3e,
    #[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
    all_nodes_serve_the_same_feed_during_an_upgrade_from_8232460,
    #[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
    all_nodes_serve_the_same_feed_during_an_upgrade_from_43452b6,
);
