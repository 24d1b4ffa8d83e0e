//! The effects and replies of requests.

use crate::fixture::{Fixture, only, table, transaction};
use sqlrep_sql::{Outcome, Parameter, Request, Rules, Shape, SqlSettings, Statement, Value};

fn int(value: i64) -> Value {
    Value::Integer(value)
}

#[test]
fn a_statement_writes_and_a_query_reads() {
    let mut fixture = Fixture::new();
    fixture.run("CREATE TABLE t(a INTEGER PRIMARY KEY, b TEXT)");
    assert!(fixture.writer.take_published().is_some());
    let written = fixture.run("INSERT INTO t(b) VALUES ('x'), ('y')");
    assert_eq!((written.last_insert_id, written.rows_affected), (2, 2));
    let rows = table(fixture.query("SELECT a, b, a + 1 FROM t ORDER BY a"));
    assert_eq!(rows.columns, ["a", "b", "a + 1"]);
    let types = [Some("integer".to_owned()), Some("text".to_owned()), None];
    assert_eq!(rows.types, types);
    assert_eq!(rows.tables, None);
    assert_eq!(rows.values[1], [int(2), Value::Text("y".into()), int(3)]);
}

#[test]
fn request_shape_determines_which_statements_return_rows() {
    let mut fixture = Fixture::new();
    fixture.run("CREATE TABLE t(a INTEGER PRIMARY KEY, b)");
    let rows = table(fixture.execute("INSERT INTO t(b) VALUES (7) RETURNING a, b"));
    assert_eq!(rows.values, [[int(1), int(7)]]);
    assert!(matches!(
        fixture.execute("SELECT * FROM t"),
        Outcome::Written(_)
    ));
    let mut request = Request::execute("SELECT * FROM t");
    request.shape = Shape::Request;
    request.qualify_columns = true;
    let rows = table(only(fixture.write(&request)));
    assert_eq!(rows.values.len(), 1);
    assert_eq!(
        rows.tables,
        Some(vec![Some("t".to_owned()), Some("t".to_owned())])
    );
    request.statements = vec![Statement::text("DELETE FROM t")];
    assert!(matches!(only(fixture.write(&request)), Outcome::Written(_)));
}

#[test]
fn statements_of_a_text_share_parameters_and_return_the_last_result() {
    let mut fixture = Fixture::new();
    fixture.run("CREATE TABLE t(a, b)");
    let mut statement = Statement::text(
        "INSERT INTO t VALUES (?, :n); ; -- nothing\n INSERT INTO t VALUES (?, @n); SELECT $n",
    );
    statement.parameters = vec![
        Parameter::Positional(int(1)),
        Parameter::Named("n".into(), int(5)),
        Parameter::Positional(int(2)),
    ];
    let mut request = Request {
        statements: vec![statement],
        shape: Shape::Request,
        ..Request::default()
    };
    let rows = table(only(fixture.write(&request)));
    assert_eq!(rows.values, [[int(5)]]);
    let all = fixture.values("SELECT a, b FROM t");
    assert_eq!(all, [[int(1), int(5)], [int(2), int(5)]]);
    request.statements[0].parameters.truncate(2);
    let Outcome::Failed(error) = only(fixture.write(&request)) else {
        panic!()
    };
    assert_eq!(
        error.message,
        "not enough args to execute query: want 2 got 2"
    );
    assert_eq!(fixture.text("SELECT count(*) FROM t"), "3");
}

/// Rule 40: clients cannot run a reader's own BEGIN and ROLLBACK.
#[test]
fn query_cannot_begin_or_end_a_transaction() {
    let fixture = Fixture::new();
    fixture.text("SELECT 1");
    for sql in ["BEGIN", "ROLLBACK", "COMMIT", "END", "SAVEPOINT s"] {
        let error = fixture.query_error(sql);
        assert!(error.message.contains("transactions can't be"), "{error:?}");
    }
}

#[test]
fn a_transaction_is_all_or_nothing() {
    let mut fixture = Fixture::new();
    fixture.run("CREATE TABLE t(a UNIQUE)");
    let reply = fixture.write(&transaction(&[
        "INSERT INTO t VALUES (1)",
        "INSERT INTO t VALUES (1)",
        "INSERT INTO t VALUES (2)",
    ]));
    assert_eq!(reply.outcomes.len(), 2);
    let Outcome::Failed(error) = &reply.outcomes[1] else {
        panic!()
    };
    assert_eq!(error.message, "UNIQUE constraint failed: t.a");
    assert_eq!(error.code, 2067);
    assert_eq!(fixture.text("SELECT count(*) FROM t"), "0");
    let mut request = transaction(&[
        "INSERT INTO t VALUES (1)",
        "INSERT INTO t VALUES (1)",
        "INSERT INTO t VALUES (2)",
    ]);
    request.transaction = false;
    assert_eq!(fixture.write(&request).outcomes.len(), 3);
    assert_eq!(fixture.text("SELECT count(*) FROM t"), "2");
}

