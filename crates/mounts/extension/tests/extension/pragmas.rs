//! Pragmas on a mount, compared with the same pragmas on an ordinary file.

use std::path::Path;

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, TestRunner};
use rusqlite::ffi::SQLITE_ERROR;

use crate::application::Application::{self, Bundled};
use crate::application::{Connection, Rows};
use crate::stand_in::Node;

const JOURNAL_MODES: &[&str] = &[
    "",
    "",
    "= WAL",
    "= wal",
    "('w')",
    "= OFF",
    "= off",
    "= DELETE",
    "= trunc",
    "= persist",
    "= memory",
    "= ''",
    "= unknown",
];

const OTHER_PRAGMAS: &[&str] = &[
    "locking_mode",
    "locking_mode = NORMAL",
    "page_size",
    "page_size = 4096",
    "page_size = 1000",
    "auto_vacuum",
    "auto_vacuum = INCREMENTAL",
    "auto_vacuum = NONE",
    "synchronous",
    "synchronous = OFF",
    "secure_delete = FAST",
    "cache_size = 5",
    "user_version",
    "user_version = 7",
    "schema_version",
    "page_count",
    "freelist_count",
    "integrity_check",
    "journal_size_limit = 100",
    "wal_autocheckpoint",
    "encoding",
];

/// The rows that remain show whether each file has a journal.
const PARTIAL_ROLLBACK: &str = "SAVEPOINT s; INSERT INTO t VALUES (1); INSERT INTO u VALUES (1); \
                                ROLLBACK TO s; RELEASE s; SELECT count(*) FROM t; \
                                SELECT count(*) FROM u";

#[derive(Clone, Debug)]
enum Step {
    Run(String),
    Reconnect,
    QueryInOtherProcess,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let pragma = || {
        let journal_mode = select(JOURNAL_MODES).prop_map(|mode| format!("journal_mode {mode}"));
        let pragma = prop_oneof![journal_mode, select(OTHER_PRAGMAS).prop_map(String::from)];
        let schema = select(&["", "main.", "\"a\"\"b\"."][..]);
        (schema, pragma).prop_map(|(schema, pragma)| format!("PRAGMA {schema}{pragma}"))
    };
    let work = select(
        &[
            "SELECT 1",
            "SELECT count(*) FROM t, u",
            "INSERT INTO t VALUES (2)",
        ][..],
    );
    let step = prop_oneof![
        8 => pragma().prop_map(Step::Run),
        2 => (work, pragma()).prop_map(|(work, pragma)| {
            Step::Run(format!("BEGIN; {work}; {pragma}; COMMIT"))
        }),
        3 => Just(Step::Run(PARTIAL_ROLLBACK.into())),
        1 => Just(Step::Run("VACUUM; SELECT * FROM pragma_journal_mode".into())),
        1 => Just(Step::Reconnect),
        2 => Just(Step::QueryInOtherProcess),
    ];
    proptest::collection::vec(step, 1..30)
}

/// Runs the steps on `path` and a second file, and returns each statement with its result.
fn transcript(
    [application, other]: [&Application; 2],
    path: &Path,
    is_main: bool,
    steps: &[Step],
) -> Vec<(String, Rows)> {
    let second = path.with_extension("second");
    let (main, attached) = if is_main {
        (path, &*second)
    } else {
        (&*second, path)
    };
    application.open(path).run("CREATE TABLE t (v)");
    application.open(&second).run("CREATE TABLE u (v)");
    let mut results = Vec::new();
    let mut record = |connection: &Connection<'_>, statements: &str| {
        for sql in statements.split("; ") {
            results.push((sql.to_owned(), connection.describe(sql)));
        }
    };
    for steps in steps.split(|step| matches!(step, Step::Reconnect)) {
        let connection = application.open(main);
        connection.run(&format!("ATTACH '{}' AS 'a\"b'", attached.display()));
        // A connection enters the stored mode at its first such query outside a transaction.
        record(
            &connection,
            "PRAGMA journal_mode; PRAGMA 'a\"b'.journal_mode",
        );
        for step in steps {
            match step {
                Step::Run(statements) => record(&connection, statements),
                _ => record(
                    &other.open(path),
                    "PRAGMA journal_mode; PRAGMA auto_vacuum; PRAGMA user_version; \
                     SELECT count(*) FROM t; PRAGMA integrity_check",
                ),
            }
        }
    }
    results
}

