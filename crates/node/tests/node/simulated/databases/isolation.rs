//! What one busy database, or many, can take from the others.

use super::{catalog, fill, insert, open, start, try_write};
use crate::simulated::mode::test_in_both_modes;
use crate::simulated::sessions::leader;
use crate::simulated::world::{World, simulated};
use futures_util::future::join_all;
use sqlrep_node::SESSIONS_MAX;
use sqlrep_service::{SessionError, SessionOptions};
use sqlrep_sql::Begin;
use std::time::Duration;
use tokio::time::sleep;

fn sessions_of_one_database_leave_room_for_another() {
    simulated(async || {
        let mut world = World::with_size(1, 1);
        let nodes = start(&mut world, &["busy", "quiet"]).await;
        let begin = async |name| {
            open(&nodes[0], name)
                .await
                .open(SessionOptions::new(Begin::Read))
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
            .open(SessionOptions::new(Begin::Immediate))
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

test_in_both_modes!(
    forks_and_loads_wait_for_checkpoints,
    sessions_of_one_database_leave_room_for_another,
    a_waiting_forwarded_write_leaves_room_for_another_database,
);
