//! Transactions that take long, or change many pages.

use super::{
    COUNTER, Client, INCREMENT, SECOND, assert_fails, connect, connect_with, mount, new_key,
    prepare, start,
};
use crate::simulated::mode::test_in_mode;
use crate::simulated::sessions::query_integer;
use crate::simulated::world::{World, simulated, write};
use sqlrep_page_client::{ClientError, hello};
use sqlrep_pages_wire::FailureKind;
use sqlrep_pages_wire::work::Work;
use sqlrep_sql::Rules;
use std::cell::Cell;
use std::time::Duration;
use tokio::time::{Instant, sleep};

async fn work(client: &mut Client, seconds: u32) -> Result<(), ClientError> {
    for _ in 0..seconds {
        sleep(SECOND).await;
        client.report(Work::Continues(client.state)).await?;
    }
    Ok(())
}

fn work_extends_the_writer_until_the_client_is_idle_or_reaches_the_total() {
    simulated(async || {
        let (nodes, leader, follower) = start(&mut World::new(261)).await;
        for (total, working, held) in [(12, 5, 9), (12, 11, 12), (0, 3, 4)] {
            let service = mount(&nodes[follower], |options| {
                (options.writer_timeout, options.working_timeout) = (4 * SECOND, total * SECOND);
            });
            let mut client = connect_with(&service, hello(1)).await.unwrap();
            prepare(&mut client, INCREMENT).await;
            let since = Instant::now();
            let other = write(&nodes[leader], INCREMENT.to_owned());
            tokio::join!(work(&mut client, working), other).0.unwrap();
            assert_eq!(since.elapsed().as_secs(), held);
            assert_fails(
                work(&mut client, 1).await,
                FailureKind::Conflict,
                "write lock",
            );

            // Without another write, the transaction isn't lost with the writer.
            let change = prepare(&mut client, INCREMENT).await;
            work(&mut client, 14).await.unwrap();
            client.commit(&change, new_key()).await.unwrap();
        }
        assert_eq!(query_integer(&nodes[0], COUNTER).await, 16);
    });
}

fn a_large_commit_needs_space_on_its_node_the_leader_and_a_majority() {
    simulated(async || {
        let mut world = World::with_size(262, 5);
        let (nodes, leader, _) = start(&mut world).await;
        let [own, a, b, c] = [1, 2, 3, 4].map(|offset| (leader + offset) % 5);
        let mut client = connect(&nodes[own]).await;
        for (small, fits) in [
            (&[own][..], false),
            (&[leader], false),
            (&[a, b, c], false),
            (&[a, b], true),
        ] {
            for (at, disk) in world.disks.iter().enumerate() {
                disk.set_free_bytes(small.contains(&at).then_some(1 << 30));
            }
            client.report(Work::Uploads(200 << 20)).await.unwrap();
            let checked = client.report(Work::Uploads(300 << 20)).await;
            match fits {
                true => checked.unwrap(),
                false => assert_fails(checked, FailureKind::TooLarge, "needs 1200 MiB of free"),
            }
        }
    });
}

fn a_large_commit_keeps_its_turn_on_slow_nodes() {
    thread_local!(static IS_SLOW: Cell<bool> = const { Cell::new(false) });
    simulated(async || {
        let mut world = World::new(263);
        world.configure = |_, options| options.transaction_bytes_max = 1 << 20;
        world.cost = |worker| match worker == "pages" && IS_SLOW.get() {
            true => SECOND,
            false => Duration::from_micros(50),
        };
        let (nodes, leader, follower) = start(&mut world).await;
        let mut client = connect(&nodes[follower]).await;
        let change = prepare(&mut client, "INSERT INTO t VALUES (3, zeroblob(22e5))").await;
        IS_SLOW.set(true);
        let (since, other) = (Instant::now(), write(&nodes[leader], INCREMENT.to_owned()));
        tokio::join!(client.commit(&change, new_key()), other)
            .0
            .unwrap();
        assert!(since.elapsed() > 8 * SECOND, "the disks weren't slow");
    });
}

thread_local!(static STALL: Cell<Option<Duration>> = const { Cell::new(None) });

/// Returns a world in which the writer's next job takes the time in [`STALL`].
fn stalling_world(seed: u64) -> World {
    let mut world = World::new(seed);
    world.cost = |worker| {
        let stall = (worker == "writer").then(|| STALL.take()).flatten();
        stall.unwrap_or(Duration::from_micros(50))
    };
    world
}

fn a_large_commit_has_more_time_than_an_ordinary_write() {
    simulated(async || {
        let (nodes, _, follower) = start(&mut stalling_world(265)).await;
        let mut patient = hello(1);
        patient.wait_ms = 60_000;
        let service = mount(&nodes[follower], |_| {});
        let mut client = connect_with(&service, patient).await.unwrap();
        let change = prepare(&mut client, "INSERT INTO t VALUES (3, zeroblob(7e6))").await;
        STALL.set(Some(34 * SECOND));
        let since = Instant::now();
        client.commit(&change, new_key()).await.unwrap();
        assert_eq!(since.elapsed().as_secs(), 34);
    });
}

fn a_split_set_survives_a_stall_of_the_quorum_while_a_part_is_encoded() {
    simulated(async || {
        let mut world = stalling_world(266);
        let (nodes, leader, _) = start(&mut world).await;
        let mut client = connect(&nodes[leader]).await;
        let change = prepare(&mut client, "INSERT INTO t VALUES (3, zeroblob(9e6))").await;
        STALL.set(Some(SECOND));
        let stall = async {
            // The first part takes a second, and the second part the next one.
            sleep(SECOND / 2).await;
            STALL.set(Some(SECOND));
            sleep(SECOND * 6 / 10).await;
            for follower in [1, 2].map(|offset| &nodes[(leader + offset) % 3]) {
                world.network.isolate(follower.id());
            }
            sleep(SECOND).await;
            world.network.heal();
        };
        let (after, ()) = tokio::join!(client.commit(&change, new_key()), stall);
        let (before, after) = (client.state, after.unwrap().unwrap());
        assert_eq!((after.term, after.index), (before.term, before.index + 2));
    });
}

fn only_a_cluster_of_this_release_begins_with_a_limit_of_2_gib() {
    for (rules, page_bytes, pages) in [
        (Rules::default(), "4096", 524_288),
        (Rules::default(), "16384", 131_072),
        (Rules::V7, "4096", 65_536),
    ] {
        simulated(async || {
            let mut world = World::new(264);
            world.rules_max = rules;
            let setting = ("page_bytes".to_owned(), page_bytes.to_owned());
            world.cluster_settings.extend([setting]);
            drop(start(&mut world).await);
            // The nodes are upgraded.
            (0..3).for_each(|at| world.power_loss(at, sqlrep_disk::Loss::Everything));
            world.rules_max = Rules::default();
            let nodes = world.ready().await;
            assert_eq!(
                connect(&nodes[0]).await.welcome.transaction_pages_max,
                pages
            );
        });
    }
}

test_in_mode!(page, Page:
    work_extends_the_writer_until_the_client_is_idle_or_reaches_the_total,
    a_large_commit_needs_space_on_its_node_the_leader_and_a_majority,
    a_large_commit_keeps_its_turn_on_slow_nodes,
    a_large_commit_has_more_time_than_an_ordinary_write,
    a_split_set_survives_a_stall_of_the_quorum_while_a_part_is_encoded,
    only_a_cluster_of_this_release_begins_with_a_limit_of_2_gib,
);
