//! Entries proposed by other releases, and internal errors.

use super::bed::*;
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

/// Creates a node in a cluster where another member may be running the first release.
fn mixed(seed: u64) -> Bed {
    let bed = Bed::new(seed);
    bed.machine.rules_known_by_all(|| None);
    bed
}

/// The first release could propose an entry that it crashed on. The offending request is rejected
/// and the other requests are executed, identically on every node and after a restart.
#[test]
fn entry_that_crashed_the_first_release_is_applied() {
    let beds = [Bed::new(1), Bed::new(1)];
    // V4 is the latest version with the same fields as V1.
    beds[0].machine.rules_known_by_all(|| Some(Rules::V4));
    let table = Request::execute("CREATE TABLE t(a)");
    let body = sealed(&mut begin(&beds[0].machine), &[table]);
    beds.iter().for_each(|bed| drop(bed.apply(1, &body)));
    assert_eq!(beds[1].checkpoint(), Some(1));
    let requests = [
        Request::execute("INSERT INTO t VALUES (1)"),
        transaction(&["INSERT INTO t VALUES (2)", "EXPLAIN RELEASE x"]),
        Request::execute("INSERT INTO t VALUES (3)"),
    ];
    let mut body = sealed(&mut begin(&beds[0].machine), &requests).to_vec();
    // Apart from the version byte, the first release wrote the same bytes.
    body[0] = Rules::V1.number();
    let body = body.into();
    let replies = beds[0].apply(2, &body);
    let failed = matches!(
        replies[1].outcomes[..],
        [Outcome::Written(_), Outcome::Failed(_)]
    );
    assert!(failed, "{replies:?}");
    assert!(beds[0].machine.unforeseen().is_some());
    assert_eq!(beds[0].machine.unforeseen(), None);
    beds[1].apply(2, &body);
    let again = beds[1].crashed(Loss::Nothing);
    again.apply(2, &body);
    let more = sealed(
        &mut begin(&beds[0].machine),
        &[Request::execute("INSERT INTO t VALUES (4)")],
    );
    for bed in [&beds[0], &again] {
        bed.apply(3, &more);
        assert_eq!(
            bed.value("SELECT group_concat(a) FROM t"),
            Value::Text("1,3,4".to_owned())
        );
    }
    assert_eq!(beds[0].pages(), again.pages());
}

/// Newer rules take effect once all members support them, and are never reverted.
#[test]
fn entry_uses_the_rules_that_all_members_support() {
    let bed = mixed(2);
    let mut epoch = begin(&bed.machine);
    let poison = transaction(&["EXPLAIN RELEASE x"]);
    let refused = epoch.run(poison.clone());
    assert!(
        matches!(refused, Step::Refused(WriteError::Unsupported { .. })),
        "{refused:?}"
    );
    let explain = Request::execute("EXPLAIN BEGIN");
    let body = sealed(&mut epoch, std::slice::from_ref(&explain));
    assert_eq!(body[0], 1);
    assert!(error_of(&bed.apply(1, &body)[0]).contains("transactions"));
    bed.machine.rules_known_by_all(|| Some(Rules::V2));
    let mut epoch = begin(&bed.machine);
    let body = sealed(&mut epoch, &[explain, poison]);
    assert_eq!(body[0], 2);
    bed.apply(2, &body).iter().for_each(good);
    assert_eq!(bed.checkpoint(), Some(2));
    // A member of unknown version does not lower the rules, even after a restart.
    let again = bed.crashed(Loss::Everything);
    again.machine.rules_known_by_all(|| None);
    let body = sealed(&mut begin(&again.machine), &[Request::execute("SELECT 1")]);
    assert_eq!(body[0], 2);
}

/// The leader executes its cached batch, and the follower executes the decoded body.
#[test]
fn large_batches_are_compressed_once_all_members_support_it() {
    let mut texts = vec!["CREATE TABLE t(a)"];
    texts.extend(["INSERT INTO t VALUES (random())"; 1000]);
    let requests = [transaction(&texts)];
    for (known, first_byte, bytes) in [(Rules::V2, 2, 33_000..34_000), (Rules::V3, 254, 1..1000)] {
        let [leader, follower] = [Bed::new(1), Bed::new(2)];
        leader.machine.rules_known_by_all(move || Some(known));
        let mut epoch = begin(&leader.machine);
        let body = sealed(&mut epoch, &requests);
        assert_eq!(body[0], first_byte);
        assert!(bytes.contains(&body.len()), "{}", body.len());
        assert_eq!(sqlrep_statement_sm::requests(&body).unwrap(), requests);
        for bed in [&leader, &follower] {
            bed.apply(1, &body).iter().for_each(good);
            assert_eq!(bed.value("SELECT count(*) FROM t"), Value::Integer(1000));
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
        let bed = Bed::new(1);
        bed.machine.rules_known_by_all(move || Some(known));
        good(&bed.write("CREATE TABLE t(a)"));
        let body = sealed(&mut begin(&bed.machine), &texts.map(Request::execute));
        let Value::Integer(before) = bed.value("PRAGMA data_version") else {
            panic!("data_version is not an integer");
        };
        let replies = Vec::from_iter(bed.apply(2, &body).into_iter().map(timeless));
        let after = Value::Integer(before + commits);
        assert_eq!(bed.value("PRAGMA data_version"), after);
        (replies, bed.value("SELECT group_concat(a) FROM t"))
    };
    assert_eq!(applied(Rules::V3, 9), applied(Rules::V4, 3));
}
