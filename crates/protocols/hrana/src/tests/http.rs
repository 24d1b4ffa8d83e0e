//! Requests and responses of Hrana over HTTP.

use super::fixture::{mock_node, post, post_as, serve};
use crate::Rights;
use serde_json::{Value, json};
use sqlrep_core::{ClusterId, LogIndex, ReadLevel};
use sqlrep_service::mock::{Call, Mock};
use sqlrep_service::{Role, WriteOptions};

fn execute(sql: &str, args: &Value) -> Value {
    json!({"type": "execute", "stmt": {"sql": sql, "args": args}})
}

/// Runs `requests` in one pipeline that closes its stream, and returns the results.
async fn once(mock: &std::sync::Arc<Mock>, mut requests: Vec<Value>) -> Value {
    requests.push(json!({"type": "close"}));
    let (status, response) = post(
        &serve(mock),
        "/v2/pipeline",
        &json!({ "requests": requests }),
    )
    .await;
    assert_eq!(
        (status, &response["baton"]),
        (200, &Value::Null),
        "{response}"
    );
    response["results"].clone()
}

#[tokio::test]
async fn statement_returns_columns_rows_and_counts() {
    let mock = mock_node(Role::Leader);
    let create = execute(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, x Varchar(9), y REAL, z BLOB)",
        &json!([]),
    );
    let args = json!([{"type": "text", "value": "é"}, {"type": "float", "value": 1}, {"type": "blob", "base64": "AP8="}]);
    let results = once(
        &mock,
        vec![
            create,
            execute("INSERT INTO t (x, y, z) VALUES (?, ?, ?)", &args),
            execute("SELECT *, typeof(y) FROM t", &json!([])),
            execute(
                "INSERT INTO t (x) VALUES ('b'), ('c') RETURNING id",
                &json!([]),
            ),
        ],
    )
    .await;
    let result = |at: usize| &results[at]["response"]["result"];
    assert_eq!(
        (
            &result(0)["affected_row_count"],
            &result(0)["last_insert_rowid"]
        ),
        (&json!(0), &Value::Null)
    );
    assert_eq!(
        (
            &result(1)["affected_row_count"],
            &result(1)["last_insert_rowid"]
        ),
        (&json!(1), &json!("1"))
    );
    assert_eq!(result(1)["replication_index"], "12");
    assert_eq!(
        result(2)["cols"][1],
        json!({"name": "x", "decltype": "VARCHAR(9)"})
    );
    assert_eq!(
        result(2)["rows"],
        json!([[{"type": "integer", "value": "1"}, {"type": "text", "value": "é"}, {"type": "float", "value": 1.0},
                {"type": "blob", "base64": "AP8"}, {"type": "text", "value": "real"}]])
    );
    assert_eq!(result(3)["rows"].as_array().unwrap().len(), 2);
    assert_eq!(
        (
            &result(3)["affected_row_count"],
            &result(3)["last_insert_rowid"]
        ),
        (&json!(2), &json!("3"))
    );
    assert_eq!(
        results[4],
        json!({"type": "ok", "response": {"type": "close"}})
    );
}

#[tokio::test]
async fn statement_errors_have_codes_and_keep_the_stream_open() {
    let mock = mock_node(Role::Leader);
    let results = once(
        &mock,
        vec![
            execute("CREATE TABLE t (x UNIQUE)", &json!([])),
            execute("INSERT INTO t VALUES (1)", &json!([])),
            execute("INSERT INTO t VALUES (1)", &json!([])),
            execute("SELECT 1; SELECT 2", &json!([])),
            execute("SELECT ?", &json!([])),
            execute("ROLLBACK", &json!([])),
            execute("RELEASE a", &json!([])),
            execute("SELECT 7", &json!([])),
        ],
    )
    .await;
    let code = |at: usize| results[at]["error"]["code"].as_str().unwrap_or_default();
    assert_eq!(
        [2, 3, 4, 5, 6].map(code),
        [
            "SQLITE_CONSTRAINT",
            "SQL_MANY_STATEMENTS",
            "ARGS_INVALID",
            "SQLITE_ERROR",
            "SQLITE_ERROR"
        ]
    );
    assert_eq!(
        results[2]["error"],
        json!({"message": "SQLite error: UNIQUE constraint failed: t.x", "code": "SQLITE_CONSTRAINT",
               "extended_code": "SQLITE_CONSTRAINT_UNIQUE", "sqlite_code": 2067})
    );
    assert_eq!(results[7]["type"], "ok");
}

