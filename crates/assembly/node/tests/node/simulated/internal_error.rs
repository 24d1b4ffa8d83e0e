//! An internal error while applying an entry. Every node hits the error, no node exits, and all
//! nodes resume service once they have confirmed that their states are equal.
//!
//! `Rules::V1` has such an error: it tracks `EXPLAIN RELEASE` as a RELEASE, although SQLite never
//! executes that RELEASE.

use super::mode::test_in_mode;
use super::world::{World, rows, simulated};
use sqlrep_core::ReadLevel;
use sqlrep_node::Node;
use sqlrep_sql::{Outcome, Request, Rules, SqlError, Statement, Value};

fn poison() -> Request {
    let texts = ["INSERT INTO t VALUES (7)", "EXPLAIN RELEASE x"];
    Request {
        statements: texts.map(Statement::text).into(),
        transaction: true,
        ..Request::default()
    }
}

async fn count(node: &Node) -> i64 {
    let rows = rows(node, "SELECT count(*) FROM t", ReadLevel::Linearizable).await;
    match rows.unwrap()[0][0] {
        Value::Integer(count) => count,
        ref other => panic!("{other:?}"),
    }
}

fn internal_error_on_every_node_stops_no_node() {
    sqlrep_core::memory::expect_task_panic("so the savepoint is open");
    simulated(async || {
        let mut world = World::new(36);
        world.rules_max = Rules::V1;
        let nodes = world.ready().await;
        let create = Request::execute("CREATE TABLE t(a)");
        Box::pin(nodes[0].execute(create)).await.unwrap();
        for round in 1..=3 {
            for node in &nodes {
                let response = Box::pin(node.execute(poison())).await.unwrap();
                let is_internal_error = matches!(
                    response.reply.outcomes.last(),
                    Some(Outcome::Failed(SqlError { code: 2, .. }))
                );
                assert!(is_internal_error, "{response:?}");
            }
            let written = Request::execute("INSERT INTO t VALUES (1)");
            Box::pin(nodes[round - 1].execute(written)).await.unwrap();
            for node in &nodes {
                assert_eq!(count(node).await, i64::try_from(round).unwrap());
            }
        }
        for node in nodes {
            let status = node.status();
            assert_eq!(status.metrics["internal_errors_total"], 9.0);
            assert_eq!(status.metrics["state_repairs_total"], 0.0);
            Box::pin(node.stop()).await;
        }
        // The entries that caused the error are still in the log at the restart.
        let nodes = world.ready().await;
        assert_eq!(count(&nodes[0]).await, 3);
    });
}

test_in_mode!(
    statement, Statement:
    internal_error_on_every_node_stops_no_node,
);
