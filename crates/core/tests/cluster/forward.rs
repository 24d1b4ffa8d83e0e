//! Writes that arrive at a node other than the leader.

use super::*;
use tokio::time::Instant;

#[tokio::test(start_paused = true)]
async fn every_node_accepts_writes_and_reports_the_leader() {
    for style in [Style::Statement, Style::Page] {
        let cluster = Cluster::form(3, style).await;
        // The first write arrives before there is a leader, and waits.
        for (n, node) in cluster.nodes.iter().enumerate() {
            let written = node.send(&n.to_string()).await.unwrap();
            assert_eq!(written.reply, (n + 1).to_string());
            assert_eq!(written.by, cluster.leader().await.id);
        }
        assert_eq!(cluster.agreed(3).await, ["0", "1", "2"]);
    }
}

#[tokio::test(start_paused = true)]
async fn unforwarded_write_on_a_follower_fails_with_the_leader_id() {
    let cluster = Cluster::form(3, Style::Statement).await;
    let leader = cluster.leader().await.id;
    cluster.agreed(0).await;
    let follower = cluster.nodes.iter().find(|node| node.id != leader).unwrap();
    let rejected = follower.push("a").await.unwrap_err();
    let leader = Some(leader);
    assert_eq!(rejected, WriteError::NotLeader { leader });
}

#[tokio::test(start_paused = true)]
async fn rejection_by_the_leader_is_returned_unchanged() {
    let cluster = Cluster::form(3, Style::Statement).await;
    cluster.leader().await;
    for node in &cluster.nodes {
        let rejected = node.send("two\nlines").await.unwrap_err();
        assert!(
            matches!(rejected, WriteError::Unsupported { .. }),
            "{rejected}"
        );
    }
}

/// Rule 30: if the leader fails during a forwarded write, the write is retried with its gateway
/// key. The client gets its reply, and the write is applied once.
#[tokio::test(start_paused = true)]
async fn forwarded_write_is_applied_once_across_a_failover() {
    for style in [Style::Statement, Style::Page] {
        for (seed, cut_after_ms) in [(1, 1), (2, 3), (3, 5), (4, 8), (5, 12)] {
            let cluster = Cluster::form_with(3, style, Settings::default(), seed).await;
            let old = cluster.leader().await;
            cluster.agreed(0).await;
            cluster.network.set_latency(Duration::from_millis(2));
            let via = cluster.nodes.iter().find(|node| node.id != old.id).unwrap();
            let (outcome, ()) = tokio::join!(via.send("once"), async {
                tokio::time::sleep(Duration::from_millis(cut_after_ms)).await;
                cluster.network.isolate(old.id);
            });
            let outcome = outcome.unwrap();
            assert!(!outcome.replayed, "the client supplied no key");
            // Until `via` has a new leader, its writes go to the old leader and are lost.
            let after = loop {
                match via.send("after").await {
                    Ok(after) => break after,
                    Err(error) => assert_ne!(error.retry(), Retry::Useless, "{error}"),
                }
            };
            assert_ne!(after.by, old.id);
            cluster.network.heal();
            let lines = cluster.agreed(1).await;
            let times = lines.iter().filter(|line| *line == "once").count();
            assert_eq!(times, 1, "{lines:?}");
        }
    }
}

/// A write that could not be delivered to the leader is sent to the next leader.
#[tokio::test(start_paused = true)]
async fn a_write_waits_for_the_next_leader() {
    let cluster = Cluster::form(3, Style::Page).await;
    let old = cluster.leader().await;
    cluster.agreed(0).await;
    cluster.network.isolate(old.id);
    let via = cluster.nodes.iter().find(|node| node.id != old.id).unwrap();
    while via.member.status().leader == Some(old.id) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let written = via.send("a").await.unwrap();
    assert_ne!(written.by, old.id);
    let alone = old.send("b").await.unwrap_err();
    assert_ne!(alone.retry(), Retry::Useless);
}

/// The calls fail over with the election, and don't wait until the link is declared dead. A write
/// that the old leader had already replicated is not executed again.
#[tokio::test(start_paused = true)]
async fn calls_to_a_frozen_leader_end_when_another_is_elected() {
    for style in [Style::Statement, Style::Page] {
        for (seed, freeze_after_ms) in [(1, 1), (2, 3), (3, 5), (4, 7)] {
            let cluster = Cluster::form_with(3, style, Settings::default(), seed).await;
            let old = cluster.leader().await;
            let via = cluster.nodes.iter().find(|node| node.id != old.id).unwrap();
            via.send("first").await.unwrap();
            cluster.network.set_latency(Duration::from_millis(2));
            let batch = || keys::batch(via, &["a", "b"]);
            let calls = async {
                let call = via.member.call_leader(old.id, "slow".into(), 60 * SECOND);
                let outcomes = tokio::join!(via.send("once"), batch(), call);
                (outcomes, Instant::now())
            };
            let election = async {
                tokio::time::sleep(Duration::from_millis(freeze_after_ms)).await;
                cluster.network.isolate(old.id);
                via.member.other_leader_elected(old.id).await;
                Instant::now()
            };
            let (((written, batched, called), ended), elected) = tokio::join!(calls, election);
            assert!(ended - elected < SECOND / 3, "{:?}", ended - elected);
            assert!(!written.unwrap().replayed);
            assert_eq!(called.unwrap_err().retry(), Retry::Ambiguous);
            for error in batched.into_iter().filter_map(Result::err) {
                assert_eq!(error.retry(), Retry::Ambiguous, "{error}");
            }
            assert!(batch().await.iter().all(Result::is_ok));
            cluster.network.heal();
            let mut lines = cluster.agreed(4).await;
            lines.sort();
            assert_eq!(lines, ["a", "b", "first", "once"]);
        }
    }
}

/// A deposed leader that is alive gets time to report the outcome itself, but not forever.
#[tokio::test(start_paused = true)]
async fn a_responsive_former_leader_may_finish_a_call() {
    for (transfer_after, finishes) in [(9 * SECOND, true), (SECOND, false)] {
        let cluster = Cluster::form(3, Style::Statement).await;
        let old = cluster.leader().await;
        cluster.agreed(0).await;
        let via = cluster.nodes.iter().find(|node| node.id != old.id).unwrap();
        let call = via.member.call_leader(old.id, "slow".into(), 60 * SECOND);
        let (response, ()) = tokio::join!(call, async {
            tokio::time::sleep(transfer_after).await;
            old.member.transfer(None, SECOND).await.unwrap();
        });
        assert_eq!(response.is_ok(), finishes, "{response:?}");
    }
}
