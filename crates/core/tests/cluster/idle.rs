//! What members do while nobody asks anything.

use super::*;

/// All members share this thread, and it is parked whenever none has anything to do.
fn wake_ups() -> u64 {
    let runtime = tokio::runtime::Handle::current();
    runtime.metrics().worker_park_count(0)
}

#[tokio::test(start_paused = true)]
async fn members_wake_for_little_else_than_heartbeats() {
    let cluster = Cluster::form(3, Style::Late).await;
    cluster.leader().await.push("a").await.unwrap();
    tokio::time::sleep(5 * SECOND).await;
    let before = wake_ups();
    tokio::time::sleep(10 * SECOND).await;
    let heartbeats = 10_000 / cluster.settings.heartbeat_ms;
    let each = (wake_ups() - before) / heartbeats;
    // openraft's ticks alone would be five on each member.
    assert!(each < 8, "{each} wake-ups for each heartbeat");
}

#[tokio::test(start_paused = true)]
async fn followers_hear_every_heartbeat_and_miss_a_leader_in_time() {
    let cluster = Cluster::form(3, Style::Late).await;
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
    cluster.board.isolate(leader.id);
    // The leader's lease, the longest timeout, and the tick that finds it over.
    let longest_ms = 2 * settings.election_timeout_max_ms + settings.heartbeat_ms;
    tokio::time::sleep(Duration::from_millis(longest_ms)).await;
    assert!(followers().all(|node| node.member.status().term > term));
}
