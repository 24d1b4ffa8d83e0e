//! Commits and the queue for the writer, on a healthy cluster.

use super::{
    COUNTER, INCREMENT, SECOND, assert_fails, connect, connect_with, counter, execute, mount,
    new_key, prepare, start,
};
use crate::simulated::mode::test_in_mode;
use crate::simulated::sessions::{assert_same_state, commit, metric, open, query_integer, run};
use crate::simulated::world::{World, simulated, write};
use sqlrep_node::PageServiceOptions;
use sqlrep_page_client::hello;
use sqlrep_pages_wire::{FailureKind, Level, OFFER_TIME, Request, Response};
use sqlrep_sql::Begin;
use std::cell::Cell;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// Rule 46: writers on all nodes take turns with each other and with SQL sessions, and no update is
/// lost.
fn writers_on_every_node_take_turns() {
    for pipelined in [false, true] {
        simulated(async || {
            let mut world = World::new(201);
            let setting = ("pipelined_transactions".to_owned(), pipelined.to_string());
            world.cluster_settings.extend([setting]);
            let (nodes, ..) = start(&mut world).await;
            let (mut writers, order) = (JoinSet::new(), Arc::new(Mutex::new(Vec::new())));
            for number in 0..6 {
                let (mut client, order) = (connect(&nodes[number % 3]).await, order.clone());
                writers.spawn(async move {
                    for _ in 0..10 {
                        execute(&mut client, INCREMENT).await;
                        order.lock().unwrap().push(number);
                    }
                });
            }
            for node in nodes.iter().cycle().take(10) {
                let session = open(node, Begin::Immediate).await;
                run(node, session, &[INCREMENT]).await.unwrap();
                let (committed, ()) =
                    tokio::join!(commit(node, session), write(node, INCREMENT.to_owned()));
                committed.unwrap();
            }
            writers.join_all().await;
            assert_eq!(query_integer(&nodes[0], COUNTER).await, 10 + 60 + 20);
            assert_same_state(&nodes).await;
            let order = order.lock().unwrap();
            let is_fair = |turns: &[usize]| (0..6).all(|writer| turns.contains(&writer));
            assert!(order.windows(12).all(is_fair), "{order:?}");
        });
    }
}

fn first_commit_creates_the_database_and_reports_the_state_after_it() {
    simulated(async || {
        let nodes = World::new(202).ready().await;
        for node in &nodes {
            let mut client = connect(node).await;
            let sql = "CREATE TABLE IF NOT EXISTS t (x); INSERT INTO t VALUES (1)";
            let change = prepare(&mut client, sql).await;
            let after = client.commit(&change, new_key()).await.unwrap();
            assert_eq!(after, Some(client.begin(Level::Local).await.unwrap().state));
        }
        assert_eq!(query_integer(&nodes[0], "SELECT sum(x) FROM t").await, 3);
    });
}

fn queue_reports_other_transactions_and_an_offer_expires() {
    simulated(async || {
        let (nodes, leader, follower) = start(&mut World::new(203)).await;
        let mut first = connect(&nodes[leader]).await;
        let mut second = connect(&nodes[follower]).await;
        let change = prepare(&mut first, INCREMENT).await;
        let base = Some(second.begin(Level::Linearizable).await.unwrap().state);
        let reserve = |offer| Request::Reserve { base, offer };
        assert_eq!(second.call(&reserve(true)).await.unwrap(), Response::Queued);
        assert_eq!(
            second.call(&Request::Release).await.unwrap(),
            Response::Released
        );
        let holder = || nodes[leader].admin().writer_holder();
        assert_eq!(holder().unwrap().waiting, 0);

        assert_eq!(second.call(&reserve(true)).await.unwrap(), Response::Queued);
        sleep(10 * SECOND).await;
        first.commit(&change, new_key()).await.unwrap();
        assert_eq!(second.receive().await.unwrap(), Response::Outdated);
        assert!(holder().is_some());
        sleep(2 * OFFER_TIME).await;
        assert_eq!(holder(), None);
        assert_eq!(
            second.call(&reserve(false)).await.unwrap(),
            Response::Outdated
        );
        assert_eq!(holder(), None);

        // A rollback frees the writer before the next request can find it busy.
        second.begin_writing().await.unwrap();
        assert_eq!(
            second.call(&Request::Release).await.unwrap(),
            Response::Released
        );
        let (base, offer) = (None, false);
        let response = first.call(&Request::Reserve { base, offer }).await;
        assert_eq!(response.unwrap(), Response::Granted);
    });
}

