//! Pragmas as drivers and tools send them, in both modes.

use crate::fixture::{Fixture, table, transaction};
use sqlrep_sql::{Outcome, Request, Shape, SqlSettings, Value};

/// Pragmas that common SQLite drivers and frameworks send when they open a connection.
const STARTUP_PRAGMAS: [&str; 18] = [
    "PRAGMA foreign_keys=OFF",
    "PRAGMA encoding='UTF-8'",
    "PRAGMA journal_mode=WAL",
    "PRAGMA journal_mode(truncate)",
    "PRAGMA main.journal_size_limit=67108864",
    "PRAGMA busy_timeout=5000",
    "PRAGMA cache_size=-20000",
    "PRAGMA synchronous=NORMAL",
    "PRAGMA temp_store=MEMORY",
    "PRAGMA mmap_size=134217728",
    "PRAGMA auto_vacuum=NONE",
    "PRAGMA page_size=4096",
    "PRAGMA legacy_alter_table=OFF",
    "PRAGMA recursive_triggers=0",
    "PRAGMA analysis_limit=400; PRAGMA optimize",
    "PRAGMA wal_autocheckpoint=1000",
    "PRAGMA wal_checkpoint(TRUNCATE)",
    "PRAGMA locking_mode=NORMAL",
];

#[test]
fn pragmas_without_a_visible_effect_are_accepted() {
    for mut fixture in Fixture::both(&SqlSettings::default()) {
        fixture.run("CREATE TABLE t(a)");
        for sql in STARTUP_PRAGMAS {
            let alone = fixture.execute(sql);
            assert!(!matches!(alone, Outcome::Failed(_)), "{sql}: {alone:?}");
            let reply = fixture.write(&transaction(&[sql, "INSERT INTO t VALUES (1)"]));
            let failed = |outcome: &Outcome| matches!(outcome, Outcome::Failed(_));
            assert!(!reply.outcomes.iter().any(failed), "{sql}: {reply:?}");
            let queried = fixture.query(sql);
            assert!(matches!(queried, Outcome::Rows(_)), "{sql}: {queried:?}");
        }
        assert_eq!(
            fixture.text("SELECT count(*) FROM t"),
            STARTUP_PRAGMAS.len().to_string()
        );
        assert_eq!(fixture.text("PRAGMA integrity_check"), "ok");
    }
}

/// If setting a pragma returns the value in effect in SQLite, it does so here too.
#[test]
fn ignored_pragma_returns_the_value_in_effect() {
    for mut fixture in Fixture::both(&SqlSettings::default()) {
        let request = Request {
            shape: Shape::Request,
            ..Request::execute("PRAGMA journal_mode=WAL")
        };
        let rows = table(fixture.write(&request).outcomes.remove(0));
        assert_eq!(rows.columns, ["journal_mode"]);
        assert_eq!(rows.values, [[Value::Text("delete".to_owned())]]);
        assert_eq!(fixture.text("PRAGMA journal_mode=WAL"), "delete");
        assert!(
            table(fixture.query("PRAGMA synchronous=OFF"))
                .values
                .is_empty()
        );
    }
}

/// Every SQLite pragma can be read in a query, and in a write unless it scans the whole database in
/// statement mode.
#[test]
fn every_pragma_can_be_read() {
    for (mut fixture, page) in Fixture::both(&SqlSettings::default())
        .into_iter()
        .zip([false, true])
    {
        let names = fixture.values("SELECT name FROM pragma_pragma_list");
        assert!(names.len() > 50);
        for name in names {
            let [Value::Text(name)] = &name[..] else {
                panic!("{name:?}")
            };
            let sql = format!("PRAGMA {name}");
            assert!(matches!(fixture.query(&sql), Outcome::Rows(_)), "{sql}");
            let long = ["integrity_check", "quick_check"].contains(&name.as_str());
            let outcome = fixture.execute(&sql);
            let rejected = matches!(outcome, Outcome::Failed(_));
            assert_eq!(rejected, long && !page, "{sql}: {outcome:?}");
        }
    }
}

