//! Changes of the membership and the leadership that meet a failed node.

use super::lab::{Lab, MS, timed};
use super::*;
use tokio::time::sleep;

#[tokio::test(start_paused = true)]
async fn demotion_that_a_crash_interrupts_keeps_the_member() {
    for demoted in [2, 3] {
        let mut lab = Lab::form((3, 0), 1, |_, _| {}).await;
        lab.network.set_latency(10 * MS);
        let (leader, last) = (lab.node(1).member.clone(), lab.node(1).member.status().last);
        let is_joint = async {
            while lab.node(2).member.status().last == last {
                sleep(MS).await;
            }
        };
        tokio::select! {
            done = leader.set_vote(node(demoted), false, 10 * SECOND) => panic!("{done:?}"),
            () = is_joint => {}
        }
        lab.kill(1).await;
        lab.boot(1).await;
        let retry = lab
            .node(2)
            .member
            .set_vote(node(demoted), false, 30 * SECOND);
        retry.await.unwrap();
        lab.node(demoted).send("after").await.unwrap();
        assert_eq!(lab.agreed(2).await, ["first", "after"]);
        assert_eq!(lab.node(demoted).member.role(), sqlrep_core::Role::Learner);
    }
}

/// Checks that `change` fails, and that writes don't notice it.
async fn assert_fails_unnoticed(lab: &Lab, change: impl Future<Output = Result<(), MemberError>>) {
    let term = lab.node(1).member.status().term;
    let write = async {
        for _ in 0..20 {
            sleep(250 * MS).await;
            assert!(timed(async { lab.node(1).push("a").await.unwrap() }).await < 50 * MS);
        }
    };
    tokio::join!(change, write).0.unwrap_err();
    assert_eq!(lab.node(1).member.status().term, term);
}

#[tokio::test(start_paused = true)]
async fn transfer_to_a_dead_or_lagging_voter_does_not_delay_writes() {
    for is_dead in [true, false] {
        let mut lab = Lab::form((3, 0), 1, |_, _| {}).await;
        if is_dead {
            lab.kill(3).await;
        } else {
            lab.traits[&3].log.fill();
            lab.node(1).push("missed").await.unwrap();
        }
        let transfer = lab.node(2).member.transfer(Some(node(3)), 5 * SECOND);
        assert_fails_unnoticed(&lab, transfer).await;
    }
}

#[tokio::test(start_paused = true)]
async fn dead_read_replica_is_not_promoted() {
    let mut lab = Lab::form((1, 1), 1, |_, _| {}).await;
    lab.kill(2).await;
    assert_fails_unnoticed(&lab, lab.node(1).member.set_vote(node(2), true, 5 * SECOND)).await;
}

#[tokio::test(start_paused = true)]
async fn transfer_fails_if_another_node_wins() {
    for seed in seeds(9) {
        let lab = Lab::form((3, 0), seed, |_, _| {}).await;
        // The target responds until it has to store its vote.
        let broken = &lab.traits[&3].log.broken;
        broken.store(true, std::sync::atomic::Ordering::Release);
        let transfer = lab.node(1).member.transfer(Some(node(3)), 10 * SECOND);
        transfer.await.unwrap_err();
        lab.node(2).send("after").await.unwrap();
    }
}
