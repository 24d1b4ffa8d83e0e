//! Quarantined members, and members whose log has failed.

use super::*;
use sqlrep_core::Term;
use std::sync::atomic::Ordering;

fn settings() -> Settings {
    let mut settings = Settings::default();
    settings.log_retention_entries = 2;
    settings
}

/// Rule 16: a quarantined leader transfers leadership, serves no reads and starts no elections. It
/// still acknowledges entries, so the cluster keeps its quorum. A snapshot from the leader restores
/// it.
#[tokio::test(start_paused = true)]
async fn quarantined_leader_transfers_leadership_and_keeps_acknowledging() {
    for style in [Style::Statement, Style::Page] {
        let cluster = Cluster::form_with(3, style, settings(), 1).await;
        let faulty = cluster.leader().await;
        faulty.push("a").await.unwrap();
        cluster.agreed(1).await;
        *faulty.machine.failing.lock().unwrap() = Some((u64::MAX, Retry::Useless));
        let unknown = faulty.push("b").await.unwrap_err();
        assert_eq!(unknown.retry(), Retry::Ambiguous, "{unknown}");
        until("another node is the leader", || {
            let leader = faulty.member.status().leader;
            leader.is_some_and(|leader| leader != faulty.id)
        })
        .await;
        for level in [ReadLevel::None, ReadLevel::Weak, ReadLevel::Linearizable] {
            let read = faulty.member.permit(level, ReadBound::default()).await;
            assert_eq!(read.unwrap_err(), ReadError::Quarantined);
        }
        // Partition one healthy node, so that the quorum needs the quarantined node.
        let leader = cluster.leader().await;
        let third = cluster
            .nodes
            .iter()
            .find(|n| n.id != faulty.id && n.id != leader.id);
        let third = third.unwrap();
        cluster.network.isolate(third.id);
        leader.push("c").await.unwrap();
        assert_eq!(leader.machine.lines(), ["a", "b", "c"]);
        assert_eq!(faulty.machine.lines(), ["a"]);
        assert!(
            faulty.send("d").await.is_ok(),
            "a quarantined node still forwards writes"
        );
        cluster.network.heal();
        back_in_service(&cluster, faulty).await;
    }
}

/// Rule 16: a quarantined member starts no election, even if the leader fails.
#[tokio::test(start_paused = true)]
async fn quarantined_member_is_never_elected() {
    for seed in seeds(6) {
        let cluster = Cluster::form_with(3, Style::Statement, settings(), seed).await;
        let leader = cluster.leader().await;
        cluster.agreed(0).await;
        let mut others = cluster.nodes.iter().filter(|node| node.id != leader.id);
        let (faulty, healthy) = (others.next().unwrap(), others.next().unwrap());
        *faulty.machine.failing.lock().unwrap() = Some((u64::MAX, Retry::Useless));
        leader.push("a").await.unwrap();
        until("the node is out of service", || {
            faulty.member.status().out_of_service.is_some()
        })
        .await;
        let before = leader.member.status().term;
        cluster.network.isolate(leader.id);
        until("the old leader is gone", || {
            faulty.member.status().leader != Some(leader.id)
        })
        .await;
        until("there is a new leader", || {
            faulty.member.status().leader.is_some()
        })
        .await;
        assert_eq!(
            faulty.member.status().leader,
            Some(healthy.id),
            "seed {seed}"
        );
        // If the quarantined node had been elected and had transferred leadership, the term would
        // have increased by two.
        assert_eq!(
            healthy.member.status().term,
            Term(before.0 + 1),
            "seed {seed}"
        );
        healthy.push("b").await.unwrap();
    }
}

