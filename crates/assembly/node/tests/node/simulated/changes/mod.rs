//! The change feed of a cluster whose nodes crash, lag, diverge and are replaced.

mod delivered;
mod holes;
mod reading;

use super::sessions::leader;
use super::world::{LIMIT, World, write};
use crate::changes::{Seen, TABLE};
use crate::wait_until;
use sqlrep_node::Node;
use sqlrep_service::FeedError;
use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

/// Starts a cluster with the feed on, and creates the table `t`. Also returns the indexes of the
/// leader and the followers.
async fn start(world: &mut World) -> (Vec<Node>, [usize; 3]) {
    let setting = ("change_feed".to_owned(), "true".to_owned());
    world.cluster_settings.extend([setting]);
    let nodes = world.ready().await;
    write(&nodes[0], TABLE.to_owned()).await;
    let leader = leader(&nodes);
    (nodes, [0, 1, 2].map(|offset| (leader + offset) % 3))
}

async fn set_feed(node: &Node, on: bool) {
    let (admin, setting) = (node.admin(), ("change_feed".to_owned(), on.to_string()));
    admin
        .change_settings([setting].into(), LIMIT)
        .await
        .unwrap();
}

/// Inserts each row in its own transaction, with a value of about `bytes` bytes.
async fn insert(node: &Node, ids: RangeInclusive<i64>, bytes: usize) {
    for id in ids {
        let text = format!("'the same' || hex(zeroblob({}))", bytes / 2);
        write(node, format!("INSERT INTO t VALUES ({id}, {text})")).await;
    }
}

/// Returns `first`, followed by the events of the given rows.
fn then_rows(first: Seen, ids: RangeInclusive<i64>) -> Vec<Seen> {
    [first].into_iter().chain(ids.map(Seen::Row)).collect()
}

#[track_caller]
fn assert_unavailable<T: Debug>(result: Result<T, FeedError>, reason: &str) {
    match result {
        Err(FeedError::Unavailable(why)) => assert!(why.contains(reason), "{why}"),
        other => panic!("{other:?}"),
    }
}
