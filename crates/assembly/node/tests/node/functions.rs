//! Application-defined SQL functions in page mode. Replicas stay byte-identical regardless of what
//! the functions return.

use crate::builder::TestNode;
use crate::small_segments;
use sqlrep_core::NodeId;
use sqlrep_env::Env;
use sqlrep_node::{Mode, Node, NodeError};
use sqlrep_service::{QueryOptions, SessionOptions};
use sqlrep_sql::{Begin, Outcome, Request, Value};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(60);

/// Registers functions whose results differ between nodes and between calls, and a function that
/// panics.
fn with_functions(builder: TestNode) -> TestNode {
    let (calls, entropy) = (Arc::new(AtomicI64::new(0)), Env::real().entropy);
    builder
        .function("calls", Some(0), move |_| {
            Ok(Value::Integer(calls.fetch_add(1, Ordering::Relaxed) + 1))
        })
        .function("dice", None, move |sides| match sides {
            [Value::Integer(sides)] => Ok(Value::Integer(
                i64::try_from(entropy.next() >> 1).unwrap() % sides,
            )),
            other => Err(format!("expected a number of sides, found {other:?}")),
        })
        .function("breaks", Some(0), |_| panic!("on purpose"))
}

fn builder(directory: &Path, id: u64) -> TestNode {
    let builder = TestNode::new(directory.join(id.to_string()))
        .mode(Mode::Page)
        .with(small_segments);
    with_functions(builder.node_id(NodeId::new(id).unwrap()))
}

async fn start_cluster(directory: &Path) -> Vec<Node> {
    let first = Box::pin(builder(directory, 1).start()).await.unwrap();
    let mut nodes = vec![first];
    for id in 2..=3 {
        let builder = builder(directory, id).join([nodes[0].raft_address()]);
        nodes.push(Box::pin(builder.start()).await.unwrap());
    }
    for node in &nodes {
        Box::pin(node.ready(LIMIT)).await.unwrap();
    }
    nodes
}

async fn outcome(node: &Node, sql: &str) -> Outcome {
    let response = Box::pin(node.execute(Request::execute(sql))).await.unwrap();
    response.reply.outcomes.into_iter().next().unwrap()
}

async fn execute_write(node: &Node, sql: &str) {
    let outcome = outcome(node, sql).await;
    assert!(matches!(outcome, Outcome::Written(_)), "{sql}: {outcome:?}");
}

async fn error_message(node: &Node, sql: &str) -> String {
    match outcome(node, sql).await {
        Outcome::Failed(error) => error.message,
        other => panic!("{sql}: {other:?}"),
    }
}

async fn rows(node: &Node, sql: &str) -> Vec<Vec<Value>> {
    let query = node.query(Request::query(sql), QueryOptions::linearizable());
    let response = Box::pin(query).await.unwrap();
    match response.reply.outcomes.into_iter().next().unwrap() {
        Outcome::Rows(rows) => rows.values,
        other => panic!("{sql}: {other:?}"),
    }
}

/// Returns the contents of a stopped node's database file.
fn database_file(directory: &Path, id: u64) -> Vec<u8> {
    let generations = std::fs::read_dir(directory.join(id.to_string()).join("db")).unwrap();
    let mut files = generations.map(|one| one.unwrap().path().join("main.db"));
    std::fs::read(files.find(|path| path.exists()).unwrap()).unwrap()
}

const SCHEMA: [&str; 3] = [
    "CREATE TABLE t (id INTEGER PRIMARY KEY, n, d, r, at DEFAULT (strftime('%Y-%m-%d %H:%M:%f', 'now', 'localtime')))",
    "CREATE TABLE log (n, d, r, at)",
    "CREATE TRIGGER noted AFTER INSERT ON t BEGIN
       INSERT INTO log VALUES (calls(), dice(1000000), random(), julianday('now') || datetime('now', 'localtime'));
     END",
];

async fn write_with_functions(node: &Node) {
    for _ in 0..20 {
        execute_write(
            node,
            "INSERT INTO t (n, d, r) VALUES (calls(), dice(1000000), random())",
        )
        .await;
    }
    execute_write(
        node,
        "UPDATE t SET d = dice(6), r = randomblob(30) WHERE dice(2) = 0",
    )
    .await;
}

