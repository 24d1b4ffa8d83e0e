//! Invalid requests, data directories and joins are rejected without side effects. Each gets a
//! specific status or exit code, and a message that says what to do.

use crate::harness::client::Outcome;
use crate::harness::cluster::Cluster;
use crate::harness::command::Run;
use crate::harness::mode::{mode, other_mode, test_in_both_modes};
use crate::harness::waiting::{LIMIT, until};
use serde_json::json;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::path::Path;

/// Asserts that a command failed with `code`, printed `expected` to standard error, and printed
/// nothing to standard output.
pub(crate) fn assert_fails(run: &Run, code: i32, expected: &str) {
    assert_eq!(run.code, Some(code), "{}", run.err);
    assert!(run.err.contains(expected), "no {expected:?} in {}", run.err);
    assert_eq!(run.out, "");
}

/// Copies a data directory recursively.
pub(crate) fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_directory(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

#[test]
fn invalid_body_is_rejected_with_a_status_and_a_message() {
    let mut cluster = Cluster::new(1);
    cluster.start_all();
    let node = &cluster.nodes[0];
    let deep = "[".repeat(10_002);
    for (path, body, status, expected) in [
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
        let response = node.send(path, body).unwrap();
        let shown = body.get(..20).unwrap_or(body);
        assert_eq!(response.status, status, "{path} {shown}: {response:?}");
        assert!(
            response.text.contains(expected),
            "{path} {shown}: {response:?}"
        );
        assert_eq!(
            response.header("x-sqlrep-outcome"),
            "refused",
            "{path} {shown}"
        );
    }
    let large = "POST /db/execute HTTP/1.1\r\nHost: n\r\nContent-Length: 201326593\r\n\r\n";
    let response = send_header(&node.http, large);
    assert!(response.starts_with("HTTP/1.1 413 "), "{response}");
    assert!(
        response.contains("longer than the limit of 201326592 bytes"),
        "{response}"
    );
    node.execute_ok("CREATE TABLE t (x)");
}

/// Sends only the header of a request, so that the response can't be lost while a body is still
/// being sent.
fn send_header(address: &str, header: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(LIMIT)).unwrap();
    stream.write_all(header.as_bytes()).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// Returns SQL that only statement mode rejects, with its error. Page mode allows it, because only
/// one node executes it.
fn statement_mode_only_case() -> Option<(&'static str, &'static str)> {
    let differs = (
        "INSERT INTO t VALUES (sqlite_version())",
        "differs between nodes",
    );
    (mode() == "statement").then_some(differs)
}

/// Rules 35 and 40: SQL that accesses anything outside the database, controls transactions or
/// exceeds a limit is rejected on every endpoint.
fn disallowed_sql_is_rejected_without_side_effects() {
    let flags = [
        "--setting=transaction_pages_max=16",
        "--setting=sql_bytes_max=3000",
    ];
    let mut cluster = Cluster::with_flags(1, &flags);
    cluster.start_all();
    let node = &cluster.nodes[0];
    node.execute_ok("CREATE TABLE t (x)");
    let long = format!("SELECT {}1", "1+".repeat(1600));
    let deep = format!("SELECT {}1", "1+".repeat(1400));
    for (sql, expected) in [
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
    .chain(statement_mode_only_case())
    {
        for path in ["/db/execute", "/db/request", "/db/request?transaction"] {
            match node.write(path, &json!([sql])) {
                Outcome::Rejected(why) => assert!(why.contains(expected), "{path} {sql}: {why}"),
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
    node.execute_ok("INSERT INTO t VALUES (1)");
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

#[test]
fn invalid_data_directory_is_reported_with_its_exit_code() {
    let mut cluster = Cluster::new(1);
    cluster.start_all();
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    for _ in 0..70 {
        cluster.nodes[0].execute_ok("INSERT INTO t VALUES (hex(randomblob(500)))");
    }
    assert!(cluster.nodes[0].stop().success());
    let mut copies = 0;
    let mut damaged = |corrupt: &dyn Fn(&Path)| {
        copies += 1;
        let mut node = cluster.new_node(1);
        node.directory = node.directory.with_file_name(format!("copy-{copies}"));
        copy_directory(&cluster.nodes[0].directory, &node.directory);
        corrupt(&node.directory);
        node.run_to_exit(&[])
    };
    let run = damaged(&|at| {
        let text = std::fs::read_to_string(at.join("identity")).unwrap();
        std::fs::write(at.join("identity"), text.replace("node ", "node 1")).unwrap();
    });
    assert_fails(&run, 6, "identity");
    assert_fails(&run, 6, "checksum mismatch");
    let run = damaged(&|at| std::fs::remove_file(at.join("identity")).unwrap());
    assert_fails(&run, 6, "empty the directory and restart the node");
    let segment = |at: &Path| at.join("log/0000000000000001.seg");
    let cut = |path: &Path, bytes| {
        let file = std::fs::File::options().write(true).open(path).unwrap();
        file.set_len(bytes).unwrap();
    };
    let run = damaged(&|at| cut(&segment(at), 100));
    assert_fails(&run, 6, "log/0000000000000001.seg");
    assert_fails(&run, 6, "is truncated");
    let run = damaged(&|at| cut(&segment(at), 20_000));
    assert_fails(
        &run,
        6,
        "log/0000000000000001.seg is damaged at offset 20000",
    );
    let run = damaged(&|at| std::fs::remove_dir_all(at.join("log")).unwrap());
    assert_fails(&run, 6, "log/ is empty");
    let main = |at: &Path| at.join("db/1/main.db");
    let run = damaged(&|at| cut(&main(at), 4096));
    assert_fails(&run, 6, "main.db");

    let mut node = cluster.new_node(8);
    std::fs::write(&node.directory, "a file").unwrap();
    assert_fails(&node.run_to_exit(&[]), 3, "node-8");
    node.directory = node.directory.join("below");
    assert_fails(&node.run_to_exit(&[]), 3, "failed to create the directory");
    let other = other_mode();
    let other_mode = cluster.nodes[0].run_to_exit(&[&format!("--mode={other}")]);
    assert_fails(
        &other_mode,
        3,
        &format!("uses {} mode, not {other}", mode()),
    );
}

/// A node can't join with a copied data directory, or with the ID or address of another member.
#[test]
fn node_with_conflicting_settings_or_identity_cannot_join() {
    let mut cluster = Cluster::start(3);
    cluster.nodes[0].execute_ok("CREATE TABLE ledger (id INTEGER)");
    let join_flags = cluster.join_flags();
    let join_flags: Vec<&str> = join_flags.iter().map(String::as_str).collect();
    let with = |more: &[&'static str]| [&join_flags[..], more].concat();

    let settings = cluster
        .new_node(4)
        .run_to_exit(&with(&["--page-size=8192"]));
    assert_fails(&settings, 3, "cluster setting page_bytes of the node at");
    assert_fails(&settings, 3, "is 4096, but this node uses 8192");

    let leader = cluster.leader();
    let (copied, wiped) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.nodes[copied].kill();
    let mut twin = cluster.new_node(cluster.nodes[copied].id);
    twin.directory = twin.directory.with_file_name("twin");
    copy_directory(&cluster.nodes[copied].directory, &twin.directory);
    cluster.start_all();
    assert_fails(&twin.run_to_exit(&join_flags), 3, "was copied");

    let id = cluster.nodes[wiped].id;
    let mut same_id = cluster.new_node(id);
    same_id.directory = same_id.directory.with_file_name("namesake");
    let run = same_id.run_to_exit(&join_flags);
    assert_fails(&run, 3, &format!("also has node id {id}"));
    cluster.nodes[wiped].kill();
    let mut same_address = cluster.new_node(7);
    same_address.raft.clone_from(&cluster.nodes[wiped].raft);
    assert_fails(
        &same_address.run_to_exit(&join_flags),
        3,
        &format!("belongs to node {id}"),
    );
    cluster.start_all();
    cluster.nodes[2].execute_ok("INSERT INTO ledger VALUES (1)");
    cluster.check_ledger(&[1].into(), &[].into());
}

#[test]
fn joining_an_http_port_or_with_another_cluster_size_fails() {
    let mut cluster = Cluster::new(1);
    cluster.start_all();
    let client_port = format!("--join={}", cluster.nodes[0].http);
    let lost = cluster.new_node(2).run_to_exit(&[&client_port]);
    assert_fails(&lost, 3, "appears to serve HTTP");
    assert_fails(&lost, 3, "must be Raft addresses");
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");

    let mut pair = Cluster::new(2);
    let both = format!("--join={},{}", pair.nodes[0].raft, pair.nodes[1].raft);
    let three = format!("{both},{}", cluster.new_node(3).raft);
    pair.nodes[0].spawn(&[both, "--bootstrap-expect=2".to_owned()]);
    pair.nodes[1].spawn(&[three, "--bootstrap-expect=3".to_owned()]);
    pair.nodes.iter().for_each(|node| node.expect_exit());
    let first = until("one of the nodes exits", || {
        pair.nodes.iter_mut().position(|node| !node.is_running())
    });
    let log = pair.nodes[first].stderr();
    assert_eq!(pair.nodes[first].wait_for_exit().code(), Some(3), "{log}");
    let other = ["expects 3 nodes", "expects 2 nodes"][first];
    assert!(log.contains(other), "{log}");
}

/// As in rqlite, the position of the pragma in the request doesn't matter.
fn unsupported_pragma_rejects_the_whole_request() {
    let mut cluster = Cluster::new(1);
    cluster.start_all();
    let node = &cluster.nodes[0];
    node.execute_ok("CREATE TABLE t (x)");
    for pragma in [
        "PRAGMA ENCODING='UTF-16'",
        "/* a */ pragma main.encoding('UTF-16')",
        "SELECT 1; PRAGMA encoding=\"UTF-16\"",
    ] {
        for path in ["/db/execute", "/db/request", "/db/execute?transaction"] {
            let body = json!(["INSERT INTO t VALUES (1)", pragma]);
            let (status, response) = node.post(path, &body).unwrap();
            assert_eq!(
                (status, &response["error"]),
                (200, &json!(null)),
                "{response}"
            );
            assert_eq!(
                response["results"].as_array().unwrap().len(),
                1,
                "{response}"
            );
            let why = response["results"][0]["error"].as_str().unwrap();
            assert!(why.contains("fixed when the database is created"), "{why}");
        }
    }
    let rows = node.rows("SELECT count(*) FROM t", "strong").unwrap();
    assert_eq!(rows, json!([[0]]));
}

test_in_both_modes!(
    disallowed_sql_is_rejected_without_side_effects,
    unsupported_pragma_rejects_the_whole_request,
);
