//! Rule 51: commits that share a log entry, and transactions that begin on undecided commits.

use super::faults::{lose_machine, mount_all};
use super::*;
use crate::simulated::mode::test_in_mode;
use crate::simulated::sessions::{assert_same_state, metric, query_integer};
use crate::simulated::world::{LIMIT, simulated, write};
use sqlrep_pages_wire::{Commit, CommitKey, Level, Request, Response, State};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const MS: Duration = Duration::from_millis(1);

pub(crate) async fn clients_of<const N: usize>(service: &PageService) -> [Client; N] {
    let all = (0..)
        .take(N)
        .map(|process| connect_with(service, hello(process)));
    let all = futures_util::future::try_join_all(all).await.unwrap();
    all.try_into().ok().unwrap()
}

pub(crate) async fn clients<const N: usize>(node: &Node) -> [Client; N] {
    clients_of(&mount(node, |_| {})).await
}

/// Gives the first client the writer, and queues the others. Each begins only when it follows.
pub(crate) async fn line_up(clients: &mut [Client]) {
    assert_eq!(clients[0].begin_chained().await.unwrap(), None);
    for client in &mut clients[1..] {
        enqueue(client, false).await;
    }
}

async fn enqueue(client: &mut Client, is_prompt: bool) {
    let level = Level::Linearizable;
    client.request_writer(level, is_prompt).await.unwrap();
    assert_eq!(client.receive().await.unwrap(), Response::Queued);
}

/// Waits for the turn of a queued client, and returns its undecided predecessor.
pub(crate) async fn follow(client: &mut Client) -> Option<CommitKey> {
    client.accept_writer().await.unwrap()
}

/// Sends a commit without waiting for its outcome.
pub(crate) async fn submit(client: &mut Client, sql: &str) -> Commit {
    let change = client.image.execute(sql).unwrap();
    let commit = client.write(&change, new_key()).await.unwrap();
    client.send(&Request::Commit(commit)).await.unwrap();
    commit
}

pub(crate) async fn committed(client: &mut Client) -> Option<State> {
    match client.receive().await.unwrap() {
        Response::Committed(state) => state,
        other => panic!("{other:?}"),
    }
}

/// Makes one chain of an increment by each client.
async fn submit_all(clients: &mut [Client]) -> Vec<Commit> {
    line_up(clients).await;
    let mut commits = vec![submit(&mut clients[0], INCREMENT).await];
    for client in &mut clients[1..] {
        assert_eq!(follow(client).await, commits.last().map(|last| last.key));
        commits.push(submit(client, INCREMENT).await);
    }
    commits
}

async fn settle(client: &mut Client, key: CommitKey) -> Result<bool, ClientError> {
    client
        .settle(u128::from_be_bytes(key.0), client.state)
        .await
}

fn a_chain_is_one_entry_and_only_its_last_commit_learns_the_state() {
    simulated(async || {
        let (nodes, leader, follower) = start(&mut World::new(240)).await;
        for node in [&nodes[leader], &nodes[follower]] {
            let mut clients = clients::<3>(node).await;
            let commits = submit_all(&mut clients).await;
            let mut states = Vec::new();
            for client in &mut clients {
                states.push(committed(client).await);
            }
            let newest = clients[0].begin(Level::Local).await.unwrap().state;
            assert_eq!(newest.index, commits[0].base.index + 1);
            assert_eq!(states, [None, None, Some(newest)]);
            for (Commit { key, base, .. }, state) in commits.into_iter().zip(states) {
                let settled = clients[0].call(&Request::Settle { key, base }).await;
                assert_eq!(settled.unwrap(), Response::Committed(state));
            }
            assert_eq!(metric(node, "mount_chained_commits_total"), 2.0);
        }
        assert_eq!(query_integer(&nodes[0], COUNTER).await, 16);
    });
}

