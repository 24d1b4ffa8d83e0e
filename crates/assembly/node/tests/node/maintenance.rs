//! VACUUM beyond the limits of a transaction, and checkpoints on request, in real clusters.

use crate::builder::TestNode;
use crate::small_segments;
use sqlrep_core::IdempotencyKey;
use sqlrep_node::{Mode, Node};
use sqlrep_service::{QueryOptions, Role, SessionOptions};
use sqlrep_sql::{Begin, Outcome, Reply, Request, Value};
use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(120);

pub(crate) fn builder(directory: &Path, mode: Mode, (name, value): (&str, &str)) -> TestNode {
    let builder = TestNode::new(directory).mode(mode).with(small_segments);
    let setting = [(name.to_owned(), value.to_owned())];
    builder.with(|options| options.cluster_settings.extend(setting))
}

pub(crate) async fn start(builder: TestNode) -> Node {
    let node = Box::pin(builder.start()).await.unwrap();
    node.ready(LIMIT).await.unwrap();
    node
}

/// Starts a leader and a read replica. Without a second voter, a busy host causes no elections.
async fn start_two(directory: &Path, mode: Mode, setting: (&str, &str)) -> [Node; 2] {
    let leader = start(builder(&directory.join("1"), mode, setting)).await;
    let replica = builder(&directory.join("2"), mode, setting).join([leader.raft_address()]);
    let replica = start(replica.non_voter()).await;
    assert_eq!(leader.admin().role(), Role::Leader);
    [leader, replica]
}

fn assert_written(reply: &Reply) {
    let outcomes = &reply.outcomes[..];
    assert!(matches!(outcomes, [Outcome::Written(_)]), "{reply:?}");
}

pub(crate) async fn execute(node: &Node, sql: &str) {
    assert_written(&node.execute(Request::execute(sql)).await.unwrap().reply);
}

async fn number(node: &Node, sql: &str) -> i64 {
    let response = node.query(Request::query(sql), QueryOptions::linearizable());
    let reply = response.await.unwrap().reply;
    if let [Outcome::Rows(rows)] = &reply.outcomes[..]
        && let Value::Integer(number) = rows.values[0][0]
    {
        return number;
    }
    panic!("{sql}: {reply:?}")
}

/// Adds about 150 pages in small transactions, and frees a third of them.
pub(crate) async fn add_free_pages(node: &Node) {
    execute(node, "CREATE TABLE IF NOT EXISTS t (v)").await;
    for _ in 0..3 {
        execute(node, "INSERT INTO t VALUES (randomblob(200000))").await;
    }
    execute(
        node,
        "DELETE FROM t WHERE rowid = (SELECT min(rowid) FROM t)",
    )
    .await;
    assert!(number(node, "PRAGMA freelist_count").await > 0);
}

async fn assert_vacuumed(nodes: &[Node]) {
    for node in nodes {
        assert_eq!(number(node, "PRAGMA freelist_count").await, 0);
        let is_intact = "SELECT integrity_check = 'ok' FROM pragma_integrity_check";
        assert_eq!(number(node, is_intact).await, 1);
        let checksums = [node, &nodes[0]].map(|node| node.status().sqlite.checksum);
        assert_eq!(checksums[0], checksums[1]);
    }
}

async fn stop(nodes: [Node; 2]) {
    for node in nodes.into_iter().rev() {
        Box::pin(node.stop()).await;
    }
}

pub(crate) const SMALL_TRANSACTIONS: (&str, &str) = ("transaction_pages_max", "80");