/// Four writers keep the writer for 10 ms each, and a fifth waits for about 15 ms at a time.
fn a_client_that_retries_after_a_short_timeout_gets_its_turn() {
    for chains in [false, true] {
        simulated(async || {
            let (nodes, _, follower) = start(&mut World::new(211)).await;
            let service = mount(&nodes[follower], |options| options.chains = chains);
            let mut patient = JoinSet::new();
            for process in 1..=4 {
                let mut client = connect_with(&service, hello(process)).await.unwrap();
                patient.spawn(async move {
                    loop {
                        client.begin_chained().await.unwrap();
                        sleep(Duration::from_millis(10)).await;
                        client.call(&Request::Release).await.unwrap();
                    }
                });
            }
            sleep(SECOND).await;

            let mut impatient = connect_with(&service, hello(5)).await.unwrap();
            let mut turns = 0;
            // With a fixed timeout, each turn could come just as the client gives up.
            for timeout_ms in (12..=18).cycle().take(100) {
                let level = Level::Local;
                impatient.request_writer(level, true).await.unwrap();
                let turn =
                    async { while impatient.receive().await.unwrap() == Response::Queued {} };
                let limit = Duration::from_millis(timeout_ms);
                turns += u32::from(tokio::time::timeout(limit, turn).await.is_ok());
                impatient.send(&Request::Release).await.unwrap();
                while impatient.receive().await.unwrap() != Response::Released {}
            }
            assert!(turns >= 15, "{turns} turns with chains={chains}");
        });
    }
}

fn expired_offer_is_released_although_its_client_continues() {
    simulated(async || {
        let mut world = World::new(209);
        let (nodes, leader, follower) = start(&mut world).await;
        let mut clients = Vec::new();
        for _ in 0..100 {
            clients.push(connect(&nodes[follower]).await);
        }
        let mut late = connect(&nodes[follower]).await;
        let base = Some(late.begin(Level::Linearizable).await.unwrap().state);
        write(&nodes[leader], INCREMENT.to_owned()).await;
        world.network.set_latency(4 * OFFER_TIME);
        let response = late.call(&Request::Reserve { base, offer: true }).await;
        assert_eq!(response.unwrap(), Response::Outdated);
        // These requests fill the link, so the release is still waiting when the client continues.
        let (base, offer) = (None, false);
        for client in &mut clients {
            let request = Request::Reserve { base, offer };
            client.send(&request).await.unwrap();
        }
        sleep(2 * OFFER_TIME).await;
        late.call(&Request::Release).await.unwrap();
        drop(clients);
        sleep(SECOND).await;
        assert_eq!(nodes[leader].admin().writer_holder(), None);
    });
}

fn leader_that_is_occupied_for_long_counts_as_busy() {
    thread_local! {
        static WRITER_COST: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    }
    simulated(async || {
        let mut world = World::with_size(208, 1);
        world.cost = |worker| match worker {
            "writer" => WRITER_COST.get(),
            _ => Duration::from_micros(50),
        };
        let (nodes, ..) = start(&mut world).await;
        let mut client = connect(&nodes[0]).await;
        WRITER_COST.set(20 * SECOND);
        let reserve = async {
            sleep(SECOND).await;
            WRITER_COST.set(Duration::ZERO);
            let (base, offer) = (None, false);
            let first = client.call(&Request::Reserve { base, offer }).await;
            assert_eq!(first.unwrap(), Response::Queued);
            assert_eq!(client.receive().await.unwrap(), Response::Granted);
        };
        tokio::join!(write(&nodes[0], INCREMENT.to_owned()), reserve);
    });
}

