//! The log is purged after checkpoints. A node that needs purged entries receives a snapshot, even
//! if it is killed during the transfer.

use crate::harness::client::Outcome;
use crate::harness::cluster::Cluster;
use crate::harness::load::{Load, random_text};
use crate::harness::mode::test_in_both_modes;
use crate::harness::process::NodeProcess;
use crate::harness::trap::Trap;
use crate::harness::waiting::until;
use serde_json::json;
use std::collections::BTreeSet;

/// Adds enough data that a snapshot takes several windows of chunks.
const BALLAST: &str =
    "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c WHERE n < 2000)
     INSERT INTO ballast SELECT randomblob(4000) FROM c";

fn number(node: &NodeProcess, name: &str) -> u64 {
    let status = node.status();
    status["sqlrep"][name]
        .as_u64()
        .expect("the status field is not a number")
}

/// Writes until the leader has purged beyond `index`.
fn purge_beyond(cluster: &Cluster, leader: usize, index: u64) {
    for _ in 0..3 {
        cluster.nodes[leader].execute_ok(BALLAST);
    }
    until("the log is purged", || {
        // Ignore the outcome: a write that was rejected because of a leader change is retried.
        cluster.nodes[leader].execute(BALLAST);
        (number(&cluster.nodes[leader], "purged_index") > index).then_some(())
    });
}

/// Amount of log that is retained, and also the most that a slow follower may hold back.
const RETENTION_BYTES: usize = 1 << 20;

/// Rule 17: a paused follower whose connections stay open doesn't stop the leader from purging the
/// entries that it lacks, and it receives a snapshot when it resumes. The entries are released when
/// its replication stream times out or it reaches the retention limit, whichever comes first.
#[test]
fn paused_follower_does_not_block_purging_and_gets_a_snapshot() {
    let flags = [
        format!("--log-retention-bytes={RETENTION_BYTES}"),
        format!("--log-retention-max={RETENTION_BYTES}"),
    ];
    let mut cluster = Cluster::with_flags(3, &[&flags[0], &flags[1]]);
    cluster.start_all();
    cluster.nodes[0].execute_ok("CREATE TABLE ledger (id INTEGER)");
    cluster.nodes[0].execute_ok("CREATE TABLE ballast (x)");
    cluster.query_all("SELECT count(*) FROM ballast");
    let leader = cluster.leader();
    let paused = (leader + 1) % 3;
    let has = cluster.nodes[paused].status()["store"]["db_applied_index"].as_u64();
    let had = cluster.nodes[paused].generations();
    cluster.nodes[paused].pause();
    let insert = |seed: u64| {
        let row = |offset| {
            let text = random_text(seed * 4 + offset, RETENTION_BYTES / 4);
            json!(["INSERT INTO ballast VALUES (?)", text])
        };
        let mut all: Vec<_> = (0..4).map(row).collect();
        all.push(json!("DELETE FROM ballast WHERE rowid % 3 = 0"));
        json!(all)
    };
    let mut done = BTreeSet::new();
    until(
        "the leader purges the entries that the follower lacks",
        || {
            let id = done.len() as u64;
            cluster.nodes[leader].execute_ok(&format!("INSERT INTO ledger VALUES ({id})"));
            done.insert(id);
            let written = cluster.nodes[leader].write("/db/execute", &insert(id));
            assert_eq!(written, Outcome::Committed);
            (number(&cluster.nodes[leader], "purged_index") > has.unwrap()).then_some(())
        },
    );
    cluster.nodes[paused].resume();
    cluster.wait_until_ready();
    cluster.check_ledger(&done, &BTreeSet::new());
    let received = cluster.nodes[paused].generations();
    assert!(
        received.last() > had.last(),
        "no snapshot: {had:?}, {received:?}"
    );
}

/// Starts a new node, and pauses it while it receives a snapshot into a second generation.
fn pause_during_snapshot(node: &mut NodeProcess, flags: &[String]) {
    Trap::Snapshot.catch(node, flags);
    assert!(node.generations().len() > 1, "{:?}", node.generations());
}

/// Rules 3, 15 and 17: a new node and a node that was down receive a snapshot of the purged state.
/// Killing the new node twice during the transfer, and then the leader that sends it, only delays
/// them.
fn node_that_needs_purged_entries_gets_a_snapshot() {
    let mut cluster = Cluster::with_flags(3, &["--log-retention-entries=10"]);
    cluster.start_all();
    cluster.nodes[0].execute_ok("CREATE TABLE ledger (id INTEGER)");
    cluster.nodes[0].execute_ok("CREATE TABLE ballast (x)");
    cluster.query_all("SELECT count(*) FROM ledger");
    let leader = cluster.leader();
    let stopped = (leader + 1) % 3;
    let missed = cluster.nodes[stopped].status()["store"]["db_applied_index"].as_u64();
    cluster.nodes[stopped].kill();
    let had = cluster.nodes[stopped].generations();
    let load = Load::start(&cluster);
    purge_beyond(&cluster, leader, missed.unwrap());

    let mut new_node = cluster.new_node(4);
    let join_flags = cluster.join_flags();
    for _ in 0..2 {
        pause_during_snapshot(&mut new_node, &join_flags);
        new_node.kill();
    }
    cluster.start_all();
    pause_during_snapshot(&mut new_node, &join_flags);
    let sender = cluster.leader();
    cluster.nodes[sender].kill();
    new_node.resume();
    cluster.start_all();
    cluster.nodes.push(new_node);
    cluster.wait_until_ready();
    let (done, rejected) = load.finish();
    cluster.check_ledger(&done, &rejected);
    let has = cluster.nodes[stopped].generations();
    assert!(has.last() > had.last(), "no snapshot: {had:?}, {has:?}");
    assert!(number(&cluster.nodes[leader], "purged_index") > 0);
}

test_in_both_modes!(
    #[cfg_attr(not(target_env = "gnu"), ignore = "traps need glibc")]
    node_that_needs_purged_entries_gets_a_snapshot,
);
