//! Entries that other releases proposed, and what nobody foresaw.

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

/// A cluster in which some member only knows the first rules.
fn mixed(seed: u64) -> Bed {
    let bed = Bed::new(seed);
    bed.machine.rules_known_by_all(|| None);
    bed
}

/// What the first release put into the log, and could never apply: it is refused now, and everything around it is done, on every
/// node and after a restart alike.
#[test]
fn an_entry_that_ended_every_node_is_applied() {
    let beds = [Bed::new(1), Bed::new(1)];
    // The newest version whose fields are those of the first.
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
    // As that release wrote it: the bytes are alike.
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

/// The newest rules begin when all members know them, and never end.
#[test]
fn an_entry_names_the_rules_that_all_members_know() {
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
    // A member that isn't heard of yet changes nothing, after a restart either.
    let again = bed.crashed(Loss::Everything);
    again.machine.rules_known_by_all(|| None);
    let body = sealed(&mut begin(&again.machine), &[Request::execute("SELECT 1")]);
    assert_eq!(body[0], 2);
}

/// The leader runs what it sealed, the others what they decode.
#[test]
fn many_statements_are_packed_once_all_members_can_read_that() {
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

/// Rule 44: the bytes differ, so an entry of older rules is run as its release ran it.
#[test]
fn requests_share_a_transaction_once_all_members_do_that() {
    let mut texts = ["INSERT INTO t VALUES (random())"; 9];
    texts[3] = "CREATE INDEX i ON t(a)";
    let applied = |known, commits| {
        let bed = Bed::new(1);
        bed.machine.rules_known_by_all(move || Some(known));
        good(&bed.write("CREATE TABLE t(a)"));
        let body = sealed(&mut begin(&bed.machine), &texts.map(Request::execute));
        let Value::Integer(before) = bed.value("PRAGMA data_version") else {
            panic!("it is a number");
        };
        let replies = Vec::from_iter(bed.apply(2, &body).into_iter().map(timeless));
        let after = Value::Integer(before + commits);
        assert_eq!(bed.value("PRAGMA data_version"), after);
        (replies, bed.value("SELECT group_concat(a) FROM t"))
    };
    assert_eq!(applied(Rules::V3, 9), applied(Rules::V4, 3));
}
