//! Rule 48: mounts with read leases, their board and the shared cache.

use super::memory::{Memory, connect_with_slot};
use super::{Client, INCREMENT, SECOND, assert_fails, counter, execute, start};
use crate::simulated::mode::test_in_mode;
use crate::simulated::sessions::metric;
use crate::simulated::world::{World, simulated, write};
use sqlrep_node::{CacheMemory, Node};
use sqlrep_pages_wire::{FailureKind, Level, Request, State, board, shared_pages};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Connects to a mount with leases, and waits until the node has a lease.
async fn connect_with_lease(node: &Node) -> (Arc<Memory>, Client) {
    let (board, service) = Memory::mount(node, |options| options.leases = true);
    let mut client = connect_with_slot(&service).await;
    client.begin(Level::Linearizable).await.unwrap();
    sleep(SECOND / 2).await;
    (board, client)
}

/// Begins a read that later transactions can reuse, and returns its counter.
async fn begin_reusable(board: &Memory, client: &mut Client) -> u64 {
    let counter = client.begin(Level::Linearizable).await.unwrap().counter;
    assert!(counter != 0 && counter == board.leased_counter());
    counter
}

fn reads_take_no_round_trip_and_writes_take_one_or_three() {
    simulated(async || {
        let mut world = World::new(221);
        let (nodes, leader, _) = start(&mut world).await;
        let round_trip = Duration::from_millis(30);
        world.network.set_latency(round_trip / 2);
        let mut clients = Vec::new();
        for node in &nodes {
            clients.push(connect_with_lease(node).await.1);
        }
        let round_trips = |since: Instant| since.elapsed().div_duration_f64(round_trip).round();
        for (round, at) in (11..).zip((0..3).cycle().take(12)) {
            let began = Instant::now();
            execute(&mut clients[at], INCREMENT).await;
            let expected = if at == leader { 1.0 } else { 3.0 };
            assert_eq!(round_trips(began), expected, "round {round}");
            sleep(round_trip).await;
            let began = Instant::now();
            for client in &mut clients {
                client.begin(Level::Linearizable).await.unwrap();
                assert_eq!(counter(client), round);
            }
            assert_eq!(round_trips(began), 0.0);
        }
        for node in &nodes {
            assert_eq!(metric(node, "mount_lease_misses_total"), 1.0);
        }
    });
}

fn board_is_cleared_before_a_write_completes_and_a_local_read_does_not_restore_it() {
    simulated(async || {
        let mut world = World::new(222);
        let (nodes, leader, follower) = start(&mut world).await;
        world.network.set_latency(Duration::from_millis(10));
        for (at, value) in [(follower, 11), (leader, 12)] {
            let (board, mut client) = connect_with_lease(&nodes[at]).await;
            begin_reusable(&board, &mut client).await;
            write(&nodes[leader], INCREMENT.to_owned()).await;
            assert_eq!(board.leased_counter(), 0);
            client.begin(Level::Local).await.unwrap();
            // The follower hasn't learned of the commit yet.
            assert_eq!(counter(&client), value - i64::from(at == follower));
            assert_eq!(board.leased_counter(), 0);
            begin_reusable(&board, &mut client).await;
            assert_eq!(counter(&client), value);
        }
    });
}

/// The client stops reusing its pin by itself, because its node may be frozen.
fn pin_is_reusable_only_if_the_lease_outlasts_it() {
    simulated(async || {
        let mut world = World::new(223);
        let (nodes, leader, follower) = start(&mut world).await;
        let (_board, mut client) = connect_with_lease(&nodes[follower]).await;
        world.network.isolate(nodes[follower].id());
        let reads = async {
            let mut reusable_until = None;
            while let Ok(pinned) = client.begin(Level::Linearizable).await {
                if pinned.counter != 0 {
                    reusable_until = Some(Instant::now() + board::LEASE);
                }
                sleep(Duration::from_millis(1)).await;
            }
            reusable_until.unwrap()
        };
        let written = async {
            write(&nodes[leader], INCREMENT.to_owned()).await;
            Instant::now()
        };
        let (reusable_until, written) = tokio::join!(reads, written);
        assert!(reusable_until < written);
    });
}