#[test]
fn sequences_of_pragmas_have_the_same_results_as_on_a_file() {
    let python = Application::python();
    let mut runner = TestRunner::new(Config {
        cases: 64,
        max_shrink_iters: 100,
        failure_persistence: None,
        ..Config::default()
    });
    let cases = (0..2_usize, any::<bool>(), steps());
    let result = runner.run(&cases, |(first, is_main, steps)| {
        let mut applications = [&Bundled, &python];
        applications.rotate_left(first);
        let node = Node::start();
        let marker = node.marker("app.db", |_| {});
        let [expected, actual] = [marker.with_file_name("plain.db"), marker]
            .map(|path| transcript(applications, &path, is_main, &steps));
        for (expected, actual) in expected.iter().zip(&actual) {
            prop_assert_eq!(expected, actual);
        }
        Ok(())
    });
    result.unwrap();
}

#[test]
fn wal_mode_restores_the_journal_without_the_writer() {
    let node = Node::start();
    let marker = node.marker("app.db", |_| {});
    let (writer, attaching) = (Bundled.open(&marker), Bundled.open(":memory:"));
    writer.run("CREATE TABLE t (v)");
    attaching.run(&format!("ATTACH '{}' AS r", marker.display()));
    for connection in [Bundled.open(&marker), attaching] {
        writer.run("BEGIN IMMEDIATE");
        connection.run("PRAGMA journal_mode = OFF; PRAGMA journal_mode = WAL");
        writer.run("COMMIT");
        connection.run("SAVEPOINT s; INSERT INTO t VALUES (1); ROLLBACK TO s; RELEASE s");
        assert_eq!(writer.run("SELECT count(*) FROM t"), "0");
    }
}

#[test]
fn connection_that_cannot_enter_wal_mode_still_reports_it() {
    let (node, python) = (Node::start(), Application::python());
    let marker = node.marker("app.db", |_| {});
    python.open(&marker).run("PRAGMA journal_mode = WAL");
    let stored = std::fs::read(marker.with_file_name("socket.wal-mode"));
    assert_eq!(stored.unwrap(), b"");
    let read_only = Bundled.open(format!("file:{}?mode=ro", marker.display()));
    assert_eq!(read_only.run("PRAGMA journal_mode"), "wal");
    let connection = Bundled.open(&marker);
    assert_eq!(connection.run("BEGIN; PRAGMA journal_mode"), "wal");
    assert_eq!(
        connection.try_run("PRAGMA journal_mode = OFF"),
        Err(SQLITE_ERROR)
    );
    assert_eq!(connection.run("COMMIT; PRAGMA journal_mode = OFF"), "off");
    assert_eq!(read_only.run("PRAGMA journal_mode"), "delete");
    assert_eq!(read_only.run("PRAGMA journal_mode = WAL"), "wal");
}

#[test]
fn exclusive_mode_is_never_reported() {
    let node = Node::start();
    let marker = node.marker("app.db", |_| {});
    let (direct, attaching) = (Bundled.open(&marker), Bundled.open(":memory:"));
    let mode = direct.describe("PRAGMA locking_mode = EXCLUSIVE");
    assert_eq!(mode.unwrap(), "locking_mode: normal");
    direct.run("CREATE TABLE t (v)");
    attaching.run("PRAGMA locking_mode = EXCLUSIVE");
    attaching.run(&format!("ATTACH '{}' AS r", marker.display()));
    assert_eq!(attaching.run("PRAGMA r.locking_mode"), "normal");
    direct.run("INSERT INTO t VALUES ('new')");
    assert_eq!(attaching.run("SELECT v FROM t"), "new");
}

#[test]
fn auto_vacuum_applies_to_a_new_database_of_any_page_size() {
    for application in [Bundled, Application::python()] {
        for (page_size, mode, number) in
            [(512, "FULL", 1), (4096, "1", 1), (8192, "incremental", 2)]
        {
            let node = Node::with_page_size(page_size);
            let marker = node.marker("app.db", |_| {});
            application.open(&marker).run(&format!(
                "PRAGMA auto_vacuum = {mode}; PRAGMA journal_mode = WAL; CREATE TABLE t (v)"
            ));
            let query = "SELECT * FROM pragma_auto_vacuum, pragma_page_size";
            assert_eq!(
                application.open(&marker).run(query),
                format!("{number}|{page_size}")
            );
        }
    }
}