#[tokio::test]
async fn protocol_errors_close_the_stream_with_a_message() {
    let hrana = serve(&mock_node(Role::Leader));
    for (path, body, code) in [
        (
            "/v2/pipeline",
            json!({"requests": [{"type": "dance"}]}),
            "REQUEST_INVALID",
        ),
        (
            "/v2/pipeline",
            json!({"requests": [{"type": "execute"}]}),
            "REQUEST_INVALID",
        ),
        (
            "/v2/pipeline",
            json!({"requests": [{"type": "execute", "stmt": {"sql_id": 3}}]}),
            "SQL_ID_UNKNOWN",
        ),
        (
            "/v2/pipeline",
            json!({"requests": [{"type": "close"}, {"type": "get_autocommit"}]}),
            "STREAM_CLOSED",
        ),
        (
            "/v2/pipeline",
            json!({"baton": "x", "requests": []}),
            "BATON_INVALID",
        ),
        (
            "/v3/cursor",
            json!({"batch": {"steps": [{"condition": {"type": "ok", "step": 0}, "stmt": {"sql": "SELECT 1"}}]}}),
            "CONDITION_INVALID",
        ),
        ("/v1/execute", json!({}), "REQUEST_INVALID"),
        (
            "/v1/execute",
            json!({"stmt": {"sql": "SELEC"}}),
            "SQLITE_ERROR",
        ),
    ] {
        let (status, response) = post(&hrana, path, &body).await;
        assert_eq!((status, &response["code"]), (400, &json!(code)), "{body}");
        assert!(
            response["message"].is_string() && response["error"].is_string(),
            "{response}"
        );
    }
}

/// Builds the batch that `client.batch()` sends in the JavaScript driver.
pub(super) fn atomic_batch(statements: &[&str]) -> Value {
    let step = |sql: &str, condition: Value| json!({"stmt": {"sql": sql}, "condition": condition});
    let ok = |step: usize| json!({"type": "ok", "step": step});
    let mut steps = vec![step("BEGIN IMMEDIATE", Value::Null)];
    for sql in statements.iter().chain(&["COMMIT"]) {
        steps.push(step(sql, ok(steps.len() - 1)));
    }
    let unless = json!({"type": "not", "cond": ok(steps.len() - 1)});
    steps.push(step("ROLLBACK", unless));
    json!({ "steps": steps })
}

#[tokio::test]
async fn a_whole_transaction_is_one_request() {
    let mock = mock_node(Role::Leader);
    let batch = atomic_batch(&[
        "CREATE TABLE t (x UNIQUE)",
        "INSERT INTO t VALUES (1) RETURNING x",
        "SELECT * FROM t",
    ]);
    let results = once(&mock, vec![json!({"type": "batch", "batch": batch})]).await;
    let result = &results[0]["response"]["result"];
    assert_eq!(
        result["step_errors"],
        json!([null, null, null, null, null, null])
    );
    assert_eq!(result["step_results"][2]["last_insert_rowid"], "1");
    assert_eq!(
        result["step_results"][3]["rows"],
        json!([[{"type": "integer", "value": "1"}]])
    );
    assert_eq!(
        (
            result["step_results"][4].is_object(),
            &result["step_results"][5]
        ),
        (true, &Value::Null)
    );
    let calls = mock.take_calls();
    let [Call::Write(request, WriteOptions { key: None, .. })] = &calls[..] else {
        panic!("{calls:?}");
    };
    assert!(request.transaction && request.sql_statements().len() == 4);

    let batch = atomic_batch(&[
        "INSERT INTO t VALUES (2)",
        "INSERT INTO t VALUES (1)",
        "SELECT 1",
    ]);
    let results = once(
        &mock,
        vec![
            json!({"type": "batch", "batch": batch}),
            execute("SELECT count(*) FROM t", &json!([])),
        ],
    )
    .await;
    let result = &results[0]["response"]["result"];
    assert_eq!(result["step_errors"][2]["code"], "SQLITE_CONSTRAINT");
    let done = result["step_results"]
        .as_array()
        .unwrap()
        .iter()
        .map(Value::is_object);
    assert_eq!(
        done.collect::<Vec<_>>(),
        [true, true, false, false, false, true]
    );
    assert_eq!(results[1]["response"]["result"]["rows"][0][0]["value"], "1");
}

