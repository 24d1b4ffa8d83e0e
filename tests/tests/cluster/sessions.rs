//! Interactive transactions (sessions) over HTTP, against real nodes.

use crate::client::{Client, Outcome};
use crate::cluster::Cluster;
use crate::mode::{mode, test_in_both_modes};
use crate::waiting::until;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::thread::JoinHandle;

fn open(client: &Client, body: &Value) -> Result<String, String> {
    let (status, response) = client.post("/v1/sessions", body)?;
    let name = response["session"].as_str().map(str::to_owned);
    name.filter(|_| status == 201)
        .ok_or_else(|| format!("{status} {response}"))
}

fn run(client: &Client, session: &str, statements: &Value) -> Result<(u16, Value), String> {
    client.post(&format!("/v1/sessions/{session}/statements"), statements)
}

/// Commits a session and classifies the response.
fn commit(client: &Client, session: &str) -> Outcome {
    match client.post(&format!("/v1/sessions/{session}/commit"), &json!([])) {
        Err(error) => Outcome::Unknown(error),
        Ok((200, response)) if response["raft_index"].is_u64() => Outcome::Committed,
        Ok((200, response)) => Outcome::Unknown(response.to_string()),
        Ok((410, response)) if response.to_string().contains("(committed)") => Outcome::Committed,
        Ok((410, response)) if response.to_string().contains("(unknown)") => {
            Outcome::Unknown(response.to_string())
        }
        Ok((_, response)) => Outcome::Rejected(response.to_string()),
    }
}

/// Rule 41: a session can be used through every node. A conflict returns 409 and has no effect. A
/// session that the server has ended returns 410 on every node.
fn session_is_usable_through_every_node() {
    let cluster = Cluster::start(3);
    cluster.nodes[0].execute_ok("CREATE TABLE ledger (id INTEGER PRIMARY KEY, x)");
    for (id, owner) in (1..).zip(&cluster.nodes) {
        let session = open(owner, &json!({ "begin": "deferred" })).unwrap();
        for (step, node) in (0..).zip(&cluster.nodes) {
            let sql = format!("INSERT INTO ledger VALUES ({}, random())", 10 * id + step);
            let (status, response) = run(node, &session, &json!([sql])).unwrap();
            assert_eq!(
                (status, &response["results"][0]["error"]),
                (200, &Value::Null)
            );
        }
        let committed = commit(&cluster.nodes[id % 3], &session);
        assert_eq!(committed, Outcome::Committed);
    }
    let node = &cluster.nodes[1];
    let session = open(node, &json!({ "begin": "deferred" })).unwrap();
    let count = json!(["SELECT count(*) FROM ledger"]);
    let (_, response) = run(node, &session, &count).unwrap();
    assert_eq!(response["results"][0]["values"], json!([[9]]));
    cluster.nodes[2].execute_ok("INSERT INTO ledger VALUES (99, 0)");
    let (status, response) = run(node, &session, &json!(["DELETE FROM ledger"])).unwrap();
    let end = match mode() {
        // The optimistic transaction continues, and the conflict is reported at commit.
        "statement" => "commit",
        // The snapshot is stale, so the transaction can't start writing.
        _ => "rollback",
    };
    let (early, late) = if end == "commit" {
        (200, 409)
    } else {
        (409, 200)
    };
    assert_eq!(status, early, "{response}");
    let path = format!("/v1/sessions/{session}/{end}");
    let (status, response) = node.post(&path, &json!([])).unwrap();
    assert_eq!(status, late, "{response}");
    let late = run(&cluster.nodes[0], &session, &json!(["DELETE FROM ledger"])).unwrap();
    assert_eq!(late.0, 410, "{late:?}");
    let rows = cluster.query_all("SELECT count(*) FROM ledger");
    assert_eq!(rows, json!([[10]]));
    cluster.assert_same_checksums();
}

fn count_rows(client: &Client) -> Option<u64> {
    let rows = client.rows("SELECT count(*) FROM ledger", "none").ok()?;
    rows[0][0].as_u64()
}

