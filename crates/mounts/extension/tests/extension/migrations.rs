//! Transactions that take long, or change many pages.

use std::time::Instant;

use rusqlite::ffi::{SQLITE_FULL, SQLITE_IOERR_WRITE};
use sqlrep_extension::direct;
use sqlrep_pages_wire::FailureKind;
use sqlrep_pages_wire::work::{REPORT_INTERVAL, Work};

use crate::application::Application::Bundled;
use crate::application::Connection;
use crate::stand_in::{Node, failed};

/// These statements exceed the cache of the connection.
const INSERT: &str = "INSERT INTO t VALUES (randomblob(40 * 4096))";
const SCAN: &str = "SELECT sum(instr(v, 'absent')) FROM t";

const LARGE: &str = "INSERT INTO t VALUES (zeroblob(9 << 20))";
const COUNT: &str = "SELECT count(*) FROM t";

fn begin(node: &Node) -> Connection<'static> {
    let connection = Bundled.open(node.marker("app.db", |_| {}));
    connection.run(&format!(
        "PRAGMA cache_size = 10; CREATE TABLE t (v); {INSERT}"
    ));
    connection.run("BEGIN IMMEDIATE");
    connection
}

fn run_until_reported(node: &Node, connection: &Connection<'_>, sql: &str) {
    let before = node.shared().reports.len();
    node.repeat_until(|| drop(connection.run(sql)), |it| it.reports.len() > before);
}

#[test]
fn a_writer_reports_its_work_at_most_once_a_second() {
    let (node, since) = (Node::start(), Instant::now());
    let connection = begin(&node);
    run_until_reported(&node, &connection, SCAN);
    run_until_reported(&node, &connection, "UPDATE t SET v = randomblob(40 * 4096)");
    assert!(since.elapsed() >= 2 * REPORT_INTERVAL);
    connection.run("COMMIT");
}

#[test]
fn a_lost_transaction_can_read_and_fails_at_its_next_page_write() {
    let node = Node::start();
    let connection = begin(&node);
    connection.run(&format!("{INSERT}; {SCAN}"));
    node.shared().verdict = Some(failed(FailureKind::Conflict, "it was overtaken"));
    run_until_reported(&node, &connection, SCAN);
    node.shared().verdict = None;
    assert_eq!(connection.try_run(INSERT), Err(SQLITE_IOERR_WRITE));
    assert!(connection.status().contains("it was overtaken"));
    assert_eq!(
        (connection.run(COUNT), node.shared().claims()),
        ("1".into(), 0)
    );
    assert_eq!(
        connection.run(&format!("{INSERT}; PRAGMA integrity_check")),
        "ok"
    );
}

#[test]
fn a_transaction_fails_as_soon_as_it_has_written_too_many_pages() {
    let node = Node::start();
    node.shared().pages_max = 50;
    let connection = begin(&node);
    connection.run(INSERT);
    assert_eq!(connection.try_run(INSERT), Err(SQLITE_FULL));
    assert_eq!(
        (connection.run(COUNT), node.shared().claims()),
        ("1".into(), 0)
    );
}

#[test]
fn a_commit_without_disk_space_fails_before_it_sends_pages() {
    let node = Node::start();
    let connection = begin(&node);
    connection.run(LARGE);
    node.shared().space = Some(failed(FailureKind::TooLarge, "no space"));
    let writes = node.shared().writes;
    assert_eq!(connection.try_run("COMMIT"), Err(SQLITE_FULL));
    assert!(connection.status().contains("no space"));
    assert_eq!(
        (connection.run(COUNT), node.shared().writes),
        ("1".into(), writes)
    );
    let report = node.shared().reports.pop();
    assert!(matches!(report, Some(Work::Uploads(bytes)) if bytes >> 20 == 9));
}

#[test]
fn a_write_through_fuse_is_reported_before_its_commit_but_not_afterwards() {
    let node = Node::start();
    let marker = direct::read_marker(&node.marker("app.db", |_| {})).unwrap();
    let mut pages = direct::Connection::new(marker);
    pages.begin(None).unwrap();
    pages.reserve().unwrap();
    node.repeat_until(|| pages.note_write(0).unwrap(), |it| !it.reports.is_empty());
    pages.commit(1, |_| Ok(None)).unwrap();
    node.shared().verdict = Some(failed(FailureKind::Conflict, "it was overtaken"));
    let since = Instant::now();
    node.wait_until(|_| since.elapsed() > REPORT_INTERVAL);
    pages.note_write(0).unwrap();
}
