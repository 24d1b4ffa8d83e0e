//! Entries proposed by other releases, and internal errors.

use super::fixture::*;
use sqlrep_core::{Epoch, StateMachine, Step, WriteError};
use sqlrep_disk::Loss;
use sqlrep_sql::{Outcome, Request, Rules, Shape, Statement, Value};

fn transaction(texts: &[&str]) -> Request {
    Request {
        statements: texts.iter().map(|&sql| Statement::text(sql)).collect(),
        transaction: true,
        shape: Shape::Request,
        ..Request::default()
    }
}

/// The first release could propose an entry that it crashed on. The offending request is rejected
/// and the other requests are executed, identically on every node and after a restart.
#[test]
fn entry_that_crashed_the_first_release_is_applied() {
    let fixtures = [Fixture::new(1), Fixture::new(1)];
    // V4 is the latest version with the same fields as V1.
    fixtures[0].machine.set_rules_provider(|| Rules::V4);
    let table = Request::execute("CREATE TABLE t(a)");
    let body = seal(&mut begin(&fixtures[0].machine), &[table]);
    fixtures
        .iter()
        .for_each(|fixture| drop(fixture.apply(1, &body)));
    assert_eq!(fixtures[1].checkpoint(), Some(1));
    let requests = [
        Request::execute("INSERT INTO t VALUES (1)"),
        transaction(&["INSERT INTO t VALUES (2)", "EXPLAIN RELEASE x"]),
        Request::execute("INSERT INTO t VALUES (3)"),
    ];
    let mut body = seal(&mut begin(&fixtures[0].machine), &requests).to_vec();
    // Apart from the version byte, the first release wrote the same bytes.
    body[0] = Rules::V1.number();
    let body = body.into();
    let replies = fixtures[0].apply(2, &body);
    let failed = matches!(
        replies[1].outcomes[..],
        [Outcome::Written(_), Outcome::Failed(_)]
    );
    assert!(failed, "{replies:?}");
    assert!(fixtures[0].machine.unforeseen().is_some());
    assert_eq!(fixtures[0].machine.unforeseen(), None);
    fixtures[1].apply(2, &body);
    let again = fixtures[1].crashed(Loss::Nothing);
    again.apply(2, &body);
    let more = seal(
        &mut begin(&fixtures[0].machine),
        &[Request::execute("INSERT INTO t VALUES (4)")],
    );
    for fixture in [&fixtures[0], &again] {
        fixture.apply(3, &more);
        assert_eq!(
            fixture.value("SELECT group_concat(a) FROM t"),
            Value::Text("1,3,4".to_owned())
        );
    }
    assert_eq!(fixtures[0].pages(), again.pages());
}

/// Newer rules take effect once all members support them, and are never reverted.
#[test]
fn entry_uses_the_rules_that_all_members_support() {
    let fixture = Fixture::new(2);
    fixture.machine.set_rules_provider(|| Rules::V1);
    let mut epoch = begin(&fixture.machine);
    let newer = Request::execute("PRAGMA foreign_keys = ON");
    let rejected = epoch.run(newer);
    assert!(
        matches!(rejected, Step::Refused(WriteError::Unsupported { .. })),
        "{rejected:?}"
    );
    let poison = transaction(&["EXPLAIN RELEASE x"]);
    let explain = Request::execute("EXPLAIN BEGIN");
    let body = seal(&mut epoch, std::slice::from_ref(&explain));
    assert_eq!(body[0], 1);
    assert!(error_of(&fixture.apply(1, &body)[0]).contains("transactions"));
    fixture.machine.set_rules_provider(|| Rules::V2);
    let mut epoch = begin(&fixture.machine);
    let body = seal(&mut epoch, &[explain, poison]);
    assert_eq!(body[0], 2);
    fixture.apply(2, &body).iter().for_each(assert_no_errors);
    assert_eq!(fixture.checkpoint(), Some(2));
    // A member with older rules does not lower the rules, even after a restart.
    let again = fixture.crashed(Loss::Everything);
    again.machine.set_rules_provider(|| Rules::V1);
    let body = seal(&mut begin(&again.machine), &[Request::execute("SELECT 1")]);
    assert_eq!(body[0], 2);
}

/// The leader executes its cached batch, and the follower executes the decoded body.
#[test]
fn large_batches_are_compressed_once_all_members_support_it() {
    let mut texts = vec!["CREATE TABLE t(a)"];
    texts.extend(["INSERT INTO t VALUES (random())"; 1000]);
    let requests = [transaction(&texts)];
    for (known, first_byte, bytes) in [(Rules::V2, 2, 33_000..34_000), (Rules::V3, 254, 1..1000)] {
        let [leader, follower] = [Fixture::new(1), Fixture::new(2)];
        leader.machine.set_rules_provider(move || known);
        let mut epoch = begin(&leader.machine);
        let body = seal(&mut epoch, &requests);
        assert_eq!(body[0], first_byte);
        assert!(bytes.contains(&body.len()), "{}", body.len());
        assert_eq!(sqlrep_statement_sm::requests(&body).unwrap(), requests);
        for fixture in [&leader, &follower] {
            fixture.apply(1, &body).iter().for_each(assert_no_errors);
            assert_eq!(
                fixture.value("SELECT count(*) FROM t"),
                Value::Integer(1000)
            );
        }
        assert_eq!(leader.pages(), follower.pages());
    }
}

/// Rule 44: sharing changes the bytes, so an entry with older rules must run without sharing.
#[test]
fn requests_share_a_transaction_once_all_members_support_it() {
    let mut texts = ["INSERT INTO t VALUES (random())"; 9];
    texts[3] = "CREATE INDEX i ON t(a)";
    let applied = |known, commits| {
        let fixture = Fixture::new(1);
        fixture.machine.set_rules_provider(move || known);
        assert_no_errors(&fixture.write("CREATE TABLE t(a)"));
        let body = seal(&mut begin(&fixture.machine), &texts.map(Request::execute));
        let Value::Integer(before) = fixture.value("PRAGMA data_version") else {
            panic!("data_version is not an integer");
        };
        let replies = Vec::from_iter(fixture.apply(2, &body).into_iter().map(without_timing));
        let after = Value::Integer(before + commits);
        assert_eq!(fixture.value("PRAGMA data_version"), after);
        (replies, fixture.value("SELECT group_concat(a) FROM t"))
    };
    assert_eq!(applied(Rules::V3, 9), applied(Rules::V4, 3));
}
