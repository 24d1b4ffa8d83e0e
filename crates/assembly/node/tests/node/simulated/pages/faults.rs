//! Leader changes, crashes and lost responses during a transaction.

use super::{
    COUNTER, INCREMENT, SECOND, assert_fails, connect, counter, execute, mount, new_key, prepare,
    start,
};
use crate::simulated::mode::test_in_mode;
use crate::simulated::sessions::query_integer;
use crate::simulated::world::{LIMIT, World, simulated, write};
use sqlrep_disk::Loss;
use sqlrep_node::Node;
use sqlrep_page_client::ClientError;
use sqlrep_pages_wire::{CommitKey, FailureKind, Level, Request, Response};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Gives every node a mount, as the manual asks for.
pub(super) fn mount_all(nodes: &[Node]) {
    for node in nodes {
        mount(node, |_| {});
    }
}

/// The machine disappears without closing its connections.
pub(super) fn lose_machine(world: &mut World, nodes: &mut [Option<Node>], victim: usize) {
    let node = nodes[victim].take().unwrap();
    world.network.isolate(node.id());
    world.power_loss(victim, Loss::Everything);
}

fn holder_keeps_the_writer_across_transfers() {
    simulated(async || {
        let (nodes, ..) = start(&mut World::new(221)).await;
        mount_all(&nodes);
        for (holder, other) in [(0, 1), (1, 2), (2, 0), (0, 2)] {
            let mut client = connect(&nodes[holder]).await;
            let change = prepare(&mut client, INCREMENT).await;
            let commit = async {
                for _ in 0..2 {
                    nodes[0].admin().step_down(None, LIMIT).await.unwrap();
                    sleep(4 * SECOND).await;
                }
                client.commit(&change, new_key()).await.unwrap();
            };
            tokio::join!(write(&nodes[other], INCREMENT.to_owned()), commit);
        }
        assert_eq!(query_integer(&nodes[0], COUNTER).await, 18);
    });
}

fn new_leader_does_not_wait_for_a_reclaim_if_no_transaction_is_open() {
    simulated(async || {
        let (nodes, _, follower) = start(&mut World::new(228)).await;
        mount_all(&nodes);
        let mut client = connect(&nodes[follower]).await;
        for _ in 0..3 {
            execute(&mut client, INCREMENT).await;
            let began = Instant::now();
            nodes[0].admin().step_down(None, LIMIT).await.unwrap();
            execute(&mut client, INCREMENT).await;
            assert!(began.elapsed() < SECOND / 10, "{:?}", began.elapsed());
        }
    });
}

/// The commit is sent before the leader fails, during the election or after it. Either survivor can
/// win the election.
fn holder_keeps_the_writer_across_a_failover() {
    for commit_ms in [0, 93, 88, 150, 400, 550, 5000] {
        for step in [1, 2] {
            simulated(async || fail_over(step, commit_ms).await);
        }
    }
}

async fn fail_over(step: usize, commit_ms: u64) {
    let mut world = World::new(227);
    let (nodes, leader, _) = start(&mut world).await;
    mount_all(&nodes);
    world.network.set_latency(Duration::from_millis(5));
    let mut nodes = Vec::from_iter(nodes.into_iter().map(Some));
    let [local, other] = [step, 3 - step].map(|step| nodes[(leader + step) % 3].take().unwrap());
    let (mut holder, mut waiter) = (connect(&local).await, connect(&other).await);
    let (change, key) = (prepare(&mut holder, INCREMENT).await, new_key());
    let fail = async {
        sleep(Duration::from_millis(100)).await;
        lose_machine(&mut world, &mut nodes, leader);
    };
    let commit = async {
        sleep(Duration::from_millis(commit_ms)).await;
        let base = holder.state;
        if let Err(error) = holder.commit(&change, key).await {
            assert_fails::<()>(Err(error), FailureKind::Unknown, "");
            assert!(holder.settle(key, base).await.unwrap(), "{commit_ms} ms");
        }
    };
    let others = async {
        sleep(Duration::from_millis(120)).await;
        let sql = write(&other, INCREMENT.to_owned());
        tokio::join!(sql, execute(&mut waiter, INCREMENT))
    };
    tokio::join!(fail, commit, others);
    assert_eq!(query_integer(&local, COUNTER).await, 13);
}

