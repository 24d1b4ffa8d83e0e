//! A marked DROP TABLE keeps the rows that refer to its table.

use crate::fixture::{Fixture, transaction};
use crate::sessions::{commit, draft};
use sqlrep_env::UnixMillis;
use sqlrep_sql::{
    ExecutionContext, Outcome, Parameter, Reply, Request, Rules, SqlSettings, Statement, Value,
};

const KEPT: &str = "SELECT format('%d', count(p)) FROM c";

fn fixtures(action: &str) -> [Fixture; 2] {
    let mut fixtures = Fixture::both(&SqlSettings {
        foreign_keys: true,
        ..SqlSettings::default()
    });
    for fixture in &mut fixtures {
        fixture.run("CREATE TABLE p(id INTEGER PRIMARY KEY); INSERT INTO p VALUES (1), (2)");
        fixture.run(&format!(
            "CREATE TABLE c(p REFERENCES p ON DELETE {action}); INSERT INTO c VALUES (1), (2)"
        ));
    }
    fixtures
}

fn marked() -> Statement {
    Statement::text("DROP TABLE p").with_unenforced_drop()
}

fn rebuild(drop: Statement) -> Request {
    let mut request = transaction(&[
        "CREATE TABLE new_p(id INTEGER PRIMARY KEY, v); INSERT INTO new_p(id) SELECT id FROM p",
        "ALTER TABLE new_p RENAME TO p",
    ]);
    request.statements.insert(1, drop);
    request
}

fn failures(reply: &Reply) -> Vec<bool> {
    let failed = |outcome| matches!(outcome, &Outcome::Failed(_));
    reply.outcomes.iter().map(failed).collect()
}

/// Checks that the encoding is stable.
#[test]
fn only_the_mark_under_new_rules_keeps_the_rows() {
    let mark = Parameter::Named("\0drop".to_owned(), Value::Null);
    assert_eq!(marked().parameters, std::slice::from_ref(&mark));
    for (rules, drop, kept) in [
        (Rules::V8, marked(), "0"),
        (Rules::V9, Statement::text("DROP TABLE p"), "0"),
        (Rules::V9, Statement::new("DROP TABLE p", vec![mark]), "0"),
        (Rules::V9, marked(), "2"),
    ] {
        for mut fixture in fixtures("CASCADE") {
            fixture.writer.begin_entry_under(rules);
            assert_eq!(failures(&fixture.write(&rebuild(drop.clone()))), [false; 3]);
            assert_eq!(fixture.text(KEPT), kept, "{rules:?} {drop:?}");
        }
    }
}

#[test]
fn no_action_runs_and_the_next_statement_is_enforced() {
    for action in [
        "CASCADE",
        "SET NULL",
        "SET DEFAULT",
        "RESTRICT",
        "NO ACTION",
    ] {
        for mut fixture in fixtures(action) {
            let mut request = rebuild(marked());
            request.transaction = false;
            let orphan = Statement::text("INSERT INTO c VALUES (3)");
            request.statements.push(orphan);
            let reply = fixture.write(&request);
            assert_eq!(failures(&reply), [false, false, false, true], "{action}");
            assert_eq!(fixture.text(KEPT), "2", "{action}");
        }
    }
}

#[test]
fn a_session_with_a_late_pragma_keeps_the_rows_and_needs_the_new_rules() {
    let [mut fixture, _] = fixtures("CASCADE");
    let (mut draft, mut request) = (draft(&fixture), rebuild(marked()));
    let late = Statement::foreign_keys_in_transaction(false);
    request.statements.insert(1, late);
    let context = || ExecutionContext {
        now: UnixMillis(1_800_000_000_000),
        seed: 1,
    };
    let reply = draft.run(&request, context).unwrap().reply;
    assert_eq!(failures(&reply), [false; 4]);
    let replay = commit(&mut draft);
    assert_eq!(replay.oldest_rules(&fixture.settings), Rules::V9);
    assert_eq!(fixture.write(&replay), Reply::default());
    assert_eq!(fixture.text(KEPT), "2");
}

#[test]
fn a_reference_that_cannot_be_checked_does_not_fail_the_commit() {
    for mut fixture in fixtures("CASCADE") {
        let mut request = transaction(&["CREATE TABLE p(no_key)"]);
        request.statements.insert(0, marked());
        assert_eq!(failures(&fixture.write(&request)), [false; 2]);
    }
}
