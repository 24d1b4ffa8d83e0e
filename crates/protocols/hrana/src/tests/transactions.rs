//! Transactions that span several requests, including retries and aborts.

use super::fixture::{mock_node, post, post_as, serve};
use super::http::atomic_batch;
use crate::{Hrana, Rights};
use serde_json::{Value, json};
use sqlrep_core::WriteError;
use sqlrep_service::mock::{Call, Mock, session};
use sqlrep_service::{End, Role};
use sqlrep_sql::SqlError;
use std::sync::Arc;

/// A client that keeps its baton.
struct Client {
    mock: Arc<Mock>,
    hrana: Hrana,
    baton: Value,
    rights: Rights,
}

impl Client {
    fn new() -> Self {
        let mock = mock_node(Role::Leader);
        Self {
            hrana: serve(&mock),
            mock,
            baton: Value::Null,
            rights: Rights { write: true },
        }
    }

    async fn send(&mut self, request: Value) -> Value {
        let body = json!({"baton": self.baton, "requests": [request]});
        let (status, response) = post_as(&self.hrana, "/v3/pipeline", &body, self.rights).await;
        assert_eq!(status, 200, "{response}");
        self.baton = response["baton"].clone();
        response["results"][0].clone()
    }

    /// Runs `sql` and returns its error code, or an empty string on success.
    async fn run(&mut self, sql: &str) -> String {
        let result = self
            .send(json!({"type": "execute", "stmt": {"sql": sql}}))
            .await;
        result["error"]["code"]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    }

    async fn is_autocommit(&mut self) -> bool {
        let result = self.send(json!({"type": "get_autocommit"})).await;
        result["response"]["is_autocommit"].as_bool().unwrap()
    }

    async fn count(&mut self) -> Value {
        let result = self
            .send(json!({"type": "execute", "stmt": {"sql": "SELECT count(*) FROM t"}}))
            .await;
        result["response"]["result"]["rows"][0][0]["value"].clone()
    }
}

async fn client() -> Client {
    let mut client = Client::new();
    assert_eq!(client.run("CREATE TABLE t (x UNIQUE)").await, "");
    client
}

#[tokio::test]
async fn baton_carries_a_transaction_across_requests() {
    let mut client = client().await;
    assert!(client.is_autocommit().await);
    assert_eq!(client.run("COMMIT").await, "SQLITE_ERROR");
    assert_eq!(client.run("BEGIN").await, "");
    assert_eq!(client.run("BEGIN").await, "SQLITE_ERROR");
    assert_eq!(client.run("INSERT INTO t VALUES (1)").await, "");
    assert_eq!(
        client.run("INSERT INTO t VALUES (1)").await,
        "SQLITE_CONSTRAINT"
    );
    assert!(!client.is_autocommit().await);
    // Switch to another node, which knows the stream only from its baton.
    client.hrana = serve(&client.mock);
    assert_eq!(client.run("COMMIT").await, "");
    assert_eq!(client.count().await, "1");
}

#[tokio::test]
async fn statements_fail_after_a_transaction_times_out() {
    let mut client = client().await;
    for end in ["ROLLBACK", "COMMIT", "BEGIN"] {
        client.run("BEGIN IMMEDIATE").await;
        client.mock.sqlite().abort(End::Idle);
        for _ in 0..2 {
            assert_eq!(
                client.run("INSERT INTO t VALUES (1)").await,
                "TRANSACTION_TIMEOUT"
            );
            assert!(!client.is_autocommit().await);
        }
        let expected = if end == "COMMIT" {
            "TRANSACTION_TIMEOUT"
        } else {
            ""
        };
        assert_eq!(client.run(end).await, expected);
        assert_eq!(client.is_autocommit().await, end != "BEGIN");
        client.run("ROLLBACK").await;
        assert_eq!(client.run("ROLLBACK").await, "SQLITE_ERROR");
    }
    assert_eq!(client.count().await, "0");
}

#[tokio::test]
async fn conflict_discards_writes_and_accepts_one_rollback() {
    let mut client = client().await;
    client.run("BEGIN").await;
    client.run("INSERT INTO t VALUES (1)").await;
    client.mock.sqlite().commit_error = Some(WriteError::Conflict);
    let result = client
        .send(json!({"type": "execute", "stmt": {"sql": "COMMIT"}}))
        .await;
    assert_eq!(result["error"]["sqlite_code"], 517);
    assert!(client.is_autocommit().await);
    assert_eq!(client.run("ROLLBACK").await, "");
    assert_eq!(client.run("ROLLBACK").await, "SQLITE_ERROR");
    assert_eq!(client.count().await, "0");
}

