//! Idempotency keys in the embedding API, on a single node with a simulated disk.

use crate::single_node::{start, value};
use sqlrep_core::{IdempotencyKey, WriteError};
use sqlrep_disk::{Loss, SimulatedDisk};
use sqlrep_node::Node;
use sqlrep_service::{Response, WriteOptions};
use sqlrep_sql::{Outcome, Request, Value};

async fn execute_once(node: &Node, key: &str, sql: &str) -> Result<Response, WriteError> {
    let key = IdempotencyKey::new(key).unwrap();
    node.execute_once(Request::execute(sql), key).await
}

async fn count(node: &Node) -> Value {
    value(node, "SELECT count(*) FROM t").await
}

/// Rule 29: a retry returns the original row counts, rowids and errors, even after a crash. Result
/// rows aren't stored, so the retry of a write that returned rows reports the write's log position
/// instead.
#[tokio::test(flavor = "multi_thread")]
async fn retry_returns_the_stored_reply() {
    let disk = SimulatedDisk::new(1);
    let node = start(&disk, &[]).await;
    let create = "CREATE TABLE t (id INTEGER PRIMARY KEY, x NOT NULL)";
    node.execute(Request::execute(create)).await.unwrap();
    let insert = "INSERT INTO t (x) VALUES (random())";
    let first = execute_once(&node, "insert", insert).await.unwrap();
    let error = execute_once(&node, "error", "INSERT INTO t (x) VALUES (NULL)")
        .await
        .unwrap();
    let rows = "INSERT INTO t (x) VALUES (1) RETURNING id";
    let returned = execute_once(&node, "rows", rows).await.unwrap();
    assert!(!first.replayed && !error.replayed && !returned.replayed);

    drop(node);
    let node = start(&disk.crash(Loss::Everything), &[]).await;
    let again = execute_once(&node, "insert", insert).await.unwrap();
    assert!(again.replayed && again.entry == first.entry);
    let [Outcome::Written(written)] = &again.reply.outcomes[..] else {
        panic!("{again:?}");
    };
    assert_eq!((written.last_insert_id, written.rows_affected), (1, 1));
    let same = execute_once(&node, "error", "INSERT INTO t (x) VALUES (NULL)")
        .await
        .unwrap();
    assert!(same.replayed && same.reply == error.reply, "{same:?}");
    let at = returned.entry.unwrap();
    let not_kept = execute_once(&node, "rows", rows).await.unwrap_err();
    assert_eq!(not_kept, WriteError::ReplyNotKept { at });
    assert_eq!(
        execute_once(&node, "insert", create).await.unwrap_err(),
        WriteError::KeyReused
    );
    assert_eq!(count(&node).await, Value::Integer(2));
    node.stop().await;
}

/// Rule 28: key retention is a cluster setting, and a write whose key has expired isn't executed
/// again.
#[tokio::test(flavor = "multi_thread")]
async fn retry_after_the_retention_period_fails_with_key_expired() {
    let settings = [("key_retention_entries", "5"), ("key_table_bytes", "65536")];
    let node = start(&SimulatedDisk::new(2), &settings).await;
    node.execute(Request::execute("CREATE TABLE t (x)"))
        .await
        .unwrap();
    let index = node.status().log.applied.unwrap().index;
    let early = IdempotencyKey::new("early").unwrap().known_at(index);
    let insert = Request::execute("INSERT INTO t VALUES (1)");
    let write = || node.execute_once(insert.clone(), early.clone());
    assert!(!write().await.unwrap().replayed);
    assert!(write().await.unwrap().replayed);
    // At about 130 bytes each, these keys exceed the size limit of the key table.
    for n in 0..600 {
        let key = format!("{n:060}");
        execute_once(&node, &key, "DELETE FROM t WHERE x > 1")
            .await
            .unwrap();
    }
    assert_eq!(write().await.unwrap_err(), WriteError::KeyExpired);
    assert_eq!(count(&node).await, Value::Integer(1));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn request_that_was_not_started_runs_once_when_retried() {
    let node = start(&SimulatedDisk::new(3), &[("steps_max", "20000")]).await;
    execute_once(&node, "create", "CREATE TABLE t (x)")
        .await
        .unwrap();
    let endless =
        "WITH RECURSIVE i(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM i) SELECT max(i) FROM i";
    let insert = "INSERT INTO t VALUES (1); INSERT INTO t VALUES (2)";
    let write = |(key, sql)| (Request::execute(sql), IdempotencyKey::new(key).unwrap());
    let writes = [("a", endless), ("b", endless), ("c", insert)].map(write);
    let batch =
        (writes.clone()).map(|(request, key)| sqlrep_service::BatchedWrite::new(request, key));
    let results = node.database().execute_batch(batch.into()).await;
    let last = results[2].as_ref().unwrap();
    assert!(last.failed && last.reply.is_not_started(&writes[2].0));
    for replayed in [false, true] {
        let response = execute_once(&node, "c", insert).await.unwrap();
        assert!(!response.reply.all_failed(), "{response:?}");
        assert_eq!(response.replayed, replayed);
    }
    assert_eq!(count(&node).await, Value::Integer(2));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_flag_means_that_nothing_changed_even_on_a_retry() {
    let node = start(&SimulatedDisk::new(4), &[]).await;
    let schema = "CREATE TABLE t (x PRIMARY KEY); INSERT INTO t VALUES (1);
        CREATE TABLE logged (x UNIQUE); INSERT INTO logged VALUES (1);
        CREATE TRIGGER log BEFORE INSERT ON logged BEGIN INSERT INTO t VALUES (NULL); END";
    execute_once(&node, "schema", schema).await.unwrap();
    let cases = [
        ("INSERT INTO t VALUES (2), (1)", true),
        ("INSERT OR FAIL INTO t VALUES (1), (2)", true),
        ("INSERT OR FAIL INTO t VALUES (2), (1)", false),
        ("INSERT INTO t VALUES (1); INSERT INTO t VALUES (3)", true),
        ("INSERT INTO t VALUES (3); INSERT INTO t VALUES (1)", false),
        ("DELETE FROM t WHERE x = 99; SELECT 1; nonsense", true),
        ("INSERT INTO logged VALUES (1)", true),
        ("INSERT OR FAIL INTO logged VALUES (1)", false),
        (
            "CREATE TABLE u (x UNIQUE ON CONFLICT FAIL); nonsense",
            false,
        ),
        ("INSERT INTO u VALUES (1), (1)", false),
        ("INSERT INTO t VALUES (1)", true),
    ];
    for (number, (sql, failed)) in cases.into_iter().enumerate() {
        let key = number.to_string();
        for _ in 0..2 {
            let options = WriteOptions {
                key: IdempotencyKey::new(&key).ok(),
                ..WriteOptions::default()
            };
            let database = node.database();
            let executed = database.execute(Request::execute(sql), options).await;
            assert_eq!(executed.unwrap().failed, failed, "{sql}");
        }
        let reply = execute_once(&node, &key, sql).await.unwrap().reply;
        assert!(matches!(&reply.outcomes[..], [Outcome::Failed(error)] if error.code <= 0xffff));
    }
    node.stop().await;
}
