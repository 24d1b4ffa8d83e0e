//! The leadership moves to the voter with the highest priority.

use super::lab::{Lab, MS, timed};
use super::*;
use tokio::time::sleep;

async fn with_priorities(shape: (u64, u64), priorities: [i32; 4]) -> Lab {
    Lab::form(shape, 1, |id, traits| {
        traits.settings.leader_priority = priorities[usize::try_from(id).unwrap() - 1];
    })
    .await
}

async fn time_until_leader(lab: &Lab, id: u64) -> Duration {
    timed(until("the leadership moves", || lab.leads() == Some(id))).await
}

#[tokio::test(start_paused = true)]
async fn leadership_moves_to_the_preferred_voter_without_a_failed_write_and_stays() {
    let lab = with_priorities((3, 1), [0, 1, 2, 9]).await;
    let writes = async {
        for _ in 0..300 {
            lab.node(2).send("a").await.unwrap();
            sleep(50 * MS).await;
        }
    };
    let (took, ()) = tokio::join!(time_until_leader(&lab, 3), writes);
    assert!((8 * SECOND..12 * SECOND).contains(&took), "{took:?}");
    let term = lab.node(3).member.status().term;
    sleep(60 * SECOND).await;
    assert_eq!(lab.node(3).member.status().term, term);
    assert_eq!(lab.agreed(301).await.len(), 301);
}

#[tokio::test(start_paused = true)]
async fn least_preferred_voter_is_elected_if_it_has_the_only_complete_log() {
    let mut lab = with_priorities((3, 0), [0, 0, -1, 0]).await;
    lab.cut(1, 2);
    lab.node(1).push("only on 3").await.unwrap();
    lab.kill(1).await;
    assert!(time_until_leader(&lab, 3).await < 2 * SECOND);
    time_until_leader(&lab, 2).await;
    assert_eq!(lab.agreed(2).await, ["first", "only on 3"]);
}

#[tokio::test(start_paused = true)]
async fn stopping_leader_chooses_its_successor_by_priority() {
    let lab = with_priorities((3, 0), [0, -1, 0, 0]).await;
    lab.node(1).member.stop().await;
    assert_eq!(lab.leads(), Some(3));
}

#[tokio::test(start_paused = true)]
async fn unhealthy_voter_is_not_preferred() {
    for fault in ["unreachable", "stalled", "full"] {
        let lab = with_priorities((3, 0), [0, 1, 0, 0]).await;
        let log = &lab.traits[&2].log;
        match fault {
            "unreachable" => lab.network.isolate(node(2)),
            "stalled" => log.stall(30 * SECOND),
            _ => log.fill(),
        }
        for _ in 0..30 {
            lab.node(1).push("a").await.expect(fault);
            sleep(SECOND).await;
        }
        lab.network.heal();
        log.empty();
        assert!(time_until_leader(&lab, 2).await > 8 * SECOND, "{fault}");
    }
}

#[tokio::test(start_paused = true)]
async fn voter_that_keeps_restarting_is_not_preferred() {
    let mut lab = with_priorities((3, 0), [0, 1, 0, 0]).await;
    for _ in 0..10 {
        lab.kill(2).await;
        lab.boot(2).await;
        for _ in 0..100 {
            lab.node(1).send("a").await.unwrap();
            sleep(30 * MS).await;
        }
        assert_eq!(lab.leads(), Some(1));
    }
    time_until_leader(&lab, 2).await;
}

#[tokio::test(start_paused = true)]
async fn leadership_moves_although_transactions_always_wait_for_the_writer() {
    let lab = with_priorities((3, 0), [0, 1, 0, 0]).await;
    let client = || async {
        while let Ok(writer) = lab.node(1).member.reserve(None, 60 * SECOND).await {
            sleep(200 * MS).await;
            drop(writer);
        }
    };
    let clients = futures_util::future::join_all((0..10).map(|_| client()));
    let (took, _) = tokio::join!(time_until_leader(&lab, 2), timed(clients));
    assert!(took < 15 * SECOND, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn transfer_waits_for_an_open_transaction() {
    let lab = with_priorities((3, 0), [0, 1, 0, 0]).await;
    let mut writer = lab.node(1).member.reserve(None, SECOND).await.unwrap();
    writer.run(ListRequest::Push("a".into())).await.unwrap();
    sleep(20 * SECOND).await;
    writer.commit(SECOND).await.unwrap();
    assert!(time_until_leader(&lab, 2).await < 2 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn favorite_decides_only_between_equal_priorities() {
    for (priorities, expected) in [
        ([0, 0, 0], 2),
        ([0, -1, 0], 1),
        ([0, 0, 1], 3),
        ([0, 1, 1], 2),
    ] {
        let lab = Lab::form((3, 0), 1, |id, traits| {
            traits.settings.leader_priority = priorities[usize::try_from(id).unwrap() - 1];
            traits.favorite = Some(node(2));
        })
        .await;
        for _ in 0..2 {
            sleep(12 * SECOND).await;
            assert_eq!(lab.leads(), Some(expected), "{priorities:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stopping_voter_is_not_preferred() {
    let lab = with_priorities((3, 0), [0, 1, 0, 0]).await;
    lab.node(2).member.announce_stop();
    sleep(15 * SECOND).await;
    assert_eq!(lab.leads(), Some(1));
}

#[tokio::test(start_paused = true)]
async fn transfer_does_not_make_the_only_client_busy() {
    let lab = with_priorities((3, 0), [0, 1, 0, 0]).await;
    let reserve = || {
        let options = sqlrep_core::ReserveOptions::new(5 * SECOND);
        (lab.node(1).member).reserve_notifying(options, || panic!("the writer is busy"))
    };
    let client = async {
        while let Ok(_writer) = reserve().await {
            sleep(170 * MS).await;
        }
    };
    tokio::join!(time_until_leader(&lab, 2), client);
}

#[tokio::test(start_paused = true)]
async fn voter_that_keeps_losing_the_leadership_waits_longer() {
    let lab = with_priorities((3, 0), [0, 1, 0, 0]).await;
    time_until_leader(&lab, 2).await;
    let back = lab.node(2).member.transfer(Some(node(1)), SECOND);
    back.await.unwrap();
    assert!(time_until_leader(&lab, 2).await > 18 * SECOND);
}
