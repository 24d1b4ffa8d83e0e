//! `PRAGMA wal_checkpoint` on a connection that has other databases beside a mount in WAL mode.

use std::path::Path;

use crate::application::Application::{self, Bundled};
use crate::application::Connection;
use crate::stand_in::Node;

/// Attaches `path` in WAL mode, and gives it a table.
fn attach(connection: &Connection<'_>, path: &Path, name: &str) {
    connection.run(&format!(
        "ATTACH '{}' AS {name}; PRAGMA {name}.journal_mode = WAL; CREATE TABLE {name}.t (v)",
        path.display()
    ));
}

fn wal_bytes(path: &Path) -> u64 {
    path.with_extension("db-wal").metadata().unwrap().len()
}

#[test]
fn checkpoint_succeeds_once_the_temporary_database_is_open() {
    for application in [Bundled, Application::python()] {
        for opening in [
            "PRAGMA integrity_check",
            "CREATE TABLE draft (v); ALTER TABLE draft RENAME TO post",
            "CREATE TEMP TABLE staging (v)",
        ] {
            let node = Node::start();
            let connection = application.open(node.marker("app.db", |_| {}));
            connection.run("PRAGMA journal_mode = WAL; CREATE TABLE t (v)");
            connection.run(opening);
            for checkpoint in [
                "PRAGMA wal_checkpoint",
                "PRAGMA wal_checkpoint",
                "/* nightly */ pragma \"WAL_CHECKPOINT\" = full",
                "PRAGMA main.wal_checkpoint(TRUNCATE)",
            ] {
                let result = connection.describe(checkpoint);
                let expected = Ok("busy|log|checkpointed: 0|-1|-1");
                assert_eq!(result.as_deref(), expected, "{opening}; {checkpoint}");
            }
            assert_eq!(connection.run("PRAGMA journal_mode"), "wal");
        }
    }
}

#[test]
fn checkpoint_reaches_the_files_before_and_after_a_mount() {
    for application in [Bundled, Application::python()] {
        for position in 0..3 {
            let node = Node::start();
            let marker = node.marker("app.db", |_| {});
            let files = ["one.db", "two.db"].map(|name| marker.with_file_name(name));
            let mut paths = files.to_vec();
            paths.insert(position, marker);
            let connection = application.open(&paths[0]);
            connection.run("PRAGMA journal_mode = WAL; CREATE TABLE t (v)");
            attach(&connection, &paths[1], "b");
            attach(&connection, &paths[2], "c");
            for rows in 1..=2 {
                for name in ["main", "b", "c"] {
                    connection.run(&format!("INSERT INTO {name}.t VALUES (1)"));
                }
                assert!(files.iter().all(|file| wal_bytes(file) > 0));
                let result = connection.try_run("PRAGMA wal_checkpoint(TRUNCATE)");
                let busy = result.map(|row| row.starts_with("1|"));
                assert_eq!(busy, Ok(false), "{position}");
                assert_eq!(files.each_ref().map(|file| wal_bytes(file)), [0, 0]);
                let count = connection.run("SELECT count(*) FROM main.t, b.t, c.t");
                assert_eq!(count, (rows * rows * rows).to_string());
            }
        }
    }
}

/// SQLite reads a virtual table's database when it first lists that table.
#[test]
fn checkpoint_succeeds_beside_unused_virtual_tables() {
    for application in [Bundled, Application::python()] {
        let node = Node::start();
        let marker = node.marker("app.db", |_| {});
        let file = marker.with_file_name("cache.db");
        for path in [&marker, &file] {
            let create = "PRAGMA journal_mode = WAL; CREATE VIRTUAL TABLE r USING rtree (id, a, b)";
            application.open(path).run(create);
        }
        let connection = application.open(&marker);
        connection.run("PRAGMA journal_mode");
        attach(&connection, &file, "cache");
        connection.run("PRAGMA wal_checkpoint(TRUNCATE)");
        assert_eq!(wal_bytes(&file), 0);
    }
}

#[test]
fn unfinished_checkpoint_does_not_affect_other_statements() {
    let node = Node::start();
    let marker = node.marker("app.db", |_| {});
    Bundled.open(&marker).run("CREATE TABLE t (v)");
    let attaching = Bundled.open(":memory:");
    attaching.run(&format!("ATTACH '{}' AS r", marker.display()));
    for connection in [Bundled.open(&marker), attaching] {
        let Connection::Bundled(sqlite) = &connection else {
            unreachable!("the application is this process");
        };
        let mut checkpoint = sqlite.prepare("PRAGMA wal_checkpoint").unwrap();
        let mut rows = checkpoint.query([]).unwrap();
        assert!(rows.next().unwrap().is_some());
        assert!(connection.run("PRAGMA table_list").contains("|t|table|"));
        assert_eq!(connection.run("SELECT count(*) FROM t"), "0");
    }
}