fn only_the_next_writer_sees_an_undecided_commit() {
    simulated(async || {
        let (nodes, leader, _) = start(&mut World::new(241)).await;
        let [mut reader, mut line @ ..] = clients::<4>(&nodes[leader]).await;
        line_up(&mut line).await;
        submit(&mut line[0], INCREMENT).await;
        assert!(follow(&mut line[1]).await.is_some());
        assert_eq!(counter(&line[1]), 11);
        reader.begin(Level::Linearizable).await.unwrap();
        assert_eq!(counter(&reader), 10);
        assert_eq!(query_integer(&nodes[leader], COUNTER).await, 10);

        // A client that finds that it has no gate gets the writer, but reads only what is durable.
        submit(&mut line[1], INCREMENT).await;
        assert_eq!(line[2].receive().await.unwrap(), Response::Granted);
        line[2].begin(Level::Local).await.unwrap();
        assert_eq!(counter(&line[2]), 12);
        submit(&mut line[2], INCREMENT).await;
        for client in &mut line {
            committed(client).await;
        }
    });
}

fn a_prompt_client_gets_the_pages_with_the_writer() {
    simulated(async || {
        let (nodes, leader, _) = start(&mut World::new(250)).await;
        let mut line = clients::<3>(&nodes[leader]).await;
        line_up(&mut line[..1]).await;
        enqueue(&mut line[1], true).await;
        enqueue(&mut line[2], true).await;
        let growth = "INSERT INTO t (x) VALUES (zeroblob(9000))";
        for (at, sql, has_same_header) in [(0, INCREMENT, true), (1, growth, false)] {
            submit(&mut line[at], sql).await;
            // A client that had to ask again would miss the chain.
            sleep(5 * MS).await;
            assert!(follow(&mut line[at + 1]).await.is_some());
            assert_eq!(line[at + 1].has_same_header, has_same_header);
        }

        // It can wait for the decision without giving up the writer.
        let base = line[2].state;
        assert!(line[2].reserve(Some(base), false).await.unwrap());
        assert_eq!(query_integer(&nodes[leader], COUNTER).await, 11);
        let holder = nodes[leader].admin().writer_holder().unwrap().client;
        assert!(holder.starts_with("process 2 "), "{holder}");
        submit(&mut line[2], INCREMENT).await;
        for client in &mut line {
            committed(client).await;
        }
    });
}

/// The clients return in the opposite order, and a new writer arrives before all of them.
fn a_chain_is_sent_again_after_its_node_has_crashed() {
    for is_on_leader in [true, false] {
        simulated(async || {
            let mut world = World::new(251);
            let (nodes, leader, follower) = start(&mut world).await;
            let at = if is_on_leader { leader } else { follower };
            let mut line = clients::<4>(&nodes[at]).await;
            line_up(&mut line).await;
            let mut sent = Vec::new();
            for client in &mut line[..3] {
                assert!(sent.is_empty() || follow(client).await.is_some());
                let change = client.image.execute(INCREMENT).unwrap();
                sent.push((submit(client, INCREMENT).await, change));
            }
            follow(&mut line[3]).await.unwrap();
            let mut nodes = Vec::from_iter(nodes.into_iter().map(Some));
            lose_machine(&mut world, &mut nodes, at);
            sleep(2 * SECOND).await;
            world.network.heal();
            let node = world.start_one(at).await.unwrap();

            let [mut new, again @ ..] = clients::<4>(&node).await;
            let resends = (1..).zip(sent.iter().rev()).zip(again);
            let resends = resends.map(async |((turn, (commit, change)), mut client)| {
                sleep(turn * 40 * MS).await;
                client.state = commit.base;
                assert!(!settle(&mut client, commit.key).await.unwrap());
                client.commit(change, new_key()).await.unwrap();
            });
            let (_, begun) =
                tokio::join!(futures_util::future::join_all(resends), new.begin_chained());
            begun.unwrap();
            assert_eq!(counter(&new), 13);
        });
    }
}

