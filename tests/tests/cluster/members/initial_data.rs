//! The initial data of a new cluster is loaded, or the start fails.

use crate::harness::cluster::Cluster;
use crate::harness::command::sqlrep;
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;
use serde_json::json;
use std::fs;
use std::net::TcpListener;
use std::path::PathBuf;

const SCRIPT: &str = "CREATE TABLE t (v); INSERT INTO t VALUES (7);";
const CREATE: &str = "CREATE TABLE IF NOT EXISTS t (v)";

/// Returns the path of a script that doesn't exist yet, and the flag that names it.
fn script(cluster: &Cluster) -> (PathBuf, String) {
    let path = cluster.nodes[0].directory.with_file_name("seed.sql");
    let flag = format!("--init-from={}", path.display());
    (path, flag)
}

fn with(mut flags: Vec<String>, flag: &str) -> Vec<String> {
    flags.push(flag.to_owned());
    flags
}

fn wait_until_ready(node: &mut NodeProcess) {
    until("the node is ready", || {
        node.assert_running();
        node.is_ready().then_some(())
    });
}

fn wait_until_live(node: &NodeProcess) {
    assert_eq!(until("a response", || node.get("/readyz?noleader")).0, 200);
}

/// Starts three founders, of which the last one fails to read its initial data.
fn cluster_with_failed_loader() -> Cluster {
    let mut cluster = Cluster::new(3);
    let (flags, (_, flag)) = (cluster.bootstrap_flags(), script(&cluster));
    cluster.nodes[0].spawn(&flags);
    cluster.nodes[1].spawn(&flags);
    cluster.nodes[2].spawn(&with(flags, &flag));
    assert!(!cluster.nodes[2].wait_for_exit().success());
    until("the write is rejected for lack of the initial data", || {
        let response = cluster.nodes[0]
            .send("/db/execute?timeout=1s", &json!([CREATE]).to_string())
            .ok()?;
        assert_eq!(response.status, 503, "{}", response.text);
        response.text.contains("initial data").then_some(())
    });
    assert!(!cluster.nodes[0].is_ready());
    cluster
}

#[test]
fn all_nodes_wait_for_the_data_and_the_flag_survives_a_new_disk() {
    let mut cluster = cluster_with_failed_loader();
    let (path, flag) = script(&cluster);
    let flags = with(cluster.bootstrap_flags(), &flag);
    fs::write(&path, SCRIPT).unwrap();
    cluster.nodes[2].spawn(&flags);
    cluster.start_all();
    cluster.nodes[0].execute_ok("UPDATE t SET v = v + 1");

    assert!(cluster.nodes[2].stop().success());
    fs::remove_dir_all(&cluster.nodes[2].directory).unwrap();
    fs::remove_file(path).unwrap();
    cluster.nodes[2].spawn(&flags);
    cluster.start_all();
    assert_eq!(cluster.query_all("SELECT v FROM t"), json!([[8]]));

    // A member serves its data without a quorum, as it does without the flag.
    for node in cluster.nodes.iter_mut().rev() {
        assert!(node.stop().success());
    }
    cluster.nodes[2].spawn(&flags);
    let count = until("a read", || {
        cluster.nodes[2].rows("SELECT count(*) FROM t", "none").ok()
    });
    assert_eq!(count, json!([[1]]));
}

#[test]
fn restarting_the_loader_without_the_flag_ends_the_wait() {
    let mut cluster = cluster_with_failed_loader();
    cluster.start_all();
    cluster.nodes[0].execute_ok(CREATE);
}

/// Returns a cluster in which only the first node runs and has a table, and the flags with which
/// the second node joins it.
fn written_cluster() -> (Cluster, Vec<String>) {
    let mut cluster = Cluster::new(2);
    cluster.nodes[0].spawn(&[]);
    wait_until_ready(&mut cluster.nodes[0]);
    cluster.nodes[0].execute_ok(CREATE);
    let (path, flag) = script(&cluster);
    fs::write(path, SCRIPT).unwrap();
    let flags = with(cluster.join_flags(), &flag);
    (cluster, flags)
}

#[test]
fn a_node_that_brings_its_data_too_late_fails_at_every_start() {
    let (mut cluster, flags) = written_cluster();
    for start in 1..=2 {
        let late = &mut cluster.nodes[1];
        late.spawn(&flags);
        late.expect_exit();
        until("the node exits", || {
            assert!(!late.is_ready());
            (!late.is_running()).then_some(())
        });
        assert!(!late.wait_for_exit().success());
        let log = late.stderr();
        assert_eq!(
            log.matches("initial data was not loaded").count(),
            start,
            "{log}"
        );
        cluster.nodes[0].execute_ok("INSERT INTO t VALUES (1)");
    }
}

