//! Nodes are killed, paused and restarted while clients write.

use crate::cluster::Cluster;
use crate::load::Load;
use crate::mode::{mode, test_in_both_modes};
use crate::process::NodeProcess;
use crate::waiting::until;

fn cluster() -> Cluster {
    let cluster = Cluster::start(3);
    cluster.nodes[1].execute_ok("CREATE TABLE ledger (id INTEGER)");
    cluster
}

/// Waits until `more` additional writes are acknowledged.
fn wait_for_writes(load: &Load, more: u64) {
    let from = load.acknowledged();
    until("more writes are acknowledged", || {
        (load.acknowledged() >= from + more).then_some(())
    });
}

fn every_node_accepts_and_returns_writes() {
    let cluster = cluster();
    for (number, node) in cluster.nodes.iter().enumerate() {
        node.execute_ok(&format!("INSERT INTO ledger VALUES ({number})"));
    }
    cluster.check_ledger(&[0, 1, 2].into(), &[].into());
}

fn killing_the_leader_loses_nothing() {
    let mut cluster = cluster();
    let load = Load::start(&cluster);
    for _ in 0..3 {
        wait_for_writes(&load, 20);
        let leader = cluster.leader();
        cluster.nodes[leader].kill();
        wait_for_writes(&load, 20);
        cluster.start_all();
    }
    let (done, rejected) = load.finish();
    assert!(
        done.len() > 100,
        "too few writes were acknowledged: {}",
        done.len()
    );
    cluster.check_ledger(&done, &rejected);
}

fn writes_continue_when_a_follower_is_killed() {
    let mut cluster = cluster();
    let load = Load::start(&cluster);
    for _ in 0..2 {
        wait_for_writes(&load, 20);
        let follower = (cluster.leader() + 1) % 3;
        cluster.nodes[follower].kill();
        wait_for_writes(&load, 50);
        cluster.start_all();
    }
    let (done, rejected) = load.finish();
    cluster.check_ledger(&done, &rejected);
}

fn cluster_survives_kills_of_a_majority_and_of_all_nodes() {
    let mut cluster = cluster();
    let load = Load::start(&cluster);
    wait_for_writes(&load, 30);
    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    cluster.nodes[(leader + 1) % 3].kill();
    cluster.start_all();
    wait_for_writes(&load, 30);
    for node in &mut cluster.nodes {
        node.kill();
    }
    let bootstrap_flags = cluster.bootstrap_flags();
    // Kill the nodes again during recovery.
    for node in &mut cluster.nodes {
        node.spawn(&bootstrap_flags);
    }
    for node in &mut cluster.nodes {
        node.kill();
    }
    cluster.start_all();
    wait_for_writes(&load, 30);
    let (done, rejected) = load.finish();
    cluster.check_ledger(&done, &rejected);
}

fn paused_leader_is_replaced_and_resumes_as_a_follower() {
    let mut cluster = cluster();
    let load = Load::start(&cluster);
    wait_for_writes(&load, 20);
    let frozen = cluster.leader();
    cluster.nodes[frozen].pause();
    wait_for_writes(&load, 20);
    cluster.nodes[frozen].resume();
    cluster.wait_until_ready();
    wait_for_writes(&load, 20);
    let (done, rejected) = load.finish();
    cluster.check_ledger(&done, &rejected);
}

fn writes_continue_after_graceful_shutdown_of_the_leader() {
    let mut cluster = cluster();
    let load = Load::start(&cluster);
    wait_for_writes(&load, 20);
    let leader = cluster.leader();
    assert!(cluster.nodes[leader].stop().success());
    wait_for_writes(&load, 20);
    cluster.start_all();
    let (done, rejected) = load.finish();
    cluster.check_ledger(&done, &rejected);
}

/// Returns what a node has logged since it last opened its data directory.
fn recent_log(node: &NodeProcess) -> String {
    let log = node.stderr();
    let log = log.rsplit_once("log to replay");
    log.map_or_else(String::new, |(_, log)| log.to_owned())
}

