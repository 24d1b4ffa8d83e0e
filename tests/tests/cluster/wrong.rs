//! Invalid requests, data directories and joins are rejected without side effects. Each gets a
//! specific status or exit code, and a message that says what to do.

use crate::client::Outcome;
use crate::cluster::Cluster;
use crate::command::Run;
use crate::mode::{mode, other_mode, test_in_both_modes};
use crate::waiting::{LIMIT, until};
use serde_json::json;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::path::Path;

/// Asserts that a command failed with `code`, printed `says` to standard error, and printed nothing
/// to standard output.
pub(crate) fn ends(run: &Run, code: i32, says: &str) {
    assert_eq!(run.code, Some(code), "{}", run.err);
    assert!(run.err.contains(says), "no {says:?} in {}", run.err);
    assert_eq!(run.out, "");
}

/// Copies a data directory recursively.
pub(crate) fn copy(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let there = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &there);
        } else {
            std::fs::copy(entry.path(), there).unwrap();
        }
    }
}

fn a_body_that_is_no_request_is_refused_with_a_status_and_a_text() {
    let mut cluster = Cluster::of(1);
    cluster.start_all();
    let node = &cluster.nodes[0];
    let deep = "[".repeat(10_002);
    for (path, body, status, says) in [
        ("/db/request", "no JSON", 400, "invalid JSON body"),
        ("/db/request", "", 400, "invalid JSON body"),
        ("/db/request", &deep, 400, "invalid JSON body"),
        ("/db/request", "{\"a\":1}", 400, "invalid request"),
        ("/db/execute", "null", 400, "invalid request"),
        ("/db/query", "[5]", 400, "invalid request"),
        ("/db/execute", "[[]]", 400, "invalid request"),
        ("/db/execute", "[]", 400, "no statements"),
        ("/db/execute?queue", "[]", 400, "no statements"),
        ("/db/query?timeout=5", "[\"SELECT 1\"]", 400, "timeout"),
        ("/db/sql", "", 400, "invalid JSON body"),
        ("/db/nowhere", "[]", 404, ""),
        ("/status", "[]", 405, ""),
    ] {
        let answer = node.send(path, body).unwrap();
        let shown = body.get(..20).unwrap_or(body);
        assert_eq!(answer.status, status, "{path} {shown}: {answer:?}");
        assert!(answer.text.contains(says), "{path} {shown}: {answer:?}");
        assert_eq!(
            answer.header("x-sqlrep-outcome"),
            "refused",
            "{path} {shown}"
        );
    }
    let large = "POST /db/execute HTTP/1.1\r\nHost: n\r\nContent-Length: 201326593\r\n\r\n";
    let answer = by_hand(&node.http, large);
    assert!(answer.starts_with("HTTP/1.1 413 "), "{answer}");
    assert!(
        answer.contains("longer than the limit of 201326592 bytes"),
        "{answer}"
    );
    node.must("CREATE TABLE t (x)");
}

/// Sends only the header of a request, so that the response can't be lost while a body is still
/// being sent.
fn by_hand(address: &str, head: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(LIMIT)).unwrap();
    stream.write_all(head.as_bytes()).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

/// Returns SQL that only statement mode rejects, with its error. Page mode allows it, because only
/// one node executes it.
fn only_replayed() -> Option<(&'static str, &'static str)> {
    let differs = (
        "INSERT INTO t VALUES (sqlite_version())",
        "differs between nodes",
    );
    (mode() == "statement").then_some(differs)
}

