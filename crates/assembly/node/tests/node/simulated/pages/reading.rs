//! Pins, changed pages, the board, and the limits on connections.

use super::memory::{Memory, connect_with_slot};
use super::{
    INCREMENT, SECOND, assert_fails, connect, connect_with, counter, execute, mount, start,
};
use crate::simulated::divergence::{corrupt_page, wait_until_converged};
use crate::simulated::mode::test_in_mode;
use crate::simulated::sessions::{leader, metric};
use crate::simulated::world::{LIMIT, World, simulated, write};
use sqlrep_page_client::hello;
use sqlrep_pages_wire::hashes::page_hash;
use sqlrep_pages_wire::{FailureKind, Hello, Level, Request, Response};
use tokio::time::sleep;

fn transaction_keeps_its_snapshot_and_the_next_one_gets_the_changed_pages() {
    simulated(async || {
        let (nodes, leader, follower) = start(&mut World::new(211)).await;
        let grow = "CREATE TABLE u AS SELECT zeroblob(200000)";
        write(&nodes[leader], grow.to_owned()).await;
        let mut client = connect(&nodes[follower]).await;
        let first = client.begin(Level::Linearizable).await.unwrap();
        assert_eq!(first.changed, None);
        let old = client.read(first.state, 1).await.unwrap();
        write(&nodes[leader], INCREMENT.to_owned()).await;
        assert_eq!(client.read(first.state, 1).await.unwrap(), old);
        let hashes = client.hashes(first.state).await.unwrap();
        assert_eq!(hashes.len(), first.state.pages as usize);
        for (number, image) in old.iter() {
            assert_eq!(hashes[number as usize - 1], page_hash(number, image));
        }

        let second = client.begin(Level::Linearizable).await.unwrap();
        assert_eq!(counter(&client), 11);
        assert_eq!(
            (second.changed, second.pages.numbers),
            (Some(vec![1, 2]), vec![1, 2])
        );
        let outdated = client.read(first.state, 1).await;
        assert_fails(outdated, FailureKind::SnapshotLost, "snapshot");
        let outdated = client.hashes(first.state).await;
        assert_fails(outdated, FailureKind::SnapshotLost, "snapshot");

        // `begin` compares the client's copy with the checksum.
        for sql in ["DROP TABLE u", "VACUUM", grow] {
            write(&nodes[leader], sql.to_owned()).await;
        }
        assert!(
            client
                .begin(Level::Linearizable)
                .await
                .unwrap()
                .changed
                .is_some()
        );
        let beyond = client.read(client.state, client.state.pages + 1).await;
        assert_fails(beyond, FailureKind::Incompatible, "outside the database");
    });
}

fn isolated_node_serves_only_local_reads() {
    simulated(async || {
        let mut world = World::new(212);
        let (nodes, leader, follower) = start(&mut world).await;
        let mut client = connect(&nodes[follower]).await;
        client.begin(Level::Local).await.unwrap();
        world.network.isolate(nodes[follower].id());
        write(&nodes[leader], INCREMENT.to_owned()).await;
        let stale = client.begin(Level::Linearizable).await;
        assert_fails(stale, FailureKind::Unavailable, "leader");
        client.begin(Level::Local).await.unwrap();
        assert_eq!(counter(&client), 10);
        assert_fails(
            client.reserve(None, false).await,
            FailureKind::Unavailable,
            "leader",
        );
    });
}

fn board_announces_changes_and_idle_connections_lose_their_pins() {
    simulated(async || {
        let (mut nodes, leader, follower) = start(&mut World::new(213)).await;
        let (board, service) = Memory::mount(&nodes[follower], |_| {});
        let pins = || metric(&nodes[follower], "store_pins");
        let mut clients = Vec::new();
        for _ in 0..1000 {
            let mut client = connect_with_slot(&service).await;
            let pinned = client.begin(Level::Local).await.unwrap();
            assert!(pinned.counter != 0 && pinned.counter == board.counter());
            clients.push(client);
        }
        assert_eq!(pins(), 1000.0);
        let (active, before) = (&mut clients[500], board.counter());
        board.set_active(active, true);

        // A commit through another socket changes this board before the commit is reported.
        let mut writer = connect(&nodes[follower]).await;
        execute(&mut writer, INCREMENT).await;
        assert_ne!(board.counter(), before);
        writer.send(&Request::End).await.unwrap();
        sleep(SECOND).await;
        assert_eq!(pins(), 1.0);
        active.read(active.state, 1).await.unwrap();
        board.set_active(active, false);
        sleep(SECOND).await;
        assert_eq!(pins(), 0.0);

        let pinned = active.begin(Level::Local).await.unwrap();
        assert!(![0, before].contains(&pinned.counter) && counter(active) == 11);
        write(&nodes[leader], INCREMENT.to_owned()).await;
        sleep(SECOND).await;
        assert_ne!(board.counter(), pinned.counter);

        active.begin(Level::Local).await.unwrap();
        Box::pin(nodes.remove(follower).stop()).await;
        assert_eq!(board.counter(), 0);
        assert!(active.begin(Level::Local).await.is_err());
    });
}