/// A connection with an open cursor can write again only if it knows the state after its commit.
fn settled_commit_reports_its_state_while_that_is_the_newest() {
    simulated(async || {
        let (nodes, _, follower) = start(&mut World::new(228)).await;
        let (mut client, key) = (connect(&nodes[follower]).await, new_key());
        let (change, base) = (prepare(&mut client, INCREMENT).await, client.state);
        let after = client.commit(&change, key).await.unwrap().unwrap();
        nodes[follower]
            .admin()
            .step_down(None, LIMIT)
            .await
            .unwrap();
        let key = CommitKey(key.to_be_bytes());
        let settled = client.call(&Request::Settle { key, base }).await.unwrap();
        assert_eq!(settled, Response::Committed(Some(after)));
        write(&nodes[follower], INCREMENT.to_owned()).await;
        let settled = client.call(&Request::Settle { key, base }).await.unwrap();
        assert_eq!(settled, Response::Committed(None));
    });
}

fn commit_without_a_quorum_ends_with_the_clients_wait() {
    simulated(async || {
        let mut world = World::new(229);
        let (nodes, leader, _) = start(&mut world).await;
        let mut client = connect(&nodes[leader]).await;
        let change = prepare(&mut client, INCREMENT).await;
        world.network.isolate(nodes[leader].id());
        let since = Instant::now();
        let result = client.commit(&change, new_key()).await;
        assert_fails(result, FailureKind::Unknown, "");
        assert!(since.elapsed() < 16 * SECOND, "{:?}", since.elapsed());
    });
}

fn short_transaction_finishes_before_a_transfer_or_a_shutdown() {
    for (is_on_leader, stops) in [(false, false), (false, true), (true, true)] {
        simulated(async || {
            let (mut nodes, leader, follower) = start(&mut World::new(226)).await;
            let mut client = connect(&nodes[if is_on_leader { leader } else { follower }]).await;
            let change = prepare(&mut client, INCREMENT).await;
            let leader = nodes.remove(leader);
            let interrupt = async {
                match stops {
                    true => Box::pin(leader.stop()).await,
                    false => leader.admin().step_down(None, LIMIT).await.unwrap(),
                }
            };
            let commit = async {
                sleep(SECOND / 4).await;
                client.commit(&change, new_key()).await.unwrap();
            };
            tokio::join!(interrupt, write(&nodes[0], INCREMENT.to_owned()), commit);
            assert_eq!(query_integer(&nodes[0], COUNTER).await, 12);
        });
    }
}

fn queued_client_follows_the_leadership() {
    simulated(async || {
        let (nodes, leader, follower) = start(&mut World::new(222)).await;
        let mut holder = connect(&nodes[leader]).await;
        let mut waiter = connect(&nodes[follower]).await;
        holder.begin_writing().await.unwrap();
        let (base, offer) = (None, false);
        let response = waiter.call(&Request::Reserve { base, offer }).await;
        assert_eq!(response.unwrap(), Response::Queued);
        nodes[leader].admin().step_down(None, LIMIT).await.unwrap();
        drop(holder);
        assert_eq!(waiter.receive().await.unwrap(), Response::Granted);
    });
}

fn node_that_is_cut_off_loses_the_writer_with_its_lease() {
    simulated(async || {
        let mut world = World::new(223);
        let (nodes, leader, follower) = start(&mut world).await;
        let mut client = connect(&nodes[follower]).await;
        client.begin_writing().await.unwrap();
        world.network.isolate(nodes[follower].id());
        let since = Instant::now();
        write(&nodes[leader], INCREMENT.to_owned()).await;
        assert!(since.elapsed() < 4 * SECOND);
    });
}

/// Rule 46: whenever the leader or the client's node fails during a commit, the outcome that the
/// client determines is the true one, and it never changes.
fn outcome_of_an_interrupted_commit_is_settled() {
    for (on_leader, kills_leader) in [(true, true), (false, true), (false, false)] {
        let outcome =
            |delay_ms| simulated(async || interrupt(on_leader, kills_leader, delay_ms).await);
        let outcomes = BTreeSet::from([0, 7, 12, 40].map(outcome));
        // A node that survives the leader repeats the commit itself.
        let survives = kills_leader && !on_leader;
        assert_eq!(outcomes, BTreeSet::from([survives, true]));
    }
}