fn no_commit_waits_for_a_slow_successor_which_keeps_the_writer() {
    for (is_on_leader, begins) in [(true, true), (false, true), (true, false), (false, false)] {
        simulated(async || {
            let (nodes, leader, follower) = start(&mut World::new(242)).await;
            let node = &nodes[if is_on_leader { leader } else { follower }];
            let mut line = clients::<2>(node).await;
            line_up(&mut line[..1]).await;
            let since = Instant::now();
            submit(&mut line[0], INCREMENT).await;
            committed(&mut line[0]).await;
            let alone = since.elapsed();

            line_up(&mut line).await;
            let successor = async {
                sleep(10 * MS).await;
                let since = Instant::now();
                submit(&mut line[0], INCREMENT).await;
                assert!(!begins || follow(&mut line[1]).await.is_some());
                committed(&mut line[0]).await;
                let delay = since.elapsed() - alone;
                assert!(
                    delay > MS && delay < if begins { 30 } else { 5 } * MS,
                    "{delay:?}"
                );
                sleep(10 * SECOND).await;
                let holder = nodes[leader].admin().writer_holder().unwrap().client;
                assert!(holder.starts_with("process 1 "), "{holder}");
                assert!(begins || follow(&mut line[1]).await.is_none());
                submit(&mut line[1], INCREMENT).await;
                assert!(committed(&mut line[1]).await.is_some());
            };
            tokio::join!(write(&nodes[leader], INCREMENT.to_owned()), successor);
            assert_eq!(query_integer(&nodes[0], COUNTER).await, 14);
        });
    }
}

fn a_transaction_without_changes_passes_the_writer_on_and_ends_after_its_predecessor() {
    simulated(async || {
        let mut world = World::new(243);
        let (nodes, _, follower) = start(&mut world).await;
        world.network.set_latency(10 * MS);
        let mut line = clients::<4>(&nodes[follower]).await;
        line_up(&mut line).await;
        let first = submit(&mut line[0], INCREMENT).await;
        follow(&mut line[1]).await.unwrap();
        line[1].send(&Request::Release).await.unwrap();
        follow(&mut line[2]).await.unwrap();
        let (key, base) = (first.key, line[2].state);
        line[2].send(&Request::Settle { key, base }).await.unwrap();
        assert_eq!(follow(&mut line[3]).await, Some(key));
        line[3].send(&Request::Release).await.unwrap();
        assert_eq!(line[1].receive().await.unwrap(), Response::Released);
        line[1].begin(Level::Local).await.unwrap();
        assert_eq!(counter(&line[1]), 11);
        committed(&mut line[2]).await;
        assert_eq!(nodes.iter().find_map(|it| it.admin().writer_holder()), None);
    });
}

fn nobody_builds_on_a_commit_that_the_leader_may_reject() {
    simulated(async || {
        let nodes = crate::simulated::databases::start(&mut World::new(244), &["a"]).await;
        nodes[0].catalog().limit("a", 50_000).await.unwrap();
        let unreadable = "PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = 'CREATE ?'";
        for node in &nodes {
            let database = node.named_mounts().unwrap().find("a").await.unwrap();
            let service = database.serve(PageServiceOptions::default()).unwrap();
            for (sql, kind) in [
                (
                    "INSERT INTO t VALUES (1, zeroblob(60000))",
                    FailureKind::TooLarge,
                ),
                (unreadable, FailureKind::Rejected),
            ] {
                let mut line = clients_of::<4>(&service).await;
                line_up(&mut line).await;
                for (at, client) in line.iter_mut().enumerate() {
                    assert!(at == 0 || follow(client).await.is_some() == (at != 2));
                    submit(
                        client,
                        if at == 1 {
                            sql
                        } else {
                            "INSERT INTO t (x) VALUES (1)"
                        },
                    )
                    .await;
                }
                assert_fails(line[1].receive().await, kind, "");
                for at in [0, 2, 3] {
                    committed(&mut line[at]).await;
                }
            }
        }
        assert_eq!(crate::simulated::databases::sum(&nodes, "a").await, 18);
    });
}