/// Runs a session with one write from begin to commit. A failure before the commit has no effect.
fn run_session(client: &Client, id: u64) -> Outcome {
    let limits = json!({ "begin": "immediate", "total_ms": 60_000 });
    let session = match open(client, &limits) {
        Ok(session) => session,
        Err(error) => return Outcome::Rejected(error),
    };
    let insert = json!([["INSERT INTO ledger VALUES (?)", id]]);
    match run(client, &session, &insert) {
        Ok((200, response)) if response["results"][0]["error"].is_null() => {
            commit(client, &session)
        }
        other => Outcome::Rejected(format!("{other:?}")),
    }
}

/// Runs a session with one write, and commits it on a new thread. In page mode, the whole session
/// runs on that thread, because the session holds the write lock.
fn start_commit(client: Client, id: u64) -> JoinHandle<Outcome> {
    let mut session = None;
    if mode() == "statement" {
        let limits = json!({ "total_ms": 60_000, "idle_ms": 60_000 });
        let open = open(&client, &limits).unwrap();
        let insert = json!([["INSERT INTO ledger VALUES (?)", id]]);
        assert_eq!(run(&client, &open, &insert).unwrap().0, 200);
        session = Some(open);
    }
    #[allow(
        clippy::disallowed_methods,
        reason = "each test client runs on its own thread"
    )]
    std::thread::spawn(move || match session {
        Some(session) => commit(&client, &session),
        None => run_session(&client, id),
    })
}

/// Rule 41: the leader is killed while sessions on all nodes commit. Each transaction is applied
/// once or not at all, consistent with the outcome that its client received.
fn commit_outcome_is_accurate_when_the_leader_is_killed() {
    let mut cluster = Cluster::start(3);
    cluster.nodes[0].execute_ok("CREATE TABLE ledger (id INTEGER)");
    let (mut done, mut rejected) = (BTreeSet::new(), BTreeSet::new());
    let mut id = 0;
    for _ in 0..3 {
        let leader = cluster.leader();
        let before = until("the leader returns the row count", || {
            count_rows(&cluster.nodes[leader])
        });
        let mut commits = Vec::new();
        for node in cluster.nodes.iter().cycle().take(12) {
            id += 1;
            commits.push((id, start_commit((**node).clone(), id)));
        }
        if mode() == "page" {
            let node = &cluster.nodes[(leader + 1) % 3];
            until("a session has committed", || {
                (count_rows(node)? > before).then_some(())
            });
        }
        cluster.nodes[leader].kill();
        for (id, commit) in commits {
            match commit.join().unwrap() {
                Outcome::Committed => {
                    done.insert(id);
                }
                Outcome::Rejected(_) => {
                    rejected.insert(id);
                }
                Outcome::Unknown(_) => {}
            }
        }
        cluster.start_all();
    }
    if mode() == "statement" {
        assert!(
            done.len() >= 12,
            "the sessions on followers must commit: {done:?}"
        );
    }
    assert!(!done.is_empty());
    cluster.check_ledger(&done, &rejected);
}

fn a_private_session_continues_after_a_write_to_an_rtree() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    node.execute_ok("CREATE VIRTUAL TABLE r USING rtree(id, low, high)");
    let opened = node
        .post("/v1/sessions", &json!({"private": true}))
        .unwrap()
        .1;
    let path = format!("/v1/sessions/{}", opened["session"].as_str().unwrap());
    let insert = ("statements", r#"["INSERT INTO r VALUES (NULL, 1, 2)"]"#);
    for (call, body) in [insert, insert, ("commit", "")] {
        let response = node.send(&format!("{path}/{call}"), body).unwrap();
        assert_eq!(response.status, 200, "{}", response.text);
    }
    assert_eq!(cluster.query_all("SELECT count(*) FROM r"), json!([[2]]));
}

test_in_both_modes!(
    a_private_session_continues_after_a_write_to_an_rtree,
    session_is_usable_through_every_node,
    commit_outcome_is_accurate_when_the_leader_is_killed,
);