/// Crashes a node `delay_ms` after a commit was sent. Returns whether the commit took effect.
async fn interrupt(on_leader: bool, kills_leader: bool, delay_ms: u64) -> bool {
    let mut world = World::new(224);
    let (mut nodes, leader, follower) = start(&mut world).await;
    world.network.set_latency(Duration::from_millis(5));
    let local = if on_leader { leader } else { follower };
    let victim = if kills_leader { leader } else { follower };
    let (mut client, key) = (connect(&nodes[local]).await, new_key());
    let change = prepare(&mut client, INCREMENT).await;
    let commit = client.write(&change, key).await.unwrap();
    client.send(&Request::Commit(commit)).await.unwrap();
    if delay_ms > 0 {
        sleep(Duration::from_millis(delay_ms)).await;
    }
    world.network.isolate(nodes[victim].id());
    world.power_loss(victim, Loss::Everything);
    drop(nodes.remove(victim));
    let reported = match client.receive().await {
        Ok(response) => Some(matches!(response, Response::Committed(_))),
        Err(ClientError::Failed(failure)) => {
            (failure.kind != FailureKind::Unknown).then_some(false)
        }
        Err(_) => None,
    };
    sleep(2 * SECOND).await;
    world.network.heal();
    nodes.insert(victim, world.start_one(victim).await.unwrap());

    let mut client = connect(&nodes[local]).await;
    let is_done = client.settle(key, commit.base).await.unwrap();
    assert!(reported.is_none_or(|reported| reported == is_done));
    client.begin(Level::Local).await.unwrap();
    assert_eq!(counter(&client), 10 + i64::from(is_done));
    // A delayed copy of the commit must not take effect.
    client.state = commit.base;
    assert!(client.commit(&change, key).await.is_err());
    assert_eq!(client.settle(key, commit.base).await.unwrap(), is_done);
    assert_eq!(
        query_integer(&nodes[0], COUNTER).await,
        10 + i64::from(is_done)
    );
    is_done
}

fn transaction_continues_after_its_node_has_restarted() {
    simulated(async || {
        let mut world = World::new(225);
        let (mut nodes, leader, _) = start(&mut world).await;
        let mut client = connect(&nodes[leader]).await;
        let (change, base) = (prepare(&mut client, INCREMENT).await, client.state);
        let old = client.read(base, 1).await.unwrap();
        Box::pin(nodes.remove(leader).stop()).await;
        assert!(matches!(
            client.receive().await,
            Err(ClientError::Closed(_))
        ));
        let node = world.start_one(leader).await.unwrap();
        let mut client = connect(&node).await;
        assert_eq!(client.read(base, 1).await.unwrap(), old);
        client.state = base;
        client.commit(&change, new_key()).await.unwrap();
        assert_eq!(query_integer(&nodes[0], COUNTER).await, 11);
    });
}

/// Rule 52: a follower whose disk has stalled rejects its client's request for the writer. That
/// request must not stay in the leader's queue.
fn writes_resume_at_once_after_a_pause_that_stalled_a_waiting_clients_node() {
    thread_local!(static IS_PAUSED: Cell<bool> = const { Cell::new(false) });
    simulated(async || {
        let mut world = World::new(231);
        world.cost = |worker| match worker {
            "log-writer" if IS_PAUSED.get() => Duration::from_millis(6200),
            _ => Duration::from_micros(50),
        };
        let (nodes, leader, follower) = start(&mut world).await;
        let mut client = connect(&nodes[follower]).await;
        client.begin(Level::Linearizable).await.unwrap();

        IS_PAUSED.set(true);
        let began = Instant::now();
        let first = async {
            write(&nodes[leader], INCREMENT.to_owned()).await;
            Instant::now()
        };
        let waiting = async {
            sleep(SECOND / 2).await;
            IS_PAUSED.set(false);
            assert!(client.reserve(None, false).await.unwrap());
            Instant::now()
        };
        let (resumed, granted) = tokio::join!(first, waiting);
        assert!(resumed - began > 6 * SECOND, "the disks didn't pause");
        assert!(granted - resumed < SECOND, "{:?}", granted - resumed);
    });
}

test_in_mode!(page, Page:
    writes_resume_at_once_after_a_pause_that_stalled_a_waiting_clients_node,
    holder_keeps_the_writer_across_transfers,
    new_leader_does_not_wait_for_a_reclaim_if_no_transaction_is_open,
    holder_keeps_the_writer_across_a_failover,
    settled_commit_reports_its_state_while_that_is_the_newest,
    commit_without_a_quorum_ends_with_the_clients_wait,
    short_transaction_finishes_before_a_transfer_or_a_shutdown,
    queued_client_follows_the_leadership,
    node_that_is_cut_off_loses_the_writer_with_its_lease,
    outcome_of_an_interrupted_commit_is_settled,
    transaction_continues_after_its_node_has_restarted,
);
