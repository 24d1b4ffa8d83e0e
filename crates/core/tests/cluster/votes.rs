//! Rule 42: which vote requests a voter grants while its leader's lease may last.

use super::lab::{Lab, MS};
use super::*;
use sqlrep_core::{Lane, Link};
use tokio::time::sleep;

/// Sends node 3 a vote request in the name of the stopped node `candidate`, whose log is complete.
/// The bytes are those that every release sends. Returns whether the vote is granted.
async fn request_vote(lab: &Lab, candidate: u8, terms_ahead: u64, is_transfer: bool) -> bool {
    let small = |number: u64| u8::try_from(number).unwrap();
    let status = lab.node(3).member.status();
    let last = status.last.unwrap();
    let vote = [small(status.term.0 + terms_ahead), 1, candidate, 0];
    let last = [1, small(last.term.0), small(last.index.0)];
    let request = [&[1, 1][..], &vote, &last, &[u8::from(is_transfer)]].concat();
    let transport = lab.network.plug(node(candidate.into()));
    let peer = Cluster::peer(3);
    let link = transport.connect(Some(node(3)), &peer, Lane::Control).await;
    let mut link = link.unwrap();
    link.sender.send(request.into()).await.unwrap();
    let response = link.receiver.receive().await.unwrap().unwrap();
    transport.close();
    match response[..] {
        [1, 1, _, 1, _, _, is_granted, ..] => is_granted == 1,
        _ => panic!("unexpected response {response:?}"),
    }
}

/// Returns a cluster in which only node 3 runs. It has just heard from its leader, node 1.
async fn lone_follower() -> Lab {
    let mut lab = Lab::form((3, 0), 1, |_, _| {}).await;
    lab.kill(2).await;
    lab.node(1).push("last").await.unwrap();
    lab.kill(1).await;
    lab
}

/// A restarted leader has forgotten its read leases, yet openraft lets its followers vote for it.
#[tokio::test(start_paused = true)]
async fn voter_keeps_its_promise_when_its_own_leader_campaigns() {
    let lab = lone_follower().await;
    sleep(300 * MS).await;
    assert!(!request_vote(&lab, 1, 1, false).await);
    sleep(40 * MS).await;
    assert!(request_vote(&lab, 1, 1, false).await);
}

/// Openraft restores a follower's lease after a restart, but not a leader's.
#[tokio::test(start_paused = true)]
async fn restarted_leader_does_not_vote_during_the_leases_of_its_previous_process() {
    let mut lab = Lab::form((3, 0), 1, |_, _| {}).await;
    let transfer = lab.node(1).member.transfer(Some(node(3)), SECOND);
    transfer.await.unwrap();
    lab.node(3).send("last").await.unwrap();
    for id in 1..=3 {
        lab.kill(id).await;
    }
    lab.boot(3).await;
    sleep(300 * MS).await;
    assert!(!request_vote(&lab, 2, 1, false).await);
    sleep(40 * MS).await;
    assert!(request_vote(&lab, 2, 1, false).await);
}

/// The leader's own message about the transfer can arrive later than the target's request.
#[tokio::test(start_paused = true)]
async fn only_a_transfer_by_the_voters_leader_overrides_the_lease() {
    let lab = lone_follower().await;
    assert!(!request_vote(&lab, 2, 1, false).await);
    assert!(!request_vote(&lab, 2, 2, true).await);
    assert!(request_vote(&lab, 2, 1, true).await);
}

/// Waits until `transport` receives a pre-vote, and returns its link.
async fn accept_pre_vote(transport: &ChannelTransport) -> Link {
    loop {
        let (_, lane, mut link) = transport.accept().await.unwrap();
        if lane == Lane::Control {
            let request = link.receiver.receive().await.unwrap().unwrap();
            assert_eq!(request[..2], [1, 2]);
            return link;
        }
    }
}

/// The rejection says that the candidate for which node 3 has voted has won.
#[tokio::test(start_paused = true)]
async fn one_rejection_does_not_end_a_pre_vote() {
    let lab = lone_follower().await;
    assert!(request_vote(&lab, 2, 1, true).await);
    let [first, second] = [1, 2].map(|id| lab.network.plug(node(id)));
    let links = tokio::join!(accept_pre_vote(&first), accept_pre_vote(&second));
    let (mut granting, mut rejecting) = links;
    let term = lab.node(3).member.status().term.0;
    for (link, is_granted) in [(&mut rejecting, 0), (&mut granting, 1)] {
        let response = vec![1, 1, u8::try_from(term).unwrap(), 1, 2, 1, is_granted, 0];
        link.sender.send(response.into()).await.unwrap();
        sleep(MS).await;
    }
    assert_eq!(lab.node(3).member.status().term.0, term + 1);
}

/// An election timeout passes before the target has stored its vote and requested the others.
#[tokio::test(start_paused = true)]
async fn leader_does_not_compete_with_the_slow_target_of_its_transfer() {
    for seed in seeds(9) {
        // Node 3 would vote for the leader, but starts no election of its own in this time.
        let lab = Lab::form((3, 0), seed, |id, traits| {
            if id == 3 {
                traits.settings = Settings::wide();
            }
        })
        .await;
        let term = lab.node(1).member.status().term;
        let log = &lab.traits[&2].log;
        log.hang();
        let resume = async {
            sleep(700 * MS).await;
            log.resume();
        };
        let transfer = lab.node(1).member.transfer(Some(node(2)), 10 * SECOND);
        tokio::join!(transfer, resume).0.unwrap();
        assert_eq!(lab.node(2).member.status().term.0, term.0 + 1);
    }
}