fn local_read_finishes_before_a_shutdown_and_no_other_begins() {
    simulated(async || {
        let (mut nodes, leader, follower) = start(&mut World::new(216)).await;
        let (board, service) = Memory::mount(&nodes[follower], |_| {});
        let mut client = connect_with_slot(&service).await;
        client.begin(Level::Local).await.unwrap();
        // The transaction reuses that pin, so the node receives no request.
        sleep(SECOND / 10).await;
        board.set_active(&client, true);
        write(&nodes[leader], INCREMENT.to_owned()).await;
        let read = async {
            sleep(SECOND / 4).await;
            assert_eq!(board.counter(), 0);
            client.read(client.state, 1).await.unwrap();
            assert!(client.begin(Level::Local).await.is_err());
        };
        tokio::join!(Box::pin(nodes.remove(follower).stop()), read);
    });
}

/// Rule 16: a node with a corrupt page serves no pages until it has been repaired, and its clients
/// then discard their caches.
fn quarantined_node_serves_nothing_until_it_is_repaired() {
    simulated(async || {
        let mut world = World::new(214);
        world.populate(150).await;
        corrupt_page(&world.disks[2]);
        let mut nodes = vec![
            world.start_one(0).await.unwrap(),
            world.start_one(1).await.unwrap(),
        ];
        Box::pin(nodes[0].ready(LIMIT)).await.unwrap();
        nodes.push(world.start_one(2).await.unwrap());
        assert_ne!(leader(&nodes), 2);
        let (board, service) = Memory::mount(&nodes[2], |_| {});
        let mut client = connect_with_slot(&service).await;
        let (level, since) = (Level::Local, None);
        let Response::Pinned(pinned) = client.call(&Request::Begin { level, since }).await.unwrap()
        else {
            panic!("expected a pin");
        };
        // Unlike the board, a connection without a slot keeps its pin during the quarantine.
        let mut open = connect(&nodes[2]).await;
        open.call(&Request::Begin { level, since }).await.unwrap();
        open.hashes(pinned.state).await.unwrap();
        world.network.isolate(nodes[2].id());
        assert_fails(
            client.read(pinned.state, 1).await,
            FailureKind::Unavailable,
            "repaired",
        );
        let intact = client.read(pinned.state, pinned.state.pages).await;
        assert_fails(intact, FailureKind::Unavailable, "repaired");
        let hashes = open.hashes(pinned.state).await;
        assert_fails(hashes, FailureKind::Unavailable, "repaired");
        assert_fails(
            client.begin(Level::Local).await,
            FailureKind::Unavailable,
            "repaired",
        );
        sleep(SECOND / 10).await;
        assert_eq!(board.counter(), 0);
        world.network.heal();
        wait_until_converged(&nodes).await;
        let repaired = client.begin(Level::Local).await.unwrap();
        assert_ne!(repaired.state.generation, pinned.state.generation);
        execute(&mut client, "DELETE FROM t WHERE id = 1").await;
    });
}

fn snapshot_install_keeps_open_reads_and_invalidates_caches() {
    simulated(async || {
        let mut world = World::new(215);
        world.log_retention_entries = 1;
        let (nodes, leader, follower) = start(&mut world).await;
        let mut client = connect(&nodes[follower]).await;
        let before = client.begin(Level::Linearizable).await.unwrap().state;
        let old = client.read(before, 1).await.unwrap();
        world.network.isolate(nodes[follower].id());
        let purged = || nodes[leader].status().log.purged.map(|at| at.index.0);
        while purged() <= Some(before.index) {
            let sql = "UPDATE t SET x = randomblob(100000) WHERE id = 2";
            write(&nodes[leader], sql.to_owned()).await;
            nodes[leader].admin().checkpoint().await.unwrap();
        }
        world.network.heal();
        wait_until_converged(&nodes).await;
        assert_eq!(client.read(before, 1).await.unwrap(), old);
        let after = client.begin(Level::Local).await.unwrap();
        assert!(after.state.generation != before.generation && after.changed.is_none());
        execute(&mut client, INCREMENT).await;
    });
}

fn connections_are_limited_and_checked() {
    simulated(async || {
        let nodes = World::with_size(216, 1).ready().await;
        let service = mount(&nodes[0], |options| options.connections_max = 1);
        let connect = async |hello| connect_with(&service, hello).await.map(drop);
        let cluster = "other".to_owned();
        let foreign = connect(Hello {
            cluster,
            ..hello(1)
        })
        .await;
        assert_fails(
            foreign,
            FailureKind::Incompatible,
            "opened in cluster other",
        );
        let cluster = nodes[0].admin().cluster().to_string();
        let first = connect_with(
            &service,
            Hello {
                cluster,
                ..hello(1)
            },
        )
        .await;
        assert_fails(
            connect(hello(2)).await,
            FailureKind::Unavailable,
            "already has 1",
        );
        assert_eq!(metric(&nodes[0], "mount_connections"), 1.0);
        let again = first.unwrap().call(&Request::Hello(hello(1))).await;
        assert_fails(again, FailureKind::Incompatible, "already open");
        connect(hello(2)).await.unwrap();
    });
}

test_in_mode!(page, Page:
    transaction_keeps_its_snapshot_and_the_next_one_gets_the_changed_pages,
    isolated_node_serves_only_local_reads,
    board_announces_changes_and_idle_connections_lose_their_pins,
    local_read_finishes_before_a_shutdown_and_no_other_begins,
    quarantined_node_serves_nothing_until_it_is_repaired,
    snapshot_install_keeps_open_reads_and_invalidates_caches,
    connections_are_limited_and_checked,
);
