//! What one busy database, or many, can take from the others.

use super::{catalog, fill, insert, open, start, sum, try_write};
use crate::simulated::mode::test_in_both_modes;
use crate::simulated::sessions::{leader, metric};
use crate::simulated::world::{World, simulated};
use futures_util::future::join_all;
use sqlrep_node::SESSIONS_MAX;
use sqlrep_service::{SessionError, SessionOptions};
use sqlrep_sql::Begin;
use std::time::Duration;
use tokio::time::{sleep, timeout};

fn sessions_of_one_database_leave_room_for_another() {
    simulated(async || {
        let mut world = World::with_size(1, 1);
        let nodes = start(&mut world, &["busy", "quiet"]).await;
        let begin = async |name| {
            open(&nodes[0], name)
                .await
                .open(SessionOptions::new(Begin::Read).into())
                .await
        };
        let opened = join_all((0..SESSIONS_MAX).map(|_| begin("busy"))).await;
        assert!(opened.iter().all(Result::is_ok));
        assert!(matches!(
            begin("busy").await,
            Err(SessionError::Full { .. })
        ));
        begin("quiet").await.unwrap();
        begin("default").await.unwrap();
    });
}

fn a_waiting_forwarded_write_leaves_room_for_another_database() {
    simulated(async || {
        let mut world = World::new(2);
        world.configure = |_, options| options.client_bytes_max = 100_000;
        let nodes = start(&mut world, &["busy", "quiet"]).await;
        let (from, to) = (&nodes[(leader(&nodes) + 1) % 3], &nodes[leader(&nodes)]);
        let (busy, holder) = (open(from, "busy").await, open(to, "busy").await);
        let session = holder
            .open(SessionOptions::new(Begin::Immediate).into())
            .await
            .unwrap();
        let large = format!("INSERT INTO t VALUES (1, '{}')", "x".repeat(100_000));
        let (written, ()) = tokio::join!(try_write(&busy, &large), async {
            sleep(Duration::from_millis(100)).await;
            insert(from, "quiet", 1).await;
            holder.rollback(session).await.unwrap();
        });
        written.unwrap();
    });
}

fn forks_and_loads_wait_for_checkpoints() {
    simulated(async || {
        let mut world = World::with_size(3, 1);
        world.configure = |_, options| options.version_bytes_max = 1 << 20;
        let nodes = start(&mut world, &["small", "large"]).await;
        // The large database is copied by a load.
        for (source, rows, count, backlog_max) in [("small", 5, 30, 8), ("large", 45, 4, 2)] {
            fill(&nodes[0], source, rows).await;
            let fork = async |number| {
                catalog(&nodes[0])
                    .fork(source, &format!("{source}{number}"))
                    .await
                    .unwrap();
                let durable = nodes[0].status().log.durable.map(|at| at.index);
                let rows = catalog(&nodes[0]).watch().borrow().clone();
                let copies = rows
                    .live()
                    .filter(|row| row.name.starts_with(source) && row.name != source);
                copies
                    .filter(|row| Some(row.binding.since) > durable)
                    .count()
            };
            let backlog = join_all((0..count).map(fork)).await.into_iter().max();
            assert!(backlog <= Some(backlog_max), "{source}: {backlog:?}");
        }
    });
}

fn a_cancelled_load_does_not_delay_the_next() {
    simulated(async || {
        let mut world = World::new(4);
        let nodes = start(&mut world, &["large"]).await;
        fill(&nodes[0], "large", 90).await;
        for (at, node) in nodes.iter().enumerate() {
            let (cancelled, next) = (format!("cancelled{at}"), format!("next{at}"));
            let is_sending = async {
                while metric(node, "load_replicated_pages") < 1.0 {
                    sleep(Duration::from_millis(1)).await;
                }
            };
            let catalog = catalog(node);
            tokio::select! {
                biased;
                () = is_sending => {}
                _ = catalog.fork("large", &cancelled) => panic!("the load wasn't seen"),
            }
            let forked = timeout(Duration::from_secs(4), catalog.fork("large", &next)).await;
            forked.unwrap().unwrap();
        }
    });
}

/// The leader has two parts of its own load in flight when it loses its followers.
fn a_leaders_load_continues_under_its_successor() {
    simulated(async || {
        let mut world = World::new(6);
        let nodes = start(&mut world, &["large"]).await;
        fill(&nodes[0], "large", 120).await;
        let former = leader(&nodes);
        let node = &nodes[former];
        let interrupt = async {
            while metric(node, "load_replicated_pages") < 1000.0 {
                sleep(Duration::from_millis(1)).await;
            }
            world.network.isolate(node.id());
            sleep(Duration::from_secs(3)).await;
            assert_ne!(metric(node, "load_pages"), 0.0);
            world.network.heal();
        };
        let catalog = catalog(node);
        let (forked, ()) = tokio::join!(catalog.fork("large", "copy"), interrupt);
        forked.unwrap();
        assert_ne!(leader(&nodes), former);
        assert_eq!(sum(&nodes, "copy").await, sum(&nodes, "large").await);
    });
}

fn no_write_is_lost_when_writers_are_closed_to_save_memory() {
    simulated(async || {
        let mut world = World::new(5);
        world.configure = |_, options| options.sql_memory_bytes_max = 8 << 20;
        let names = Vec::from_iter((0..24).map(|at| format!("d{at}")));
        let nodes = start(
            &mut world,
            &Vec::from_iter(names.iter().map(String::as_str)),
        )
        .await;
        join_all(names.iter().map(async |name| {
            fill(&nodes[0], name, 5).await;
            join_all(
                nodes
                    .iter()
                    .cycle()
                    .take(9)
                    .map(|node| insert(node, name, 1)),
            )
            .await;
            assert_eq!(sum(&nodes, name).await, 14);
        }))
        .await;
    });
}

test_in_both_modes!(
    a_cancelled_load_does_not_delay_the_next,
    a_leaders_load_continues_under_its_successor,
    no_write_is_lost_when_writers_are_closed_to_save_memory,
    forks_and_loads_wait_for_checkpoints,
    sessions_of_one_database_leave_room_for_another,
    a_waiting_forwarded_write_leaves_room_for_another_database,
);
