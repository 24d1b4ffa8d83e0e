//! Several databases in one cluster.

mod backups;
mod catalog;
mod copies;
mod feed;
mod isolation;
mod key_expiry;
mod limits;
mod lookahead;
mod losses;
mod races;
mod shutdown;
pub(super) mod storage;
mod takeovers;
mod upgrade;
mod writers;

use super::sessions::{integers, request_of};
use super::world::World;
use sqlrep_core::{ReadLevel, WriteError};
use sqlrep_node::Node;
use sqlrep_service::catalog::{Catalog, NamedDatabase};
use sqlrep_service::{QueryOptions, Response, WriteOptions};
use sqlrep_sql::Request;
use std::sync::Arc;

type Handle = Arc<dyn NamedDatabase>;

const SUM: &str = "SELECT coalesce(sum(x), 0) FROM t";

fn catalog(node: &Node) -> &dyn Catalog {
    node.catalog()
}

async fn open(node: &Node, name: &str) -> Handle {
    catalog(node).open(name).await.unwrap()
}

/// Starts a cluster in which each of `names` is a database with the table `t`.
pub(super) async fn start(world: &mut World, names: &[&str]) -> Vec<Node> {
    let nodes = world.ready().await;
    enable(&nodes[0]).await.unwrap();
    for name in names {
        if *name != "default" {
            catalog(&nodes[0]).create(name).await.unwrap();
        }
        write(&nodes[0], name, "CREATE TABLE t (x, filler)").await;
    }
    nodes
}

async fn try_write(database: &Handle, sql: &str) -> Result<Response, WriteError> {
    database
        .execute(request_of(&[sql]), WriteOptions::default())
        .await
}

pub(super) async fn write(node: &Node, name: &str, sql: &str) {
    let reply = try_write(&open(node, name).await, sql).await.unwrap().reply;
    assert!(!reply.all_failed(), "{reply:?}");
}

async fn insert(node: &Node, name: &str, x: i64) {
    write(node, name, &format!("INSERT INTO t (x) VALUES ({x})")).await;
}

/// Adds rows of 100 kB with `x` = 1.
async fn fill(node: &Node, name: &str, rows: u32) {
    let sql = format!(
        "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows}) \
         INSERT INTO t SELECT 1, randomblob(100000) FROM n"
    );
    write(node, name, &sql).await;
}

fn at_level(level: ReadLevel) -> QueryOptions {
    QueryOptions {
        level,
        ..QueryOptions::linearizable()
    }
}

async fn sum_at(database: &Handle, level: ReadLevel) -> i64 {
    let response = database.query(Request::query(SUM), at_level(level)).await;
    integers(&response.unwrap().reply)[0][0]
}

/// Returns the sum of `x`, which must be the same on all nodes.
pub(super) async fn sum(nodes: &[Node], name: &str) -> i64 {
    let mut sums = Vec::new();
    for node in nodes {
        sums.push(sum_at(&open(node, name).await, ReadLevel::Linearizable).await);
    }
    assert!(sums.iter().all(|sum| *sum == sums[0]), "{name}: {sums:?}");
    sums[0]
}

/// Checks that all nodes have the same databases, byte for byte.
async fn assert_equal(nodes: &[Node]) {
    let comparison = nodes[0].admin().compare(super::world::LIMIT).await;
    let checksums = Vec::from_iter(comparison.members.iter().map(|it| it.checksum));
    assert!(
        checksums[0].is_some() && checksums.iter().all(|it| *it == checksums[0]),
        "{comparison:?}"
    );
}

pub(crate) async fn enable(node: &Node) -> Result<(), sqlrep_service::AdminError> {
    let values = [("databases".to_owned(), "true".to_owned())].into();
    let wait_max = std::time::Duration::from_secs(30);
    node.admin()
        .change_settings(values, wait_max)
        .await
        .map(drop)
}
