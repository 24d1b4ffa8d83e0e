//! Lost responses, restarts and limits of the node.

use std::time::Duration;

use rusqlite::ffi::{
    SQLITE_CANTOPEN, SQLITE_FULL, SQLITE_IOERR_FSYNC, SQLITE_IOERR_LOCK, SQLITE_IOERR_READ,
    SQLITE_IOERR_WRITE, SQLITE_READONLY,
};
use sqlrep_pages_wire::{Level, Marker, board};

use crate::application::Application::Bundled;
use crate::application::Connection;
use crate::stand_in::{Fault, Node};

/// Opens a connection that waits briefly for the node, and creates table `t`.
fn impatient(node: &Node, level: Level) -> Connection<'static> {
    let connection = Bundled.open(node.marker("impatient.db", |marker| {
        marker.wait = Duration::from_millis(100);
        marker.level = level;
    }));
    connection.run("CREATE TABLE IF NOT EXISTS t (v)");
    connection
}

#[test]
fn interrupted_commit_takes_effect_exactly_once() {
    use Fault::*;
    let node = Node::start();
    let connection = Bundled.open(node.marker("app.db", |_| {}));
    connection.run("CREATE TABLE t AS SELECT 0 v");
    let mut commits = 0;
    for first in [Unavailable, DisconnectBefore, UnknownBefore] {
        for second in [Unavailable, DisconnectBefore, DisconnectAfter, UnknownAfter] {
            node.shared().faults.extend([first, second]);
            connection.run("UPDATE t SET v = v + 1");
            commits += 1;
            assert!(node.shared().faults.is_empty());
            assert_eq!(connection.run("SELECT v FROM t"), commits.to_string());
        }
    }
}

#[test]
fn failed_and_unknown_commits_have_different_codes() {
    let node = Node::start();
    let connection = impatient(&node, Level::Linearizable);
    node.shared().faults.extend([Fault::DisconnectBefore; 3]);
    let patient = Bundled.open(node.marker("app.db", |_| {}));
    let failed = patient.try_run("INSERT INTO t VALUES ('failed')");
    assert_eq!(failed, Err(SQLITE_IOERR_WRITE));

    connection.run("BEGIN; INSERT INTO t VALUES ('unsent')");
    node.shared().restart();
    node.shared().is_down = true;
    assert_eq!(connection.try_run("COMMIT"), Err(SQLITE_IOERR_WRITE));
    node.shared().is_down = false;

    node.shared().faults.push_back(Fault::CrashAfter);
    let unknown = connection.try_run("INSERT INTO t VALUES ('unknown')");
    assert_eq!(unknown, Err(SQLITE_IOERR_FSYNC));
    let status = connection.status();
    assert!(status.starts_with("last_error: the outcome of the commit is unknown"));
    assert!(status.contains("node_error: "), "{status}");
    node.shared().is_down = false;
    assert_eq!(connection.run("SELECT v FROM t"), "unknown");
    assert!(connection.status().contains("\nnode: stand-in"));
}

#[test]
fn transactions_continue_after_a_restart_unless_the_database_changed() {
    let node = Node::start();
    let marker = node.marker("app.db", |marker| marker.cache_mib = 0);
    let (a, b) = (Bundled.open(&marker), Bundled.open(&marker));
    // The padding keeps the other tables out of the read-ahead of `t`.
    b.run("CREATE TABLE t (v); CREATE TABLE padding AS SELECT zeroblob(100000)");
    b.run("CREATE TABLE u AS SELECT 'u' v; CREATE TABLE w (v)");
    a.run("BEGIN; INSERT INTO t VALUES ('a')");
    node.shared().restart();
    node.shared().is_down = true;
    std::thread::scope(|scope| {
        scope.spawn(|| node.shared().is_down = false);
        a.run("INSERT INTO t SELECT v FROM u; COMMIT");
    });
    assert_eq!(b.run("SELECT v FROM t"), "a;u");

    a.run("BEGIN; INSERT INTO t VALUES ('lost')");
    node.shared().restart();
    b.run("INSERT INTO t VALUES ('b')");
    assert_eq!(a.try_run("COMMIT"), Err(SQLITE_IOERR_WRITE));

    a.run("BEGIN; SELECT v FROM t");
    b.run("INSERT INTO w VALUES ('b')");
    node.shared().restart();
    assert_eq!(a.try_run("SELECT v FROM w"), Err(SQLITE_IOERR_READ));
    assert_eq!(a.run("SELECT v FROM t"), "a;u;b");
}

#[test]
fn cached_rows_are_not_served_without_a_node() {
    let node = Node::start();
    let connection = impatient(&node, Level::Local);
    connection.run("SELECT v FROM t");
    node.shared().is_down = true;
    std::thread::sleep(board::LEASE);
    let read = connection.try_run("SELECT v FROM t");
    assert_eq!(read, Err(SQLITE_IOERR_LOCK));
}