/// A no-op DDL statement looks like VACUUM to the authorizer, but it may run with other statements
/// and in a transaction.
#[test]
fn no_op_ddl_is_not_mistaken_for_vacuum() {
    let mut fixture = Fixture::new();
    fixture.run("CREATE TABLE t(a)");
    fixture.run("CREATE INDEX i ON t(a)");
    fixture.run("CREATE VIEW v AS SELECT a FROM t");
    for sql in [
        "DROP TABLE IF EXISTS nowhere",
        "DROP VIEW IF EXISTS nowhere",
        "DROP INDEX IF EXISTS nowhere",
        "DROP TRIGGER IF EXISTS nowhere",
        "CREATE TABLE IF NOT EXISTS t(a)",
        "CREATE INDEX IF NOT EXISTS i ON t(a)",
        "CREATE VIEW IF NOT EXISTS v AS SELECT a FROM t",
    ] {
        let reply = fixture.write(&transaction(&[sql, "INSERT INTO t VALUES (1)"]));
        for outcome in &reply.outcomes {
            assert!(matches!(outcome, Outcome::Written(_)), "{sql}: {outcome:?}");
        }
        // Run the text again, outside a transaction.
        fixture.run(sql);
        fixture.run(&format!("{sql}; INSERT INTO t VALUES (2)"));
    }
    assert_eq!(fixture.text("SELECT count(*) FROM t"), "14");
}

/// As in SQLite, a trigger's changes for the failing row are kept with `OR FAIL` and rolled back
/// otherwise.
#[test]
fn or_fail_keeps_trigger_changes_of_the_failing_row() {
    let mut fixture = Fixture::new();
    fixture.run("CREATE TABLE t(a INTEGER PRIMARY KEY); CREATE TABLE log(a)");
    fixture
        .run("CREATE TRIGGER noted BEFORE INSERT ON t BEGIN INSERT INTO log VALUES (new.a); END");
    fixture.run("INSERT INTO t VALUES (1)");
    for (verb, noted) in [
        ("INSERT", 1),
        ("INSERT OR ROLLBACK", 1),
        ("INSERT OR FAIL", 2),
    ] {
        fixture.error(&format!("{verb} INTO t VALUES (1)"));
        let rows = fixture.values("SELECT count(*) FROM log");
        assert_eq!(rows, [[Value::Integer(noted)]], "{verb}");
    }
}

/// The first error would suggest that `OR FAIL` has kept the earlier rows.
#[test]
fn or_fail_reports_a_deferred_constraint_that_rolls_it_back() {
    let mut fixture = Fixture::new();
    fixture.run("CREATE TABLE parent(id INTEGER PRIMARY KEY); INSERT INTO parent VALUES (1), (2)");
    fixture.run("CREATE TABLE child(id REFERENCES parent DEFERRABLE INITIALLY DEFERRED)");
    fixture.run("INSERT INTO child VALUES (1)");
    for (rules, code) in [(Rules::V7, 1555), (Rules::V8, 787)] {
        fixture.writer.begin_entry_under(rules);
        let update = [
            "PRAGMA foreign_keys = ON",
            "UPDATE OR FAIL parent SET id = 5",
        ];
        let mut request = transaction(&update);
        request.transaction = false;
        match fixture.write(&request).outcomes.pop() {
            Some(Outcome::Failed(error)) => assert_eq!(error.code, code),
            other => panic!("{other:?}"),
        }
        assert_eq!(fixture.text("SELECT sum(id) FROM parent"), "3");
    }
}

/// TEMP objects behave as if each request had its own connection.
#[test]
fn temporary_tables_live_as_long_as_their_request() {
    for mut fixture in Fixture::both(&SqlSettings::default()) {
        fixture.run("CREATE TABLE t(a); INSERT INTO t VALUES (1), (2); CREATE TABLE log(a)");
        let mut request = transaction(&[
            "CREATE TEMPORARY TABLE \"a\"\"b\" AS SELECT * FROM t",
            "CREATE INDEX temp.by_a ON \"a\"\"b\"(a)",
            "CREATE TEMP TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, a)",
            "INSERT INTO t(a) SELECT a + 10 FROM \"a\"\"b\"",
            "INSERT INTO main.t SELECT a FROM t",
            "CREATE TEMP VIEW \"v \"\"w\" AS SELECT max(a) AS a FROM t",
            "CREATE TEMP TRIGGER g INSTEAD OF INSERT ON \"v \"\"w\" BEGIN INSERT INTO log SELECT new.a + a FROM \"v \"\"w\"; END",
            "CREATE TEMP TRIGGER h AFTER INSERT ON log BEGIN DELETE FROM log WHERE rowid < new.rowid; END",
            "INSERT INTO \"v \"\"w\" VALUES (100), (200)",
        ]);
        for together in [true, false] {
            request.transaction = together;
            let reply = fixture.write(&request);
            let failed = |outcome: &Outcome| matches!(outcome, Outcome::Failed(_));
            assert!(!reply.outcomes.iter().any(failed), "{reply:?}");
            assert!(
                fixture
                    .error("SELECT * FROM \"a\"\"b\"")
                    .message
                    .contains("no such table")
            );
        }
        fixture.run("INSERT INTO t VALUES (3); INSERT INTO log VALUES (0)");
        assert_eq!(fixture.text("SELECT group_concat(a) FROM log"), "222,0");
        let rows = "SELECT group_concat(a) FROM t";
        assert_eq!(fixture.text(rows), "1,2,11,12,11,12,21,22,3");
    }
}