/// Rule 22: the leader replicates its results as pages, so functions that use counters, random
/// numbers or clocks still produce identical replicas. After a failover, the new leader uses its
/// own functions.
#[tokio::test(flavor = "multi_thread")]
async fn nondeterministic_functions_produce_identical_replicas() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = Box::pin(start_cluster(directory.path())).await;
    for sql in SCHEMA {
        execute_write(&nodes[0], sql).await;
    }
    for node in &nodes {
        write_with_functions(node).await;
    }
    let leader = nodes[0].status().leader.unwrap().id;
    let at = nodes.iter().position(|node| node.id() == leader).unwrap();
    Box::pin(nodes.remove(at).stop()).await;
    write_with_functions(&nodes[0]).await;
    let counts = "SELECT (SELECT count(*) FROM t), (SELECT count(*) FROM log), (SELECT count(DISTINCT r) FROM log)";
    let expected = vec![vec![Value::Integer(80); 3]];
    assert_eq!(rows(&nodes[0], counts).await, expected);
    let restarted = builder(directory.path(), leader.get()).start();
    nodes.push(Box::pin(restarted).await.unwrap());
    let all_rows = "SELECT * FROM t, log ORDER BY 1, 2";
    let first = rows(&nodes[0], all_rows).await;
    for node in &nodes {
        Box::pin(node.ready(LIMIT)).await.unwrap();
        assert_eq!(rows(node, all_rows).await, first);
    }
    for node in nodes {
        Box::pin(node.stop()).await;
    }
    let files: Vec<_> = (1..=3)
        .map(|id| database_file(directory.path(), id))
        .collect();
    assert!(files[0] == files[1] && files[1] == files[2]);
}

/// Rule 36: an error or a panic in a function fails only the calling statement, whether that is a
/// write or a read. The node keeps running, and sessions can still call functions.
#[tokio::test(flavor = "multi_thread")]
async fn failing_function_fails_only_its_statement() {
    let directory = tempfile::tempdir().unwrap();
    let node = Box::pin(builder(directory.path(), 1).start())
        .await
        .unwrap();
    Box::pin(node.ready(LIMIT)).await.unwrap();
    execute_write(&node, "CREATE TABLE t (x)").await;
    let panicked = "the function breaks panicked: on purpose";
    for _ in 0..3 {
        assert_eq!(
            error_message(&node, "INSERT INTO t VALUES (breaks())").await,
            panicked
        );
    }
    let message = error_message(&node, "INSERT INTO t VALUES (dice('six'))").await;
    assert!(
        message.starts_with("expected a number of sides"),
        "{message}"
    );
    let message = error_message(&node, "CREATE INDEX i ON t (dice(6))").await;
    assert!(message.contains("non-deterministic"), "{message}");
    for _ in 0..3 {
        let query = node.query(
            Request::query("SELECT breaks()"),
            QueryOptions::linearizable(),
        );
        let response = Box::pin(query).await.unwrap();
        let outcome = &response.reply.outcomes[0];
        assert!(matches!(outcome, Outcome::Failed(error) if error.message == panicked));
    }
    assert!(matches!(
        rows(&node, "SELECT calls() > 0").await[0][0],
        Value::Integer(1)
    ));
    let mut session = Box::pin(node.begin(SessionOptions::new(Begin::Deferred)))
        .await
        .unwrap();
    let insert = Request::execute("INSERT INTO t VALUES (calls())");
    Box::pin(session.run(insert)).await.unwrap();
    Box::pin(session.commit()).await.unwrap();
    let count = rows(&node, "SELECT count(*), typeof(max(x)) FROM t").await;
    assert_eq!(
        count,
        [[Value::Integer(1), Value::Text("integer".to_owned())]]
    );
    Box::pin(node.stop()).await;
}

/// Statement mode rejects functions because every node would need an identical implementation.
#[tokio::test(flavor = "multi_thread")]
async fn startup_rejects_functions_in_statement_mode_and_built_in_names() {
    let directory = tempfile::tempdir().unwrap();
    let start = async |builder: TestNode| match Box::pin(builder.start()).await {
        Err(error @ NodeError::Rejected { .. }) => error.to_string(),
        other => panic!("{:?}", other.map(|node| node.id())),
    };
    let statement = || {
        TestNode::new(directory.path())
            .mode(Mode::Statement)
            .with(small_segments)
    };
    let message = start(with_functions(statement())).await;
    assert!(
        message.contains("calls") && message.contains("statement mode"),
        "{message}"
    );
    let node = Box::pin(statement().start()).await.unwrap();
    Box::pin(node.stop()).await;
    // Without an explicit mode, the mode recorded in the data directory applies.
    let message = start(with_functions(
        TestNode::new(directory.path()).with(small_segments),
    ))
    .await;
    assert!(
        message.contains("calls") && message.contains("statement mode"),
        "{message}"
    );
    let page = TestNode::new(directory.path().join("page"))
        .mode(Mode::Page)
        .with(small_segments);
    let message = start(page.function("upper", Some(1), |_| Ok(Value::Null))).await;
    assert!(message.contains("upper"), "{message}");
}
