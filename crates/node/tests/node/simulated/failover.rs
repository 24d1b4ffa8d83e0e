//! Requests that a follower has forwarded to a leader that stops responding.

use super::mode::test_in_both_modes;
use super::world::{World, rows, simulated, write};
use sqlrep_core::ReadLevel;
use sqlrep_service::Role;
use sqlrep_sql::Value;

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

test_in_both_modes!(forwarded_requests_are_served_by_the_next_leader);