#[tokio::test]
async fn or_rollback_returns_to_autocommit() {
    let mut client = client().await;
    client.run("INSERT INTO t VALUES (1)").await;
    client.run("BEGIN").await;
    assert_eq!(
        client.run("INSERT OR ROLLBACK INTO t VALUES (1)").await,
        "SQLITE_CONSTRAINT"
    );
    assert!(client.is_autocommit().await);
}

#[tokio::test]
async fn a_savepoint_begins_and_ends_a_transaction() {
    let mut client = client().await;
    for sql in [
        "SAVEPOINT a",
        "INSERT INTO t VALUES (1)",
        "SAVEPOINT b",
        "INSERT INTO t VALUES (2)",
        "ROLLBACK TO b",
        "RELEASE b",
    ] {
        assert_eq!(client.run(sql).await, "", "{sql}");
        assert!(!client.is_autocommit().await);
    }
    assert_eq!(client.run("RELEASE A").await, "");
    assert!(client.is_autocommit().await);
    assert_eq!(client.count().await, "1");
}

/// Drizzle never releases a savepoint that it has rolled back to.
#[tokio::test]
async fn commit_releases_open_savepoints() {
    let mut client = client().await;
    client.mock.sqlite().commit_rejection = Some(SqlError {
        code: 1,
        message: "savepoint c is still open at the end of the transaction; RELEASE it".to_owned(),
    });
    for sql in [
        "BEGIN",
        "SAVEPOINT \"A b\"",
        "INSERT INTO t VALUES (1)",
        "SAVEPOINT c",
        "COMMIT",
    ] {
        assert_eq!(client.run(sql).await, "", "{sql}");
    }
    assert!(client.is_autocommit().await);
    assert_eq!(client.count().await, "1");
    let calls = client.mock.take_calls();
    let released = |call: &Call| matches!(call, Call::Run(_, request) if request.statements[0].sql == "RELEASE \"a b\"");
    assert!(calls.iter().any(released), "{calls:?}");
}

#[tokio::test]
async fn foreign_keys_setting_persists_in_the_stream() {
    let mut client = client().await;
    client.run("PRAGMA foreign_keys=ON").await;
    client.mock.take_calls();
    client.run("DROP TABLE t").await;
    client.run("BEGIN").await;
    client.run("CREATE TABLE u (x)").await;
    client.run("ROLLBACK").await;
    client.run("PRAGMA foreign_keys=OFF").await;
    client.run("CREATE TABLE u (x)").await;
    let texts = client.mock.take_calls().into_iter().map(|call| match call {
        Call::Write(request, _) | Call::Run(_, request) => request
            .sql_statements()
            .iter()
            .map(|one| one.sql.clone())
            .collect(),
        _ => Vec::new(),
    });
    let texts: Vec<Vec<String>> = texts.collect();
    let on = "PRAGMA foreign_keys=ON";
    assert_eq!(texts[0], [on, "DROP TABLE t"]);
    assert_eq!(
        (&*texts[2], &*texts[3]),
        (&[on.to_owned()][..], &["CREATE TABLE u (x)".to_owned()][..])
    );
    // The value is kept although it equals the cluster's setting, which can change.
    let off = "PRAGMA foreign_keys=OFF";
    assert_eq!(texts.last().unwrap(), &[off, "CREATE TABLE u (x)"]);
}

#[tokio::test]
async fn stored_texts_travel_in_the_baton() {
    let mut client = client().await;
    client
        .send(json!({"type": "store_sql", "sql_id": 3, "sql": "SELECT 42"}))
        .await;
    client.hrana = serve(&client.mock);
    let result = client
        .send(json!({"type": "execute", "stmt": {"sql_id": 3}}))
        .await;
    assert_eq!(result["response"]["result"]["rows"][0][0]["value"], "42");
}

/// After a lost response, the client may send the same request again to any node.
#[tokio::test]
async fn retried_request_uses_the_same_idempotency_keys() {
    let client = client().await;
    let batch = json!({"type": "batch", "batch": atomic_batch(&["INSERT INTO t VALUES (1)"])});
    let insert = json!({"type": "execute", "stmt": {"sql": "INSERT INTO t VALUES (2)"}});
    let body = json!({"baton": client.baton, "requests": [batch, insert]});
    client.mock.take_calls();
    let mut names = Vec::new();
    for _ in 0..2 {
        post(&serve(&client.mock), "/v2/pipeline", &body).await;
        names.extend(client.mock.take_calls().into_iter().map(|call| match call {
            Call::Write(_, options) => options.key.unwrap(),
            other => panic!("{other:?}"),
        }));
    }
    assert_eq!((&names[0], &names[1]), (&names[2], &names[3]));
    assert_ne!(names[0], names[1]);
}

