//! The activity of an idle cluster.

use super::*;

/// Counts wakeups. All members share this thread, which parks whenever all of them are idle.
fn wake_ups() -> u64 {
    let runtime = tokio::runtime::Handle::current();
    runtime.metrics().worker_park_count(0)
}

#[tokio::test(start_paused = true)]
async fn idle_members_wake_up_mainly_for_heartbeats() {
    let cluster = Cluster::form(3, Style::Statement).await;
    cluster.leader().await.push("a").await.unwrap();
    tokio::time::sleep(5 * SECOND).await;
    let before = wake_ups();
    tokio::time::sleep(10 * SECOND).await;
    let heartbeats = 10_000 / cluster.settings.heartbeat_ms;
    let each = (wake_ups() - before) / heartbeats;
    assert!(each < 8, "{each} wakeups per heartbeat");
}

#[tokio::test(start_paused = true)]
async fn followers_receive_every_heartbeat_and_detect_a_lost_leader_in_time() {
    let cluster = Cluster::form(3, Style::Statement).await;
    let (leader, settings) = (cluster.leader().await, &cluster.settings);
    let followers = || cluster.nodes.iter().filter(|node| node.id != leader.id);
    let fresh = ReadBound {
        freshness: Some(Duration::from_millis(settings.heartbeat_ms + 5)),
        ..ReadBound::default()
    };
    for _ in 0..200 {
        tokio::time::sleep(Duration::from_millis(37)).await;
        for node in followers() {
            node.member.permit(ReadLevel::None, fresh).await.unwrap();
        }
    }
    let term = leader.member.status().term;
    cluster.network.isolate(leader.id);
    // Allow for the leader's lease, the longest election timeout, and the election itself.
    let longest_ms = 2 * settings.election_timeout_max_ms + settings.heartbeat_ms;
    tokio::time::sleep(Duration::from_millis(longest_ms)).await;
    assert!(followers().all(|node| node.member.status().term > term));
}
