//! `sqlrep recover` identifies a log entry that crashes the node at every start, and skips it
//! identically on all nodes.

use crate::harness::cluster::Cluster;
use crate::harness::command::sqlrep;
use crate::harness::mode::select;
use crate::harness::waiting::until;
use serde_json::json;
use std::time::Duration;

/// A write that takes a long time to apply on every node.
const LONG: &str = "INSERT INTO t WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 20000000) SELECT max(i) FROM n";

#[test]
fn entry_that_crashes_every_start_is_skipped() {
    // Only statement mode executes SQL when it applies an entry.
    select("statement");
    let mut cluster = Cluster::start(3);
    cluster.nodes[0].execute_ok("CREATE TABLE t(a)");
    // A busy node may not respond immediately.
    let committed = |cluster: &Cluster, at: usize| {
        let (_, status) = cluster.nodes[at].get("/status")?;
        let status: serde_json::Value = serde_json::from_str(&status).unwrap();
        status["store"]["raft"]["commit_index"].as_u64()
    };
    let before = until("the node responds", || committed(&cluster, 0));
    let hasty = cluster.nodes[0]
        .client
        .with_timeout(Duration::from_millis(300));
    assert!(hasty.post("/db/execute", &json!([LONG])).is_err());
    for at in 0..3 {
        until("the entry is committed everywhere", || {
            (committed(&cluster, at)? > before).then_some(())
        });
    }
    for node in &mut cluster.nodes {
        node.kill();
    }
    let directories: Vec<String> = cluster
        .nodes
        .iter()
        .map(|node| node.directory.to_str().unwrap().to_owned())
        .collect();
    assert!(
        sqlrep(&["recover", &directories[0]], "")
            .out
            .starts_with("no start")
    );
    // Kill the nodes at the same entry again, as if the entry itself crashed them.
    let bootstrap_flags = cluster.bootstrap_flags();
    for node in &mut cluster.nodes {
        node.spawn(&bootstrap_flags);
    }
    for node in &cluster.nodes {
        let applying = node.directory.join("applying");
        until("the entry is being replayed", || {
            let noted = std::fs::read_to_string(&applying).ok()?;
            let index: u64 = noted.lines().nth(1)?.strip_prefix("index ")?.parse().ok()?;
            (index > before).then_some(())
        });
    }
    let running = sqlrep(&["recover", &directories[0]], "");
    for node in &mut cluster.nodes {
        node.kill();
    }
    assert_eq!(running.code, Some(3), "{running:?}");
    let mut entry = String::new();
    for directory in &directories {
        let output = sqlrep(&["recover", directory], "").out;
        assert!(output.contains("INSERT INTO t WITH RECURSIVE"), "{output}");
        let rest = output.split_once("--pass-over ").unwrap().1;
        entry = rest.split(' ').next().unwrap().to_owned();
    }
    for directory in &directories {
        let nothing = sqlrep(&["recover", directory, "--pass-over", "99999"], "");
        assert!(
            nothing.code == Some(3) && nothing.err.contains("no entry 99999"),
            "{nothing:?}"
        );
        let decided = sqlrep(&["recover", directory, "--pass-over", &entry], "");
        assert_eq!(decided.code, Some(0), "{decided:?}");
    }
    cluster.start_all();
    cluster.nodes[1].execute_ok("INSERT INTO t VALUES (1)");
    assert_eq!(cluster.query_all("SELECT a FROM t"), json!([[1]]));
    cluster.assert_same_checksums();
    assert!(
        cluster.nodes[2]
            .stderr()
            .contains("was skipped at the operator's request")
    );
    let again = sqlrep(&["recover", &directories[0]], "");
    assert_eq!(again.code, Some(3), "the node is running: {again:?}");
}
