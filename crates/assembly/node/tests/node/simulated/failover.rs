//! Requests that a follower has forwarded to a leader that stops responding.

use super::mode::test_in_both_modes;
use super::sessions::leader;
use super::world::{World, rows, simulated, write};
use sqlrep_core::ReadLevel;
use sqlrep_service::{Role, SessionOptions};
use sqlrep_sql::{Begin, Value};
use std::time::Duration;
use tokio::time::{Instant, sleep};

fn forwarded_requests_are_served_by_the_next_leader() {
    simulated(async || {
        let mut world = World::new(1);
        let nodes = world.ready().await;
        let leads = |node: &sqlrep_node::Node| node.status().role == Role::Leader;
        let old = nodes.iter().position(leads).unwrap();
        let via = &nodes[(old + 1) % 3];
        write(via, "CREATE TABLE t (x)".to_owned()).await;
        world.network.isolate(nodes[old].id());
        let (weak, linearizable, ()) = tokio::join!(
            rows(via, "SELECT 1", ReadLevel::Weak),
            rows(via, "SELECT 1", ReadLevel::Linearizable),
            write(via, "INSERT INTO t VALUES (1)".to_owned()),
        );
        let written = rows(via, "SELECT count(*) FROM t", ReadLevel::Weak).await;
        for found in [weak, linearizable, written] {
            assert_eq!(found, Some(vec![vec![Value::Integer(1)]]));
        }
    });
}

/// A query that crashed each leader would look like this to a follower.
fn a_query_that_is_lost_each_time_is_not_repeated_until_its_timeout() {
    simulated(async || {
        let mut world = World::new(1);
        let nodes = world.ready().await;
        let (old, via) = (&nodes[leader(&nodes)], &nodes[(leader(&nodes) + 1) % 3]);
        write(via, "CREATE TABLE t (x)".to_owned()).await;
        world.network.set_latency(Duration::from_millis(20));
        let begun = Instant::now();
        // A request that gets through has its response dropped.
        let break_links = async {
            loop {
                sleep(Duration::from_millis(15)).await;
                world.network.cut(old.id(), via.id());
                sleep(Duration::from_millis(26)).await;
                world.network.heal();
            }
        };
        tokio::select! {
            found = rows(via, "SELECT 1", ReadLevel::Weak) => assert_eq!(found, None),
            () = break_links => {}
        }
        assert!(
            begun.elapsed() < Duration::from_secs(1),
            "{:?}",
            begun.elapsed()
        );
    });
}

fn a_weak_session_waits_for_a_leader() {
    simulated(async || {
        let mut world = World::new(1);
        let nodes = world.ready().await;
        let via = &nodes[leader(&nodes)];
        write(via, "CREATE TABLE t (x)".to_owned()).await;
        nodes
            .iter()
            .for_each(|node| world.network.isolate(node.id()));
        sleep(Duration::from_secs(10)).await;
        world.network.heal();
        let mut options = SessionOptions::new(Begin::Read);
        options.level = ReadLevel::Weak;
        Box::pin(via.database().open(options.into())).await.unwrap();
    });
}

test_in_both_modes!(
    forwarded_requests_are_served_by_the_next_leader,
    a_query_that_is_lost_each_time_is_not_repeated_until_its_timeout,
    a_weak_session_waits_for_a_leader,
);
