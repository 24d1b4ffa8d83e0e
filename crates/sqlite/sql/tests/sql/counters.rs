//! Rule 38: SQL's counters start at zero in each request, and replies repeat the last values that a
//! write set.

use crate::fixture::{Fixture, only, transaction};
use sqlrep_sql::{Counters, Outcome, Parameter, Request, Shape, Value};

/// Rule 38: `last_insert_rowid()`, `changes()` and `total_changes()` reflect only the current
/// request.
#[test]
fn a_request_counts_from_zero() {
    let mut fixture = Fixture::new();
    fixture.run("CREATE TABLE t(a INTEGER PRIMARY KEY); INSERT INTO t VALUES (7), (8)");
    let query = "SELECT last_insert_rowid(), changes(), total_changes()";
    let mut request = Request::execute(query);
    request.shape = Shape::Request;
    let zeros = vec![vec![Value::Integer(0); 3]];
    let Outcome::Rows(rows) = only(fixture.write(&request)) else {
        panic!()
    };
    assert_eq!(rows.values, zeros);
    assert_eq!(fixture.values(query), zeros);
    request.statements[0].sql = format!("INSERT INTO t VALUES (9); {query}");
    let Outcome::Rows(rows) = only(fixture.write(&request)) else {
        panic!()
    };
    assert_eq!(rows.values, [[9, 1, 1].map(Value::Integer)]);
}

/// Rule 38: replies carry the counter values that rqlite clients expect.
#[test]
fn replies_repeat_the_last_values() {
    let mut fixture = Fixture::new();
    let mut counts = |sql: &str| {
        let written = fixture.run(sql);
        (written.last_insert_id, written.rows_affected)
    };
    for (sql, expected) in [
        ("CREATE TABLE t(a INTEGER PRIMARY KEY, b)", (0, 0)),
        ("INSERT INTO t VALUES (5, 1), (6, 1)", (6, 2)),
        ("CREATE TABLE u(a)", (6, 2)),
        ("SELECT * FROM t", (6, 2)),
        ("UPDATE t SET b = 2 WHERE a = 5", (6, 1)),
        ("UPDATE t SET b = 2 WHERE 0", (6, 0)),
        ("DELETE FROM t", (6, 2)),
        ("DROP TABLE u", (6, 2)),
        ("INSERT OR IGNORE INTO t VALUES (0, 0)", (0, 1)),
        ("INSERT INTO t VALUES (3, 0)", (3, 1)),
        ("UPDATE t SET b = 1 WHERE a = 0", (3, 1)),
        ("DELETE FROM t WHERE a = 0", (3, 1)),
        ("INSERT INTO t VALUES (3, 0) ON CONFLICT DO NOTHING", (3, 0)),
        ("CREATE TABLE w(a PRIMARY KEY) WITHOUT ROWID", (3, 0)),
        ("INSERT INTO w VALUES (1), (2), (3)", (3, 3)),
        ("PRAGMA user_version=2", (3, 3)),
        ("ANALYZE", (3, 3)),
        ("VACUUM", (3, 3)),
    ] {
        assert_eq!(counts(sql), expected, "{sql}");
    }
    let mut bound = Request::execute("INSERT INTO t VALUES (?1, 0)");
    let before = fixture.counters;
    assert!(matches!(only(fixture.write(&bound)), Outcome::Failed(_)));
    assert_eq!(fixture.counters, before, "the parameter has no value");
    for rowid in [8, 3] {
        fixture.run("DELETE FROM t WHERE a = 3");
        bound.statements[0].parameters = vec![Parameter::Positional(Value::Integer(rowid))];
        let Outcome::Written(written) = only(fixture.write(&bound)) else {
            panic!("rowid {rowid} was not inserted")
        };
        assert_eq!((written.last_insert_id, written.rows_affected), (rowid, 1));
    }
    for _ in 0..3 {
        assert_eq!(fixture.run("UPDATE t SET b = 3 WHERE 0").rows_affected, 0);
        assert_eq!(
            fixture.run("UPDATE t SET b = 3 WHERE a = 3").rows_affected,
            1
        );
    }
    fixture.error("INSERT INTO t VALUES (3, 0)");
    let before = Counters {
        last_insert_id: 3,
        rows_affected: 1,
    };
    assert_eq!(fixture.counters, before);
    fixture.write(&transaction(&["INSERT INTO t VALUES (99, 0)", "oops"]));
    assert_eq!(fixture.counters, before);
    fixture.write(&transaction(&[
        "INSERT INTO t VALUES (99, 0)",
        "DELETE FROM w",
    ]));
    assert_eq!(
        fixture.counters,
        Counters {
            last_insert_id: 99,
            rows_affected: 3
        }
    );
    // The rejected statement leaves 50 as the connection's last rowid. The next statement then
    // really inserts rowid 50.
    let mut separate = transaction(&[
        "INSERT INTO t VALUES (50, 0), (50, 0)",
        "INSERT INTO t VALUES (50, 1)",
    ]);
    separate.transaction = false;
    fixture.write(&separate);
    assert_eq!(fixture.counters.last_insert_id, 50);
}

/// Rule 38: a row that a trigger inserts does not set `last_insert_id`, whatever its rowid. Within
/// a statement, SQL still sees the previous value.
#[test]
fn row_inserted_by_a_trigger_does_not_set_last_insert_id() {
    let mut fixture = Fixture::new();
    fixture.run(
        "CREATE TABLE t(a INTEGER PRIMARY KEY, b); CREATE TABLE seen(a INTEGER PRIMARY KEY, last)",
    );
    fixture.run("INSERT INTO t VALUES (7, 1)");
    fixture.run(
        "CREATE TRIGGER u AFTER UPDATE ON t BEGIN
           INSERT INTO seen VALUES (new.b, last_insert_rowid()) ON CONFLICT DO UPDATE SET last = excluded.last; END",
    );
    // The trigger inserts rowid 0, the initial value of the counter, and then the rowid of a
    // rejected statement.
    assert_eq!(fixture.run("UPDATE t SET b = 0").last_insert_id, 7);
    let mut separate = transaction(&[
        "INSERT INTO t VALUES (50, 0), (50, 0)",
        "UPDATE t SET b = 50",
        "INSERT INTO t SELECT 50, 1 WHERE 0",
    ]);
    separate.transaction = false;
    fixture.write(&separate);
    assert_eq!(fixture.counters.last_insert_id, 7);
    let seen = [[0, 0], [50, 50]].map(|row| row.map(Value::Integer));
    assert_eq!(fixture.values("SELECT * FROM seen"), seen);
    assert_eq!(
        fixture
            .run("INSERT INTO seen VALUES (0, 1) ON CONFLICT DO UPDATE SET last = 9")
            .last_insert_id,
        7
    );
    assert_eq!(fixture.run("INSERT INTO t VALUES (0, 1)").last_insert_id, 0);
}

/// Rule 38: an INSERT into a virtual table sets the counter too, although the update hook does not
/// see its rows.
#[test]
fn insert_into_a_virtual_table_sets_last_insert_id() {
    let mut fixture = Fixture::new();
    fixture.run("CREATE VIRTUAL TABLE words USING fts5(text)");
    let mut separate = transaction(&[
        "INSERT INTO words(rowid, text) VALUES (5, 'a')",
        "INSERT INTO words(rowid, text) VALUES (0, 'b')",
    ]);
    separate.transaction = false;
    fixture.write(&separate);
    assert_eq!(fixture.counters.last_insert_id, 0);
    assert_eq!(fixture.run("DELETE FROM words").last_insert_id, 0);
}