#[test]
fn open_connection_follows_the_read_level_of_a_restarted_node() {
    let node = Node::start();
    let connection = impatient(&node, Level::Local);
    for level in [Level::Linearizable, Level::Local] {
        node.marker("impatient.db", |marker| marker.level = level);
        node.shared().restart();
        connection.run("SELECT v FROM t");
        assert_eq!(node.shared().level, Some(level));
    }
}

#[test]
fn status_explains_a_missing_node() {
    let node = Node::start();
    let connection = Bundled.open(node.marker("app.db", |marker| {
        marker.socket.set_file_name("absent");
        marker.wait = Duration::ZERO;
    }));
    let create = connection.try_run("CREATE TABLE t (v)");
    assert_eq!(create, Err(SQLITE_IOERR_LOCK));
    assert!(connection.status().contains("absent: No such file"));
}

#[test]
fn transaction_over_the_page_limit_fails_with_full() {
    let node = Node::start();
    node.shared().pages_max = 50;
    let connection = impatient(&node, Level::Linearizable);
    connection.run("PRAGMA cache_size = 10");
    for pages in [60, 500] {
        let insert = format!("INSERT INTO t VALUES (randomblob({pages} * 4096))");
        assert_eq!(connection.try_run(&insert), Err(SQLITE_FULL));
        assert!(connection.status().contains("more than 50 pages"));
    }
    connection.run("INSERT INTO t VALUES (randomblob(40 * 4096))");
    node.shared().pages_max = 600;
    connection.run("INSERT INTO t VALUES (randomblob(500 * 4096))");
    assert_eq!(connection.run("SELECT count(*) FROM t"), "2");
}

#[test]
fn drop_table_over_the_page_limit_names_a_remedy_that_works() {
    let node = Node::start();
    node.shared().pages_max = 50;
    let connection = Bundled.open(node.marker("app.db", |_| {}));
    connection.run("PRAGMA secure_delete = ON; CREATE TABLE t (v)");
    for _ in 0..3 {
        connection.run("INSERT INTO t VALUES (randomblob(40 * 4096))");
    }
    assert_eq!(connection.try_run("DROP TABLE t"), Err(SQLITE_FULL));
    let remedy = "PRAGMA secure_delete = FAST";
    assert!(connection.status().contains(remedy));
    connection.run(&format!("{remedy}; DROP TABLE t"));
}

#[test]
fn read_only_socket_makes_the_connection_read_only() {
    let node = Node::start();
    impatient(&node, Level::Local);
    node.shared().is_read_only = true;
    node.shared().restart();
    let connection = impatient(&node, Level::Local);
    assert_eq!(connection.try_run("DELETE FROM t"), Err(SQLITE_READONLY));
}

#[test]
fn local_reads_work_without_the_board() {
    let node = Node::start();
    let marker = node.marker("app.db", |marker| marker.level = Level::Local);
    std::fs::write(marker.with_file_name("socket.board"), "too short").unwrap();
    let rows = Bundled
        .open(marker)
        .run("CREATE TABLE t AS SELECT 1; SELECT * FROM t");
    assert_eq!(rows, "1");
}

/// The marker names the directory as the node sees it, which doesn't exist for the application.
#[test]
fn volume_can_have_another_path_than_on_the_node() {
    let node = Node::start();
    let path = node.marker("app.db", |_| {});
    let marker = Marker::new("/absent-volume/app.db", "/absent-volume/socket");
    for name in ["app.db", "copy.db"] {
        std::fs::write(path.with_file_name(name), marker.to_text().unwrap()).unwrap();
    }
    assert_eq!(Bundled.try_open(&path).err(), Some(SQLITE_CANTOPEN));
    std::fs::write(Marker::guard_path(&path), "").unwrap();
    let rows = (Bundled.open(&path)).run("CREATE TABLE t AS SELECT 1; SELECT * FROM t");
    assert_eq!(rows, "1");
    let copy = Bundled.try_open(path.with_file_name("copy.db"));
    assert_eq!(copy.err(), Some(SQLITE_CANTOPEN));
}

#[test]
fn copy_of_the_whole_directory_is_rejected() {
    let (node, copy) = (Node::start(), tempfile::tempdir().unwrap());
    let copy = copy.path().join("app.db");
    std::fs::copy(node.marker("app.db", |_| {}), &copy).unwrap();
    std::fs::write(Marker::guard_path(&copy), "").unwrap();
    assert_eq!(Bundled.try_open(&copy).err(), Some(SQLITE_CANTOPEN));
}

#[test]
fn deleted_marker_is_not_replaced_by_a_local_database() {
    let node = Node::start();
    let marker = node.marker("app.db", |_| {});
    drop(Bundled.open(&marker));
    std::fs::remove_file(&marker).unwrap();
    assert_eq!(Bundled.try_open(&marker).err(), Some(SQLITE_CANTOPEN));
    assert!(!marker.exists());
}