#[test]
fn the_flag_can_be_added_to_an_established_cluster() {
    let (mut cluster, flags) = written_cluster();
    let (_, flag) = script(&cluster);
    let first = &mut cluster.nodes[0];
    assert!(first.stop().success());
    first.spawn(&[flag]);
    wait_until_ready(first);
    assert!(first.stderr().contains("ignoring the initial data"));
    until("the flag is recorded", || {
        let identity = fs::read_to_string(first.directory.join("identity")).unwrap();
        identity.contains("ignored").then_some(())
    });
    cluster.nodes[1].spawn(&flags);
    wait_until_ready(&mut cluster.nodes[1]);
    assert_eq!(cluster.query_all("SELECT count(*) FROM t"), json!([[0]]));
}

#[test]
fn a_stalled_restore_is_live_and_reports_its_progress() {
    let store = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = store.local_addr().unwrap();
    let mut cluster = Cluster::new(1);
    let node = &mut cluster.nodes[0];
    let mut command = node.command(&[format!(
        "--restore-from=s3://b/app?region=r&endpoint=http://{endpoint}"
    )]);
    command.envs([("AWS_ACCESS_KEY_ID", "k"), ("AWS_SECRET_ACCESS_KEY", "s")]);
    node.spawn_as(command);
    until("progress is logged", || {
        node.stderr()
            .contains("downloading the initial")
            .then_some(())
    });
    wait_until_live(node);
    assert!(!node.is_ready());
    assert!(node.stop().success());
}

#[test]
fn one_node_restores_and_partial_restores_are_deleted() {
    let files = tempfile::tempdir().unwrap();
    let [database, backup] =
        ["app.db", "backup"].map(|name| files.path().join(name).display().to_string());
    rusqlite::Connection::open(&database)
        .unwrap()
        .execute_batch(SCRIPT)
        .unwrap();
    let run = sqlrep(&["replicate", "-once", &database, &backup], "");
    assert_eq!(run.code, Some(0), "{run:?}");
    let mut cluster = Cluster::with_flags(3, &["--restore-from", &backup]);
    let directory = &cluster.nodes[0].directory;
    let [partial, other] =
        ["restored.db.Ab12Cd.tmp", "restored.db"].map(|name| directory.join(name));
    fs::create_dir_all(directory).unwrap();
    fs::write(&partial, "x").unwrap();
    fs::write(&other, "x").unwrap();
    cluster.start_all();
    assert_eq!(cluster.query_all("SELECT v FROM t"), json!([[7]]));
    assert!(!partial.exists() && other.exists());
    let logs: String = cluster.nodes.iter().map(NodeProcess::stderr).collect();
    assert_eq!(
        logs.matches("restoring the initial database").count(),
        1,
        "{logs}"
    );
}

#[test]
fn a_founder_warns_that_its_own_source_was_not_loaded() {
    let mut cluster = Cluster::new(2);
    let flags = cluster.bootstrap_flags();
    for (at, node) in cluster.nodes.iter_mut().enumerate() {
        let path = node.directory.with_file_name(format!("seed{at}.sql"));
        fs::write(&path, format!("{CREATE}; INSERT INTO t VALUES ({at});")).unwrap();
        node.spawn(&with(
            flags.clone(),
            &format!("--init-from={}", path.display()),
        ));
    }
    cluster.start_all();
    let loaded = cluster.query_all("SELECT v FROM t");
    for (at, node) in cluster.nodes.iter().enumerate() {
        let log = node.stderr();
        let has_warned = log
            .lines()
            .any(|line| line.contains("WARN") && line.contains("neither loaded"));
        assert_eq!(has_warned, loaded != json!([[at]]), "{log}");
    }
}

#[test]
fn an_optional_source_is_loaded_after_another_node_has_found_nothing() {
    let files = tempfile::tempdir().unwrap();
    let database = rusqlite::Connection::open(files.path().join("present")).unwrap();
    database.execute_batch(SCRIPT).unwrap();
    let [missing, present] = ["missing", "present"].map(|name| {
        let sub = json!({"dir": files.path(), "name": name});
        let config = json!({"type": "file", "continue_on_failure": true, "sub": sub});
        let path = files.path().join(format!("{name}.json"));
        fs::write(&path, config.to_string()).unwrap();
        format!("--auto-restore={}", path.display())
    });
    let mut cluster = Cluster::new(2);
    cluster.nodes[0].spawn(&[missing]);
    wait_until_ready(&mut cluster.nodes[0]);
    let flags = with(cluster.join_flags(), &present);
    cluster.nodes[1].spawn(&flags);
    wait_until_ready(&mut cluster.nodes[1]);
    assert_eq!(
        cluster.query_all("SELECT count(*) FROM sqlite_schema"),
        json!([[1]])
    );
}
