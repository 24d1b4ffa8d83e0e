//! Concurrent and large transactions, and the number of round trips.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use rusqlite::ffi::{SQLITE_BUSY, SQLITE_BUSY_SNAPSHOT};
use sqlrep_pages_wire::{BeginMode, Level, OFFER_TIME};

use crate::application::Application::Bundled;
use crate::application::Connection;
use crate::stand_in::Node;

fn raw<'a>(connection: &'a Connection<'_>) -> &'a rusqlite::Connection {
    match connection {
        Connection::Bundled(connection) => connection,
        Connection::Python(..) => unreachable!(),
    }
}

#[test]
fn concurrent_transfers_are_atomic_and_none_is_lost() {
    let node = Node::start();
    let marker = node.marker("app.db", |marker| marker.level = Level::Local);
    let reader = Bundled.open(&marker);
    reader.run("CREATE TABLE a AS SELECT 0 v; CREATE TABLE b AS SELECT 0 v");
    std::thread::scope(|scope| {
        let transfer = || {
            let writer = Bundled.open(&marker);
            writer.run("PRAGMA busy_timeout = 60000");
            for _ in 0..50 {
                writer.run("BEGIN; UPDATE a SET v = v + 1; UPDATE b SET v = v - 1; COMMIT");
            }
        };
        let writers = [(); 6].map(|()| scope.spawn(transfer));
        while !writers.iter().all(|writer| writer.is_finished()) {
            assert_eq!(reader.run("SELECT a.v + b.v FROM a, b"), "0");
        }
    });
    assert_eq!(reader.run("SELECT v FROM a"), "300");
}

#[test]
fn writers_wait_in_the_applications_handler_and_keep_their_turn() {
    static WAS_CALLED: AtomicBool = AtomicBool::new(false);
    let node = Node::start();
    let marker = node.marker("app.db", |_| {});
    let holder = Bundled.open(&marker);
    holder.run("CREATE TABLE t (v); BEGIN; INSERT INTO t VALUES ('holder')");
    let reader = Bundled.open(&marker);
    reader.run("PRAGMA busy_timeout = 3600000; BEGIN; SELECT v FROM t");
    assert_eq!(reader.try_run("DELETE FROM t"), Err(SQLITE_BUSY));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // The file is found in its connection even if it isn't the main database.
            let mut waiter = rusqlite::Connection::open_in_memory().unwrap();
            let handler = |_| {
                WAS_CALLED.store(true, Ordering::SeqCst);
                std::thread::yield_now();
                true
            };
            waiter.busy_handler(Some(handler)).unwrap();
            let waiter = Connection::Bundled(waiter);
            waiter.run(&format!("ATTACH '{}' AS r", marker.display()));
            waiter.run("INSERT INTO t VALUES ('waiter')");
        });
        node.wait_until(|shared| shared.claims() == 2 && WAS_CALLED.load(Ordering::SeqCst));
        holder.run("COMMIT");
    });
    assert_eq!(holder.run("SELECT v FROM t"), "holder;waiter");
}

#[test]
fn a_handler_that_allows_one_retry_gets_the_free_writer() {
    static CALLS: AtomicUsize = AtomicUsize::new(0);
    static MAY_RETRY: AtomicBool = AtomicBool::new(false);
    let node = Node::start();
    let marker = node.marker("app.db", |_| {});
    let holder = Bundled.open(&marker);
    holder.run("CREATE TABLE t (v); BEGIN; INSERT INTO t VALUES ('holder')");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut waiter = rusqlite::Connection::open(&marker).unwrap();
            let handler = |earlier_calls| {
                CALLS.fetch_add(1, Ordering::SeqCst);
                while !MAY_RETRY.load(Ordering::SeqCst) {
                    std::thread::yield_now();
                }
                earlier_calls == 0
            };
            waiter.busy_handler(Some(handler)).unwrap();
            Connection::Bundled(waiter).run("INSERT INTO t VALUES ('waiter')");
        });
        node.wait_until(|_| CALLS.load(Ordering::SeqCst) == 1);
        holder.run("COMMIT");
        MAY_RETRY.store(true, Ordering::SeqCst);
    });
    assert_eq!(CALLS.load(Ordering::SeqCst), 1);
    assert_eq!(holder.run("SELECT v FROM t"), "holder;waiter");
}

/// Another client is always queued, and the handler sleeps past the end of the node's offer.
#[test]
fn slow_busy_handler_gets_the_writer_at_its_second_turn() {
    let node = Node::start();
    let marker = node.marker("app.db", |_| {});
    let other = Bundled.open(&marker);
    other.run("PRAGMA busy_timeout = 60000; CREATE TABLE t (v)");
    let mut turns = 0;
    other.run("BEGIN; INSERT INTO t VALUES ('other')");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut waiter = rusqlite::Connection::open(&marker).unwrap();
            let handler = |_| {
                std::thread::sleep(8 * OFFER_TIME);
                true
            };
            waiter.busy_handler(Some(handler)).unwrap();
            Connection::Bundled(waiter).run("INSERT INTO t VALUES ('waiter')");
        });
        while turns < 5 && other.run("SELECT count(*) FROM t WHERE v = 'waiter'") == "0" {
            node.wait_until(|shared| shared.claims() == 2);
            other.run("COMMIT; BEGIN; INSERT INTO t VALUES ('other')");
            turns += 1;
        }
        other.run("COMMIT");
    });
    assert!(turns <= 2, "{turns} turns");
}