#[tokio::test]
async fn retried_request_in_a_transaction_gets_the_same_response() {
    let mut client = client().await;
    client.run("BEGIN").await;
    let insert = json!({"type": "execute", "stmt": {"sql": "INSERT INTO t VALUES (1)"}});
    let bad = json!({"type": "execute", "stmt": {"sql": "INSERT INTO t VALUES (1)"}});
    let body = json!({"baton": client.baton, "requests": [insert, bad]});
    let first = post(&client.hrana, "/v2/pipeline", &body).await;
    let other = serve(&client.mock);
    assert_eq!(post(&other, "/v2/pipeline", &body).await, first);
    client.baton = first.1["baton"].clone();
    assert_eq!(client.count().await, "1");
    let body = json!({"baton": client.baton, "requests": [{"type": "execute", "stmt": {"sql": "COMMIT"}}]});
    for hrana in [&client.hrana, &other] {
        let (_, response) = post(hrana, "/v2/pipeline", &body).await;
        assert_eq!(response["results"][0]["type"], "ok", "{response}");
    }
}

/// A client that never received a baton can't resume its transaction, so the transaction is rolled
/// back.
#[tokio::test]
async fn transaction_without_a_baton_is_rolled_back() {
    let mock = mock_node(Role::Leader);
    let requests =
        json!([{"type": "execute", "stmt": {"sql": "BEGIN"}}, {"type": "store_sql", "sql_id": 1}]);
    let (status, _) = post(
        &serve(&mock),
        "/v2/pipeline",
        &json!({ "requests": requests }),
    )
    .await;
    assert_eq!(status, 400);
    tokio::task::yield_now().await;
    assert!(matches!(
        mock.take_calls()[..],
        [Call::OpenPrivate(_), Call::Rollback(_)]
    ));
}

#[tokio::test]
async fn a_baton_does_not_let_a_reader_write_or_commit() {
    for (begin, end) in [("BEGIN", "COMMIT"), ("SAVEPOINT s", "RELEASE s")] {
        let mut client = client().await;
        assert_eq!(client.run(begin).await, "");
        assert_eq!(client.run("INSERT INTO t VALUES (1)").await, "");
        client.rights.write = false;
        client.mock.take_calls();
        for sql in [
            "INSERT INTO t VALUES (2)",
            "CREATE TABLE u (x)",
            "PRAGMA user_version = 1",
        ] {
            client.run(sql).await;
            let calls = client.mock.take_calls();
            assert!(matches!(calls[..], [Call::Read(..)]), "{sql}: {calls:?}");
        }
        assert_eq!(client.run(end).await, "SQLITE_READONLY");
        assert!(!client.mock.take_calls().contains(&Call::Commit(session())));
        assert!(client.is_autocommit().await);
        assert_eq!(client.count().await, "0");
    }
}

#[tokio::test]
async fn a_reader_still_reads_in_a_transaction_and_commits_it() {
    let mut client = client().await;
    client.rights.write = false;
    for sql in [
        "BEGIN",
        "SAVEPOINT s",
        "PRAGMA table_info(t)",
        "SELECT * FROM t",
        "COMMIT",
    ] {
        assert_eq!(client.run(sql).await, "", "{sql}");
    }
    let calls = client.mock.take_calls();
    assert!(!calls.iter().any(|call| matches!(call, Call::Read(..))));
    assert!(client.is_autocommit().await);
}

fn execute(sql: &str) -> Value {
    json!({"type": "execute", "stmt": {"sql": sql}})
}

/// Sends `requests` without updating the client's baton, and returns their error codes.
async fn error_codes(client: &Client, requests: &[Value]) -> Vec<String> {
    let body = json!({"baton": client.baton, "requests": requests});
    let (_, response) = post(&serve(&client.mock), "/v2/pipeline", &body).await;
    let code = |result: &Value| {
        result["error"]["code"]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    };
    response["results"]
        .as_array()
        .unwrap()
        .iter()
        .map(code)
        .collect()
}

#[tokio::test]
async fn a_repeated_request_with_a_whole_transaction_commits_once() {
    let insert = "INSERT INTO t VALUES (NULL)";
    let sequence = |sql: String| vec![json!({"type": "sequence", "sql": sql})];
    for (requests, repeated) in [
        (
            ["BEGIN", insert, "COMMIT"].map(execute).to_vec(),
            &["", "TRANSACTION_COMMITTED", ""][..],
        ),
        (sequence(format!("BEGIN IMMEDIATE; {insert}; END")), &[""]),
        (sequence(format!("SAVEPOINT a; {insert}; RELEASE a")), &[""]),
    ] {
        let mut client = client().await;
        assert!(
            error_codes(&client, &requests)
                .await
                .iter()
                .all(String::is_empty)
        );
        assert_eq!(error_codes(&client, &requests).await, repeated);
        assert_eq!(client.count().await, "1");
        // With the next baton, the same body is a new request.
        error_codes(&client, &requests).await;
        assert_eq!(client.count().await, "2");
    }
}