/// Rules 35 and 40: SQL that accesses anything outside the database, controls transactions or
/// exceeds a limit is rejected on every endpoint.
fn sql_that_cannot_be_is_refused_by_name_and_changes_nothing() {
    let flags = [
        "--setting=transaction_pages_max=16",
        "--setting=sql_bytes_max=3000",
    ];
    let mut cluster = Cluster::with(1, &flags);
    cluster.start_all();
    let node = &cluster.nodes[0];
    node.must("CREATE TABLE t (x)");
    let long = format!("SELECT {}1", "1+".repeat(1600));
    let deep = format!("SELECT {}1", "1+".repeat(1400));
    for (sql, says) in [
        ("SELEC 1", "syntax error"),
        ("SELECT x FROM nowhere", "no such table"),
        (&long, "too long"),
        (&deep, "Expression tree is too large"),
        ("ATTACH '/tmp/x' AS x", "ATTACH and DETACH aren't allowed"),
        ("SELECT load_extension('x')", "can't reach outside"),
        (
            "PRAGMA encoding = 'UTF-16'",
            "fixed when the database is created",
        ),
        ("BEGIN", "transactions can't be begun or ended"),
        ("COMMIT", "transactions can't be begun or ended"),
        ("ROLLBACK", "transactions can't be begun or ended"),
        ("SAVEPOINT s", "transactions can't be begun or ended"),
        ("CREATE VIRTUAL TABLE temp.u USING fts5(a)", "TEMP objects"),
        ("VACUUM INTO '/tmp/x'", "VACUUM"),
        ("CREATE TABLE sqlrep_x (y)", "reserved for the server"),
        (
            "INSERT INTO t VALUES (zeroblob(200000))",
            "more than 16 pages",
        ),
    ]
    .into_iter()
    .chain(only_replayed())
    {
        for path in ["/db/execute", "/db/request", "/db/request?transaction"] {
            match node.write(path, &json!([sql])) {
                Outcome::Refused(why) => assert!(why.contains(says), "{path} {sql}: {why}"),
                other => {
                    let savepoint = sql.starts_with("SAVEPOINT") && path.ends_with("transaction");
                    assert!(savepoint, "{path} {sql}: {other:?}");
                }
            }
        }
    }
    let empty = node
        .post("/db/execute", &json!(["", "-- nothing"]))
        .unwrap();
    assert_eq!(empty, (200, json!({ "results": [{}] })));
    node.must("INSERT INTO t VALUES (1)");
    assert_eq!(
        node.rows("SELECT * FROM t", "strong").unwrap(),
        json!([[1]])
    );
    assert_eq!(
        node.rows("SELECT name FROM sqlite_schema", "strong")
            .unwrap(),
        json!([["t"]])
    );
}

fn what_is_wrong_with_a_data_directory_is_named_with_its_exit_code() {
    let mut cluster = Cluster::of(1);
    cluster.start_all();
    cluster.nodes[0].must("CREATE TABLE t (x)");
    for _ in 0..70 {
        cluster.nodes[0].must("INSERT INTO t VALUES (hex(randomblob(500)))");
    }
    assert!(cluster.nodes[0].stop().success());
    let mut copies = 0;
    let mut damaged = |harm: &dyn Fn(&Path)| {
        copies += 1;
        let mut node = cluster.newcomer(1);
        node.directory = node.directory.with_file_name(format!("copy-{copies}"));
        copy(&cluster.nodes[0].directory, &node.directory);
        harm(&node.directory);
        node.refused(&[])
    };
    let run = damaged(&|at| {
        let text = std::fs::read_to_string(at.join("identity")).unwrap();
        std::fs::write(at.join("identity"), text.replace("node ", "node 1")).unwrap();
    });
    ends(&run, 6, "identity");
    ends(&run, 6, "checksum mismatch");
    let run = damaged(&|at| std::fs::remove_file(at.join("identity")).unwrap());
    ends(&run, 6, "empty the directory and restart the node");
    let segment = |at: &Path| at.join("log/0000000000000001.seg");
    let cut = |path: &Path, bytes| {
        let file = std::fs::File::options().write(true).open(path).unwrap();
        file.set_len(bytes).unwrap();
    };
    let run = damaged(&|at| cut(&segment(at), 100));
    ends(&run, 6, "log/0000000000000001.seg");
    ends(&run, 6, "is truncated");
    let run = damaged(&|at| cut(&segment(at), 20_000));
    ends(
        &run,
        6,
        "log/0000000000000001.seg is damaged at offset 20000",
    );
    let run = damaged(&|at| std::fs::remove_dir_all(at.join("log")).unwrap());
    ends(&run, 6, "log/ is empty");
    let main = |at: &Path| at.join("db/1/main.db");
    let run = damaged(&|at| cut(&main(at), 4096));
    ends(&run, 6, "main.db");

    let mut node = cluster.newcomer(8);
    std::fs::write(&node.directory, "a file").unwrap();
    ends(&node.refused(&[]), 3, "node-8");
    node.directory = node.directory.join("below");
    ends(&node.refused(&[]), 3, "failed to create the directory");
    let other = other_mode();
    let other_mode = cluster.nodes[0].refused(&[&format!("--mode={other}")]);
    ends(
        &other_mode,
        3,
        &format!("uses {} mode, not {other}", mode()),
    );
}

