//! Followers on standby. The network has no latency here, so any elapsed time is a standby pause
//! that a client waited for.

use super::lanes::{Traffic, three};
use super::*;
use sqlrep_core::Lane;
use tokio::time::Instant;

const MS: Duration = Duration::from_millis(1);

/// Writes use the first lane, and linearizable reads the second.
const LANES: [Lane; 2] = [Lane::Append, Lane::Control];

/// Runs `requests` requests sequentially and returns their total latency.
async fn run_requests(at: &Node, lane: Lane, requests: usize) -> Duration {
    let mut waited = Duration::ZERO;
    for _ in 0..requests {
        // Openraft sleeps between two syncs that finish within a microsecond.
        tokio::time::advance(Duration::from_micros(2)).await;
        let began = Instant::now();
        if lane == Lane::Append {
            at.send("b").await.unwrap();
        } else {
            let permit = at
                .member
                .permit(ReadLevel::Linearizable, ReadBound::default());
            permit.await.unwrap();
        }
        waited += began.elapsed();
    }
    waited
}

/// Returns a cluster whose second follower was late and is on standby.
async fn one_stands_by(lane: Lane) -> (Cluster, Arc<Traffic>, u64, [u64; 2]) {
    let (cluster, traffic, leader, others) = three(lane, Settings::default()).await;
    tokio::time::sleep(SECOND).await;
    traffic.hold(&others[1..]);
    run_requests(cluster.node(leader), lane, 3).await;
    traffic.hold(&[]);
    run_requests(cluster.node(leader), lane, 3).await;
    (cluster, traffic, leader, others)
}

#[tokio::test(start_paused = true)]
async fn standby_follower_gets_batched_requests_without_delaying_clients() {
    for lane in LANES {
        let (cluster, traffic, leader, [needed, late]) = one_stands_by(lane).await;
        let before = [needed, late].map(|id| traffic.sent_to(id));
        assert_eq!(
            run_requests(cluster.node(leader), lane, 50).await,
            Duration::ZERO
        );
        tokio::time::sleep(3 * MS).await;
        assert!(traffic.sent_to(needed) - before[0] >= 50);
        let sent = traffic.sent_to(late) - before[1];
        assert!((1..=3).contains(&sent), "{lane:?}: {sent} requests");
        let applied = |id| cluster.node(id).member.status().applied;
        assert_eq!(applied(late), applied(leader));
    }
}

#[tokio::test(start_paused = true)]
async fn standby_follower_replaces_a_stalled_follower() {
    for lane in LANES {
        let (cluster, traffic, leader, [needed, _]) = one_stands_by(lane).await;
        traffic.hold(&[needed]);
        let took = run_requests(cluster.node(leader), lane, 50).await;
        assert!((MS..=4 * MS).contains(&took), "{lane:?}: {took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn clients_of_a_standby_follower_are_not_delayed() {
    for lane in LANES {
        let (cluster, _, _, [_, late]) = one_stands_by(Lane::Append).await;
        assert_eq!(
            run_requests(cluster.node(late), lane, 5).await,
            Duration::ZERO
        );
    }
}

#[tokio::test(start_paused = true)]
async fn standby_does_not_count_as_an_acknowledgement() {
    for lane in LANES {
        let (cluster, traffic, leader, others) = one_stands_by(lane).await;
        traffic.hold(&others);
        let result = tokio::time::timeout(50 * MS, run_requests(cluster.node(leader), lane, 1));
        assert!(result.await.is_err(), "{lane:?}");
    }
}
