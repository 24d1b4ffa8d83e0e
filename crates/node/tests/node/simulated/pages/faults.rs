//! Leader changes, crashes and lost responses during a transaction.

use super::{COUNTER, INCREMENT, SECOND, assert_fails, connect, counter, new_key, prepare, start};
use crate::simulated::mode::test_in_mode;
use crate::simulated::sessions::{self, query_integer};
use crate::simulated::world::{LIMIT, World, simulated, write};
use sqlrep_disk::Loss;
use sqlrep_page_client::ClientError;
use sqlrep_pages_wire::{FailureKind, Level, Request, Response};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};

fn leader_change_is_invisible_unless_another_write_comes_first() {
    simulated(async || {
        let mut world = World::new(221);
        let (nodes, ..) = start(&mut world).await;
        for node in &nodes {
            let mut client = connect(node).await;
            let change = prepare(&mut client, INCREMENT).await;
            node.admin().step_down(None, LIMIT).await.unwrap();
            client.commit(&change, new_key()).await.unwrap();
        }
        let leader = sessions::leader(&nodes);
        let follower = &nodes[(leader + 1) % 3];
        let mut client = connect(follower).await;
        let change = prepare(&mut client, INCREMENT).await;
        follower.admin().step_down(None, LIMIT).await.unwrap();
        write(follower, INCREMENT.to_owned()).await;
        let late = client.commit(&change, new_key()).await;
        assert_fails(late, FailureKind::Conflict, "nothing was written");
        assert_eq!(query_integer(follower, COUNTER).await, 14);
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
        assert_eq!(outcomes.len(), 2, "both outcomes should occur");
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

test_in_mode!(page, Page:
    leader_change_is_invisible_unless_another_write_comes_first,
    short_transaction_finishes_before_a_transfer_or_a_shutdown,
    queued_client_follows_the_leadership,
    node_that_is_cut_off_loses_the_writer_with_its_lease,
    outcome_of_an_interrupted_commit_is_settled,
    transaction_continues_after_its_node_has_restarted,
);