fn write_waits_for_the_clients_of_a_board_that_cannot_be_written() {
    simulated(async || {
        let (nodes, leader, follower) = start(&mut World::new(224)).await;
        let (board, mut client) = connect_with_lease(&nodes[follower]).await;
        let began = Instant::now();
        begin_reusable(&board, &mut client).await;
        board.is_broken.store(true, Ordering::Relaxed);
        write(&nodes[leader], INCREMENT.to_owned()).await;
        assert!(began.elapsed() >= board::LEASE);
        let pinned = client.begin(Level::Linearizable).await.unwrap();
        assert_eq!((pinned.counter, counter(&client)), (0, 11));
        let began = Instant::now();
        write(&nodes[leader], INCREMENT.to_owned()).await;
        assert!(began.elapsed() < board::LEASE / 2);
    });
}

/// Rule 52: the board is a file, so Raft's thread leaves it to a worker.
fn write_waits_no_longer_than_the_clients_of_a_board_that_hangs() {
    simulated(async || {
        let mut world = World::new(229);
        world.cost = |worker| match worker {
            "boards" => 60 * SECOND,
            _ => Duration::from_micros(50),
        };
        let (nodes, leader, follower) = start(&mut world).await;
        for at in [leader, follower] {
            let (board, mut client) = connect_with_lease(&nodes[at]).await;
            let began = Instant::now();
            begin_reusable(&board, &mut client).await;
            write(&nodes[leader], INCREMENT.to_owned()).await;
            let took = began.elapsed();
            assert!((board::LEASE..2 * board::LEASE).contains(&took), "{took:?}");
        }
    });
}

/// Rule 52: such a client can't begin to read, so it would block all writers for nothing.
fn client_loses_the_writer_while_its_board_hangs() {
    simulated(async || {
        let mut world = World::new(230);
        world.cost = |worker| match worker {
            "boards" => 60 * SECOND,
            _ => Duration::from_micros(50),
        };
        let (nodes, leader, follower) = start(&mut world).await;
        let (board, mut client) = connect_with_lease(&nodes[follower]).await;
        begin_reusable(&board, &mut client).await;
        // This write makes the follower update its board, which hangs.
        write(&nodes[leader], INCREMENT.to_owned()).await;
        assert!(client.reserve(None, false).await.unwrap());

        let began = Instant::now();
        write(&nodes[leader], INCREMENT.to_owned()).await;
        let took = began.elapsed();
        assert!((SECOND / 2..2 * SECOND).contains(&took), "{took:?}");
    });
}

fn board_without_leases_never_serves_a_linearizable_read() {
    simulated(async || {
        let (nodes, _, follower) = start(&mut World::new(225)).await;
        let (plain, _service) = Memory::mount(&nodes[follower], |_| {});
        let (board, mut client) = connect_with_lease(&nodes[follower]).await;
        let counter = begin_reusable(&board, &mut client).await;
        assert_eq!((plain.counter(), plain.leased_counter()), (counter, 0));
    });
}

/// Requests each page of the client's state alone, which adds it to the shared cache.
async fn fill_cache(client: &mut Client) {
    let (state, count) = (client.state, 1);
    for first in 1..=state.pages {
        let request = Request::Read {
            state,
            first,
            count,
        };
        client.call(&request).await.unwrap();
    }
}

/// Returns the pages of the client's state that the cache has, which must be correct.
fn cached_pages(cache: &Memory, client: &Client) -> Vec<u32> {
    let state: &State = &client.state;
    let pages = (1..).zip(client.image.bytes.chunks(client.image.page_bytes));
    let hits = pages.filter(|(number, expected)| {
        let (words, mut image) = (|offset| cache.word(offset), vec![0; expected.len()]);
        let is_hit = shared_pages::read((cache.bytes(), words), state, *number, &mut image);
        assert!(!is_hit || image == *expected, "page {number}");
        is_hit
    });
    hits.map(|(number, _)| number).collect()
}