#[tokio::test]
async fn a_repetition_that_takes_another_path_uses_the_same_keys() {
    let client = client().await;
    let last = "INSERT INTO t VALUES (NULL)";
    let batch = json!({"type": "batch", "batch": {"steps": [
        {"stmt": {"sql": "CREATE TABLE u (x)"}},
        {"stmt": {"sql": "DELETE FROM u"}, "condition": {"type": "ok", "step": 0}},
    ]}});
    let sequence = json!({"type": "sequence", "sql": "CREATE TABLE v (x); DELETE FROM v"});
    let requests = [batch, sequence, execute(last)];
    let mut attempts = Vec::new();
    for _ in 0..2 {
        client.mock.take_calls();
        error_codes(&client, &requests).await;
        attempts.push(client.mock.take_calls());
    }
    // The mock ignores keys, so both CREATE statements fail in the retry.
    assert_eq!(
        attempts[1],
        [0, 2, 4].map(|index| attempts[0][index].clone())
    );
}

#[tokio::test]
async fn nothing_runs_in_autocommit_after_the_server_rejects_the_largest_rowid() {
    let mut client = client().await;
    let sql = "INSERT INTO t (rowid) VALUES (9223372036854775807)";
    // This is the exact text of the `sql` crate's error, which is recognized by its message.
    let message =
        "rowid 9223372036854775807 isn't allowed: behind it SQLite would choose rowids at random";
    let error = SqlError {
        code: 2579,
        message: message.to_owned(),
    };
    client.mock.sqlite().statement_error = Some((sql, error));
    client.run("BEGIN").await;
    assert_eq!(client.run(sql).await, "SQLITE_CONSTRAINT");
    assert_eq!(
        client.run("INSERT INTO t VALUES (1)").await,
        "TRANSACTION_CLOSED"
    );
    assert_eq!(client.run("ROLLBACK").await, "");
    assert_eq!(client.count().await, "0");
}

#[tokio::test]
async fn nothing_runs_in_autocommit_after_a_failed_begin_of_the_same_request() {
    let mut client = client().await;
    client.mock.sqlite().open_error = Some(WriteError::Overloaded.into());
    let requests = [
        "BEGIN",
        "INSERT INTO t VALUES (1)",
        "COMMIT",
        "INSERT INTO t VALUES (2)",
    ];
    let codes = error_codes(&client, &requests.map(execute)).await;
    assert_eq!(
        codes,
        [
            "SQLITE_BUSY",
            "TRANSACTION_CLOSED",
            "TRANSACTION_CLOSED",
            ""
        ]
    );
    assert_eq!(client.count().await, "1");
}

#[tokio::test]
async fn an_insert_succeeds_even_if_the_query_for_its_rowid_fails() {
    let mut client = client().await;
    let error = SqlError {
        code: 9,
        message: "not started".to_owned(),
    };
    client.mock.sqlite().statement_error = Some(("SELECT last_insert_rowid()", error));
    for sql in [
        "INSERT INTO t VALUES (1) RETURNING x",
        "BEGIN",
        "INSERT INTO t VALUES (2) RETURNING x",
        "COMMIT",
    ] {
        assert_eq!(client.run(sql).await, "", "{sql}");
    }
    assert_eq!(client.count().await, "2");
}

#[tokio::test]
async fn a_describe_does_not_take_the_call_number_of_the_next_statement() {
    let mut client = client().await;
    client.run("BEGIN").await;
    let sql = "INSERT INTO t VALUES (1) RETURNING x";
    let requests = [json!({"type": "describe", "sql": sql}), execute(sql)];
    for _ in 0..2 {
        assert_eq!(error_codes(&client, &requests).await, ["", ""]);
    }
    assert_eq!(client.run("COMMIT").await, "");
    assert_eq!(client.count().await, "1");
}

#[tokio::test]
async fn a_new_sequence_in_a_transaction_that_was_committed_earlier_fails() {
    let mut client = client().await;
    let batch = json!({"type": "batch", "batch": {"steps": [
        {"stmt": {"sql": "BEGIN"}},
        {"stmt": {"sql": "INSERT INTO t VALUES (1)"}},
        {"stmt": {"sql": "COMMIT"}, "condition": {"type": "ok", "step": 1}},
    ]}});
    error_codes(&client, std::slice::from_ref(&batch)).await;
    client.send(batch).await;
    let sequence = json!({"type": "sequence", "sql": "INSERT INTO t VALUES (2)"});
    assert_eq!(
        client.send(sequence).await["error"]["code"],
        "TRANSACTION_COMMITTED"
    );
    assert_eq!(client.run("ROLLBACK").await, "TRANSACTION_COMMITTED");
    assert_eq!(client.count().await, "1");
}
