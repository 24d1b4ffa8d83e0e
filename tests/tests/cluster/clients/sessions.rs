//! Interactive transactions (sessions) over HTTP, against real nodes.

use crate::harness::client::{Client, Outcome};
use crate::harness::cluster::Cluster;
use crate::harness::mode::{mode, test_protocol};
use crate::harness::trap::{Hold, MARK};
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

/// Opens a session and inserts a row.
fn open_and_insert(client: &Client, id: u64, note: &str, private: bool) -> Result<String, String> {
    let options =
        json!({ "begin": "immediate", "private": private, "total_ms": 60_000, "idle_ms": 60_000 });
    let session = open(client, &options)?;
    // Private sessions would conflict if SQLite chose their rowids.
    let sql = "INSERT INTO ledger (rowid, id, note) VALUES (?, ?, ?)";
    let insert = json!([[sql, id, id, note]]);
    match run(client, &session, &insert)? {
        (200, response) if response["results"][0]["error"].is_null() => Ok(session),
        other => Err(format!("{other:?}")),
    }
}

/// Commits `session` on a new thread. Without a session, the thread first opens one that inserts
/// `id`. A failure before the commit has no effect.
fn start_commit(client: &Client, id: u64, session: Option<String>) -> JoinHandle<Outcome> {
    let client = client.clone();
    #[allow(
        clippy::disallowed_methods,
        reason = "each test client runs on its own thread"
    )]
    std::thread::spawn(move || {
        match session.map_or_else(|| open_and_insert(&client, id, "", false), Ok) {
            Ok(session) => commit(&client, &session),
            Err(error) => Outcome::Rejected(error),
        }
    })
}

/// Rule 41: the leader is killed while one commit is in flight, and sessions on all nodes commit
/// around it. Each transaction is applied once or not at all, consistent with the outcome that its
/// client received.
fn commit_outcome_is_accurate_when_the_leader_is_killed() {
    let mut cluster = Hold::cluster();
    cluster.nodes[0].execute_ok("CREATE TABLE ledger (id INTEGER, note TEXT)");
    let (mut done, mut rejected) = (BTreeSet::new(), BTreeSet::new());
    let mut ids = 1..;
    // The node that receives the commit and the node that holds it: 0 is the leader, 1 a follower.
    for (receiver, holder, is_private) in
        [(0, 1, false), (1, 0, false), (1, 1, false), (1, 1, true)]
    {
        let leader = cluster.leader();
        let at = |distance: usize| (leader + distance) % 3;
        let (node, id) = (&cluster.nodes[at(receiver)], ids.next().unwrap());
        let acknowledged = start_commit(node, id, None).join().unwrap();
        assert_eq!(acknowledged, Outcome::Committed);
        done.insert(id);

        let held_id = ids.next().unwrap();
        let session = open_and_insert(node, held_id, MARK, is_private).unwrap();
        let (mut commits, paused) = (Vec::new(), at(2));
        for (at, id) in (0..3).cycle().take(12).zip(&mut ids) {
            // While the marked session has the write lock, these can't commit, or can't even begin.
            let node = &cluster.nodes[at];
            // A private marked session has no lock, so a session on the paused node could take the
            // lock and keep it.
            let avoids_lock = mode() == "statement" || (is_private && at == paused);
            let session = avoids_lock.then(|| open_and_insert(node, id, "", true));
            commits.push((at, id, start_commit(node, id, session.map(Result::unwrap))));
        }
        let hold = Hold::start(&cluster, at(holder), paused);
        let client = node.client.clone();
        let held = hold.kill(&mut cluster, leader, move || commit(&client, &session));

        commits.push((at(receiver), held_id, held));
        for (at, id, commit) in commits {
            let outcome = commit.join().unwrap();
            // Only a private session outlives the leader.
            let is_private = if id == held_id {
                is_private
            } else {
                mode() == "statement"
            };
            if is_private && at != leader {
                assert_eq!(outcome, Outcome::Committed, "{id} on a follower");
            }
            match outcome {
                Outcome::Committed => {
                    assert_ne!((at, id), (leader, held_id), "the commit had no quorum");
                    done.insert(id);
                }
                Outcome::Rejected(_) => {
                    rejected.insert(id);
                }
                Outcome::Unknown(_) => {}
            }
        }
        if holder == 1 {
            // The entry has reached a follower, so the next leader commits it.
            cluster.leader();
            done.insert(held_id);
        }
        cluster.start_all();
    }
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

test_protocol!(
    a_private_session_continues_after_a_write_to_an_rtree,
    session_is_usable_through_every_node,
    #[cfg_attr(not(target_env = "gnu"), ignore = "traps need glibc")]
    commit_outcome_is_accurate_when_the_leader_is_killed,
);