/// The chain is sent before the leader fails, during the election or after it, and its successor is
/// still open.
fn a_chain_survives_the_loss_of_a_remote_leader_and_a_transfer() {
    for event_ms in [0, 2, 24, 28, 32, 38, 44, 60] {
        for (step, is_transfer) in [(1, false), (2, false), (0, true), (1, true)] {
            simulated(async || change_the_leader(step, is_transfer, event_ms).await);
        }
    }
}

async fn change_the_leader(step: usize, is_transfer: bool, event_ms: u32) {
    let mut world = World::new(245);
    let (nodes, leader, _) = start(&mut world).await;
    mount_all(&nodes);
    world.network.set_latency(5 * MS);
    let mut nodes = Vec::from_iter(nodes.into_iter().map(Some));
    let others = [step, step % 2 + 1].map(|step| nodes[(leader + step) % 3].take().unwrap());
    let [local, other] = &others;
    let [mut open, mut line @ ..] = clients::<3>(local).await;
    line_up(&mut line).await;
    enqueue(&mut open, false).await;
    let first = submit(&mut line[0], INCREMENT).await;
    follow(&mut line[1]).await.unwrap();
    let second = submit(&mut line[1], INCREMENT).await;
    follow(&mut open).await.unwrap();
    let event = async {
        sleep(event_ms * MS).await;
        match is_transfer {
            true => local.admin().step_down(None, LIMIT).await.unwrap(),
            false => lose_machine(&mut world, &mut nodes, leader),
        }
    };
    let chain = futures_util::future::join_all(line.iter_mut().zip([first, second]).map(
        async |(client, commit)| {
            if let Err(error) = client.receive().await {
                assert_fails::<()>(Err(error), FailureKind::Unknown, "");
                assert!(settle(client, commit.key).await.unwrap(), "{event_ms} ms");
            }
        },
    ));
    let successor = async {
        sleep(5 * SECOND).await;
        submit(&mut open, INCREMENT).await;
        committed(&mut open).await;
    };
    tokio::join!(event, chain, successor, write(other, INCREMENT.to_owned()));
    assert_eq!(query_integer(local, COUNTER).await, 14);
}

fn a_lost_commit_fails_every_transaction_that_has_seen_it() {
    simulated(async || {
        let mut world = World::new(246);
        let (nodes, leader, follower) = start(&mut world).await;
        let mut line = clients::<4>(&nodes[follower]).await;
        line_up(&mut line).await;
        world.network.isolate(nodes[follower].id());
        submit(&mut line[0], INCREMENT).await;
        follow(&mut line[1]).await.unwrap();
        let second = submit(&mut line[1], INCREMENT).await;
        let key = follow(&mut line[2]).await.unwrap();
        let [first, chained, reader, open] = &mut line;
        let others = async {
            follow(open).await.unwrap();
            write(&nodes[leader], "UPDATE t SET x = 50".to_owned()).await;
            world.network.heal();
            sleep(5 * SECOND).await;
            submit(open, INCREMENT).await;
            assert_fails(open.receive().await, FailureKind::Conflict, "chained");
        };
        let (is_confirmed, ()) = tokio::join!(settle(reader, key), others);
        assert!(!is_confirmed.unwrap());
        assert!(first.receive().await.is_err() && chained.receive().await.is_err());
        assert!(!settle(chained, second.key).await.unwrap());
        assert_eq!(query_integer(&nodes[0], COUNTER).await, 50);
    });
}

