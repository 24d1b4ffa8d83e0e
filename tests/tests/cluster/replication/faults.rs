//! Nodes are killed, paused and restarted while clients write.

use crate::harness::cluster::Cluster;
use crate::harness::load::Load;
use crate::harness::mode::test_in_both_modes;
use crate::harness::process::NodeProcess;
use crate::harness::trap::{Trap, is_trapped};
use crate::harness::waiting::until;

fn cluster() -> Cluster {
    let cluster = Cluster::start_aged(3);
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
        Trap::Opened.catch(node, &bootstrap_flags);
        node.kill();
    }
    cluster.start_all();
    wait_for_writes(&load, 30);
    let (done, rejected) = load.finish();
    cluster.check_ledger(&done, &rejected);
}

#[test]
#[cfg_attr(not(target_env = "gnu"), ignore = "traps need glibc")]
fn hangup_ends_neither_a_starting_nor_a_running_node() {
    let mut cluster = Cluster::start(1);
    let node = &mut cluster.nodes[0];
    node.kill();
    Trap::Opened.catch(node, &[]);
    node.hang_up();
    node.resume();
    until("the running node logs the signal", || {
        node.hang_up();
        node.stderr().contains("ignoring SIGHUP").then_some(())
    });
    assert!(node.stop().success());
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

/// Kills and restarts all nodes, and kills them again while `victim` is paused in its replay.
/// Returns `false` if a checkpoint had left that node too few entries to replay.
fn kill_during_replay(cluster: &mut Cluster, victim: usize) -> bool {
    cluster.nodes.iter_mut().for_each(NodeProcess::kill);
    let flags = cluster.bootstrap_flags();
    let log_start = cluster.nodes[victim].stderr().len();
    // The victim replays only what it knows to be committed, so the others must form a quorum.
    for (at, node) in cluster.nodes.iter_mut().enumerate() {
        if at == victim {
            Trap::Replay.spawn(node, &flags);
        } else {
            node.spawn(&flags);
        }
    }
    let is_complete = |node: &NodeProcess| {
        let log = &node.stderr()[log_start..];
        log.contains("log replayed") || log.contains("log to replay entries=0")
    };
    until("the replay is paused or complete", || {
        let node = &cluster.nodes[victim];
        (is_trapped(node) || is_complete(node)).then_some(())
    });
    cluster.nodes.iter_mut().for_each(NodeProcess::kill);
    !is_complete(&cluster.nodes[victim])
}

/// Interrupts the replay of a former leader, and then that of a former follower.
fn cluster_survives_kills_during_log_replay() {
    // The checkpoints of an aged cluster would leave too little to replay.
    let mut cluster = Cluster::start(3);
    cluster.nodes[1].execute_ok("CREATE TABLE ledger (id INTEGER)");
    let load = Load::start(&cluster);
    for distance in [0, 1] {
        until("a replay is interrupted", || {
            // A graceful shutdown checkpoints, so that the replay consists of the clients' writes.
            for node in &mut cluster.nodes {
                assert!(node.stop().success());
            }
            cluster.start_all();
            wait_for_writes(&load, 40);
            let victim = (cluster.leader() + distance) % 3;
            let is_interrupted = kill_during_replay(&mut cluster, victim);
            cluster.start_all();
            is_interrupted.then_some(())
        });
    }
    wait_for_writes(&load, 5);
    let (done, rejected) = load.finish();
    cluster.check_ledger(&done, &rejected);
}

test_in_both_modes!(
    every_node_accepts_and_returns_writes,
    killing_the_leader_loses_nothing,
    writes_continue_when_a_follower_is_killed,
    #[cfg_attr(not(target_env = "gnu"), ignore = "traps need glibc")]
    cluster_survives_kills_of_a_majority_and_of_all_nodes,
    paused_leader_is_replaced_and_resumes_as_a_follower,
    writes_continue_after_graceful_shutdown_of_the_leader,
    #[cfg_attr(not(target_env = "gnu"), ignore = "traps need glibc")]
    cluster_survives_kills_during_log_replay,
);
