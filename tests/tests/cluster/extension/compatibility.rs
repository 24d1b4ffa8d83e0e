//! SQLite's semantics on a real cluster, and applications beside HTTP clients.

use super::application::{Application, Library};
use super::mounted::Mounted;
use super::semantics;
use crate::harness::client::Outcome;
use crate::harness::command::run;
use rusqlite::ffi::{SQLITE_IOERR_LOCK, SQLITE_IOERR_WRITE};
use serde_json::json;
use sqlrep_pages_wire::{Marker, board};
use std::time::Duration;

/// Runs the checks with the bundled and with the system's SQLite, one on the leader and the other
/// on a follower.
fn check_semantics(reads: &str, [on_leader, on_follower]: [Application; 2]) {
    let mut cluster = Mounted::start(&[&format!("--mount-reads={reads}")]);
    let (leader, follower) = cluster.leader_and_follower();
    for (node, application) in [(leader, on_leader), (follower, on_follower)] {
        let load = |file: &_| {
            cluster.load(node, file);
            // A local read may lag behind a write that wasn't made through the mount.
            cluster.assert_same_checksums();
            std::thread::park_timeout(board::LEASE);
        };
        semantics::check_all(&application, &cluster.marker(node), &load);
    }
    cluster.assert_same_checksums();
}

#[test]
#[ignore = "slow"]
fn semantics_hold_with_linearizable_reads() {
    check_semantics(
        "linearizable",
        [Application::python(), Application::Bundled],
    );
}

#[test]
fn semantics_hold_with_local_reads() {
    check_semantics("local", [Application::Bundled, Application::python()]);
}

#[test]
fn http_writes_follow_an_applications_schema_and_survive_bad_commits() {
    let mut cluster = Mounted::start(&[]);
    let (leader, follower) = cluster.leader_and_follower();
    let python = Application::python();
    let application = python.open(cluster.marker(follower));
    let http = &cluster.nodes[leader];
    http.execute_ok("CREATE TABLE t (v)");
    http.execute_ok("INSERT INTO t VALUES ('first')");
    application.run("ALTER TABLE t ADD w DEFAULT 'added'; CREATE VIRTUAL TABLE f USING fts5(v)");
    // Concurrent requests share a transaction unless they use a virtual table.
    std::thread::scope(|scope| {
        for table in ["t", "f", "t", "f"] {
            let (client, insert) = (
                &http.client,
                format!("INSERT INTO {table} (v) VALUES ('x')"),
            );
            scope.spawn(move || (0..10).for_each(|_| client.execute_ok(&insert)));
        }
    });
    assert_eq!(application.run("SELECT count(*) FROM f('x')"), "20");
    application.run("INSERT INTO f (f) VALUES ('integrity-check')");

    let schema = "BEGIN; PRAGMA writable_schema = ON; \
                  UPDATE sqlite_schema SET sql = 'CREATE TABLE t (' WHERE name = 't'";
    application.run(schema);
    assert_eq!(application.try_run("COMMIT"), Err(SQLITE_IOERR_WRITE));
    // A restore copies the header of its source, which here has another text encoding.
    let source = Application::Bundled.open(":memory:");
    source.run("PRAGMA encoding = 'UTF-16le'; CREATE TABLE u (v)");
    let mut destination = Application::Bundled.open(cluster.marker(leader));
    assert_eq!(source.back_up_to(&mut destination), Err(SQLITE_IOERR_WRITE));

    let written = http.execute("INSERT INTO t (v) VALUES ('last')");
    assert_eq!(written, Outcome::Committed);
    destination.run("INSERT INTO t (v) VALUES ('last')");
    let rows = cluster.query_all("SELECT count(*), min(w) FROM t");
    assert_eq!(rows, json!([[23, "added"]]));
    cluster.assert_same_checksums();
}

#[test]
fn forked_processes_write_and_a_dead_node_serves_no_cached_rows() {
    let mut cluster = Mounted::start(&["--mount-reads=local"]);
    let (_, follower) = cluster.leader_and_follower();
    let (library, path) = (Library::new(), cluster.marker(follower));
    let script = include_str!("../../../../crates/mounts/extension/tests/extension/fork.py");
    let mut python = library.preloaded("python3");
    python.args(["-c", script]).arg(&path);
    let forked = run(python, "");
    assert_eq!(forked.out, "100\n", "{forked:?}");
    assert_eq!(cluster.query_all("SELECT v FROM forks"), json!([[100]]));

    let mut marker = Marker::parse(&std::fs::read(&path).unwrap()).unwrap();
    (marker.path, marker.wait) = (path.with_extension("impatient"), Duration::from_secs(1));
    std::fs::write(&marker.path, marker.to_text().unwrap()).unwrap();
    let (patient, impatient) = (
        Application::Bundled.open(path),
        Application::Bundled.open(marker.path),
    );
    assert_eq!(impatient.run("SELECT v FROM forks"), "100");
    patient.run("BEGIN; UPDATE forks SET v = v + 1");
    cluster.nodes[follower].kill();
    std::thread::park_timeout(2 * board::LEASE);
    let read = impatient.try_run("SELECT v FROM forks");
    assert_eq!(read, Err(SQLITE_IOERR_LOCK));

    cluster.spawn(follower);
    assert_eq!(patient.run("COMMIT; SELECT v FROM forks"), "101");
}

#[test]
#[ignore = "needs the sqlite3 shell"]
fn sqlite3_shell_works_when_preloaded_and_with_load() {
    let mut cluster = Mounted::start(&[]);
    let (leader, follower) = cluster.leader_and_follower();
    let library = Library::new();
    let mut preloaded = library.preloaded("sqlite3");
    preloaded.arg(cluster.marker(follower));
    let script = "PRAGMA journal_mode = WAL; CREATE TABLE t (v); INSERT INTO t VALUES (7);\n";
    let written = run(preloaded, script);
    assert_eq!((&*written.out, &*written.err), ("wal\n", ""));

    let script = format!(
        ".load {}\n.open {}\n.vfsname\nSELECT v FROM t;\n",
        library.path().display(),
        cluster.marker(leader).display()
    );
    let read = run(std::process::Command::new("sqlite3"), &script);
    assert_eq!((&*read.out, &*read.err), ("sqlrep\n7\n", ""));
}

#[test]
#[ignore = "needs the sqlite3 shell"]
fn sqlite3_shell_reads_during_a_write_as_in_wal_mode() {
    let (cluster, library) = (Mounted::start(&["--mount-begin=immediate"]), Library::new());
    let directory = tempfile::tempdir().unwrap();
    let [file, mount] = [directory.path().join("plain"), cluster.marker(0)].map(|path| {
        let writer = Application::Bundled.open(&path);
        writer.run("PRAGMA journal_mode = WAL; CREATE TABLE t AS SELECT 'kept' v");
        writer.run("BEGIN; INSERT INTO t VALUES ('open')");
        let mut shell = library.preloaded("sqlite3");
        shell.arg(path);
        let script = ".dump\n.fullschema\n.sha3sum\n.selftest\nBEGIN; SELECT * FROM t; END;\n";
        let read = run(shell, script);
        (read.out, read.err, read.code)
    });
    assert!(file.0.contains("VALUES('kept')"), "{file:?}");
    assert_eq!(mount, file);
}
