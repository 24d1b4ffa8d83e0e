//! Rule 48: a read under a lease misses no write, and a holder delays the others only briefly.

use super::lab::{Lab, MS, Traits, timed};
use super::*;
use sqlrep_core::{LogStore, Role, Term, Vote};
use tokio::time::sleep;

/// Reads on a node. Returns its lines and whether it had a lease, or `None` if the read fails.
async fn read(at: &Node) -> Option<(Vec<String>, bool)> {
    let bound = ReadBound {
        wait_max: Some(SECOND),
        ..ReadBound::default()
    };
    let remaining = at.member.permit_by_lease(bound).await.ok()?;
    Some((at.machine.lines(), !remaining.is_zero()))
}

async fn has_lease(at: &Node) -> bool {
    read(at).await.is_some_and(|(_, is_leased)| is_leased)
}

/// Returns directly after a renewal, when the lease lasts longest.
async fn obtain_lease(at: &Node) {
    let remaining = async || at.member.permit_by_lease(ReadBound::default()).await;
    timed(async {
        let mut before = Duration::MAX;
        loop {
            let now = remaining().await.unwrap_or_default();
            if now > std::mem::replace(&mut before, now) {
                return;
            }
            sleep(MS).await;
        }
    })
    .await;
}

async fn assert_does_not_miss(at: &Node, line: &str) {
    if let Some((lines, _)) = read(at).await {
        assert!(lines.iter().any(|it| it == line), "stale read: {lines:?}");
    }
}

/// Makes a node start an election almost as soon as it may.
fn make_eager(traits: &mut Traits) {
    traits.settings.heartbeat_ms = 10;
    traits.settings.election_timeout_min_ms = 20;
    traits.settings.election_timeout_max_ms = 40;
}

async fn three_voters() -> Lab {
    Lab::form((3, 0), 1, |_, _| {}).await
}

