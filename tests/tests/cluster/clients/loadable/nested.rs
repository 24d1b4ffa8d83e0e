//! Functions that use their connection, as those of SpatiaLite and ICU do.

use super::{library, spawn_rqlited, wait_until_ready};
use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::harness::command::sqlrep;
use serde_json::{Value, json};

const ADD: &str = "SELECT run('INSERT INTO t VALUES (1)')";

fn start() -> (Cluster, Client) {
    let (mut cluster, files) = (Cluster::new(1), tempfile::tempdir().unwrap());
    let (node, path) = (&mut cluster.nodes[0], library(files.path(), "nested.so"));
    spawn_rqlited(node, &["-extensions-path", path.to_str().unwrap()]);
    wait_until_ready(node);
    node.execute_ok("CREATE TABLE t (v)");
    let client = node.client.clone();
    (cluster, client)
}

fn post(node: &Client, path: &str, statements: &[&str]) -> String {
    node.send(path, &json!(statements).to_string())
        .unwrap()
        .text
}

fn pipeline(node: &Client, baton: &Value, statements: &[&str]) -> Value {
    let execute = |sql| json!({"type": "execute", "stmt": {"sql": sql}});
    let requests = Vec::from_iter(statements.iter().map(execute));
    let body = json!({"baton": baton, "requests": requests});
    node.post("/v3/pipeline", &body).unwrap().1
}

fn drive(node: &Client, statements: &[&str]) -> String {
    pipeline(node, &Value::Null, statements)["results"].to_string()
}

/// Runs statements in a session and commits it. Returns all responses.
fn session(node: &Client, options: &Value, statements: &[&str]) -> String {
    let opened = node.post("/v1/sessions", options).unwrap().1;
    let path = format!("/v1/sessions/{}", opened["session"].as_str().unwrap());
    let run = |sql: &&str| post(node, &format!("{path}/statements"), &[sql]);
    let results: String = statements.iter().map(run).collect();
    results + &node.send(&format!("{path}/commit"), "").unwrap().text
}

/// Checks the number of stored rows, and deletes them.
#[track_caller]
fn assert_rows(node: &Client, expected: u64, response: &str) {
    let rows = node.rows("SELECT count(*) FROM t", "linearizable");
    assert_eq!(rows, Ok(json!([[expected]])), "{response}");
    node.execute_ok("DELETE FROM t");
}

#[track_caller]
fn assert_stored(node: &Client, response: &str) {
    assert!(!response.contains("\"error\""), "{response}");
    assert_rows(node, 1, response);
}

#[track_caller]
fn assert_failed(node: &Client, response: &str, cause: &str) {
    assert!(response.contains(cause), "{response}");
    assert_rows(node, 0, response);
}

#[test]
fn the_write_of_a_function_is_stored_on_every_path() {
    let (_cluster, node) = &start();
    for sql in [
        ADD,
        "SELECT run('BEGIN; INSERT INTO t VALUES (1); COMMIT')",
        "SELECT run('SAVEPOINT s; INSERT INTO t VALUES (1); RELEASE s')",
    ] {
        for begin in ["BEGIN", "BEGIN IMMEDIATE"] {
            assert_stored(node, &drive(node, &[begin, sql, "COMMIT"]));
            assert_rows(node, 0, &drive(node, &[begin, sql, "ROLLBACK"]));
        }
        assert_stored(node, &drive(node, &[sql]));
        for path in ["/db/execute", "/db/request", "/db/request?transaction"] {
            assert_stored(node, &post(node, path, &[sql]));
        }
        for options in [json!({}), json!({"private": true})] {
            assert_stored(node, &session(node, &options, &["SELECT * FROM t", sql]));
        }
    }
    let shell = sqlrep(&["shell", "--addr", &node.http], &format!("{ADD};\n"));
    assert_stored(node, &format!("{shell:?}"));
    let after = |step| json!({"type": "ok", "step": step});
    let steps = json!([
        {"stmt": {"sql": "BEGIN IMMEDIATE"}},
        {"stmt": {"sql": ADD}, "condition": after(0)},
        {"stmt": {"sql": "COMMIT"}, "condition": after(1)},
        {"stmt": {"sql": "ROLLBACK"}, "condition": {"type": "not", "cond": after(2)}},
    ]);
    let batch = json!({"requests": [{"type": "batch", "batch": {"steps": steps}}]});
    assert_stored(
        node,
        &node.send("/v3/pipeline", &batch.to_string()).unwrap().text,
    );

    let partly = json!([format!("{ADD}; SELECT missing")]).to_string();
    let response = node.send("/db/execute", &partly).unwrap();
    assert_eq!(response.header("x-sqlrep-outcome"), "committed");
    assert_rows(node, 1, &response.text);
}

#[test]
fn a_transaction_that_changes_pages_without_a_statement_is_stored() {
    let (_cluster, node) = &start();
    node.execute_ok("INSERT INTO t VALUES ('abc')");
    let response = drive(node, &["BEGIN", "SELECT poke()", "COMMIT"]);
    let rows = node.rows("SELECT v FROM t", "linearizable");
    assert_eq!(rows, Ok(json!([["Xbc"]])), "{response}");
}

#[test]
fn a_retried_request_stores_the_write_of_a_function_once() {
    let (_cluster, node) = &start();
    for statements in [&[ADD][..], &["BEGIN", ADD, "COMMIT"]] {
        let baton = &pipeline(node, &Value::Null, &["SELECT 1"])["baton"];
        pipeline(node, baton, statements);
        assert_rows(node, 1, &pipeline(node, baton, statements).to_string());
    }
}

