//! The time until writes resume after the leader is lost.

use super::lab::{Lab, MS, timed};
use super::*;
use std::sync::atomic::Ordering;
use std::task::Poll;
use tokio::time::sleep;

/// This also checks the behavior of openraft that `Raft::end_lease_for` relies on.
#[tokio::test(start_paused = true)]
async fn writes_resume_within_half_a_second_after_the_leader_dies() {
    for seed in seeds(9) {
        for (voters, restarts) in [(3, false), (5, false), (3, true)] {
            let mut lab = Lab::form((voters, 0), seed, |_, _| {}).await;
            lab.network.set_latency(MS);
            lab.node(1).push("last").await.unwrap();
            lab.kill(1).await;
            if restarts {
                lab.boot(1).await;
            }
            let took = timed(lab.write_anywhere("new")).await;
            let expected = 300 * MS..450 * MS;
            assert!(expected.contains(&took), "{voters}, {restarts}: {took:?}");
        }
    }
}

/// This also checks the behavior of openraft that `raft::network` relies on.
#[tokio::test(start_paused = true)]
async fn slow_disks_elect_a_leader() {
    let all: [&[u64]; 8] = [
        &[150; 3],
        &[300; 3],
        &[1000; 3],
        &[300; 5],
        &[0, 0, 300],
        &[0, 300, 0],
        &[0, 100, 500],
        &[0, 0, 300, 0, 300],
    ];
    for (seed, syncs_ms) in seeds(9).flat_map(|seed| all.map(|it| (seed, it))) {
        for loss in ["kill", "partition", "restart"] {
            let mut lab = Lab::form((syncs_ms.len() as u64, 0), seed, |_, _| {}).await;
            lab.network.set_latency(MS);
            for (traits, ms) in lab.traits.values().zip(syncs_ms) {
                traits.log.sync_ms.store(*ms, Ordering::Relaxed);
            }
            lab.node(1).push("last").await.unwrap();
            let term = lab.node(1).member.status().term;
            match loss {
                "partition" => lab.network.isolate(node(1)),
                _ => lab.kill(1).await,
            }
            if loss == "restart" {
                lab.boot(1).await;
            }
            let write = async { while lab.node(2).send("new").await.is_err() {} };
            let limit = 2 * SECOND + 30 * Duration::from_millis(*syncs_ms.iter().max().unwrap());
            let written = tokio::time::timeout(limit, write).await;
            let terms = lab.node(2).member.status().term.0 - term.0;
            assert!(
                written.is_ok(),
                "{seed}, {syncs_ms:?}, {loss}: {terms} terms"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn leader_that_is_merely_silent_keeps_the_full_timeouts() {
    let lab = Lab::form((3, 0), 1, |_, _| {}).await;
    let term = lab.node(1).member.status().term;
    lab.node(1).push("last").await.unwrap();
    lab.network.isolate(node(1));
    sleep(850 * MS).await;
    assert!(lab.nodes.iter().all(|it| it.member.status().term == term));
}

#[tokio::test(start_paused = true)]
async fn rejections_seen_by_a_minority_do_not_depose_the_leader() {
    let lab = Lab::form((3, 0), 1, |id, traits| traits.sees_refusals = id == 2).await;
    let term = lab.node(1).member.status().term;
    lab.cut(1, 2);
    sleep(10 * SECOND).await;
    lab.network.heal();
    lab.node(2).send("new").await.unwrap();
    assert!(lab.nodes.iter().all(|it| it.member.status().term == term));
}

#[tokio::test(start_paused = true)]
async fn open_transaction_commits_after_a_silence_that_causes_no_election() {
    let lab = Lab::form((3, 0), 1, |_, _| {}).await;
    let mut writer = lab.node(1).member.reserve(None, SECOND).await.unwrap();
    writer.run(ListRequest::Push("a".into())).await.unwrap();
    lab.network.isolate(node(1));
    sleep(650 * MS).await;
    lab.network.heal();
    writer.commit(SECOND).await.unwrap();
    assert_eq!(lab.agreed(2).await, ["first", "a"]);
}

#[tokio::test(start_paused = true)]
async fn writes_and_commits_wait_out_a_stall_of_the_quorum() {
    for is_transaction in [false, true] {
        // A stalled process starts no election.
        let mut lab = Lab::form((3, 0), 1, |id, traits| {
            if id == 2 {
                traits.settings = Settings::wide();
            }
        })
        .await;
        lab.kill(3).await;
        let write = async {
            if !is_transaction {
                sleep(SECOND).await;
                return lab.node(1).send("a").await.map(drop);
            }
            let mut writer = lab.node(1).member.reserve(None, SECOND).await?;
            writer.run(ListRequest::Push("a".into())).await?;
            sleep(SECOND).await;
            writer.commit(5 * SECOND).await.map(drop)
        };
        let stall = async {
            sleep(100 * MS).await;
            lab.network.isolate(node(2));
            sleep(2 * SECOND).await;
            lab.network.heal();
        };
        tokio::join!(write, stall).0.unwrap();
        assert_eq!(lab.agreed(2).await, ["first", "a"]);
    }
}

#[tokio::test(start_paused = true)]
async fn write_without_a_quorum_is_rejected_at_its_deadline() {
    let lab = Lab::form((3, 0), 1, |_, _| {}).await;
    lab.network.isolate(node(1));
    sleep(SECOND).await;
    let error = lab.node(1).send("a").await.unwrap_err();
    assert_eq!(error, WriteError::NotLeader { leader: None });
}

#[tokio::test(start_paused = true)]
async fn transfer_on_slow_disks_reports_its_success() {
    let lab = Lab::form((3, 0), 1, |_, _| {}).await;
    for traits in lab.traits.values() {
        traits.log.sync_ms.store(300, Ordering::Relaxed);
    }
    let member = &lab.node(1).member;
    let term = member.status().term;
    member.transfer(None, 30 * SECOND).await.unwrap();
    assert_eq!(member.status().term.0, term.0 + 1);
}

#[tokio::test(start_paused = true)]
async fn other_profiles_elect_at_their_documented_limits() {
    for (settings, sync_ms) in [(Settings::fast(), 500), (Settings::wide(), 2000)] {
        let mut lab = Lab::form((3, 0), 1, |_, traits| traits.settings = settings.clone()).await;
        for traits in lab.traits.values() {
            traits.log.sync_ms.store(sync_ms, Ordering::Relaxed);
        }
        lab.kill(1).await;
        let write = async { while lab.node(2).send("new").await.is_err() {} };
        let written = tokio::time::timeout(30 * Duration::from_millis(sync_ms), write).await;
        assert!(written.is_ok(), "{sync_ms} ms");
    }
}

/// Raft's task can stall after a command was submitted, as when it waits for a purge of the log.
#[tokio::test(start_paused = true)]
async fn commit_survives_a_stall_of_the_leader_at_any_step() {
    for steps in 0..24 {
        let mut lab = Lab::form((3, 0), 1, |id, traits| {
            if id == 2 {
                traits.settings = Settings::wide();
            }
        })
        .await;
        lab.kill(3).await;
        let leader = writes::split_leader(&lab).await;
        let mut writer = leader.member.reserve(None, SECOND).await.unwrap();
        for line in ["a", "b", "c"] {
            writer.run(ListRequest::Push(line.into())).await.unwrap();
        }
        let stall = tokio::spawn(async move {
            for _ in 0..steps {
                // Unlike `yield_now`, this doesn't let the other tasks run until they are idle.
                let mut has_yielded = false;
                std::future::poll_fn(|context| match std::mem::replace(&mut has_yielded, true) {
                    true => Poll::Ready(()),
                    false => {
                        context.waker().wake_by_ref();
                        Poll::Pending
                    }
                })
                .await;
            }
            tokio::time::advance(700 * MS).await;
        });
        let failure = writer.commit(5 * SECOND).await.err();
        assert_eq!(failure, None, "after {steps} steps");
        stall.await.unwrap();
        assert_eq!(lab.agreed(4).await, ["first", "a", "b", "c"]);
    }
}
