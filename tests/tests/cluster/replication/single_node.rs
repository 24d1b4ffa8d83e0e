//! A cluster with a single node.

use crate::harness::client::Outcome;
use crate::harness::cluster::Cluster;
use crate::harness::mode::test_in_both_modes;
use crate::harness::waiting::until;
use serde_json::json;

fn start_single_node() -> Cluster {
    let mut cluster = Cluster::new(1);
    cluster.nodes[0].spawn(&[]);
    cluster.wait_until_ready();
    cluster
}

fn killed_node_keeps_all_acknowledged_writes() {
    let mut cluster = start_single_node();
    cluster.nodes[0].execute_ok("CREATE TABLE t (id INTEGER PRIMARY KEY, x)");
    for id in 0..50 {
        cluster.nodes[0].execute_ok(&format!("INSERT INTO t VALUES ({id}, random())"));
    }
    let before = cluster.query_all("SELECT * FROM t ORDER BY id");
    for _ in 0..3 {
        cluster.nodes[0].kill();
        cluster.nodes[0].spawn(&[]);
        cluster.wait_until_ready();
        assert_eq!(cluster.query_all("SELECT * FROM t ORDER BY id"), before);
    }
    assert!(cluster.nodes[0].stop().success());
    cluster.nodes[0].spawn(&[]);
    cluster.wait_until_ready();
    assert_eq!(cluster.query_all("SELECT count(*) FROM t"), json!([[50]]));
}

fn transaction_is_atomic() {
    let cluster = start_single_node();
    let node = &cluster.nodes[0];
    node.execute_ok("CREATE TABLE t (x NOT NULL)");
    let body = json!(["INSERT INTO t VALUES (1)", "INSERT INTO t VALUES (NULL)"]);
    let (status, response) = node.post("/db/execute?transaction", &body).unwrap();
    assert_eq!(status, 200);
    assert!(
        response.to_string().contains("NOT NULL constraint failed"),
        "{response}"
    );
    assert_eq!(
        node.rows("SELECT count(*) FROM t", "strong").unwrap(),
        json!([[0]])
    );
}

#[test]
fn directory_or_port_in_use_is_reported() {
    let cluster = start_single_node();
    let mut second = cluster.new_node(1);
    second.directory = cluster.nodes[0].directory.clone();
    let exited = second.run_to_exit(&[]);
    assert_eq!(exited.code, Some(3), "{}", exited.err);
    assert!(exited.err.contains("another process"), "{}", exited.err);
    let mut third = cluster.new_node(3);
    third.client = cluster.nodes[0].client.clone();
    let exited = third.run_to_exit(&[]);
    assert_eq!(exited.code, Some(4), "{}", exited.err);
    let message = format!("failed to listen on --http-addr {}", third.http);
    assert!(exited.err.contains(&message), "{}", exited.err);
    let mut fourth = cluster.new_node(4);
    fourth.raft = cluster.nodes[0].raft.clone();
    let exited = fourth.run_to_exit(&[]);
    assert_eq!(exited.code, Some(4), "{}", exited.err);
    assert!(exited.err.contains(&fourth.raft), "{}", exited.err);
    for exited in [third, fourth].map(|node| node.run_to_exit(&[])) {
        let message = &exited.err;
        assert!(message.contains("stop the process that"), "{message}");
        assert!(message.contains("in use"), "{message}");
    }
}

#[test]
fn flags_cannot_change_the_stored_page_size_or_node_id() {
    let mut cluster = start_single_node();
    assert!(cluster.nodes[0].stop().success());
    let node = &cluster.nodes[0];
    let exited = node.run_to_exit(&["--page-size", "8192"]);
    assert_eq!(exited.code, Some(3), "{}", exited.err);
    assert!(exited.err.contains("page_bytes"), "{}", exited.err);
    let mut other = cluster.new_node(9);
    other.directory = node.directory.clone();
    let exited = other.run_to_exit(&[]);
    assert_eq!(exited.code, Some(3), "{}", exited.err);
    assert!(exited.err.contains("--node-id 1"), "{}", exited.err);
}

#[test]
fn corrupt_log_is_reported_with_file_and_offset() {
    let mut cluster = start_single_node();
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    for _ in 0..20 {
        cluster.nodes[0].execute_ok("INSERT INTO t VALUES (hex(randomblob(100)))");
    }
    cluster.nodes[0].kill();
    let log = cluster.nodes[0].directory.join("log");
    let mut segments: Vec<_> = std::fs::read_dir(log)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|end| end == "seg"))
        .collect();
    segments.sort();
    let mut bytes = std::fs::read(&segments[0]).unwrap();
    // Corrupt an entry in the middle of the log. Later batches prove that it isn't a torn tail.
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    bytes[end / 2] ^= 1;
    std::fs::write(&segments[0], bytes).unwrap();
    let exited = cluster.nodes[0].run_to_exit(&[]);
    assert_eq!(exited.code, Some(6), "{}", exited.err);
    assert!(exited.err.contains("log/"), "{}", exited.err);
    assert!(exited.err.contains("offset"), "{}", exited.err);
}

