//! The leader removes unresponsive members, unless the fault may be its own.

use super::*;

async fn reaping_cluster() -> Cluster {
    let mut settings = Settings::default();
    settings.reap_voter_ms = 3000;
    let cluster = Cluster::form_with(3, Style::Statement, settings, 1).await;
    cluster.leader().await.push("a").await.unwrap();
    cluster.network.set_latency(Duration::from_millis(2));
    tokio::time::sleep(5 * SECOND).await;
    cluster
}

async fn members(cluster: &Cluster) -> usize {
    tokio::time::sleep(10 * SECOND).await;
    cluster.leader().await.member.status().members.len()
}

#[tokio::test(start_paused = true)]
async fn pause_of_all_nodes_removes_no_member_but_a_lost_voter_is_removed() {
    let cluster = reaping_cluster().await;
    for _ in 0..5 {
        // No task runs while the clock jumps.
        tokio::time::advance(10 * SECOND).await;
        assert_eq!(members(&cluster).await, 3);
    }
    let leader = cluster.leader().await.id;
    cluster.network.isolate(cluster.followers(leader)[0].id);
    assert_eq!(members(&cluster).await, 2);
}

#[tokio::test(start_paused = true)]
async fn leader_without_a_majority_removes_no_member() {
    let cluster = reaping_cluster().await;
    for node in &cluster.nodes {
        cluster.network.isolate(node.id);
    }
    // This is longer than the removal timeout, but too short for the leader to pause its
    // heartbeats.
    tokio::time::sleep(Duration::from_millis(3600)).await;
    cluster.network.heal();
    assert_eq!(members(&cluster).await, 3);
}