/// `data_version` is equal on all connections until the next write.
#[test]
fn data_version_changes_with_the_data() {
    for mut fixture in Fixture::both(&SqlSettings::default()) {
        let mut seen = vec![fixture.text("PRAGMA data_version")];
        for sql in [
            "CREATE TABLE t(a)",
            "INSERT INTO t VALUES (1)",
            "DELETE FROM t",
        ] {
            fixture.run(sql);
            seen.push(fixture.text("PRAGMA data_version"));
            assert_eq!(seen.last(), Some(&fixture.text("PRAGMA main.data_version")));
        }
        let count = seen.len();
        seen.dedup();
        assert_eq!(seen.len(), count, "{seen:?}");
    }
}

/// SQLite validates the existing rows with an internal `quick_check`, which clients may not run in
/// a write.
#[test]
fn add_column_validates_existing_rows() {
    for mut fixture in Fixture::both(&SqlSettings::default()) {
        fixture.run("CREATE TABLE s(a INT) STRICT; INSERT INTO s VALUES (1), (5)");
        for column in [
            "b TEXT",
            "c INT CHECK (c > 0)",
            "d INT AS (a + 1) NOT NULL",
            "e TEXT NOT NULL DEFAULT 'x' CHECK (length(e) = 1)",
        ] {
            fixture.run(&format!("ALTER TABLE s ADD COLUMN {column}"));
        }
        for (column, words) in [
            ("f INT DEFAULT 0 CHECK (f > 0)", "CHECK constraint failed"),
            (
                "f INT AS (nullif(a, 5)) NOT NULL",
                "NOT NULL constraint failed",
            ),
            ("f INT DEFAULT 'x'", "type mismatch on DEFAULT"),
        ] {
            let error = fixture.error(&format!("ALTER TABLE s ADD COLUMN {column}"));
            assert!(error.message.contains(words), "{column}: {error}");
        }
        assert_eq!(
            fixture.text("SELECT group_concat(name) FROM pragma_table_xinfo('s')"),
            "a,b,c,d,e"
        );
    }
}

#[test]
fn random_column_names_are_rejected_in_statement_mode() {
    const SAME: &str = "SELECT 1 AS a, 2 AS a, 3 AS a, 4 AS a, 5 AS a, 6 AS a";
    let [mut statement, mut page] = Fixture::both(&SqlSettings::default());
    for sql in [
        format!("CREATE TABLE t AS {SAME}"),
        format!("CREATE VIEW v AS {SAME}"),
    ] {
        assert!(statement.error(&sql).message.contains("name them with AS"));
        page.run(&sql);
    }
    let request = Request {
        shape: Shape::Request,
        ..Request::execute(format!("SELECT * FROM ({SAME})"))
    };
    let reply = statement.write(&request);
    assert!(
        matches!(&reply.outcomes[..], [Outcome::Failed(error)] if error.message.contains("name them"))
    );
    assert!(matches!(
        page.write(&request).outcomes[..],
        [Outcome::Rows(_)]
    ));
    statement.run("CREATE VIEW later AS SELECT * FROM nowhere");
    statement.run("CREATE TABLE times AS SELECT 1 AS \"12:30\", 2 AS \"12:45\"");
}

/// Only the names of real pragmas have a `pragma_` virtual table.
#[test]
fn table_name_can_start_with_pragma() {
    for mut fixture in Fixture::both(&SqlSettings::default()) {
        fixture.run("CREATE TABLE pragma_rc(a); INSERT INTO pragma_rc VALUES (7)");
        fixture.run("INSERT INTO pragma_rc SELECT a + 1 FROM pragma_rc");
        assert_eq!(fixture.text("SELECT group_concat(a) FROM pragma_rc"), "7,8");
    }
}
