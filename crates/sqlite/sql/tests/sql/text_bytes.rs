//! A statement can request the bytes of TEXT that isn't valid UTF-8.

use crate::fixture::{Fixture, only, table};
use crate::sessions::{commit, draft};
use sqlrep_env::UnixMillis;
use sqlrep_sql::{ExecutionContext, Parameter, Reply, Request, Rules, Shape, Statement, Value};

const SELECT: &str = "SELECT x'ff', CAST(x'ff' AS TEXT), 'a'";

fn request(statement: Statement) -> Request {
    Request {
        statements: vec![statement],
        shape: Shape::Request,
        ..Request::default()
    }
}

/// Checks that the encoding is stable.
#[test]
fn only_a_request_under_new_rules_changes_the_result() {
    let requesting = Statement::text(SELECT).with_text_bytes();
    let marker = Parameter::Named("\0text".to_owned(), Value::Null);
    assert_eq!(requesting.parameters, std::slice::from_ref(&marker));
    let mut fixture = Fixture::new();
    for (rules, statement, is_exact) in [
        (Rules::V7, requesting.clone(), false),
        (Rules::V8, Statement::text(SELECT), false),
        (Rules::V8, Statement::new(SELECT, vec![marker]), false),
        (Rules::V8, requesting, true),
    ] {
        fixture.writer.begin_entry_under(rules);
        let rows = table(only(fixture.write(&request(statement))));
        if is_exact {
            assert_eq!(rows.values[0][1], Value::Blob(vec![255]));
            assert_eq!(rows.types, [None, None, None, Some("bt".to_owned())]);
            assert_eq!(rows.text_blobs(), [(0, 1)]);
        } else {
            assert_eq!(rows.values[0][1], Value::Text("\u{fffd}".to_owned()));
            assert_eq!(rows.types, [None, None, None]);
        }
    }
}

#[test]
fn transaction_commits_under_all_rules_that_may_replay_it() {
    use Rules::{V7, V8};
    let mut fixture = Fixture::new();
    fixture.run("CREATE TABLE t (x)");
    let insert = Statement::text("INSERT INTO t VALUES (CAST(x'ff' AS TEXT)) RETURNING x");
    let insert = request(insert.with_text_bytes());
    let context = || ExecutionContext {
        now: UnixMillis(1_800_000_000_000),
        seed: 1,
    };
    for (oldest, actual) in [(V7, V7), (V7, V8), (V8, V8)] {
        let mut draft = draft(&fixture).replayed_under(oldest);
        let rows = table(only(draft.run(&insert, context).unwrap().reply));
        assert_eq!(rows.text_blobs().len(), usize::from(oldest == V8));
        fixture.writer.begin_entry_under(actual);
        assert_eq!(fixture.write(&commit(&mut draft)), Reply::default());
    }
}