#[tokio::test]
async fn cursor_reports_each_step() {
    let mock = mock_node(Role::Leader);
    let steps = json!([
        {"stmt": {"sql": "SELECT 1 AS a UNION SELECT 2"}},
        {"stmt": {"sql": "SELEC"}},
        {"condition": {"type": "ok", "step": 1}, "stmt": {"sql": "SELECT 3"}},
        {"condition": {"type": "is_autocommit"}, "stmt": {"sql": "SELECT 4", "want_rows": false}},
    ]);
    let (_, lines) = post(
        &serve(&mock),
        "/v3/cursor",
        &json!({"batch": {"steps": steps}}),
    )
    .await;
    let lines = lines.as_array().unwrap();
    assert!(lines[0]["baton"].is_string());
    let kinds: Vec<&str> = lines[1..]
        .iter()
        .map(|line| line["type"].as_str().unwrap())
        .collect();
    assert_eq!(
        kinds,
        [
            "step_begin",
            "row",
            "row",
            "step_end",
            "step_error",
            "step_begin",
            "step_end"
        ]
    );
    assert_eq!(
        (&lines[5]["step"], &lines[6]["step"]),
        (&json!(1), &json!(3))
    );
}

#[tokio::test]
async fn a_statement_is_described_without_being_run() {
    let mock = mock_node(Role::Leader);
    let describe = |sql: &str| json!({"type": "describe", "sql": sql});
    let results = once(
        &mock,
        vec![
            execute(
                "CREATE TABLE t (id INTEGER PRIMARY KEY, x TEXT)",
                &json!([]),
            ),
            describe("SELECT ?2, :a, x, x FROM t -- all"),
            describe("INSERT INTO t (x) VALUES (?) RETURNING id, x || '!' AS y;"),
            describe("EXPLAIN SELECT 1"),
            describe("SELECT * FROM u"),
            describe("BEGIN"),
            execute("SELECT count(*) FROM t", &json!([])),
        ],
    )
    .await;
    let result = |at: usize| results[at]["response"]["result"].clone();
    let column = |name: &str, declared: Option<&str>| json!({"name": name, "decltype": declared});
    assert_eq!(
        result(1),
        json!({"params": [{"name": null}, {"name": "?2"}, {"name": ":a"}], "is_explain": false, "is_readonly": true,
               "cols": [column("?2", None), column(":a", None), column("x", Some("TEXT")), column("x", Some("TEXT"))]})
    );
    assert_eq!(
        result(2),
        json!({"params": [{"name": null}], "cols": [column("id", Some("INTEGER")), column("y", None)], "is_explain": false,
               "is_readonly": false})
    );
    assert_eq!(result(3)["is_explain"], true);
    assert!(
        results[4]["error"]["message"]
            .as_str()
            .unwrap()
            .contains("no such table: u")
    );
    assert_eq!(result(5)["cols"], json!([]));
    assert_eq!(result(6)["rows"][0][0]["value"], "0");
}

/// A read on a voter sees all commits. A read on a read replica sees at least the stream's own
/// writes.
#[tokio::test]
async fn a_read_sees_what_its_client_wrote() {
    for (role, level) in [
        (Role::Leader, ReadLevel::Weak),
        (Role::Follower, ReadLevel::Linearizable),
        (Role::Learner, ReadLevel::None),
    ] {
        let mock = mock_node(role);
        once(
            &mock,
            vec![
                execute("CREATE TABLE t (x)", &json!([])),
                execute("SELECT * FROM t", &json!([])),
            ],
        )
        .await;
        let calls = mock.take_calls();
        let Call::Read(_, options) = &calls[1] else {
            panic!("{calls:?}");
        };
        assert_eq!(
            (options.level, options.bound.at_least),
            (level, Some((ClusterId(0xc1), LogIndex(11))))
        );
    }
}

#[tokio::test]
async fn read_only_client_always_takes_the_read_path() {
    let mock = mock_node(Role::Leader);
    let requests = json!({"requests": [execute("DELETE FROM t", &json!([])), execute("BEGIN IMMEDIATE", &json!([])), {"type": "close"}]});
    let (status, _) = post_as(
        &serve(&mock),
        "/v2/pipeline",
        &requests,
        Rights { write: false },
    )
    .await;
    assert_eq!(status, 200);
    let calls = mock.take_calls();
    assert!(matches!(calls[0], Call::Read(..)), "{calls:?}");
    assert!(
        matches!(&calls[1], Call::OpenPrivate(options) if options.begin == sqlrep_sql::Begin::Read),
        "{calls:?}"
    );
}