fn shared_cache_loses_only_changed_pages_and_serves_old_and_new_snapshots() {
    simulated(async || {
        let (nodes, leader, follower) = start(&mut World::new(226)).await;
        let grow = "CREATE TABLE u AS SELECT randomblob(9000)";
        write(&nodes[leader], grow.to_owned()).await;
        let cache = Memory::new(1 << 20);
        let (_board, service) = Memory::mount(&nodes[follower], |options| {
            options.cache = Some(cache.clone());
        });
        let mut old = connect_with_slot(&service).await;
        let mut new = connect_with_slot(&service).await;
        old.begin(Level::Linearizable).await.unwrap();
        assert_eq!(cached_pages(&cache, &old), [0; 0], "a scan isn't cached");
        fill_cache(&mut old).await;
        assert_eq!(cached_pages(&cache, &old), [1, 2, 3, 4, 5]);

        write(&nodes[leader], INCREMENT.to_owned()).await;
        new.begin(Level::Linearizable).await.unwrap();
        assert_eq!(cached_pages(&cache, &new), [3, 4, 5]);
        fill_cache(&mut new).await;
        assert_eq!(cached_pages(&cache, &new), [1, 2, 3, 4, 5]);
        assert_eq!(cached_pages(&cache, &old), [0; 0]);

        for sql in ["DROP TABLE u", "VACUUM", grow] {
            write(&nodes[leader], sql.to_owned()).await;
        }
        cache.is_broken.store(true, Ordering::Relaxed);
        let outdated = new.begin(Level::Linearizable).await;
        assert_fails(outdated, FailureKind::Unavailable, "shared cache");
        cache.is_broken.store(false, Ordering::Relaxed);
        new.begin(Level::Linearizable).await.unwrap();
        assert!(cached_pages(&cache, &new).len() <= 1);
    });
}

/// Such a page may have changed in a state in between, which another connection has just pinned.
fn shared_cache_loses_the_pages_that_are_cut_off() {
    simulated(async || {
        let (nodes, leader, follower) = start(&mut World::new(227)).await;
        let grow = "CREATE TABLE u AS SELECT randomblob(9000)";
        write(&nodes[leader], grow.to_owned()).await;
        let cache = Memory::new(1 << 20);
        let (_board, service) = Memory::mount(&nodes[follower], |options| {
            options.cache = Some(cache.clone());
        });
        let mut old = connect_with_slot(&service).await;
        old.begin(Level::Linearizable).await.unwrap();
        fill_cache(&mut old).await;
        assert_eq!(cached_pages(&cache, &old), [1, 2, 3, 4, 5]);
        for sql in ["DROP TABLE u", "VACUUM"] {
            write(&nodes[leader], sql.to_owned()).await;
        }
        let mut new = connect_with_slot(&service).await;
        new.begin(Level::Linearizable).await.unwrap();
        assert_eq!(new.state.pages, 2);
        let cached = cached_pages(&cache, &old);
        assert!(cached.iter().all(|number| *number <= 2), "{cached:?}");
    });
}

test_in_mode!(page, Page:
    shared_cache_loses_the_pages_that_are_cut_off,
    reads_take_no_round_trip_and_writes_take_one_or_three,
    board_is_cleared_before_a_write_completes_and_a_local_read_does_not_restore_it,
    pin_is_reusable_only_if_the_lease_outlasts_it,
    write_waits_for_the_clients_of_a_board_that_cannot_be_written,
    write_waits_no_longer_than_the_clients_of_a_board_that_hangs,
    client_loses_the_writer_while_its_board_hangs,
    board_without_leases_never_serves_a_linearizable_read,
    shared_cache_loses_only_changed_pages_and_serves_old_and_new_snapshots,
);