fn the_leader_commits_only_a_prefix() {
    simulated(async || {
        let (nodes, leader, follower) = start(&mut World::new(247)).await;
        for (round, node) in (1..).zip([&nodes[leader], &nodes[follower]]) {
            let mut line = clients::<3>(node).await;
            let taken = new_key();
            line[0].begin(Level::Linearizable).await.unwrap();
            assert!(
                !settle(&mut line[0], CommitKey(taken.to_be_bytes()))
                    .await
                    .unwrap()
            );
            line_up(&mut line).await;
            submit(&mut line[0], INCREMENT).await;
            follow(&mut line[1]).await.unwrap();
            let change = line[1].image.execute(INCREMENT).unwrap();
            let [first, second, third] = &mut line;
            let (rejected, last) = tokio::join!(second.commit(&change, taken), async {
                follow(third).await.unwrap();
                submit(third, INCREMENT).await
            });
            committed(first).await;
            assert!(rejected.is_err() && third.receive().await.is_err());
            assert!(!settle(third, last.key).await.unwrap());
            assert_eq!(query_integer(node, COUNTER).await, 10 + round);
        }
    });
}

fn a_busy_node_starves_nobody() {
    simulated(async || {
        let mut world = World::new(248);
        let (nodes, leader, follower) = start(&mut world).await;
        world.network.set_latency(MS);
        let (mut writers, is_done) = (JoinSet::new(), Arc::new(AtomicBool::new(false)));
        for mut client in clients::<40>(&nodes[leader]).await {
            let is_done = is_done.clone();
            writers.spawn(async move {
                let mut commits = 0;
                while !is_done.load(Ordering::Relaxed) {
                    client.begin_chained().await.unwrap();
                    sleep(4 * MS).await;
                    submit(&mut client, INCREMENT).await;
                    committed(&mut client).await;
                    commits += 1;
                }
                commits
            });
        }
        let mut other = connect(&nodes[follower]).await;
        for _ in 0..10 {
            let others = async {
                write(&nodes[leader], INCREMENT.to_owned()).await;
                execute(&mut other, INCREMENT).await;
            };
            let finished = timeout(100 * MS, Box::pin(others)).await;
            finished.expect("the other writers must get their turn");
        }
        is_done.store(true, Ordering::Relaxed);
        let commits: i64 = writers.join_all().await.iter().sum();
        assert!(metric(&nodes[leader], "mount_chained_commits_total") > commits as f64 / 2.0);
        assert_eq!(query_integer(&nodes[0], COUNTER).await, 30 + commits);
        assert_same_state(&nodes).await;
    });
}

fn a_waiting_client_gets_the_writer_that_a_stopped_one_loses() {
    simulated(async || {
        let (nodes, _, follower) = start(&mut World::new(249)).await;
        let mut line = clients::<4>(&nodes[follower]).await;
        line_up(&mut line).await;
        submit(&mut line[0], INCREMENT).await;
        follow(&mut line[1]).await.unwrap();
        let [_, _stopped, gone, mut last] = line;
        drop(gone);
        let since = Instant::now();
        assert_eq!(follow(&mut last).await, None);
        assert_eq!((since.elapsed().as_secs(), counter(&last)), (30, 11));
    });
}

test_in_mode!(page, Page:
    a_chain_is_one_entry_and_only_its_last_commit_learns_the_state,
    only_the_next_writer_sees_an_undecided_commit,
    a_prompt_client_gets_the_pages_with_the_writer,
    a_chain_is_sent_again_after_its_node_has_crashed,
    no_commit_waits_for_a_slow_successor_which_keeps_the_writer,
    a_transaction_without_changes_passes_the_writer_on_and_ends_after_its_predecessor,
    nobody_builds_on_a_commit_that_the_leader_may_reject,
    a_chain_survives_the_loss_of_a_remote_leader_and_a_transfer,
    a_lost_commit_fails_every_transaction_that_has_seen_it,
    the_leader_commits_only_a_prefix,
    a_busy_node_starves_nobody,
    a_waiting_client_gets_the_writer_that_a_stopped_one_loses,
);