/// Returns the number of replayed entries from the latest progress message in `log`.
fn replayed_entries(log: &str) -> Option<u64> {
    let line = log
        .lines()
        .rfind(|line| line.contains("replaying the log"))?;
    let number = line.split("applied=").nth(1)?;
    number.split_whitespace().next()?.parse().ok()
}

/// Returns whether the node's `applying` file names an entry after the first one to replay. The log
/// reports progress only after a second, when the replay may already be complete.
fn is_past_first_entry(node: &NodeProcess, log: &str) -> bool {
    let number = |text: &str, name: &str| -> Option<u64> {
        text.split_once(name)?
            .1
            .split_whitespace()
            .next()?
            .parse()
            .ok()
    };
    let began = log.split_once("replaying the log");
    let first = began.and_then(|(_, fields)| number(fields, "entry="));
    let note = std::fs::read_to_string(node.directory.join("applying"));
    first.is_some() && note.is_ok_and(|note| number(&note, "index") > first)
}

/// Returns whether the node has started again since `start_count`, has replayed part of its log,
/// and hasn't finished the replay.
fn is_replaying(node: &NodeProcess, start_count: usize) -> bool {
    let has_started = node.start_count() > start_count;
    let log = recent_log(node);
    let has_begun = is_past_first_entry(node, &log) || replayed_entries(&log) > Some(0);
    has_started && has_begun && !log.contains("log replayed")
}

/// Kills and restarts all nodes, and kills them again as soon as any node is replaying its log.
/// Returns whether the second kill interrupted that replay.
///
/// Each node starts to replay when it learns the commit index, and needs only a fraction of a
/// second, so the replays of different nodes don't necessarily overlap.
fn kill_during_replay(cluster: &mut Cluster, load: &Load) -> bool {
    for node in &mut cluster.nodes {
        node.kill();
    }
    let bootstrap_flags = cluster.bootstrap_flags();
    let start_counts: Vec<usize> = cluster.nodes.iter().map(NodeProcess::start_count).collect();
    for node in &mut cluster.nodes {
        node.spawn(&bootstrap_flags);
    }
    let acknowledged = load.acknowledged();
    let replaying = until("a node replays its log, or writes resume", || {
        let found = (0..3).find(|&at| is_replaying(&cluster.nodes[at], start_counts[at]));
        (found.is_some() || load.acknowledged() > acknowledged).then_some(found)
    });
    let first = replaying.unwrap_or(0);
    for at in first..first + 3 {
        cluster.nodes[at % 3].kill();
    }
    replaying.is_some() && !recent_log(&cluster.nodes[first]).contains("log replayed")
}

/// A slow disk delays each checkpoint by seconds, and each write is expensive to apply. A restarted
/// node therefore has a log to replay.
fn cluster_survives_kills_during_log_replay() {
    let mut cluster = Cluster::with_flags(
        3,
        &[
            "--log-level=warn,sqlrep_core=info,sqlrep_node=info",
            "--sync-floor=80ms",
        ],
    );
    cluster.start_all();
    cluster.nodes[1].execute_ok("CREATE TABLE ledger (id INTEGER)");
    let load = Load::heavy(&cluster);
    // Page mode copies pages instead of executing SQL, so its replay usually ends before the kill.
    let must_interrupt = mode() == "statement";
    let attempts = if must_interrupt { 15 } else { 2 };
    let interrupted = (0..attempts).any(|_| {
        wait_for_writes(&load, 40);
        let interrupted = kill_during_replay(&mut cluster, &load);
        cluster.start_all();
        interrupted
    });
    assert!(
        interrupted || !must_interrupt,
        "none of {attempts} attempts interrupted a replay"
    );
    wait_for_writes(&load, 5);
    let (done, rejected) = load.finish();
    cluster.check_ledger(&done, &rejected);
}

test_in_both_modes!(
    every_node_accepts_and_returns_writes,
    killing_the_leader_loses_nothing,
    writes_continue_when_a_follower_is_killed,
    cluster_survives_kills_of_a_majority_and_of_all_nodes,
    paused_leader_is_replaced_and_resumes_as_a_follower,
    writes_continue_after_graceful_shutdown_of_the_leader,
    cluster_survives_kills_during_log_replay,
);
