//! EXPLAIN describes a statement without being treated as that statement.

use crate::fixture::{Fixture, only, table, transaction};
use sqlrep_env::UnixMillis;
use sqlrep_sql::{Draft, ExecutionContext, Outcome, ReadLimits, Reply, Request, Statement, Value};
use sqlrep_store::PinKind;
use std::sync::Arc;

/// Statements that get special handling when they are executed: savepoints, transaction control,
/// VACUUM, pragmas, and forbidden functions and objects.
const EXPLAINED: [&str; 20] = [
    "SAVEPOINT x",
    "RELEASE x",
    "ROLLBACK TO x",
    "BEGIN",
    "COMMIT",
    "ROLLBACK",
    "VACUUM",
    "VACUUM INTO '/tmp/x'",
    "ATTACH '/tmp/x' AS x",
    "DETACH x",
    "PRAGMA foreign_keys=1",
    "PRAGMA journal_mode=WAL",
    "PRAGMA user_version=7",
    "SELECT sqlite_version(), load_extension('x')",
    "CREATE TEMP TABLE x(a)",
    "CREATE TABLE x(a)",
    "DROP TABLE t",
    "DELETE FROM t",
    "ALTER TABLE t ADD COLUMN b",
    "INSERT INTO t VALUES (2) RETURNING a",
];

/// Runs each EXPLAIN alone, in a transaction with other statements, and inside a savepoint.
#[test]
fn explained_statement_is_not_executed() {
    for explain in ["EXPLAIN", "/* a */ explain query plan"] {
        for described in EXPLAINED {
            let mut fixture = Fixture::new();
            fixture.run("CREATE TABLE t(a)");
            let sql = format!("{explain} {described}");
            let alone = fixture.execute(&sql);
            assert!(matches!(alone, Outcome::Written(_)), "{sql}: {alone:?}");
            for statements in [
                vec!["INSERT INTO t VALUES (1)", &sql],
                vec!["SAVEPOINT x", "INSERT INTO t VALUES (1)", &sql, "RELEASE x"],
                vec!["SAVEPOINT y", &sql, "RELEASE y", "INSERT INTO t VALUES (1)"],
            ] {
                let count = statements.len();
                let reply = fixture.write(&transaction(&statements));
                let failed = |outcome: &Outcome| matches!(outcome, Outcome::Failed(_));
                assert!(!reply.outcomes.iter().any(failed), "{sql}: {reply:?}");
                assert_eq!(reply.outcomes.len(), count, "{sql}");
            }
            assert_eq!(fixture.text("SELECT count(*) FROM t"), "3", "{sql}");
            assert_eq!(fixture.text("PRAGMA user_version"), "0", "{sql}");
            assert_eq!(fixture.text("PRAGMA foreign_keys"), "0", "{sql}");
            let names = "SELECT group_concat(name) FROM sqlite_schema";
            assert_eq!(fixture.text(names), "t", "{sql}");
            assert!(matches!(fixture.query(&sql), Outcome::Rows(_)), "{sql}");
        }
    }
}

/// EXPLAIN is recognized after other statements of the same text, and forbidden statements in that
/// text are still rejected.
#[test]
fn explain_is_recognized_anywhere_in_a_text() {
    let mut fixture = Fixture::new();
    fixture.run("CREATE TABLE t(a); EXPLAIN BEGIN; INSERT INTO t VALUES (1); EXPLAIN VACUUM");
    assert_eq!(fixture.text("SELECT count(*) FROM t"), "1");
    for sql in [
        "EXPLAIN BEGIN; BEGIN",
        "EXPLAIN PRAGMA encoding; PRAGMA encoding='UTF-16'",
    ] {
        let reply = fixture.write(&Request::execute(sql));
        assert!(matches!(reply.outcomes[..], [Outcome::Failed(_)]), "{sql}");
    }
}

/// An EXPLAIN listing may contain addresses and page numbers, which must not make the session's
/// commit conflict.
#[test]
fn explain_in_a_session_causes_no_conflict() {
    let mut fixture = Fixture::new();
    fixture.run("CREATE VIRTUAL TABLE words USING fts5(a)");
    let pin = Arc::new(fixture.store.pin(PinKind::Sql));
    let mut draft = Draft::begin(&fixture.store, &fixture.env, &fixture.settings, pin).unwrap();
    let texts = [
        "EXPLAIN SELECT * FROM words",
        "INSERT INTO words VALUES ('x')",
    ];
    let request = Request {
        statements: texts.map(Statement::text).into(),
        ..Request::default()
    };
    let context = || ExecutionContext {
        now: UnixMillis(1),
        seed: 1,
    };
    let ran = draft.run(&request, context).unwrap();
    assert!(matches!(ran.reply.outcomes[0], Outcome::Rows(_)));
    let committed = draft.commit().unwrap().unwrap().unwrap();
    fixture.reopen();
    assert_eq!(fixture.write(&committed), Reply::default());
    assert_eq!(fixture.text("SELECT count(*) FROM words"), "1");
}

/// Returns the rows of an EXPLAIN without `Transaction`, which counts the connection's schema
/// reloads.
fn listing(outcome: Outcome) -> Vec<Vec<Value>> {
    let mut rows = table(outcome).values;
    rows.retain(|row| row[1] != Value::Text("Transaction".to_owned()));
    rows
}

/// SQLite doesn't recompile an EXPLAIN after a schema change, and its listing points into the
/// schema.
#[test]
fn a_reader_explains_against_the_current_schema() {
    for explain in [
        "EXPLAIN",
        "explain query plan",
        "; -- a\n/* b */ EXPLAIN",
        "\u{feff}EXPLAIN/**/QUERY PLAN",
    ] {
        let mut fixture = Fixture::new();
        fixture.run("CREATE TABLE t(a)");
        let request = Request::query(format!("{explain} SELECT * FROM t WHERE a = 1"));
        let mut reader = fixture.reader();
        let mut run = || only(reader.run(&request, &ReadLimits::default()).unwrap());
        let before = listing(run());

        fixture.run("CREATE INDEX i ON t(a)");
        let after = listing(run());
        assert_ne!(after, before, "{explain}");
        assert_eq!(after, listing(only(fixture.read(&request))), "{explain}");

        fixture.run("DROP TABLE t");
        assert!(matches!(run(), Outcome::Failed(_)), "{explain}");
    }
}
