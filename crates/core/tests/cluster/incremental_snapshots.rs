//! Incremental snapshots and repairs, for members that already have part of the state.

use super::*;
use crate::divergence::{repaired, report_mismatch};
use crate::snapshots::{
    broken_then_transferred, falls_behind, lagging_with_breaks, short_log, snapshot_size,
};
use std::sync::atomic::Ordering;

fn bytes_of(lines: &[String]) -> u64 {
    lines.iter().map(|line| line.len() as u64).sum()
}

/// Returns the number of snapshot bytes that a leader has sent, and of lines that it has omitted.
fn sent(node: &Node) -> (u64, u64) {
    let counts = node.member.status().counts;
    (counts.snapshot_sent_bytes, counts.snapshot_spared_pages)
}

/// Returns a cluster in which all members have `lines` lines, and one partitioned member needs a
/// snapshot with twelve more.
async fn lagging_with(lines: usize) -> (Cluster, usize, usize) {
    let cluster = Cluster::form_with(3, Style::Statement, short_log(), 1).await;
    for line in 0..lines {
        cluster
            .leader()
            .await
            .push(&format!("old {line}"))
            .await
            .unwrap();
    }
    cluster.agreed(lines).await;
    falls_behind(cluster, 8).await
}

/// Rule 11: a follower is sent only the part of the state that it lacks.
#[tokio::test(start_paused = true)]
async fn follower_is_sent_only_what_it_lacks() {
    for lines in [0, 1, 3, 4, 5, 11] {
        let (cluster, leader, lagging) = lagging_with(lines).await;
        let (leader, lagging) = (&cluster.nodes[leader], &cluster.nodes[lagging]);
        let (_, bytes) = snapshot_size(leader);
        let old = bytes_of(&lagging.machine.lines());
        cluster.network.heal();
        cluster.agreed(lines + 12).await;
        assert_eq!(lagging.machine.installs.load(Ordering::Relaxed), 1);
        assert_eq!(sent(leader), (bytes - old, lines as u64));
    }
}

/// Rule 11: data received from one leader before the link broke is not sent again by the next
/// leader, even though its state differs.
#[tokio::test(start_paused = true)]
async fn the_next_leader_sends_only_the_rest() {
    for break_after in 1..=14usize {
        let (cluster, next, lagging, _) = broken_then_transferred(1 + break_after).await;
        let (next, lagging) = (&cluster.nodes[next], &cluster.nodes[lagging]);
        let (_, bytes) = snapshot_size(next);
        cluster.network.heal();
        cluster.agreed(13).await;
        let received = break_after.saturating_sub(2);
        let received = &next.machine.lines()[..received];
        let expected = (bytes - bytes_of(received), received.len() as u64);
        assert_eq!(sent(next), expected, "after chunk {break_after}");
        assert_eq!(lagging.machine.installs.load(Ordering::Relaxed), 1);
    }
}

/// Rules 3 and 11: damaged partial data is still offered, part by part, and each part is verified
/// when it is used.
#[tokio::test(start_paused = true)]
async fn intact_parts_of_damaged_partial_data_are_not_sent_again() {
    let (cluster, leader, lagging, _) = lagging_with_breaks(&[6, usize::MAX]).await;
    let (leader, lagging) = (&cluster.nodes[leader], &cluster.nodes[lagging]);
    let (_, bytes) = snapshot_size(leader);
    lagging
        .machine
        .faults
        .fails_verification
        .store(true, Ordering::Release);
    cluster.network.heal();
    cluster.agreed(12).await;
    let (keys_and_tail, lines) = (header_bytes(leader), &leader.machine.lines()[..3]);
    assert_eq!(sent(leader), (bytes + keys_and_tail, lines.len() as u64));
}

/// Returns the number of bytes that every restarted transfer sends again.
fn header_bytes(leader: &Node) -> u64 {
    snapshot_size(leader).1 - bytes_of(&leader.machine.lines())
}

/// Rules 3 and 11: if offered data is missing when it is needed, the state is unchanged, and the
/// next transfer reuses no local data.
#[tokio::test(start_paused = true)]
async fn failed_incremental_transfer_is_followed_by_a_full_one() {
    let (cluster, leader, lagging) = lagging_with(4).await;
    let (leader, lagging) = (&cluster.nodes[leader], &cluster.nodes[lagging]);
    let (before, (_, bytes)) = (lagging.machine.lines(), snapshot_size(leader));
    lagging
        .machine
        .faults
        .loses_offered_line
        .store(true, Ordering::Release);
    cluster.network.heal();
    until("the fault has been triggered", || {
        !lagging
            .machine
            .faults
            .loses_offered_line
            .load(Ordering::Acquire)
    })
    .await;
    let first = sent(leader);
    assert_eq!(lagging.machine.lines(), before);
    cluster.agreed(4 + 12).await;
    let second = sent(leader);
    assert_eq!(first.1, 4);
    assert_eq!((second.0 - first.0, second.1 - first.1), (bytes, 0));
    assert_eq!(lagging.machine.installs.load(Ordering::Relaxed), 1);
}

/// An invalid offer fails the transfer, but does not quarantine the leader.
#[tokio::test(start_paused = true)]
async fn leader_stays_in_service_after_an_invalid_offer() {
    let (cluster, leader, lagging) = lagging_with(4).await;
    let (leader, lagging) = (&cluster.nodes[leader], &cluster.nodes[lagging]);
    lagging
        .machine
        .faults
        .sends_invalid_offers
        .store(true, Ordering::Release);
    cluster.network.heal();
    tokio::time::sleep(10 * SECOND).await;
    assert_eq!(lagging.machine.installs.load(Ordering::Relaxed), 0);
    assert_eq!(leader.member.status().out_of_service, None);
    lagging
        .machine
        .faults
        .sends_invalid_offers
        .store(false, Ordering::Release);
    cluster.agreed(4 + 12).await;
    assert_eq!(lagging.machine.installs.load(Ordering::Relaxed), 1);
}

/// Rules 11 and 16: a quarantined member still offers its data, and only the parts that match are
/// reused.
#[tokio::test(start_paused = true)]
async fn a_repair_sends_only_what_differs() {
    let cluster = Cluster::form_with(3, Style::Statement, Settings::default(), 1).await;
    let leader = cluster.leader().await;
    for line in 0..9 {
        leader.push(&format!("line {line}")).await.unwrap();
    }
    cluster.agreed(9).await;
    let faulty = cluster.nodes.iter().find(|node| node.id != leader.id);
    let faulty = faulty.unwrap();
    faulty.machine.corrupt();
    report_mismatch(faulty);
    leader.push("line 9").await.unwrap();
    repaired(faulty).await;
    assert_eq!(cluster.agreed(10).await[0], "line 0");
    let differs = ["line 0".to_owned()];
    assert_eq!(sent(leader), (header_bytes(leader) + bytes_of(&differs), 9));
}
