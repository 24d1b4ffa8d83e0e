//! Requests that would run forever or exceed a size limit. They fail identically on every node, and
//! again when a node replays them.

use crate::harness::client::Outcome;
use crate::harness::cluster::Cluster;
use crate::harness::mode::{mode, test_in_both_modes};
use crate::harness::process::NodeProcess;
use crate::harness::waiting::LIMIT;
use serde_json::json;
use std::time::Duration;

/// Lower than the default of 500 million steps, so that the test can repeat each request.
const BUDGET: &str = "--setting=steps_max=20000000";

const ENDLESS: &str =
    "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c) INSERT INTO t SELECT x FROM c";

/// Produces ten billion rows from a table of 100 rows.
const JOIN: &str = "INSERT INTO t SELECT a.x + b.x + c.x + d.x + e.x FROM t a, t b, t c, t d, t e";

const LARGE: &str = "INSERT INTO t VALUES (hex(zeroblob(200000000)))";

/// Returns the highest index that any node has applied.
fn applied(cluster: &Cluster) -> u64 {
    let of = |node: &NodeProcess| node.status()["store"]["db_applied_index"].as_u64().unwrap();
    cluster.nodes.iter().map(of).max().unwrap()
}

/// Returns the first and last index that a node replayed at its latest start.
fn replayed(node: &NodeProcess) -> (u64, u64) {
    let log = node.stderr();
    let line = log
        .lines()
        .rfind(|line| line.contains("log replayed"))
        .unwrap();
    let number = |name: &str| -> u64 {
        let rest = line.split(name).nth(1).unwrap();
        rest.split_whitespace().next().unwrap().parse().unwrap()
    };
    (number("from="), number("from=") + number("applied=") - 1)
}

/// Creates the tables that the poison requests use.
fn prepare(cluster: &Cluster) {
    cluster.nodes[0].execute_ok("CREATE TABLE ledger (id INTEGER)");
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    let hundred = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 100)";
    cluster.nodes[0].execute_ok(&format!("{hundred} INSERT INTO t SELECT x FROM c"));
}

/// Kills and restarts all nodes, and asserts that each replays the newest entry.
fn kill_and_replay(cluster: &mut Cluster, limit: Duration) {
    if mode() == "page" {
        // In page mode, a failed request isn't logged, and earlier entries may be checkpointed.
        let table = format!("CREATE TABLE behind_{} (x)", applied(cluster));
        cluster.nodes[0].execute_ok(&table);
    }
    let index = applied(cluster);
    for node in &mut cluster.nodes {
        node.kill();
    }
    cluster.start_all_within(limit);
    for node in &cluster.nodes {
        let (first, last) = replayed(node);
        let is_replayed = (first..=last).contains(&index);
        assert!(
            is_replayed,
            "node {} replayed {first} to {last}, but not {index}",
            node.id
        );
    }
}

/// Rule 37: an endless request also terminates with the default settings, both when it is first
/// applied and when all nodes replay it, and the cluster stays writable. Each run takes half a
/// minute per node. The cross join takes just as long, so it is omitted here.
fn endless_request_terminates_with_default_settings() {
    const TIMEOUT: Duration = Duration::from_secs(300);
    let flags = ["--sync-floor=50ms", "--log-level=warn,sqlrep_core=info"];
    let mut cluster = Cluster::with_flags(3, &flags);
    cluster.start_all();
    prepare(&cluster);
    let client = cluster.nodes[0].with_timeout(TIMEOUT);
    match client.write("/db/execute?timeout=300s", &json!([ENDLESS])) {
        Outcome::Rejected(text) => assert!(text.contains("steps"), "{text}"),
        other => panic!("{other:?}"),
    }
    kill_and_replay(&mut cluster, TIMEOUT);
    cluster.nodes[0].execute_ok("INSERT INTO ledger VALUES (0)");
    assert_eq!(cluster.query_all("SELECT count(*) FROM t"), json!([[100]]));
    cluster.check_ledger(&[0].into(), &[].into());
}

/// Rule 37: the cluster stays writable after each poison request, and also after all nodes are
/// killed immediately afterwards and replay it. A slow disk prevents a checkpoint from removing the
/// entry from the replay.
fn cluster_stays_writable_and_identical_after_replaying_poison() {
    let flags = [
        BUDGET,
        "--sync-floor=50ms",
        "--log-level=warn,sqlrep_core=info",
    ];
    let mut cluster = Cluster::with_flags(3, &flags);
    cluster.start_all();
    prepare(&cluster);
    for (id, poison, why) in [
        (0, ENDLESS, "steps"),
        (1, JOIN, "steps"),
        (2, LARGE, "too big"),
    ] {
        let rejected = |outcome| match outcome {
            Outcome::Rejected(text) => assert!(text.contains(why), "{text}"),
            other => panic!("{other:?}"),
        };
        rejected(cluster.nodes[id].execute(poison));
        cluster.nodes[id].execute_ok(&format!("INSERT INTO ledger VALUES ({id})"));
        rejected(cluster.nodes[id].execute(poison));
        kill_and_replay(&mut cluster, LIMIT);
        cluster.nodes[id].execute_ok(&format!("INSERT INTO ledger VALUES (1{id})"));
    }
    assert_eq!(cluster.query_all("SELECT count(*) FROM t"), json!([[100]]));
    cluster.check_ledger(&[0, 1, 2, 10, 11, 12].into(), &[].into());
}

/// `EXPLAIN` of a savepoint, transaction or `VACUUM` statement only describes the statement, on
/// every node and in both modes.
fn explain_never_crashes_a_node() {
    let mut cluster = Cluster::new(3);
    cluster.start_all();
    cluster.nodes[0].execute_ok("CREATE TABLE ledger (id INTEGER)");
    let mut id = 0;
    for described in [
        "RELEASE x",
        "ROLLBACK TO x",
        "SAVEPOINT x",
        "COMMIT",
        "VACUUM",
    ] {
        for explain in ["EXPLAIN", "EXPLAIN QUERY PLAN"] {
            let sql = format!("{explain} {described}");
            for (at, node) in cluster.nodes.iter().enumerate() {
                let insert = format!("INSERT INTO ledger VALUES ({id})");
                let body = match at {
                    0 => json!([insert, sql]),
                    _ => json!(["SAVEPOINT s", insert, sql, "RELEASE s"]),
                };
                let response = node.post("/db/request?transaction", &body).unwrap();
                assert_eq!(response.0, 200, "{sql}: {response:?}");
                assert!(
                    !response.1.to_string().contains("error"),
                    "{sql}: {response:?}"
                );
                id += 1;
            }
        }
    }
    cluster.check_ledger(&(0..id).collect(), &[].into());
}

test_in_both_modes!(
    #[ignore = "full size; run by `cargo xtask e2e`"]
    endless_request_terminates_with_default_settings,
    cluster_stays_writable_and_identical_after_replaying_poison,
    explain_never_crashes_a_node,
);