#[tokio::test(start_paused = true)]
async fn reads_need_no_round_trip_and_a_write_needs_one() {
    let lab = Lab::form((3, 1), 1, |_, _| {}).await;
    for round_trip in [10 * MS, 40 * MS] {
        lab.network.set_latency(round_trip / 2);
        for node in &lab.nodes {
            obtain_lease(node).await;
        }
        for step in 0..300 {
            for node in &lab.nodes {
                let took = timed(async { assert!(has_lease(node).await, "{round_trip:?}") });
                assert_eq!(took.await, Duration::ZERO);
            }
            if step % 100 == 0 {
                let took = timed(async { lab.node(1).push("a").await.unwrap() }).await;
                assert!(took <= round_trip + 2 * MS, "{took:?}");
                sleep(round_trip).await;
            }
            sleep(7 * MS).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn lease_is_renewed_only_while_it_is_used() {
    let lab = three_voters().await;
    let rounds = || lab.node(1).member.status().counts.read_rounds;
    let before = rounds();
    sleep(10 * SECOND).await;
    assert_eq!(rounds(), before);
    obtain_lease(lab.node(2)).await;
    sleep(6 * SECOND).await;
    let before = rounds();
    sleep(10 * SECOND).await;
    assert_eq!(rounds(), before);
    assert!(!has_lease(lab.node(2)).await);
}

/// The holder has stored the entry, but doesn't know yet that it is committed.
#[tokio::test(start_paused = true)]
async fn holder_waits_for_the_entries_that_it_has_acknowledged() {
    let lab = three_voters().await;
    lab.network.set_latency(5 * MS);
    obtain_lease(lab.node(2)).await;
    lab.node(1).push("new").await.unwrap();
    assert_eq!(lab.node(2).machine.lines(), ["first"]);
    assert_eq!(read(lab.node(2)).await.unwrap().0, ["first", "new"]);
}

#[tokio::test(start_paused = true)]
async fn observer_is_told_before_any_node_exposes_an_entry() {
    for (size, holder) in [(1, 1), (3, 1), (3, 2)] {
        let lab = Lab::form((size, 0), 1, |_, _| {}).await;
        obtain_lease(lab.node(holder)).await;
        // The observer reports that it needs time, in which no node may apply the entry.
        let member = &lab.node(holder).member;
        member.observe_frontier(|_| Some(Box::pin(sleep(50 * MS))));
        let check = async {
            sleep(40 * MS).await;
            for node in &lab.nodes {
                assert_eq!(node.machine.lines(), ["first"], "{size} nodes, {holder}");
            }
        };
        tokio::join!(lab.node(1).push("new"), check).0.unwrap();
    }
}

/// The leader's clock is the fastest that the bound on drift allows.
#[tokio::test(start_paused = true)]
async fn no_node_exposes_an_entry_that_a_holder_lacks() {
    for (shape, holder) in [((3, 0), 2), ((3, 1), 4), ((1, 1), 2)] {
        let slow = |id, traits: &mut Traits| traits.slow_percent = 9 * u32::from(id == holder);
        let lab = Lab::form(shape, 1, slow).await;
        obtain_lease(lab.node(holder)).await;
        lab.cut(1, holder);
        let check = async {
            while lab.nodes.iter().all(|it| it.machine.lines().len() == 1) {
                sleep(MS).await;
            }
            assert_does_not_miss(lab.node(holder), "new").await;
        };
        let write = timed(async { lab.node(1).push("new").await.unwrap() });
        let (took, _) = tokio::join!(write, timed(check));
        assert!(took < 350 * MS, "{took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn lease_ends_while_the_machine_is_suspended() {
    let lab = three_voters().await;
    obtain_lease(lab.node(2)).await;
    lab.cut(1, 2);
    assert!(has_lease(lab.node(2)).await);
    *lab.traits[&2].suspended.lock().unwrap() += SECOND;
    assert_eq!(read(lab.node(2)).await, None);
}

/// The read replica still reaches the old leader, and keeps asking it for a lease.
#[tokio::test(start_paused = true)]
async fn deposed_leader_grants_no_lease() {
    let lab = Lab::form((3, 1), 1, |_, _| {}).await;
    for old in [1, 4] {
        obtain_lease(lab.node(old)).await;
    }
    for (old, new) in [(1, 2), (1, 3), (4, 2), (4, 3)] {
        lab.cut(old, new);
    }
    while lab.leads() == Some(1) {
        sleep(MS).await;
    }
    let leader = lab.node(lab.leads().unwrap());
    until("the new leader is ready", || {
        leader.member.status().caught_up
    })
    .await;
    leader.push("new").await.unwrap();
    tokio::join!(
        assert_does_not_miss(lab.node(1), "new"),
        assert_does_not_miss(lab.node(4), "new")
    );
}

/// A response with a higher term makes openraft forget the leader's own lease.
#[tokio::test(start_paused = true)]
async fn leader_that_sees_a_higher_term_does_not_vote_during_its_leases() {
    for seed in seeds(9) {
        let mut lab = Lab::form((3, 1), seed, |_, _| {}).await;
        lab.kill(3).await;
        lab.network.isolate(node(3));
        let traits = lab.traits.get_mut(&3).unwrap();
        let vote = Vote {
            term: Term(9),
            node: Some(node(3)),
            committed: false,
        };
        traits.log.save_vote(vote, Box::new(Result::unwrap));
        make_eager(traits);
        lab.boot(3).await;
        obtain_lease(lab.node(4)).await;
        lab.network.heal();
        while lab.node(1).member.status().role == Role::Leader {
            sleep(MS).await;
        }
        lab.network.isolate(node(4));
        lab.write_anywhere("new").await;
        assert_does_not_miss(lab.node(4), "new").await;
    }
}

/// Both followers end openraft's lease for an early election, and then hear the leader again.
#[tokio::test(start_paused = true)]
async fn voters_keep_their_promise_after_a_false_alarm() {
    for seed in seeds(9) {
        let impatient = |id, traits: &mut Traits| {
            if id == 2 || id == 3 {
                make_eager(traits);
                traits.settings.election_timeout_max_ms = 300;
                traits.sees_refusals = true;
            }
        };
        let lab = Lab::form((3, 1), seed, impatient).await;
        lab.network.isolate(node(2));
        lab.network.isolate(node(3));
        sleep(SECOND / 2).await;
        lab.network.heal();
        lab.cut(2, 3);
        sleep(SECOND).await;
        lab.network.heal();
        obtain_lease(lab.node(4)).await;
        assert_eq!(lab.leads(), Some(1));
        lab.network.isolate(node(1));
        lab.network.isolate(node(4));
        lab.write_anywhere("new").await;
        assert_does_not_miss(lab.node(4), "new").await;
    }
}

#[tokio::test(start_paused = true)]
async fn restarted_voter_keeps_the_promise_of_its_previous_process() {
    for seed in seeds(9) {
        let mut lab = Lab::form((3, 1), seed, |_, _| {}).await;
        lab.kill(3).await;
        lab.network.isolate(node(3));
        make_eager(lab.traits.get_mut(&3).unwrap());
        lab.boot(3).await;
        sleep(SECOND).await;
        obtain_lease(lab.node(4)).await;
        lab.network.heal();
        lab.network.isolate(node(1));
        lab.network.isolate(node(4));
        lab.kill(2).await;
        lab.boot(2).await;
        lab.write_anywhere("new").await;
        assert_does_not_miss(lab.node(4), "new").await;
    }
}

/// A sole voter elects itself without a message, and must not replay an entry that was waiting.
#[tokio::test(start_paused = true)]
async fn restarted_sole_voter_honors_the_leases_of_its_previous_process() {
    let mut lab = Lab::form((1, 1), 1, |_, _| {}).await;
    obtain_lease(lab.node(2)).await;
    lab.cut(1, 2);
    let waiting = tokio::time::timeout(5 * MS, lab.node(1).push("waiting"));
    assert!(waiting.await.is_err());
    lab.kill(1).await;
    lab.boot(1).await;
    assert_eq!(lab.node(1).machine.lines(), ["first"]);
    lab.write_anywhere("new").await;
    assert_does_not_miss(lab.node(2), "new").await;
}

#[tokio::test(start_paused = true)]
async fn restarted_sole_voter_waits_only_if_it_has_a_read_replica() {
    for (learners, expected) in [(1, 330 * MS..350 * MS), (0, Duration::ZERO..20 * MS)] {
        let mut lab = Lab::form((1, learners), 1, |_, _| {}).await;
        lab.kill(1).await;
        let took = timed(async {
            lab.boot(1).await;
            while lab.leads().is_none() {
                sleep(MS).await;
            }
        });
        let took = took.await;
        assert!(expected.contains(&took), "{learners}: {took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn transfer_waits_for_the_leases() {
    for is_quarantined in [false, true] {
        let lab = Lab::form((3, 1), 1, |_, _| {}).await;
        obtain_lease(lab.node(4)).await;
        lab.network.isolate(node(4));
        let leader = &lab.node(1).member;
        let took = timed(async {
            match is_quarantined {
                true => leader.distrust(&list::error("damaged", Retry::Useless)),
                false => leader.transfer(Some(node(2)), SECOND).await.unwrap(),
            }
            lab.write_anywhere("new").await;
        });
        assert!(took.await < SECOND / 2);
        assert_does_not_miss(lab.node(4), "new").await;
    }
}

/// Returns the longest time that a write through node 3 takes, while `event` runs and afterwards.
async fn longest_write(lab: &Lab, event: impl Future) -> Duration {
    let writes = async {
        let mut longest = Duration::ZERO;
        for _ in 0..100 {
            let write = async { lab.node(3).send("a").await.unwrap() };
            longest = longest.max(timed(write).await);
            sleep(10 * MS).await;
        }
        longest
    };
    tokio::join!(writes, event).0
}

#[tokio::test(start_paused = true)]
async fn planned_changes_do_not_make_writes_wait_for_a_lease() {
    for change in ["stop", "remove", "demote", "transfer", "stop the leader"] {
        let lab = Lab::form((4, 0), 1, |_, _| {}).await;
        for node in &lab.nodes {
            obtain_lease(node).await;
        }
        let (leader, holder) = (&lab.node(1).member, &lab.node(2).member);
        let longest = longest_write(&lab, async {
            match change {
                "stop" => holder.stop().await,
                "remove" => leader.remove(node(2), SECOND).await.unwrap(),
                "demote" => leader.set_vote(node(2), false, SECOND).await.unwrap(),
                "transfer" => leader.transfer(None, SECOND).await.unwrap(),
                _ => leader.stop().await,
            }
        });
        let longest = longest.await;
        assert!(longest < 50 * MS, "{change}: {longest:?}");
        assert!(has_lease(lab.node(4)).await, "{change}");
    }
}

#[tokio::test(start_paused = true)]
async fn holder_with_a_stalled_disk_delays_writes_once() {
    let lab = three_voters().await;
    obtain_lease(lab.node(2)).await;
    lab.traits[&2].log.stall(50 * SECOND);
    let mut delayed = Duration::ZERO;
    for line in (0..40).map(|number| number.to_string()) {
        delayed += timed(async { lab.node(1).push(&line).await.unwrap() }).await;
        assert_does_not_miss(lab.node(2), &line).await;
        sleep(200 * MS).await;
    }
    assert!(delayed < SECOND / 2, "{delayed:?}");
    obtain_lease(lab.node(2)).await;
}

/// The holder catches up between writes, so it would otherwise get a new lease each time.
#[tokio::test(start_paused = true)]
async fn holder_with_a_slow_disk_loses_its_lease_for_longer_and_longer() {
    let lab = three_voters().await;
    obtain_lease(lab.node(2)).await;
    let mut delayed = 0;
    for _ in 0..60 {
        lab.traits[&2].log.stall(200 * MS);
        let took = timed(async { lab.node(1).push("a").await.unwrap() }).await;
        delayed += u32::from(took > 10 * MS);
        assert!(read(lab.node(2)).await.is_some());
        sleep(SECOND).await;
    }
    assert!((1..=7).contains(&delayed), "{delayed} writes were delayed");
}