/// Rule 46: a client that stops loses the writer at the limit, and can then commit only if nothing
/// else was written.
fn stopped_client_loses_the_writer_at_the_limit() {
    simulated(async || {
        let (nodes, leader, follower) = start(&mut World::new(204)).await;
        for (round, at) in (1..).zip([leader, follower]) {
            let service = mount(&nodes[at], |options| options.writer_timeout = 8 * SECOND);
            let mut client = connect_with(&service, hello(4242)).await.unwrap();
            let change = prepare(&mut client, INCREMENT).await;
            let since = Instant::now();
            let holder = nodes[leader].admin().writer_holder().unwrap().client;
            assert_eq!(
                holder,
                format!("process 4242 (test) on node {}", nodes[at].id())
            );
            assert_eq!(metric(&nodes[at], "mount_writer_process_id"), 4242.0);
            write(&nodes[leader], INCREMENT.to_owned()).await;
            assert_eq!(since.elapsed().as_secs(), 8);
            assert_eq!(metric(&nodes[at], "mount_writer_process_id"), 0.0);
            assert_eq!(metric(&nodes[at], "mount_writer_timeouts_total"), 1.0);
            let late = client.commit(&change, new_key()).await;
            assert_fails(late, FailureKind::Conflict, "nothing was written");

            let change = prepare(&mut client, INCREMENT).await;
            sleep(20 * SECOND).await;
            client.commit(&change, new_key()).await.unwrap();
            assert_eq!(query_integer(&nodes[0], COUNTER).await, 10 + 2 * round);

            prepare(&mut client, INCREMENT).await;
            drop(client);
            sleep(SECOND / 10).await;
            assert_eq!(nodes[leader].admin().writer_holder(), None);
        }
    });
}

fn large_transactions_are_forwarded_in_parts_up_to_the_page_limit() {
    simulated(async || {
        let mut world = World::new(205);
        let setting = ("transaction_pages_max".to_owned(), "2600".to_owned());
        world.cluster_settings.extend([setting]);
        let (nodes, _, follower) = start(&mut world).await;
        let mut client = connect(&nodes[follower]).await;
        let change = prepare(&mut client, "INSERT INTO t VALUES (3, zeroblob(11e6))").await;
        let too_large = client.commit(&change, new_key()).await;
        assert_fails(too_large, FailureKind::TooLarge, "transaction_pages_max");
        let change = prepare(&mut client, "INSERT INTO t VALUES (3, zeroblob(1e7))").await;
        let after = client.commit(&change, new_key()).await.unwrap();
        assert_eq!(after, Some(client.begin(Level::Local).await.unwrap().state));
        let length = query_integer(&nodes[0], "SELECT length(x) FROM t WHERE id = 3").await;
        assert_eq!(length, 10_000_000);
        assert_same_state(&nodes).await;
    });
}

fn invalid_commits_are_rejected_and_release_the_writer() {
    simulated(async || {
        let (nodes, leader, follower) = start(&mut World::new(206)).await;
        let mut client = connect(&nodes[follower]).await;
        let mut change = prepare(&mut client, INCREMENT).await;
        let mut commit = client.write(&change, new_key()).await.unwrap();
        commit.digest ^= 1;
        let response = client.call(&Request::Commit(commit)).await;
        assert_fails(response, FailureKind::Rejected, "digest");
        assert_eq!(nodes[leader].admin().writer_holder(), None);
        change.pages.get_mut(&1).unwrap()[18] = 2;
        let response = client.commit(&change, new_key()).await;
        assert_fails(response, FailureKind::Rejected, "write version");
        execute(&mut client, INCREMENT).await;

        let service = mount(&nodes[follower], |options| options.read_only = true);
        let mut reader = connect_with(&service, hello(1)).await.unwrap();
        assert_fails(
            reader.begin_writing().await,
            FailureKind::ReadOnly,
            "read-only",
        );
        assert_eq!(counter(&reader), 11);
        let change = reader.image.execute(INCREMENT).unwrap();
        let response = reader.commit(&change, new_key()).await;
        assert_fails(response, FailureKind::ReadOnly, "read-only");
        let response = reader.settle(new_key(), reader.state).await;
        assert_fails(response, FailureKind::ReadOnly, "read-only");
    });
}

fn statement_mode_is_rejected_by_name() {
    simulated(async || {
        let nodes = World::with_size(207, 1).ready().await;
        let error = nodes[0].page_service(PageServiceOptions::default()).err();
        assert!(error.unwrap().to_string().contains("statement mode"));
    });
}

test_in_mode!(statement, Statement: statement_mode_is_rejected_by_name);
test_in_mode!(page, Page:
    writers_on_every_node_take_turns,
    first_commit_creates_the_database_and_reports_the_state_after_it,
    queue_reports_other_transactions_and_an_offer_expires,
    a_client_that_retries_after_a_short_timeout_gets_its_turn,
    expired_offer_is_released_although_its_client_continues,
    leader_that_is_occupied_for_long_counts_as_busy,
    stopped_client_loses_the_writer_at_the_limit,
    large_transactions_are_forwarded_in_parts_up_to_the_page_limit,
    invalid_commits_are_rejected_and_release_the_writer,
);
