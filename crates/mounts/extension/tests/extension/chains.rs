//! Transactions that begin on another connection's undecided commit.

use rusqlite::ffi::SQLITE_IOERR_WRITE;
use sqlrep_pages_wire::BeginMode;

use crate::application::{Application, Application::Bundled, Connection};
use crate::stand_in::Node;

const CREATE: &str = "CREATE TABLE t (v UNIQUE); INSERT INTO t VALUES (1); CREATE TABLE other (v)";
const ROWS: &str = "SELECT (SELECT group_concat(v) FROM t) || (SELECT count(*) FROM other)";

/// Returns a connection in a transaction that sees the row 2, whose commit is undecided.
fn begin<'a>(application: &'a Application, node: &Node) -> Connection<'a> {
    let marker = node.marker("app.db", |marker| marker.begin = BeginMode::Immediate);
    let connection = application.open(&marker);
    connection.run(CREATE);
    // The commit comes from another process, so it doesn't pass through this one's cache.
    Application::python()
        .open(marker)
        .run("INSERT INTO t VALUES (2)");
    node.shared().is_undecided = true;
    assert_eq!(connection.run(ROWS), "10");
    assert_eq!(connection.run(&format!("BEGIN; {ROWS}")), "1,20");
    connection
}

#[test]
fn undecided_pages_stay_out_of_the_cache_which_is_right_after_the_commit() {
    let node = Node::start();
    let marker = node.marker("app.db", |marker| marker.begin = BeginMode::Immediate);
    // This process's cache must lack the durable pages, because it never replaces a page.
    let python = Application::python();
    let other = python.open(&marker);
    other.run(CREATE);
    other.run("INSERT INTO t VALUES (2)");
    node.shared().is_undecided = true;
    let [writer, reader] = [(); 2].map(|()| Bundled.open(&marker));
    assert_eq!(writer.run(&format!("BEGIN; {ROWS}")), "1,20");
    assert_eq!(reader.run(ROWS), "10");
    node.shared().decide(true);
    writer.run("INSERT INTO other VALUES (3); COMMIT");
    assert_eq!([&reader, &writer].map(|it| it.run(ROWS)), ["1,21"; 2]);
}

#[test]
fn every_commit_shares_the_fate_of_its_predecessor() {
    for application in [Bundled, Application::python()] {
        for (sql, end, needs_base) in [
            ("UPDATE t SET v = 7 WHERE v = 1", "COMMIT", true),
            ("UPDATE t SET v = 7 WHERE v = 9", "COMMIT", true),
            ("UPDATE t SET v = 7 WHERE v = 1", "ROLLBACK", false),
            ("SELECT 1", "COMMIT", false),
        ] {
            for succeeds in [true, false] {
                let node = Node::start();
                let connection = begin(&application, &node);
                connection.run(sql);
                node.shared().decide(succeeds);
                let error = (needs_base && !succeeds).then_some(SQLITE_IOERR_WRITE);
                assert_eq!(connection.try_run(end).err(), error, "{sql}; {end}");
                assert_eq!(node.shared().claims(), 0);
                assert_eq!(connection.run(ROWS).contains('2'), succeeds, "{sql}; {end}");
                connection.run("INSERT INTO t VALUES (3)");
                assert_eq!(connection.run("PRAGMA integrity_check"), "ok");
            }
        }
    }
}

#[test]
fn a_connection_with_an_attached_file_sees_only_durable_rows() {
    let node = Node::start();
    let connection = begin(&Bundled, &node);
    connection.run("ROLLBACK; ATTACH ':memory:' AS local");
    assert_eq!(connection.run(&format!("BEGIN; {ROWS}")), "10");
}
