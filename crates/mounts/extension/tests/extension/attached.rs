//! Transactions that write both the mount and another database.

use rusqlite::ffi::{SQLITE_BUSY, SQLITE_FULL, SQLITE_IOERR_FSYNC, SQLITE_IOERR_WRITE};

use crate::application::{Application, Connection};
use crate::stand_in::Node;

const COUNTS: &str = "SELECT (SELECT count(*) FROM inbox), (SELECT count(*) FROM t)";

/// Opens the mount with the table `t`, and a local database with one row in `inbox`.
fn open<'a>(
    application: &'a Application,
    node: &Node,
    mode: &str,
    is_mount_main: bool,
) -> Connection<'a> {
    node.shared().pages_max = 50;
    let marker = node.marker("app.db", |_| {});
    let file = match mode {
        ":memory:" => mode.into(),
        _ => marker.with_file_name("local.db"),
    };
    let (main, attached, mount, local) = match is_mount_main {
        true => (marker, file, "main", "second"),
        false => (file, marker, "second", "main"),
    };
    let connection = application.open(main);
    connection.run(&format!(
        "ATTACH '{}' AS second; PRAGMA {local}.journal_mode = '{mode}'; \
         CREATE TABLE {mount}.t (v); CREATE TABLE {local}.inbox AS SELECT 1",
        attached.display()
    ));
    connection
}

fn begin_move(connection: &Connection<'_>, pages: u32) {
    connection.run(&format!(
        "BEGIN; INSERT INTO t SELECT zeroblob({pages} * 4096) FROM inbox; DELETE FROM inbox"
    ));
}

#[test]
fn commit_after_a_lost_writer_changes_no_other_database() {
    for application in [Application::Bundled, Application::python()] {
        for mode in ["wal", "delete", "memory", "off", ":memory:"] {
            for is_mount_main in [true, false] {
                let node = Node::start();
                let connection = open(&application, &node, mode, is_mount_main);
                begin_move(&connection, 1);
                node.shared().restart();
                let other = application.open(node.marker("other.db", |_| {}));
                other.run("PRAGMA user_version = 1");
                let outcome = (connection.try_run("COMMIT"), connection.run(COUNTS));
                let rolled_back = (Err(SQLITE_IOERR_WRITE), "1|0".into());
                assert_eq!(outcome, rolled_back, "{mode} {is_mount_main}");
                begin_move(&connection, 1);
                connection.run("COMMIT");
                assert_eq!(connection.run(COUNTS), "0|1");
                assert_eq!(other.run("PRAGMA integrity_check"), "ok");
            }
        }
    }
}

#[test]
fn oversized_commit_is_reported_as_rolled_back_only_if_it_was() {
    // The larger transaction already fails while SQLite writes its pages.
    for (mode, pages) in [("wal", 60), ("wal", 200), ("off", 60)] {
        for (is_mount_main, code, counts) in [
            (true, SQLITE_FULL, "1|0"),
            (false, SQLITE_IOERR_FSYNC, "0|0"),
        ] {
            let node = Node::start();
            let connection = open(&Application::Bundled, &node, mode, is_mount_main);
            begin_move(&connection, pages);
            assert_eq!(connection.try_run("COMMIT"), Err(code));
            assert_eq!(connection.run(COUNTS), counts);
            let mount = if is_mount_main { "main" } else { "second" };
            let status = connection.run(&format!("PRAGMA {mount}.sqlrep_status"));
            assert!(status.contains("more than 50 pages"), "{status}");
        }
    }
}

#[test]
fn rollback_of_spilled_pages_is_not_taken_for_a_commit() {
    let node = Node::start();
    let connection = open(&Application::Bundled, &node, "wal", true);
    let observer = Application::Bundled.open(node.marker("other.db", |_| {}));
    let version = observer.run("PRAGMA data_version");
    connection.run("PRAGMA cache_size = 5");
    begin_move(&connection, 40);
    connection.run("ROLLBACK");
    assert_eq!(connection.run(COUNTS), "1|0");
    assert_eq!(observer.run("PRAGMA data_version"), version);
}

#[test]
fn exclusive_mode_locks_the_main_file_but_hides_no_write_to_the_mount() {
    for application in [Application::Bundled, Application::python()] {
        for steps in [
            "LOCK; ATTACH",
            "ATTACH; LOCK",
            "ATTACH; SELECT * FROM t; LOCK; SELECT * FROM t; LOCK",
            "ATTACH; BEGIN; UPDATE t SET v = 0; LOCK; COMMIT",
            "ATTACH; LOCK; PRAGMA writable_schema = RESET",
        ] {
            let node = Node::start();
            let marker = node.marker("app.db", |_| {});
            let writer = application.open(&marker);
            writer.run("CREATE TABLE t AS SELECT -1 AS v");
            let [connection, rival] =
                [(); 2].map(|()| application.open(marker.with_file_name("local.db")));
            let attach = format!("ATTACH '{}' AS r", marker.display());
            let sql = steps.replace("LOCK", "PRAGMA locking_mode = EXCLUSIVE");
            connection.run(&sql.replace("ATTACH", &attach));
            connection.run("CREATE TABLE one AS SELECT 1");
            for value in ["1", "2", "3"] {
                writer.run(&format!(
                    "UPDATE t SET v = {value}; CREATE TABLE t{value} (v)"
                ));
                assert_eq!(connection.run("SELECT v FROM t, one"), value, "{steps}");
            }
            assert_eq!(connection.run("PRAGMA locking_mode"), "exclusive");
            rival.run("PRAGMA busy_timeout = 0");
            // An older SQLite can't name the mount, so all files of its transactions are unlocked.
            if writer.run("SELECT sqlite_version() >= '3.39'") == "1" {
                assert_eq!(rival.try_run("SELECT * FROM one"), Err(SQLITE_BUSY));
            }
        }
    }
}

#[test]
fn locking_an_attached_mount_does_not_restart_the_busy_timeout() {
    let (node, application) = (Node::start(), Application::Bundled);
    let Connection::Bundled(connection) = &mut open(&application, &node, "delete", false) else {
        unreachable!()
    };
    let marker = node.marker("other.db", |_| {});
    let [mut rival, _writer] = [marker.with_file_name("local.db"), marker].map(|path| {
        let other = rusqlite::Connection::open(path).unwrap();
        other.execute_batch("BEGIN IMMEDIATE").unwrap();
        Some(other)
    });
    // The statement waits once for the local file, and then for the mount.
    let (sender, calls) = std::sync::mpsc::sync_channel(2);
    let handler = move |attempts| sender.try_send(attempts).is_ok() && rival.take().is_some();
    connection.busy_handler(Some(handler)).unwrap();
    connection.execute_batch("BEGIN IMMEDIATE").unwrap_err();
    assert_eq!(Vec::from_iter(calls.try_iter()), [0, 1]);
}
