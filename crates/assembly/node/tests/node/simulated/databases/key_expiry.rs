//! The table of idempotency keys, which all databases share, drains when it is full.

use super::{assert_equal, open, start, sum};
use crate::simulated::mode::test_in_both_modes;
use crate::simulated::sessions::{leader, request_of};
use crate::simulated::world::{LIMIT, World, simulated};
use sqlrep_core::{IdempotencyKey, KeyLimits, LogIndex, WriteError};
use sqlrep_disk::Loss;
use sqlrep_node::Node;
use sqlrep_service::{Response, WriteOptions};
use sqlrep_sql::Rules;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const AGE: Duration = Duration::from_secs(5);
const NAMES: [&str; 2] = ["default", "a"];

fn world(seed: u64) -> World {
    let mut world = World::new(seed);
    world.configure = |_, options| {
        options.key_age = AGE;
        options.key_limits = Some(KeyLimits {
            table_bytes: 500,
            ..KeyLimits::default()
        });
    };
    world
}

fn applied(node: &Node) -> LogIndex {
    node.status().log.applied.unwrap().index
}

/// Inserts 1 under the key `number`, which also selects the database.
async fn insert(node: &Node, number: usize, known: LogIndex) -> Result<Response, WriteError> {
    let key = IdempotencyKey::new(&number.to_string()).unwrap();
    let options = WriteOptions {
        key: Some(key.known_at(known)),
        ..WriteOptions::default()
    };
    let database = open(node, NAMES[number % 2]).await;
    let request = request_of(&["INSERT INTO t (x) VALUES (1)"]);
    database.execute(request, options).await
}

/// Inserts under the keys from `first` until the table is full. Returns the rejected key.
async fn fill(node: &Node, first: usize) -> usize {
    for number in first..first + 100 {
        if let Err(error) = insert(node, number, applied(node)).await {
            assert_eq!(error, WriteError::KeyTableFull);
            return number;
        }
    }
    panic!("the table doesn't fill up");
}

fn warning(nodes: &[Node]) -> Option<String> {
    let admin = nodes[leader(nodes)].admin();
    let mut problems = admin.monitor().unwrap().own_problems().into_iter();
    let problem = problems.find(|problem| problem.kind == "key_table_near_limit")?;
    Some(problem.message)
}

async fn wait_until_drained(nodes: &[Node]) {
    let drained = async {
        while warning(nodes).is_some() {
            sleep(AGE / 10).await;
        }
    };
    timeout(LIMIT, drained).await.unwrap();
}

fn keyed_writes_continue_past_the_limit_and_run_once() {
    simulated(async || {
        let mut world = world(1);
        let mut nodes = start(&mut world, &NAMES).await;
        let known = applied(&nodes[0]);
        let mut count = 0;
        for at in 0..3 {
            let first = count;
            count = fill(&nodes[at], first).await;
            assert!(count > first);
            assert!(warning(&nodes).unwrap().contains("100% full"));
            wait_until_drained(&nodes).await;
            drop(nodes);
            (0..3).for_each(|at| world.power_loss(at, Loss::Everything));
            nodes = world.ready().await;
        }
        for (number, node) in nodes.iter().enumerate() {
            let late = insert(node, number, known).await;
            assert_eq!(late.unwrap_err(), WriteError::KeyExpired);
            assert!(insert(node, count - 1, known).await.unwrap().replayed);
        }
        let rows = sum(&nodes, "default").await + sum(&nodes, "a").await;
        assert_eq!(usize::try_from(rows), Ok(count));
        assert_equal(&nodes).await;
    });
}

fn a_table_that_was_full_before_the_upgrade_drains_by_itself() {
    simulated(async || {
        let mut world = world(2);
        world.rules_max = Rules::V9;
        let nodes = start(&mut world, &NAMES).await;
        let count = fill(&nodes[0], 0).await;
        assert!(warning(&nodes).unwrap().contains("key_expiry_by_age=true"));
        for node in nodes {
            Box::pin(node.stop()).await;
        }
        world.rules_max = Rules::default();
        let nodes = world.ready().await;
        wait_until_drained(&nodes).await;
        assert!(fill(&nodes[1], count).await > count);
    });
}

test_in_both_modes!(
    keyed_writes_continue_past_the_limit_and_run_once,
    a_table_that_was_full_before_the_upgrade_drains_by_itself,
);
