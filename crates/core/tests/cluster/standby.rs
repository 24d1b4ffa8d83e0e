//! A follower that the majority does without. Messages take no time here, so whatever time passes is a pause that somebody waited for.

use super::lanes::{Traffic, three};
use super::*;
use sqlrep_core::Lane;
use tokio::time::Instant;

const MS: Duration = Duration::from_millis(1);

/// Writes need the first, linearizable reads the second.
const LANES: [Lane; 2] = [Lane::Append, Lane::Control];

/// How long so many requests wait, one after the other.
async fn ask(at: &Node, lane: Lane, requests: usize) -> Duration {
    let mut waited = Duration::ZERO;
    for _ in 0..requests {
        // openraft sleeps between two syncs that end within a microsecond.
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

/// The second follower came too late, and stands by.
async fn one_stands_by(lane: Lane) -> (Cluster, Arc<Traffic>, u64, [u64; 2]) {
    let (cluster, traffic, leader, others) = three(lane, Settings::default()).await;
    tokio::time::sleep(SECOND).await;
    traffic.hold(&others[1..]);
    ask(cluster.node(leader), lane, 3).await;
    traffic.hold(&[]);
    ask(cluster.node(leader), lane, 3).await;
    (cluster, traffic, leader, others)
}

#[tokio::test(start_paused = true)]
async fn it_is_sent_one_request_for_many_and_nobody_waits() {
    for lane in LANES {
        let (cluster, traffic, leader, [needed, late]) = one_stands_by(lane).await;
        let before = [needed, late].map(|id| traffic.sent_to(id));
        assert_eq!(ask(cluster.node(leader), lane, 50).await, Duration::ZERO);
        tokio::time::sleep(3 * MS).await;
        assert!(traffic.sent_to(needed) - before[0] >= 50);
        let sent = traffic.sent_to(late) - before[1];
        assert!((1..=3).contains(&sent), "{lane:?}: {sent} requests");
        let applied = |id| cluster.node(id).member.status().applied;
        assert_eq!(applied(late), applied(leader));
    }
}

#[tokio::test(start_paused = true)]
async fn it_takes_the_place_of_one_that_stalls() {
    for lane in LANES {
        let (cluster, traffic, leader, [needed, _]) = one_stands_by(lane).await;
        traffic.hold(&[needed]);
        let took = ask(cluster.node(leader), lane, 50).await;
        assert!((MS..=4 * MS).contains(&took), "{lane:?}: {took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn its_own_clients_wait_for_no_pause() {
    for lane in LANES {
        let (cluster, _, _, [_, late]) = one_stands_by(Lane::Append).await;
        assert_eq!(ask(cluster.node(late), lane, 5).await, Duration::ZERO);
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_acknowledged_for_it() {
    for lane in LANES {
        let (cluster, traffic, leader, others) = one_stands_by(lane).await;
        traffic.hold(&others);
        let asked = tokio::time::timeout(50 * MS, ask(cluster.node(leader), lane, 1));
        assert!(asked.await.is_err(), "{lane:?}");
    }
}
