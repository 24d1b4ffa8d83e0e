//! Listing and canceling running statements with the command line, and the slow-query log.

use crate::harness::cluster::Cluster;
use crate::harness::command::{Run, program, run};
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;
use serde_json::{Value, json};

/// A subquery whose steps are so slow that no test sees it reach the step budget.
pub(crate) const ENDLESS: &str = "(WITH n(i) AS (SELECT 7171717 UNION ALL SELECT i + 1 FROM n) \
                                  SELECT max(hex(zeroblob(20000 + i % 2))) FROM n)";

fn command(node: &NodeProcess, words: &[&str]) -> Run {
    let mut command = program();
    command.args(words).arg(format!("--addr={}", node.http));
    run(command, "")
}

fn activity(node: &NodeProcess) -> Value {
    let listed = command(node, &["activity", "--json"]);
    listed.out.parse::<Value>().unwrap()["activity"].take()
}

/// Waits until the only activity satisfies `wanted`, and returns its ID.
fn only_activity(node: &NodeProcess, wanted: impl Fn(&Value) -> bool) -> String {
    until("the statement is listed", || match activity(node) {
        Value::Array(all) if all.len() == 1 && wanted(&all[0]) => {
            Some(all[0]["id"].as_str()?.to_owned())
        }
        _ => None,
    })
}

#[test]
fn endless_statements_are_canceled_wherever_they_run() {
    let flags = ["--mode=page", "--slow-query-time=1ms"];
    let mut cluster = Cluster::with_flags(3, &flags);
    cluster.start_all();
    cluster.nodes[0].execute_ok("CREATE TABLE t (x); INSERT INTO t VALUES (1), (2)");
    let at = cluster.leader();
    let [leader, follower, operator] = [0, 1, 2].map(|step| &cluster.nodes[(at + step) % 3]);
    let select = format!("SELECT {ENDLESS}");
    let delete = format!("DELETE FROM t WHERE x = 1 OR x < {ENDLESS}");
    let in_transaction = format!("BEGIN; INSERT INTO t VALUES (3); {delete}; COMMIT");
    for node in [leader, follower] {
        for (sql, kind, error) in [
            (&select, "query", "interrupted"),
            (&delete, "write", "interrupted"),
            (&in_transaction, "transaction", "canceled"),
        ] {
            let mut shell = program();
            shell.args(["shell", "--addr", &node.http, "-c", sql]);
            #[allow(clippy::disallowed_methods, reason = "the client blocks its thread")]
            let shell = std::thread::spawn(move || run(shell, ""));
            let id = only_activity(operator, |it| {
                let is_endless = it["sql"].as_str().unwrap().contains("SELECT ? UNION");
                is_endless && it["kind"] == kind && it["holds_writer"] == (kind != "query")
            });
            let canceled = command(operator, &["cancel", &id]);
            assert_eq!((canceled.code, &*canceled.out), (Some(0), "canceled\n"));
            let ended = shell.join().unwrap();
            assert!(
                ended.code == Some(1) && ended.err.contains(error),
                "{ended:?}"
            );
            until("the leader has stopped reading", || {
                (leader.status()["sqlrep"]["metrics"]["readers_busy"] == 0.0).then_some(())
            });
        }
    }
    // A write outlives the client that gave up on it.
    let (_, timed_out) = follower
        .post("/db/execute?timeout=1s", &json!([delete]))
        .unwrap();
    assert!(timed_out["error"].as_str().unwrap().contains("unknown"));
    let id = only_activity(operator, |it| it["holds_writer"] == true);
    assert_eq!(command(operator, &["cancel", &id]).code, Some(0));
    assert_eq!(command(operator, &["cancel", &id]).code, Some(1));

    // A canceled load must not start again on a copy, and a queued write is listed once.
    let (script, queued) = (format!("{delete};"), json!([delete]).to_string());
    for (path, body, status) in [
        ("/db/load", &script, 503),
        ("/db/execute?queue", &queued, 200),
    ] {
        std::thread::scope(|scope| {
            let sent = scope.spawn(|| follower.request_with("POST", path, &[], body).unwrap());
            let id = only_activity(operator, |it| {
                it["holds_writer"] == true && it["client"] != "unknown or disconnected"
            });
            assert_eq!(command(operator, &["cancel", &id]).out, "canceled\n");
            assert_eq!(sent.join().unwrap().status, status);
        });
    }

    follower.execute_ok("INSERT INTO t VALUES (10)");
    assert_eq!(cluster.query_all("SELECT sum(x) FROM t"), json!([[13]]));
    for text in [follower.stderr(), command(operator, &["statistics"]).out] {
        assert!(
            text.contains("DELETE FROM t WHERE x = ? OR") && !text.contains("7171717"),
            "{text}"
        );
    }
}

