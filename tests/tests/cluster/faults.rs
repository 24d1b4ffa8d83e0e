//! Nodes are killed, paused and restarted while clients write.

use crate::cluster::Cluster;
use crate::load::Load;
use crate::mode::{mode, test_in_both_modes};
use crate::process::NodeProcess;
use crate::waiting::until;

fn cluster() -> Cluster {
    let cluster = Cluster::start(3);
    cluster.nodes[1].must("CREATE TABLE ledger (id INTEGER)");
    cluster
}

/// Waits until `more` additional writes are acknowledged.
fn progress(load: &Load, more: u64) {
    let from = load.acknowledged();
    until("more writes are acknowledged", || {
        (load.acknowledged() >= from + more).then_some(())
    });
}

fn every_node_takes_writes_and_shows_them() {
    let cluster = cluster();
    for (number, node) in cluster.nodes.iter().enumerate() {
        node.must(&format!("INSERT INTO ledger VALUES ({number})"));
    }
    cluster.check(&[0, 1, 2].into(), &[].into());
}

fn kill_nine_of_the_leader_loses_nothing() {
    let mut cluster = cluster();
    let load = Load::start(&cluster);
    for _ in 0..3 {
        progress(&load, 20);
        let leader = cluster.leader();
        cluster.nodes[leader].kill();
        progress(&load, 20);
        cluster.start_all();
    }
    let (done, refused) = load.end();
    assert!(
        done.len() > 100,
        "too few writes were acknowledged: {}",
        done.len()
    );
    cluster.check(&done, &refused);
}

fn kill_nine_of_a_follower_is_hardly_noticed() {
    let mut cluster = cluster();
    let load = Load::start(&cluster);
    for _ in 0..2 {
        progress(&load, 20);
        let follower = (cluster.leader() + 1) % 3;
        cluster.nodes[follower].kill();
        progress(&load, 50);
        cluster.start_all();
    }
    let (done, refused) = load.end();
    cluster.check(&done, &refused);
}

fn a_majority_and_all_nodes_die_and_come_back_also_during_recovery() {
    let mut cluster = cluster();
    let load = Load::start(&cluster);
    progress(&load, 30);
    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    cluster.nodes[(leader + 1) % 3].kill();
    cluster.start_all();
    progress(&load, 30);
    for node in &mut cluster.nodes {
        node.kill();
    }
    let founding = cluster.founding();
    // Kill the nodes again during recovery.
    for node in &mut cluster.nodes {
        node.spawn(&founding);
    }
    for node in &mut cluster.nodes {
        node.kill();
    }
    cluster.start_all();
    progress(&load, 30);
    let (done, refused) = load.end();
    cluster.check(&done, &refused);
}

fn a_frozen_leader_is_replaced_and_comes_back_as_a_follower() {
    let mut cluster = cluster();
    let load = Load::start(&cluster);
    progress(&load, 20);
    let frozen = cluster.leader();
    cluster.nodes[frozen].pause();
    progress(&load, 20);
    cluster.nodes[frozen].resume();
    cluster.ready();
    progress(&load, 20);
    let (done, refused) = load.end();
    cluster.check(&done, &refused);
}

fn a_leader_that_is_stopped_hands_over() {
    let mut cluster = cluster();
    let load = Load::start(&cluster);
    progress(&load, 20);
    let leader = cluster.leader();
    assert!(cluster.nodes[leader].stop().success());
    progress(&load, 20);
    cluster.start_all();
    let (done, refused) = load.end();
    cluster.check(&done, &refused);
}

/// Returns what a node has logged since it last opened its data directory.
fn life(node: &NodeProcess) -> String {
    let said = node.said();
    let life = said.rsplit_once("log to replay");
    life.map_or_else(String::new, |(_, life)| life.to_owned())
}

/// Returns the number of replayed entries from the latest progress message in `log`.
fn applied_again(life: &str) -> Option<u64> {
    let line = life
        .lines()
        .rfind(|line| line.contains("replaying the log"))?;
    let number = line.split("applied=").nth(1)?;
    number.split_whitespace().next()?.parse().ok()
}

/// Returns whether the node's `applying` file names an entry after the first one to replay. The log
/// reports progress only after a second, when the replay may already be complete.
fn is_past_the_first(node: &NodeProcess, life: &str) -> bool {
    let number = |text: &str, name: &str| -> Option<u64> {
        text.split_once(name)?
            .1
            .split_whitespace()
            .next()?
            .parse()
            .ok()
    };
    let began = life.split_once("replaying the log");
    let first = began.and_then(|(_, fields)| number(fields, "entry="));
    let note = std::fs::read_to_string(node.directory.join("applying"));
    first.is_some() && note.is_ok_and(|note| number(&note, "index") > first)
}

fn has_replayed(life: &str) -> bool {
    life.contains("log replayed")
}

/// Starts all nodes, waits until each has replayed part of its log, and kills them. Returns whether
/// the replay was interrupted on every node.
fn die_while_replaying(cluster: &mut Cluster) -> bool {
    let founding = cluster.founding();
    let lives: Vec<usize> = cluster.nodes.iter().map(NodeProcess::lives).collect();
    for node in &mut cluster.nodes {
        node.spawn(&founding);
    }
    for (node, before) in cluster.nodes.iter().zip(lives) {
        until("the node has replayed part of its log", || {
            let is_new = node.lives() > before;
            let life = life(node);
            let begun = is_past_the_first(node, &life)
                || applied_again(&life) > Some(0)
                || has_replayed(&life);
            (is_new && begun).then_some(())
        });
    }
    for node in &mut cluster.nodes {
        node.kill();
    }
    let interrupted = |node: &NodeProcess| !has_replayed(&life(node));
    cluster.nodes.iter().all(interrupted)
}

/// The second kill interrupts the nodes in the middle of their replay. A slow disk keeps the
/// checkpoint seconds behind the applied state, and each write is expensive to apply.
fn all_nodes_die_again_while_they_replay_their_logs() {
    let mut cluster = Cluster::with(
        3,
        &[
            "--log-level=warn,sqlrep_core=info,sqlrep_node=info",
            "--sync-floor=80ms",
        ],
    );
    cluster.start_all();
    cluster.nodes[1].must("CREATE TABLE ledger (id INTEGER)");
    let load = Load::heavy(&cluster);
    progress(&load, 40);
    for node in &mut cluster.nodes {
        node.kill();
    }
    let (done, refused) = load.end();
    let rounds = (1..=15).find(|_| die_while_replaying(&mut cluster));
    // Page mode copies pages instead of executing SQL, so its replay may finish before the kill.
    assert!(
        rounds.is_some() || mode() == "page",
        "in every round, a node finished its replay before it was killed"
    );
    cluster.start_all();
    cluster.nodes[2].must("INSERT INTO ledger VALUES (0)");
    let done = done.into_iter().chain([0]).collect();
    cluster.check(&done, &refused);
}

test_in_both_modes!(
    every_node_takes_writes_and_shows_them,
    kill_nine_of_the_leader_loses_nothing,
    kill_nine_of_a_follower_is_hardly_noticed,
    a_majority_and_all_nodes_die_and_come_back_also_during_recovery,
    a_frozen_leader_is_replaced_and_comes_back_as_a_follower,
    a_leader_that_is_stopped_hands_over,
    all_nodes_die_again_while_they_replay_their_logs,
);
