//! A node that lacks the cluster's data is neither caught up nor fresh.

use super::*;
use sqlrep_core::Lane;
use std::sync::atomic::Ordering;

/// Returns whether the node is caught up, and whether it serves a read with a freshness of one
/// second.
async fn state(node: &Node) -> (bool, bool) {
    let bound = ReadBound {
        freshness: Some(SECOND),
        ..ReadBound::default()
    };
    let fresh = node.member.permit(ReadLevel::None, bound).await;
    (node.member.status().caught_up, fresh.is_ok())
}

/// Waits until `node` is caught up and fresh. It must be neither while it has fewer `lines`.
async fn catches_up(node: &Node, lines: usize) {
    for _ in 0..20_000 {
        let state = state(node).await;
        let has_data = node.machine.lines().len() >= lines;
        assert!(has_data || state == (false, false), "{state:?}");
        if state == (true, true) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    panic!("node {} never caught up", node.id);
}

#[tokio::test(start_paused = true)]
async fn a_joining_node_is_not_ready_before_it_has_the_data() {
    for voter in [false, true] {
        let mut cluster = Cluster::form(1, Style::Statement).await;
        for line in ["a", "b", "c"] {
            cluster.leader().await.push(line).await.unwrap();
        }
        cluster.start(2).await;
        let (leader, joining) = (cluster.node(1), cluster.node(2));
        joining.machine.lines_max.store(1, Ordering::Release);
        let join = leader
            .member
            .join(node(2), Cluster::peer(2), voter, 30 * SECOND);
        let release = async {
            tokio::time::sleep(2 * SECOND).await;
            joining.machine.lines_max.store(u64::MAX, Ordering::Release);
        };
        let (joined, (), ()) = tokio::join!(join, release, catches_up(joining, 3));
        joined.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_needs_a_snapshot_is_not_ready_before_it_is_installed() {
    let cluster = Cluster::form_with(3, Style::Statement, snapshots::short_log(), 1).await;
    let (cluster, _, lagging) = snapshots::falls_behind(cluster, 400).await;
    tokio::time::sleep(3 * SECOND).await;
    cluster.network.set_latency(Duration::from_millis(20));
    cluster.network.heal();
    catches_up(&cluster.nodes[lagging], 404).await;
}

#[tokio::test(start_paused = true)]
async fn no_node_is_ready_after_a_restart_of_all_before_it_has_replayed_its_log() {
    let mut cluster = Cluster::form(3, Style::Statement).await;
    for node in &cluster.nodes {
        node.machine.checkpoints.store(false, Ordering::Release);
    }
    cluster.leader().await.push("a").await.unwrap();
    cluster.agreed(1).await;
    cluster.network.set_latency(Duration::from_millis(20));
    for old in &cluster.nodes {
        old.member.stop().await;
    }
    for old in std::mem::take(&mut cluster.nodes) {
        // The commit index is only a hint, and a crash may lose it.
        sqlrep_core::LogStore::save_committed(&old.log, None);
        let machine = Arc::new(List::on(Style::Statement, old.machine.durable_state()));
        cluster.start_on(old.id.get(), machine, old.log).await;
    }
    let caught_up = |id| catches_up(cluster.node(id), 1);
    tokio::join!(caught_up(1), caught_up(2), caught_up(3));
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_gets_only_heartbeats_becomes_unready() {
    let (cluster, entries, leader, [lagging, _]) =
        lanes::three(Lane::Append, Settings::default()).await;
    let caught_up = || cluster.node(lagging).member.status().caught_up;
    entries.hold(&[lagging]);
    tokio::time::sleep(5 * SECOND).await;
    assert!(caught_up(), "nothing was written");
    cluster.node(leader).push("b").await.unwrap();
    tokio::time::sleep(5 * SECOND).await;
    assert!(!caught_up());
    entries.hold(&[]);
    until("caught up", caught_up).await;
}
