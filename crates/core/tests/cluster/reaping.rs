//! The leader removes silent members, but not for a silence that may be its own fault.

use super::*;

async fn reaping_cluster(size: u64) -> Cluster {
    let mut settings = Settings::default();
    settings.reap_voter_ms = 3000;
    let cluster = Cluster::form_with(size, Style::Late, settings, 1).await;
    cluster.leader().await.push("a").await.unwrap();
    cluster.board.set_latency(Duration::from_millis(2));
    tokio::time::sleep(5 * SECOND).await;
    cluster
}

async fn members(cluster: &Cluster) -> usize {
    tokio::time::sleep(10 * SECOND).await;
    cluster.leader().await.member.status().members.len()
}

#[tokio::test(start_paused = true)]
async fn a_pause_of_all_nodes_removes_nobody_and_a_lost_voter_is_removed() {
    let cluster = reaping_cluster(3).await;
    for _ in 0..5 {
        // No task runs while the clock jumps.
        tokio::time::advance(10 * SECOND).await;
        assert_eq!(members(&cluster).await, 3);
    }
    let leader = cluster.leader().await.id;
    cluster.board.isolate(cluster.followers(leader)[0].id);
    assert_eq!(members(&cluster).await, 2);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_had_no_majority_removes_nobody() {
    let cluster = reaping_cluster(2).await;
    cluster.board.isolate(cluster.leader().await.id);
    tokio::time::sleep(10 * SECOND).await;
    cluster.board.heal();
    assert_eq!(members(&cluster).await, 2);
}