#[test]
fn a_function_that_writes_fails_where_only_reads_are_allowed() {
    let (_cluster, node) = &start();
    assert_failed(node, &post(node, "/db/query", &[ADD]), "as a write");
    assert_failed(
        node,
        &session(node, &json!({"begin": "read"}), &[ADD]),
        "become a writer",
    );
    for statements in [
        &["BEGIN READONLY", ADD, "COMMIT"][..],
        &["PRAGMA query_only=ON", ADD],
        &["PRAGMA query_only=ON", "BEGIN", ADD, "COMMIT"],
    ] {
        assert_failed(node, &drive(node, statements), "SQLITE_READONLY");
    }
    // An R*Tree compiles write statements when it is opened, but doesn't run them.
    node.execute_ok("CREATE VIRTUAL TABLE r USING rtree(id, low, high)");
    let reads = "SELECT run('SELECT * FROM r') FROM pragma_journal_mode";
    assert_eq!(node.rows(reads, "weak"), Ok(json!([[1]])));
}

#[test]
fn query_only_rejects_every_write_of_a_function_in_a_transaction() {
    let (_cluster, node) = &start();
    node.execute_ok("INSERT INTO t VALUES ('abc')");
    for begin in ["BEGIN", "BEGIN IMMEDIATE"] {
        for (first, sql) in [
            ("UPDATE t SET v = v", ADD),
            ("PRAGMA table_info(t)", ADD),
            ("SELECT 1", "SELECT run('DROP TABLE t')"),
            ("SELECT 1", "SELECT poke()"),
        ] {
            let response = drive(node, &[begin, first, "PRAGMA query_only=ON", sql, "COMMIT"]);
            assert!(response.contains("SQLITE_READONLY"), "{sql}: {response}");
            assert_eq!(node.rows("SELECT v FROM t", "weak"), Ok(json!([["abc"]])));
        }
    }
}

#[test]
fn a_retry_does_not_repeat_a_function_that_changes_no_rows() {
    let (_cluster, node) = &start();
    let create = "SELECT run('CREATE TABLE t' || hex(randomblob(8)) || ' (v)')";
    let from_temp = format!("{create} FROM scratch");
    for (tables, statements) in [(2, &["BEGIN", create, "COMMIT"][..]), (3, &[&from_temp])] {
        let opened = pipeline(
            node,
            &Value::Null,
            &["CREATE TEMP TABLE scratch AS SELECT 1"],
        );
        let responses = [(); 2].map(|()| pipeline(node, &opened["baton"], statements));
        let found = node.rows("SELECT count(*) FROM sqlite_schema", "weak");
        assert_eq!(found, Ok(json!([[tables]])), "{responses:?}");
    }
}

#[test]
fn the_log_of_spatialite_does_not_make_a_query_a_write() {
    let (_cluster, node) = &start();
    let log = "spatialite_history (event_id, table_name, event)";
    node.execute_ok(&format!("CREATE TABLE {log}"));
    let check = format!("SELECT run('INSERT INTO {log} VALUES (1, 2, 3)')");
    assert_eq!(node.rows(&check, "weak"), Ok(json!([[0]])));
    let both = format!("{check}, ({ADD})");
    assert_failed(node, &post(node, "/db/query", &[&both]), "as a write");
}

#[test]
fn a_function_cannot_hide_a_rejection_or_a_rollback() {
    let (_cluster, node) = &start();
    for (nested, cause) in [
        ("ATTACH ''other'' AS other", "isn't allowed"),
        ("ROLLBACK", "rolled back"),
        (
            "INSERT OR ROLLBACK INTO t (rowid) VALUES (1)",
            "rolled back",
        ),
    ] {
        let sql = &*format!("{ADD}, run('{nested}'), run('INSERT INTO t VALUES (2)')");
        assert_failed(node, &post(node, "/db/execute", &[sql]), cause);
        for begin in ["BEGIN", "BEGIN IMMEDIATE"] {
            assert_failed(node, &drive(node, &[begin, sql, "COMMIT"]), cause);
        }
    }
}

#[test]
fn what_a_function_leaves_on_its_connection_does_not_reach_other_requests() {
    let (_cluster, node) = &start();
    let uses = ["SELECT define('own')", "SELECT 'a' < 'b' COLLATE own"];
    for path in ["/db/execute", "/db/query"].repeat(5) {
        let response = post(node, path, &uses);
        assert!(!response.contains("error"), "{response}");
        assert_failed(node, &post(node, path, &uses[1..]), "no such collation");
    }
    for nested in ["CREATE TEMP TABLE t (v)", "PRAGMA query_only=ON"] {
        post(node, "/db/execute", &[&format!("SELECT run('{nested}')")]);
        assert_stored(
            node,
            &post(node, "/db/execute", &["INSERT INTO t VALUES (1)"]),
        );
    }
}

#[test]
fn the_schema_cannot_depend_on_what_only_one_connection_has() {
    let (_cluster, node) = &start();
    for (sql, cause) in [
        (
            "CREATE TABLE u (v COLLATE \"Own\" UNIQUE)",
            "use the collation own",
        ),
        (
            "ALTER TABLE t ALTER COLUMN v TO v COLLATE own",
            "use the collation own",
        ),
        ("CREATE INDEX i ON t (own(v))", "use the function own"),
        ("CREATE VIRTUAL TABLE u USING own", "use the module own"),
    ] {
        let response = post(node, "/db/execute", &["SELECT define('own')", sql]);
        assert_failed(node, &response, cause);
    }
    node.execute_ok("CREATE INDEX i ON t (v COLLATE on_demand)");
    assert_stored(node, &post(node, "/db/execute", &[ADD]));
}
