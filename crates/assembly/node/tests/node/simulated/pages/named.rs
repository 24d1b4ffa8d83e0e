//! The mounts of named databases.

use super::memory::{Memory, connect_with_slot};
use super::{Client, SECOND, assert_fails, execute, new_key, prepare};
use crate::simulated::databases::{start, storage::lag, sum, write};
use crate::simulated::mode::test_in_mode;
use crate::simulated::sessions::leader;
use crate::simulated::world::{World, simulated};
use sqlrep_node::{Node, PageService, PageServiceOptions};
use sqlrep_pages_wire::{FailureKind, Level, board};
use sqlrep_service::catalog::DatabaseError;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const INSERT: &str = "INSERT INTO t (x) VALUES (1)";

/// Mounts a database with leases.
async fn mount(node: &Node, name: &str) -> (Arc<Memory>, PageService, Client) {
    let (board, mut options) = (Memory::new(board::BYTES), PageServiceOptions::default());
    options.board = Some(board.clone());
    options.leases = true;
    let database = node.named_mounts().unwrap().find(name).await.unwrap();
    let service = database.serve(options).unwrap();
    let client = connect_with_slot(&service).await;
    (board, service, client)
}

async fn rows(client: &mut Client) -> i64 {
    client.begin(Level::Linearizable).await.unwrap();
    client.image.integers("SELECT count(*) FROM t").unwrap()[0]
}

fn each_database_has_its_own_writer_and_size_limit() {
    simulated(async || {
        let nodes = start(&mut World::new(301), &["default", "a", "b"]).await;
        for node in &nodes {
            let (mut a, mut b) = (mount(node, "a").await.2, mount(node, "b").await.2);
            let open = prepare(&mut a, INSERT).await;
            execute(&mut b, "INSERT INTO t (x) VALUES (10)").await;
            write(node, "default", "INSERT INTO t (x) VALUES (100)").await;
            let all = node.admin().monitor().unwrap().activity().await.items;
            assert_eq!(
                Vec::from_iter(all.iter().map(|it| it.database.as_deref())),
                [Some("a")]
            );
            a.commit(&open, new_key()).await.unwrap();
        }
        for (name, expected) in [("a", 3), ("b", 30), ("default", 300)] {
            assert_eq!(sum(&nodes, name).await, expected);
        }
        nodes[0].catalog().limit("a", 50_000).await.unwrap();
        for node in &nodes {
            let mut a = mount(node, "a").await.2;
            let large = prepare(&mut a, "INSERT INTO t VALUES (1, zeroblob(60000))").await;
            assert_fails(
                a.commit(&large, new_key()).await,
                FailureKind::TooLarge,
                "size limit",
            );
        }
    });
}

fn a_settlement_delays_no_writer_of_another_database() {
    simulated(async || {
        let nodes = start(&mut World::new(305), &["default", "a", "b"]).await;
        let (mut a, mut b) = (mount(&nodes[0], "a").await.2, mount(&nodes[0], "b").await.2);
        execute(&mut a, INSERT).await;
        sleep(SECOND).await;
        assert!(!a.settle(new_key(), a.state).await.unwrap());
        let since = Instant::now();
        b.begin_chained().await.unwrap();
        assert!(since.elapsed() < SECOND / 10, "{:?}", since.elapsed());
    });
}

/// The key of a commit expires by the index of the state that it builds on.
fn an_idle_database_has_a_recent_state_and_a_valid_lease() {
    simulated(async || {
        let mut world = World::new(302);
        let nodes = start(&mut world, &["a", "b"]).await;
        let (leader, follower) = (&nodes[leader(&nodes)], &nodes[(leader(&nodes) + 1) % 3]);
        world.network.set_latency(Duration::from_millis(10));
        let (board, _service, mut client) = mount(follower, "a").await;
        for round in 0..5 {
            assert_eq!(rows(&mut client).await, round);
            write(leader, "b", INSERT).await;
            let written = leader.status().log.applied.unwrap().index.0;
            sleep(2 * SECOND).await;
            let pinned = client.begin(Level::Linearizable).await.unwrap();
            assert!(pinned.state.index >= written, "{pinned:?}");
            assert!(pinned.counter != 0 && pinned.counter == board.leased_counter());
            write(leader, "a", INSERT).await;
            assert_eq!(board.leased_counter(), 0);
        }
    });
}

fn a_service_stops_when_its_database_loses_the_name() {
    simulated(async || {
        let nodes = start(&mut World::new(303), &["a", "b"]).await;
        let follower = &nodes[(leader(&nodes) + 1) % 3];
        let (board, service, mut client) = mount(follower, "a").await;
        let open = prepare(&mut client, INSERT).await;
        nodes[0].catalog().rename("a", "old").await.unwrap();
        let source = follower.named_mounts().unwrap();
        assert_eq!(source.find("a").await.err(), Some(DatabaseError::NotFound));
        nodes[0].catalog().rename("b", "a").await.unwrap();
        client.commit(&open, new_key()).await.unwrap_err();
        service.stopped().await;
        assert_eq!((board.counter(), board.leased_counter()), (0, 0));
        execute(&mut mount(follower, "a").await.2, INSERT).await;
        assert_eq!((sum(&nodes, "old").await, sum(&nodes, "a").await), (0, 1));
    });
}

fn a_service_stops_when_a_snapshot_replaces_its_store() {
    simulated(async || {
        let mut world = World::new(304);
        world.log_retention_entries = 1;
        let nodes = start(&mut world, &["a", "changed"]).await;
        let (board, service, mut client) = mount(&nodes[(leader(&nodes) + 1) % 3], "a").await;
        assert_eq!(rows(&mut client).await, 0);
        let [_, to] = lag(&world, &nodes, async |from| write(from, "a", INSERT).await).await;
        world.network.heal();
        service.stopped().await;
        assert_eq!((board.counter(), board.leased_counter()), (0, 0));
        client.begin(Level::Linearizable).await.unwrap_err();
        let mut client = mount(to, "a").await.2;
        assert_eq!(rows(&mut client).await, 1);
        execute(&mut client, INSERT).await;
        assert_eq!(sum(&nodes, "a").await, 2);
    });
}

test_in_mode!(page, Page:
    each_database_has_its_own_writer_and_size_limit,
    a_settlement_delays_no_writer_of_another_database,
    an_idle_database_has_a_recent_state_and_a_valid_lease,
    a_service_stops_when_its_database_loses_the_name,
    a_service_stops_when_a_snapshot_replaces_its_store,
);