#[test]
fn immediate_mode_releases_the_writer_although_a_cursor_is_open() {
    let node = Node::start();
    let marker = node.marker("app.db", |marker| marker.begin = BeginMode::Immediate);
    let connection = Bundled.open(&marker);
    connection.run("CREATE TABLE t (v); INSERT INTO t VALUES (1), (2)");
    for end in ["COMMIT", "ROLLBACK"] {
        connection.run("BEGIN");
        let mut statement = raw(&connection).prepare("SELECT v FROM t").unwrap();
        let mut cursor = statement.query([]).unwrap();
        cursor.next().unwrap();
        connection.run("SELECT count(*) FROM t");
        assert_eq!(node.shared().claims(), 1);
        connection.run(end);
        assert_eq!(node.shared().claims(), 0);
        assert!(cursor.next().unwrap().is_some());
    }
}

#[test]
fn immediate_mode_takes_the_writer_at_the_first_read() {
    let node = Node::start();
    let marker = node.marker("app.db", |marker| marker.begin = BeginMode::Immediate);
    let (a, b) = (Bundled.open(&marker), Bundled.open(&marker));
    a.run("CREATE TABLE t (v); BEGIN; SELECT v FROM t");
    b.run("PRAGMA busy_timeout = 10; SELECT v FROM t; VACUUM INTO ':memory:'; BEGIN");
    assert_eq!(b.try_run("SELECT v FROM t"), Err(SQLITE_BUSY));
    a.run("INSERT INTO t VALUES ('a'); COMMIT");
    assert_eq!(b.run("SELECT v FROM t"), "a");
    b.run("COMMIT");
    assert_eq!(node.shared().claims(), 0);
}

#[test]
fn open_cursor_sees_its_own_commits_and_no_others() {
    let node = Node::start();
    let marker = node.marker("app.db", |marker| marker.cache_mib = 0);
    let (a, b) = (Bundled.open(&marker), Bundled.open(&marker));
    a.run("CREATE TABLE t (v); INSERT INTO t VALUES (1), (2); CREATE TABLE u (v)");
    let mut statement = raw(&a).prepare("SELECT v FROM t").unwrap();
    let mut cursor = statement.query([]).unwrap();
    cursor.next().unwrap();
    a.run("INSERT INTO u VALUES ('a')");
    node.shared().restart();
    a.run("INSERT INTO u VALUES (randomblob(20000)); BEGIN; DELETE FROM u; ROLLBACK");
    b.run("DELETE FROM u");
    a.run("PRAGMA shrink_memory");
    assert_eq!(a.run("SELECT length(hex(v)) FROM u"), "2;40000");
    assert_eq!(a.try_run("DELETE FROM t"), Err(SQLITE_BUSY_SNAPSHOT));
    drop(cursor);
    assert_eq!(a.run("SELECT v FROM u"), "");
}

#[test]
fn large_transaction_spills_and_a_cold_scan_reads_ahead() {
    let node = Node::start();
    let marker = node.marker("app.db", |marker| marker.cache_mib = 1);
    let connection = Bundled.open(&marker);
    connection.run(
        "CREATE TABLE t AS WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n \
         LIMIT 3000) SELECT i, zeroblob(3500) FROM n; \
         BEGIN; SAVEPOINT s; UPDATE t SET i = 0; ROLLBACK TO s; UPDATE t SET i = i + 1; COMMIT",
    );
    node.shared().reads = 0;
    assert_eq!(Bundled.open(&marker).run("SELECT sum(i) FROM t"), "4504500");
    let reads = node.shared().reads;
    assert!((40..100).contains(&reads), "{reads} requests");
    assert!(connection.status().contains("cached_pages: 256\n"));
}

#[test]
fn only_changed_pages_are_read_again_and_local_reads_need_no_request() {
    let node = Node::start();
    let marker = node.marker("app.db", |marker| marker.level = Level::Local);
    let python = crate::application::Application::python();
    let (writer, reader) = (python.open(&marker), Bundled.open(&marker));
    writer.run("CREATE TABLE t AS SELECT zeroblob(50000) v; CREATE TABLE u AS SELECT 0 v");
    let query = "SELECT length(hex(t.v)) + u.v FROM t, u";
    assert_eq!(reader.run(query), "100000");
    writer.run("UPDATE u SET v = 1");
    node.shared().reads = 0;
    node.shared().begins = 0;
    for _ in 0..200 {
        assert_eq!(reader.run(query), "100001");
    }
    let shared = node.shared();
    assert!(
        shared.reads == 0 && shared.begins < 100,
        "{}",
        shared.begins
    );
}

#[test]
fn new_database_gets_the_clusters_page_size() {
    for page_size in [512, 65_536] {
        let node = Node::with_page_size(page_size);
        let marker = node.marker("app.db", |_| {});
        (Bundled.open(&marker)).run("CREATE TABLE t AS SELECT zeroblob(300000)");
        let connection = Bundled.open(&marker);
        assert_eq!(connection.run("PRAGMA page_size"), page_size.to_string());
        assert_eq!(connection.run("PRAGMA integrity_check"), "ok");
    }
}
