//! Health checks respond promptly, and report a healthy node, while SQL occupies the node.

use super::mode::test_in_mode;
use super::world::{World, rows, simulated, write};
use sqlrep_core::ReadLevel;
use sqlrep_node::Node;
use sqlrep_service::Role;
use sqlrep_sql::{Parameter, Request, Value};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Maximum duration of a health check, in simulated time.
const RESPONSE_MAX: Duration = Duration::from_millis(100);

async fn assert_healthy(nodes: &[Node]) {
    // Let the concurrent statement reach its worker.
    sleep(Duration::from_millis(10)).await;
    for node in nodes {
        let started = Instant::now();
        let health = node.admin().health(false, Duration::from_secs(30)).await;
        assert!(started.elapsed() < RESPONSE_MAX, "{:?}", started.elapsed());
        assert_eq!((health.leader_contact, health.database), (Ok(()), Ok(())));
    }
}

fn a_node_whose_readers_are_busy_is_healthy() {
    simulated(async || {
        let mut world = World::new(1);
        world.cost = |worker| match worker {
            "reader" => Duration::from_secs(5),
            _ => Duration::from_micros(50),
        };
        let nodes = world.ready().await;
        let query = rows(&nodes[0], "SELECT 2", ReadLevel::None);
        let (result, ()) = tokio::join!(query, assert_healthy(&nodes));
        assert_eq!(result, Some(vec![vec![Value::Integer(2)]]));
    });
}

/// The write uses the entire budget for in-flight request bytes on the connection to the leader.
fn a_follower_that_forwards_a_large_write_is_healthy() {
    simulated(async || {
        let mut world = World::new(2);
        world.cost = |worker| match worker {
            "log-writer" => Duration::from_millis(100),
            _ => Duration::from_micros(50),
        };
        let nodes = world.ready().await;
        write(&nodes[0], "CREATE TABLE t (length)".to_owned()).await;
        let is_follower = |node: &&Node| node.admin().role() != Role::Leader;
        let follower = nodes.iter().find(is_follower).unwrap();
        let mut request = Request::execute("INSERT INTO t VALUES (length(?))");
        let blob = Value::Blob(vec![0; 32 << 20]);
        request.statements[0].parameters = vec![Parameter::Positional(blob)];
        let written = Box::pin(follower.execute(request));
        let (written, ()) = tokio::join!(written, assert_healthy(&nodes));
        written.unwrap();
    });
}

test_in_mode!(
    statement, Statement:
    a_node_whose_readers_are_busy_is_healthy,
    a_follower_that_forwards_a_large_write_is_healthy,
);