fn node_stays_writable_after_poison_and_a_kill() {
    let mut cluster = Cluster::with_flags(1, &["--setting=steps_max=200000"]);
    cluster.start_all();
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    let endless = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c) INSERT INTO t SELECT x FROM c";
    let large = "INSERT INTO t VALUES (hex(zeroblob(200000000)))";
    for poison in [endless, large] {
        let outcome = cluster.nodes[0].execute(poison);
        assert!(matches!(outcome, Outcome::Rejected(_)), "{outcome:?}");
    }
    cluster.nodes[0].kill();
    cluster.nodes[0].spawn(&[]);
    cluster.wait_until_ready();
    cluster.nodes[0].execute_ok("INSERT INTO t VALUES (1)");
    until("the table has one row", || {
        let rows = cluster.nodes[0]
            .rows("SELECT count(*) FROM t", "strong")
            .ok()?;
        (rows == json!([[1]])).then_some(())
    });
}

#[test]
fn metrics_are_unique_and_count_requests() {
    let cluster = start_single_node();
    let node = &cluster.nodes[0];
    node.execute_ok("CREATE TABLE t (x)");
    node.rows("SELECT * FROM t", "strong").unwrap();
    let (status, text) = node.get("/metrics").unwrap();
    assert_eq!(status, 200);
    let comments = |kind: &str| {
        let lines = text.lines().filter_map(|line| line.strip_prefix(kind));
        let names = lines.filter_map(|line| line.split_whitespace().next());
        names.map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(
        comments("# HELP "),
        comments("# TYPE "),
        "every metric needs a HELP and a TYPE line"
    );
    let series = text.lines().filter(|line| !line.starts_with('#'));
    let mut names: Vec<&str> = series
        .filter_map(|line| line.rsplit_once(' '))
        .map(|(name, _)| name)
        .collect();
    let count = names.len();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), count, "{text}");
    for line in [
        "sqlrep_write_seconds_count 1",
        "sqlrep_query_seconds_count 1",
        "sqlrep_raft_state{state=\"leader\"} 1",
        "# TYPE sqlrep_log_sync_seconds histogram",
        "sqlrep_log_sync_seconds_bucket{le=\"0.0001\"} ",
        "# TYPE sqlrep_checkpoint_seconds histogram",
        "sqlrep_checkpoint_seconds_bucket{le=\"10\"} ",
        "sqlrep_checkpoint_seconds_sum ",
        "# TYPE sqlrep_checkpoints_total counter",
        "sqlrep_checkpoint_failures_total 0",
        "sqlrep_state_machine_channel_entries 0",
        "sqlrep_state_machine_channel_max 65536",
        "sqlrep_checkpoint_pages_total ",
        "sqlrep_checkpoint_bytes_written_total ",
        "# TYPE sqlrep_links_out_bytes_total counter",
    ] {
        assert!(text.contains(line), "{line} in {text}");
    }
    let series = |name: &str| -> f64 {
        let line = text.lines().find_map(|line| line.strip_prefix(name));
        line.unwrap_or_else(|| panic!("{name} in {text}"))
            .trim()
            .parse()
            .unwrap()
    };
    assert!(series("sqlrep_log_sync_seconds_count ") > 0.0, "{text}");
    // No checkpoint has run yet, so the table's page is still a version in memory.
    assert!(series("sqlrep_store_version_bytes ") >= 4096.0, "{text}");
    assert!(series("sqlrep_proposed_requests_total ") >= 1.0, "{text}");
    let entries = series("sqlrep_log_entries_total ");
    assert!(
        entries > 1.0,
        "expected entries for the membership and the table: {text}"
    );

    for _ in 0..5 {
        node.execute_ok("INSERT INTO t VALUES (1)");
    }
    let (_, later) = node.get("/metrics").unwrap();
    let grown = |name: &str| {
        let line = later.lines().find_map(|line| line.strip_prefix(name));
        line.unwrap().trim().parse::<f64>().unwrap() - series(name)
    };
    assert!(grown("sqlrep_log_entries_total ") >= 5.0, "{later}");
    assert!(
        (grown("sqlrep_proposed_requests_total ") - 5.0).abs() < 0.5,
        "{later}"
    );
}

/// Checks the fields of `/status` that report the sizes of the database file and of the log after
/// it.
#[test]
fn status_reports_database_and_wal_sizes() {
    let mut cluster = start_single_node();
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    let sqlite = |cluster: &Cluster| cluster.nodes[0].status()["store"]["sqlite3"].clone();
    let snapshots = |cluster: &Cluster| {
        let status = cluster.nodes[0].status();
        let list = status["store"]["snapshot_store"]["snapshots"].clone();
        list.as_array().unwrap().len()
    };
    let before = sqlite(&cluster);
    assert!(before["wal_size"].as_u64() > Some(0), "{before}");
    assert_eq!(
        (&before["size"], snapshots(&cluster)),
        (&json!(0), 0),
        "{before}"
    );
    let large = "INSERT INTO t VALUES (hex(zeroblob(50000)))";
    cluster.nodes[0].execute_ok(large);
    let after = sqlite(&cluster);
    assert!(
        after["wal_size"].as_u64() > before["wal_size"].as_u64(),
        "{after}"
    );
    assert!(cluster.nodes[0].stop().success());
    cluster.nodes[0].spawn(&[]);
    cluster.wait_until_ready();
    let last = sqlite(&cluster);
    // The file holds the newest state that may be checkpointed, which can lag the applied state.
    assert!(last["size"].as_u64() > Some(0), "{last}");
    assert_eq!(snapshots(&cluster), 1, "{last}");
    let file = std::fs::metadata(last["path"].as_str().unwrap()).unwrap();
    assert_eq!(json!(file.len()), last["size"]);
}

test_in_both_modes!(
    killed_node_keeps_all_acknowledged_writes,
    transaction_is_atomic,
    node_stays_writable_after_poison_and_a_kill,
);