/// Makes the node miss purged entries, so that the leader sends it a snapshot, and checks that it
/// can then be elected.
async fn back_in_service(cluster: &Cluster, faulty: &Node) {
    let healthy = || cluster.nodes.iter().filter(|node| node.id != faulty.id);
    cluster.network.isolate(faulty.id);
    let leader = cluster.leader().await;
    for n in 0..10 {
        leader.push(&n.to_string()).await.unwrap();
    }
    let durable = leader.member.checkpoint(true).await.unwrap().unwrap();
    until("purged", || {
        let purged = leader.member.status().purged;
        purged.is_some_and(|id| id.index.0 + 2 >= durable.index.0)
    })
    .await;
    *faulty.machine.failing.lock().unwrap() = None;
    cluster.network.heal();
    until("the node is in service", || {
        faulty.member.status().out_of_service.is_none()
    })
    .await;
    cluster.agreed(14).await;
    // Make it the only eligible node: one of the others is quarantined, and the other will be
    // partitioned.
    let other = healthy().find(|node| node.id != leader.id).unwrap();
    *other.machine.failing.lock().unwrap() = Some((u64::MAX, Retry::Useless));
    cluster.leader().await.send("last").await.unwrap();
    until("the other node is out of service", || {
        other.member.status().out_of_service.is_some()
    })
    .await;
    // The node can be elected only if it has all committed entries.
    until("the node has caught up", || {
        faulty
            .machine
            .lines()
            .last()
            .is_some_and(|line| line == "last")
    })
    .await;
    cluster.network.isolate(leader.id);
    until("leading", || {
        faulty.member.status().leader == Some(faulty.id)
    })
    .await;
    faulty.push("led").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn permanent_log_failure_is_reported_as_fatal() {
    let mut cluster = Cluster::unformed(0, Style::Statement, Settings::default(), 1).await;
    let log = FaultyLog::default();
    cluster.start_with_log(1, &log).await;
    cluster.bootstrap(1).await;
    let member = cluster.leader().await.member.clone();
    let waiting = tokio::time::timeout(60 * SECOND, member.failed()).await;
    assert!(waiting.is_err(), "the member should not fail yet");
    log.broken.store(true, Ordering::Release);
    let (failed, written) = tokio::join!(member.failed(), cluster.nodes[0].push("a"));
    assert!(failed.to_string().contains("injected"), "{failed}");
    written.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn a_member_that_was_stopped_has_not_failed() {
    let cluster = Cluster::form(1, Style::Statement).await;
    let member = cluster.leader().await.member.clone();
    member.stop().await;
    let waiting = tokio::time::timeout(60 * SECOND, member.failed()).await;
    assert!(waiting.is_err());
}

/// Rule 21: the status shows the backlog in Raft's state machine channel. It grows while an entry
/// cannot be applied, and drains afterwards.
#[tokio::test(start_paused = true)]
async fn status_reports_the_backlog_of_a_stuck_state_machine() {
    let cluster = Cluster::form(3, Style::Statement).await;
    let leader = cluster.leader().await;
    leader.push("0").await.unwrap();
    cluster.agreed(1).await;
    let stuck = cluster
        .nodes
        .iter()
        .find(|node| node.id != leader.id)
        .unwrap();
    assert_eq!(stuck.member.status().unapplied, 0);
    assert_eq!(stuck.member.status().unapplied_max, 65_536);
    *stuck.machine.failing.lock().unwrap() = Some((u64::MAX, Retry::Safe));
    for n in 1..20 {
        leader.push(&n.to_string()).await.unwrap();
    }
    // The first entry is being retried, and the other 18 are queued.
    until("the entries are queued", || {
        stuck.member.status().unapplied == 18
    })
    .await;
    assert_eq!(leader.member.status().unapplied, 0);
    *stuck.machine.failing.lock().unwrap() = None;
    until("the entries are applied", || {
        stuck.machine.lines().len() == 20
    })
    .await;
    assert_eq!(stuck.member.status().unapplied, 0);
}

#[tokio::test(start_paused = true)]
async fn leader_that_fails_during_a_change_of_the_settings_reports_no_conflict() {
    let cluster = Cluster::form(3, Style::Statement).await;
    let old = cluster.leader().await;
    old.push("a").await.unwrap();
    *old.machine.failing.lock().unwrap() = Some((1, Retry::Useless));
    old.machine.fails_to_finish.store(true, Ordering::Relaxed);
    let current = format!("of {}", old.id).into();
    let change = (old.member).change_settings(current, "other".into(), 30 * SECOND);
    change.await.unwrap();
}