#[tokio::test]
async fn vacuum_exceeds_the_transaction_limit_through_any_node_and_loses_no_write() {
    for mode in [Mode::Statement, Mode::Page] {
        let directory = tempfile::tempdir().unwrap();
        let nodes = start_two(directory.path(), mode, SMALL_TRANSACTIONS).await;
        execute(&nodes[0], "CREATE TABLE counter AS SELECT 0 AS n").await;
        let mut writes = 0;
        for (through, other) in [(&nodes[0], &nodes[1]), (&nodes[1], &nodes[0])] {
            add_free_pages(through).await;
            let is_done = Cell::new(false);
            let vacuum = async {
                execute(through, "VACUUM").await;
                is_done.set(true);
            };
            let write = async {
                while !is_done.get() {
                    execute(other, "UPDATE counter SET n = n + 1").await;
                    writes += 1;
                }
            };
            tokio::join!(vacuum, write);
            assert_vacuumed(&nodes).await;
        }

        add_free_pages(&nodes[0]).await;
        let keyed = |sql| {
            let key = IdempotencyKey::new("queued").unwrap();
            sqlrep_service::BatchedWrite::new(Request::execute(sql), key)
        };
        let database = nodes[1].database();
        let results = database.execute_batch(vec![keyed("VACUUM")]).await;
        assert_written(&results[0].as_ref().unwrap().reply);
        assert_vacuumed(&nodes).await;

        stop(nodes).await;
        let restarted = builder(&directory.path().join("1"), mode, SMALL_TRANSACTIONS);
        let node = start(restarted).await;
        assert_eq!(number(&node, "SELECT n FROM counter").await, writes);
        assert_eq!(number(&node, "SELECT count(*) FROM t").await, 6);
        Box::pin(node.stop()).await;
    }
}

#[tokio::test]
async fn vacuum_waits_for_an_open_transaction() {
    for mode in [Mode::Statement, Mode::Page] {
        let directory = tempfile::tempdir().unwrap();
        let node = start(builder(directory.path(), mode, SMALL_TRANSACTIONS)).await;
        add_free_pages(&node).await;
        let (database, admin) = (node.database(), node.admin());
        let options = SessionOptions {
            idle_max: LIMIT,
            ..SessionOptions::new(Begin::Immediate)
        };
        let mut session = database.begin(options).await.unwrap();
        let insert = session.run(Request::execute("INSERT INTO t VALUES (1)"));
        assert_written(&insert.await.unwrap());
        let commit = async {
            while admin.writer_holder().unwrap().waiting == 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            session.commit().await.unwrap();
        };
        let (vacuumed, ()) = tokio::join!(node.vacuum(), commit);
        vacuumed.unwrap();
        assert_eq!(number(&node, "SELECT count(*) FROM t").await, 3);
        assert_vacuumed(std::slice::from_ref(&node)).await;
        Box::pin(node.stop()).await;
    }
}

#[tokio::test]
async fn vacuum_exceeds_the_step_budget() {
    for mode in [Mode::Statement, Mode::Page] {
        let directory = tempfile::tempdir().unwrap();
        let node = start(builder(directory.path(), mode, ("steps_max", "2000"))).await;
        add_free_pages(&node).await;
        let rows = format!("INSERT INTO t VALUES (0){}", ", (1)".repeat(99));
        for _ in 0..30 {
            execute(&node, &rows).await;
        }
        execute(&node, "VACUUM").await;
        // The statement would have renumbered the rows.
        assert_eq!(number(&node, "SELECT min(rowid) FROM t").await, 2);
        assert_vacuumed(std::slice::from_ref(&node)).await;
        Box::pin(node.stop()).await;
    }
}

#[tokio::test]
async fn a_requested_checkpoint_includes_the_last_write() {
    for mode in [Mode::Statement, Mode::Page] {
        let directory = tempfile::tempdir().unwrap();
        let nodes = start_two(directory.path(), mode, SMALL_TRANSACTIONS).await;
        for node in &nodes {
            add_free_pages(&nodes[0]).await;
            let last = nodes[0].execute(Request::execute("DROP TABLE t")).await;
            assert!(node.admin().checkpoint().await.unwrap());
            assert!(node.status().log.durable >= last.unwrap().entry);
            assert!(!node.admin().checkpoint().await.unwrap());
        }
        stop(nodes).await;
    }
}

#[tokio::test]
async fn a_node_without_a_leader_is_unready_without_waiting() {
    let directory = tempfile::tempdir().unwrap();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap().to_string();
    let builder = builder(directory.path(), Mode::Page, SMALL_TRANSACTIONS);
    let node = Box::pin(builder.join([address]).start()).await.unwrap();
    let admin = node.admin();
    let health = tokio::time::timeout(LIMIT, admin.health(true, LIMIT * 10)).await;
    assert!(matches!(health.unwrap().sync, Some(Err(_))));
    Box::pin(node.stop()).await;
}