#[test]
fn queued_writes_are_listed_and_canceled_behind_a_batch_and_without_a_leader() {
    let mut cluster = Cluster::with_flags(3, &["--mode=page"]);
    cluster.start_all();
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    let at = cluster.leader();
    let queue_and_cancel = |node: &NodeProcess, value: u32| {
        let body = json!([format!("INSERT INTO t SELECT {value} AS canceled")]);
        node.post("/db/execute?queue&noleader", &body).unwrap();
        let all = activity(node);
        let mut all = all.as_array().unwrap().iter();
        let write = all.find(|it| it["sql"] == "INSERT INTO t SELECT ? AS canceled");
        let write = write.expect("an acknowledged write is listed");
        assert!(write["client"].as_str().unwrap().starts_with("HTTP from "));
        let canceled = command(node, &["cancel", write["id"].as_str().unwrap()]);
        assert_eq!(canceled.out, "canceled\n", "{canceled:?}");
    };

    let node = &cluster.nodes[(at + 1) % 3];
    let endless = json!([format!("INSERT INTO t SELECT {ENDLESS}")]);
    node.post("/db/execute?queue", &endless).unwrap();
    let first = only_activity(node, |it| it["holds_writer"] == true);
    queue_and_cancel(node, 10);
    assert_eq!(command(node, &["cancel", &first]).out, "canceled\n");
    node.post(
        "/db/execute?queue&wait",
        &json!(["INSERT INTO t VALUES (1)"]),
    )
    .unwrap();

    let stopped = [at, (at + 2) % 3];
    for index in stopped {
        cluster.nodes[index].kill();
    }
    let node = &cluster.nodes[(at + 1) % 3];
    until("the node has no leader", || {
        (!node.is_ready()).then_some(())
    });
    queue_and_cancel(node, 20);
    let flags = cluster.bootstrap_flags();
    for index in stopped {
        cluster.nodes[index].spawn(&flags);
    }
    cluster.wait_until_ready();
    let node = &cluster.nodes[(at + 1) % 3];
    node.post(
        "/db/execute?queue&wait",
        &json!(["INSERT INTO t VALUES (2)"]),
    )
    .unwrap();
    assert_eq!(cluster.query_all("SELECT sum(x) FROM t"), json!([[3]]));
    assert_eq!(activity(node), json!([]));
}

#[test]
fn slow_request_is_logged_with_its_slowest_statement() {
    let mut cluster = Cluster::with_flags(1, &["--slow-query-time=1ms"]);
    cluster.start_all();
    let slow = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 3000000) \
                SELECT max(i) FROM n";
    let (node, body) = (
        &cluster.nodes[0],
        json!(["SELECT 1 AS a", slow, "SELECT 2"]),
    );
    node.post("/db/query", &body).unwrap();
    let line = until("the request is logged", || {
        let log = node.stderr();
        log.lines()
            .find(|it| it.contains("max(i)"))
            .map(str::to_owned)
    });
    assert!(line.contains("sql=\"WITH") && !line.contains(';'), "{line}");
}

#[test]
fn activity_needs_its_own_permission_and_shows_only_verified_users() {
    let directory = tempfile::tempdir().unwrap();
    let users = directory.path().join("users.json");
    let file = json!([
        {"username": "app", "password": "pw", "perms": ["query", "execute"]},
        {"username": "ops", "password": "pw", "perms": ["activity"]},
        {"username": "*", "perms": ["ready", "status", "query"]},
    ]);
    std::fs::write(&users, file.to_string()).unwrap();
    let mut cluster = Cluster::with_flags(1, &[&format!("--auth={}", users.display())]);
    cluster.start_all();
    let node = &cluster.nodes[0];
    let send = |user: &str, method, path: &str, body: &str| {
        let credentials = sqlrep_access::Credentials::from_pair(user)
            .unwrap()
            .header();
        let key = ("X-Sqlrep-Cancel-Key", "0123456789abcdef");
        let headers = [("Authorization", &*credentials), key];
        node.request_with(method, path, &headers, body).unwrap()
    };
    assert_eq!(
        send("app:pw", "POST", "/v1/sessions", r#"{"idle_ms":600000}"#).status,
        201
    );
    std::thread::scope(|scope| {
        let body = json!([format!("SELECT {ENDLESS}")]).to_string();
        let query = scope.spawn(move || send("ops:wrong", "POST", "/db/query", &body));
        let all = until("the query is listed", || {
            let all = send("ops:pw", "GET", "/v1/activity", "").json()["activity"].take();
            all.get(1).is_some().then_some(all)
        });
        assert_eq!(
            (&all[0]["user"], &all[1]["user"]),
            (&json!("app"), &Value::Null)
        );
        let one = format!("/v1/activity/{}", all[1]["id"].as_str().unwrap());
        for (method, path) in [
            ("GET", "/v1/activity"),
            ("DELETE", &one),
            ("GET", "/v1/statistics"),
        ] {
            assert_eq!(send("app:pw", method, path, "").status, 401, "{path}");
        }
        let other_key = [("X-Sqlrep-Cancel-Key", "0123456789abcdeg")];
        assert_eq!(
            node.request_with("POST", "/v1/cancel", &other_key, "")
                .unwrap()
                .status,
            404
        );
        assert_eq!(
            send("a:b", "POST", "/v1/cancel", "").json()["outcome"],
            "canceled"
        );
        assert_eq!(
            query.join().unwrap().json()["results"][0]["error"],
            "interrupted"
        );
    });
}
