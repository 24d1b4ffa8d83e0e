//! A client's comment has no effect, even if it looks like control data.

use crate::fixture::{Fixture, only, table, transaction};
use sqlrep_sql::{Outcome, Parameter, Request, Shape, SqlSettings, Statement, Value};

fn literal(sql: &str, values: &[i64]) -> Statement {
    let bound = |value: &i64| Parameter::Positional(Value::Integer(*value));
    Statement {
        sql: sql.to_owned(),
        parameters: values.iter().map(bound).collect(),
    }
}

#[test]
fn comment_does_not_set_the_counters() {
    for mut fixture in Fixture::both(&SqlSettings::default()) {
        let mut request = Request::query("SELECT last_insert_rowid()");
        request.statements.push(literal("--counters", &[77, 1, 1]));
        let read = fixture.read(&request);
        request.shape = Shape::Request;
        for reply in [read, fixture.write(&request)] {
            assert_eq!(table(only(reply)).values, [[Value::Integer(0)]]);
        }
    }
}

#[test]
fn comment_does_not_limit_the_time() {
    let mut fixture = Fixture::page_mode(SqlSettings::default());
    let sql = "/*sqlrep_timeout_ns=1*/CREATE TABLE t AS WITH RECURSIVE n (i) AS
        (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2000) SELECT i FROM n";
    let request = Request {
        statements: vec![literal(sql, &[])],
        ..Request::default()
    };
    let outcome = only(fixture.write(&request));
    assert!(matches!(outcome, Outcome::Written(_)), "{outcome:?}");
}

#[test]
fn comment_does_not_disable_a_pragma() {
    for mut fixture in Fixture::both(&SqlSettings::default()) {
        fixture.run("CREATE TABLE t (id INTEGER PRIMARY KEY, parent REFERENCES t)");
        let texts = [
            "PRAGMA foreign_keys=ON --ignored",
            "INSERT INTO t VALUES (1, 2)",
        ];
        fixture.write(&Request {
            transaction: false,
            ..transaction(&texts)
        });
        assert_eq!(fixture.text("SELECT count(*) FROM t"), "0");
    }
}