/// A node can't join with a copied data directory, or with the ID or address of another member.
fn a_cluster_lets_nobody_in_who_is_not_who_it_says() {
    let mut cluster = Cluster::start(3);
    cluster.nodes[0].must("CREATE TABLE ledger (id INTEGER)");
    let joining = cluster.joining();
    let joining: Vec<&str> = joining.iter().map(String::as_str).collect();
    let with = |more: &[&'static str]| [&joining[..], more].concat();

    let settings = cluster.newcomer(4).refused(&with(&["--page-size=8192"]));
    ends(&settings, 3, "cluster setting page_bytes of the node at");
    ends(&settings, 3, "is 4096, but this node uses 8192");

    let leader = cluster.leader();
    let (copied, wiped) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.nodes[copied].kill();
    let mut twin = cluster.newcomer(cluster.nodes[copied].id);
    twin.directory = twin.directory.with_file_name("twin");
    copy(&cluster.nodes[copied].directory, &twin.directory);
    cluster.start_all();
    ends(&twin.refused(&joining), 3, "was copied");

    let id = cluster.nodes[wiped].id;
    let mut namesake = cluster.newcomer(id);
    namesake.directory = namesake.directory.with_file_name("namesake");
    let run = namesake.refused(&joining);
    ends(&run, 3, &format!("also has node id {id}"));
    cluster.nodes[wiped].kill();
    let mut thief = cluster.newcomer(7);
    thief.raft.clone_from(&cluster.nodes[wiped].raft);
    ends(
        &thief.refused(&joining),
        3,
        &format!("belongs to node {id}"),
    );
    cluster.start_all();
    cluster.nodes[2].must("INSERT INTO ledger VALUES (1)");
    cluster.check(&[1].into(), &[].into());
}

fn a_client_port_to_join_is_named_and_other_numbers_of_nodes_are_refused() {
    let mut cluster = Cluster::of(1);
    cluster.start_all();
    let client_port = format!("--join={}", cluster.nodes[0].http);
    let lost = cluster.newcomer(2).refused(&[&client_port]);
    ends(&lost, 3, "appears to serve HTTP");
    ends(&lost, 3, "must be Raft addresses");
    cluster.nodes[0].must("CREATE TABLE t (x)");

    let mut pair = Cluster::of(2);
    let both = format!("--join={},{}", pair.nodes[0].raft, pair.nodes[1].raft);
    let three = format!("{both},{}", cluster.newcomer(3).raft);
    pair.nodes[0].spawn(&[both, "--bootstrap-expect=2".to_owned()]);
    pair.nodes[1].spawn(&[three, "--bootstrap-expect=3".to_owned()]);
    let first = until("one of the nodes exits", || {
        pair.nodes.iter_mut().position(|node| !node.is_running())
    });
    let said = pair.nodes[first].said();
    assert_eq!(pair.nodes[first].wait_for_exit().code(), Some(3), "{said}");
    let other = ["expects 3 nodes", "expects 2 nodes"][first];
    assert!(said.contains(other), "{said}");
}

/// As in rqlite, the position of the pragma in the request doesn't matter.
fn a_pragma_that_cant_be_honoured_refuses_the_whole_request() {
    let mut cluster = Cluster::of(1);
    cluster.start_all();
    let node = &cluster.nodes[0];
    node.must("CREATE TABLE t (x)");
    for pragma in [
        "PRAGMA ENCODING='UTF-16'",
        "/* a */ pragma main.encoding('UTF-16')",
        "SELECT 1; PRAGMA encoding=\"UTF-16\"",
    ] {
        for path in ["/db/execute", "/db/request", "/db/execute?transaction"] {
            let body = json!(["INSERT INTO t VALUES (1)", pragma]);
            let (status, answer) = node.post(path, &body).unwrap();
            assert_eq!((status, &answer["error"]), (200, &json!(null)), "{answer}");
            assert_eq!(answer["results"].as_array().unwrap().len(), 1, "{answer}");
            let why = answer["results"][0]["error"].as_str().unwrap();
            assert!(why.contains("fixed when the database is created"), "{why}");
        }
    }
    let rows = node.rows("SELECT count(*) FROM t", "strong").unwrap();
    assert_eq!(rows, json!([[0]]));
}

test_in_both_modes!(
    a_body_that_is_no_request_is_refused_with_a_status_and_a_text,
    sql_that_cannot_be_is_refused_by_name_and_changes_nothing,
    what_is_wrong_with_a_data_directory_is_named_with_its_exit_code,
    a_cluster_lets_nobody_in_who_is_not_who_it_says,
    a_client_port_to_join_is_named_and_other_numbers_of_nodes_are_refused,
    a_pragma_that_cant_be_honoured_refuses_the_whole_request,
);
