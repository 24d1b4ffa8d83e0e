//! Tests of interactive transactions on the leader's writer.

use super::fixture::{Entry, Fixture, Payload, change, id, seal};
use super::speculation::{IDS, assert_equal, pair};
use crate::PageEpoch;
use sqlrep_core::{
    Applied, CommitStep, Epoch, EpochEnd, Interactive, Interrupt, Step, StepOutcome, WriteError,
};
use sqlrep_sql::{Outcome, Reply, Request};
use std::sync::Arc;

fn begin(epoch: &mut PageEpoch) -> Arc<dyn Interrupt> {
    assert!(epoch.seal().is_none(), "no other request may be pending");
    epoch.begin(None).unwrap()
}

fn step(epoch: &mut PageEpoch, sql: &str) -> StepOutcome<Reply> {
    epoch.step(Request::execute(sql)).unwrap()
}

/// Runs a statement that must succeed and leave the transaction open.
fn done(epoch: &mut PageEpoch, sql: &str) {
    let StepOutcome { reply, open } = step(epoch, sql);
    let failed = |outcome: &Outcome| matches!(outcome, Outcome::Failed(_));
    assert!(
        open && !reply.outcomes.iter().any(failed),
        "{sql}: {reply:?}"
    );
}

/// Runs a statement that must fail. Returns whether the transaction is still open.
fn fails(epoch: &mut PageEpoch, sql: &str) -> bool {
    let StepOutcome { reply, open } = step(epoch, sql);
    assert!(
        matches!(reply.outcomes[..], [Outcome::Failed(_)]),
        "{reply:?}"
    );
    open
}

fn committed(epoch: &mut PageEpoch) -> Payload {
    match epoch.commit() {
        CommitStep::Over(Step::Executed { .. }) => seal(epoch),
        other => panic!("{other:?}"),
    }
}

fn both(leader: &Fixture, follower: &Fixture, entry: &Entry) {
    for node in [leader, follower] {
        assert!(matches!(node.apply(entry), Some(Applied::Accepted)));
    }
}

/// Pipelined transactions share a page set. A seal during a later transaction includes none of that
/// transaction's changes, whether it then commits or rolls back.
#[test]
fn seal_during_a_transaction_covers_only_the_earlier_commits() {
    for commits in [true, false] {
        let (leader, follower, mut epoch) = pair();
        for id in 1..=3 {
            epoch.begin(None).unwrap();
            done(&mut epoch, &format!("INSERT INTO t VALUES ({id}, 'a')"));
            if id < 3 {
                assert!(matches!(
                    epoch.commit(),
                    CommitStep::Over(Step::Executed { .. })
                ));
            }
        }
        both(&leader, &follower, &(id(1, 3), seal(&mut epoch)));
        assert_eq!(follower.numbers(IDS), [1, 2]);
        done(&mut epoch, "INSERT INTO t VALUES (4, 'b')");
        match commits {
            true => both(&leader, &follower, &(id(1, 4), committed(&mut epoch))),
            false => epoch.roll_back(),
        }
        change(&mut epoch, "INSERT INTO t VALUES (5, 'c')");
        let last = id(1, 4 + u64::from(commits));
        both(&leader, &follower, &(last, seal(&mut epoch)));
        let expected: &[i64] = if commits {
            &[1, 2, 3, 4, 5]
        } else {
            &[1, 2, 5]
        };
        assert_eq!(follower.numbers(IDS), expected);
        assert_equal(&leader, &follower);
    }
}

/// Rule 41: a transaction starts after the sets in flight, gets its own page set, and is invisible
/// to readers until that set is committed.
#[test]
fn commit_is_one_set_after_those_in_flight() {
    let (leader, follower, mut epoch) = pair();
    change(&mut epoch, "INSERT INTO t VALUES (1, 'in flight')");
    let before = (id(1, 3), seal(&mut epoch));
    begin(&mut epoch);
    done(&mut epoch, "INSERT INTO t SELECT id + 1, random() FROM t");
    both(&leader, &follower, &before);
    done(&mut epoch, "SAVEPOINT a");
    done(&mut epoch, "DELETE FROM t");
    done(&mut epoch, "ROLLBACK TO a");
    let CommitStep::Open(reply) = epoch.commit() else {
        panic!("the commit must fail while a savepoint is open");
    };
    assert!(
        matches!(reply.outcomes[..], [Outcome::Failed(_)]),
        "{reply:?}"
    );
    done(&mut epoch, "RELEASE a");
    assert_eq!(leader.numbers(IDS), [1]);
    let own = (id(1, 4), committed(&mut epoch));
    assert_eq!(leader.numbers(IDS), [1]);
    both(&leader, &follower, &own);
    assert_eq!(follower.numbers(IDS), [1, 2]);
    change(&mut epoch, "INSERT INTO t VALUES (3, 'behind')");
    both(&leader, &follower, &(id(1, 5), seal(&mut epoch)));
    assert_eq!(leader.numbers(IDS), [1, 2, 3]);
    assert_equal(&leader, &follower);
}

/// Rule 25: a rollback leaves no trace: no version, page set, cached schema, timestamp or counter.
#[test]
fn rollback_leaves_no_trace() {
    let (leader, follower, mut epoch) = pair();
    let before = leader.machine.replica().store().newest();
    for end in ["roll back", "fails", "nothing", "gone"] {
        let stop = begin(&mut epoch);
        match end {
            "roll back" => {
                done(&mut epoch, "CREATE TABLE later (aborted)");
                done(&mut epoch, "INSERT INTO t VALUES (1, 1), (2, 2)");
                epoch.roll_back();
            }
            "fails" => {
                done(&mut epoch, "INSERT INTO t VALUES (1, 1)");
                assert!(
                    fails(&mut epoch, "INSERT INTO t VALUES (1, 2)"),
                    "the transaction must stay open, as in SQLite"
                );
                assert!(!fails(
                    &mut epoch,
                    "INSERT OR ROLLBACK INTO t VALUES (1, 2)"
                ));
            }
            "nothing" => {
                done(&mut epoch, "SELECT * FROM t");
                let commit = epoch.commit();
                assert!(
                    matches!(commit, CommitStep::Over(Step::Answered(_))),
                    "{commit:?}"
                );
            }
            _ => {
                done(&mut epoch, "INSERT INTO t VALUES (1, 1)");
                stop.interrupt();
                let long = "WITH RECURSIVE i(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM i) SELECT count(*) FROM i";
                let gone = epoch.step(Request::execute(long));
                assert_eq!(gone, Err(WriteError::NotDone));
            }
        }
        assert!(epoch.seal().is_none(), "{end}");
        assert!(epoch.ended().is_none(), "{end}: the epoch must continue");
        let over = epoch.step(Request::execute("DELETE FROM t"));
        assert_eq!(over, Err(WriteError::NotDone), "{end}");
        assert_eq!(leader.machine.replica().store().newest(), before, "{end}");
    }
    change(&mut epoch, "CREATE TABLE later (id INTEGER PRIMARY KEY)");
    change(&mut epoch, "INSERT INTO later VALUES (7)");
    both(&leader, &follower, &(id(1, 3), seal(&mut epoch)));
    assert_eq!(follower.numbers("SELECT id FROM later"), [7]);
    assert_equal(&leader, &follower);
}

/// Rule 41: a reader can be upgraded to the writer only if its version is still the newest.
#[test]
fn begin_fails_if_the_base_version_is_outdated() {
    let (leader, _follower, mut epoch) = pair();
    let pinned = leader.machine.replica().store().committed().version.0;
    epoch.begin(Some(pinned)).unwrap();
    epoch.roll_back();
    change(&mut epoch, "INSERT INTO t VALUES (1, 1)");
    let _in_flight = seal(&mut epoch);
    let late = epoch.begin(Some(pinned)).err();
    assert_eq!(late, Some(WriteError::Conflict));
    change(&mut epoch, "INSERT INTO t VALUES (2, 2)");
}

/// Rule 24: if the epoch ends while a transaction is open, the transaction is rolled back and the
/// next epoch does not see it.
#[test]
fn abort_rolls_back_the_open_transaction() {
    let (leader, follower, mut epoch) = pair();
    begin(&mut epoch);
    done(&mut epoch, "INSERT INTO t VALUES (1, 1)");
    drop(epoch);
    let (mut epoch, stop) = leader.lead(1, 2);
    begin(&mut epoch);
    done(&mut epoch, "INSERT INTO t VALUES (2, 2)");
    let _never = committed(&mut epoch);
    drop(epoch);
    assert_eq!(leader.numbers(IDS), []);
    drop(stop);
    let (mut epoch, stop) = leader.lead(1, 3);
    begin(&mut epoch);
    done(&mut epoch, "INSERT INTO t VALUES (3, 3)");
    stop.interrupt();
    let commit = epoch.commit();
    let rejected = matches!(commit, CommitStep::Over(Step::Refused(WriteError::NotDone)));
    assert!(rejected, "{commit:?}");
    assert!(matches!(epoch.ended(), Some(EpochEnd::Interrupted)));
    drop(epoch);
    let (mut epoch, _) = leader.lead(1, 4);
    change(&mut epoch, "INSERT INTO t VALUES (4, 4)");
    both(&leader, &follower, &(id(1, 3), seal(&mut epoch)));
    assert_eq!(follower.numbers(IDS), [4]);
    assert_equal(&leader, &follower);
}

/// Rule 38: a transaction's counters start at zero, and become the database's counters when it
/// commits.
#[test]
fn counters_are_private_until_commit() {
    let (_leader, _follower, mut epoch) = pair();
    change(&mut epoch, "INSERT INTO t VALUES (5, 5), (6, 6)");
    let _set = seal(&mut epoch);
    let counts = "SELECT last_insert_rowid(), changes(), total_changes()";
    let read_counters = |epoch: &mut PageEpoch| {
        let request = Request {
            shape: sqlrep_sql::Shape::Request,
            ..Request::execute(counts)
        };
        match &epoch.step(request).unwrap().reply.outcomes[..] {
            [Outcome::Rows(rows)] => format!("{:?}", rows.values),
            other => panic!("{other:?}"),
        }
    };
    begin(&mut epoch);
    let nothing = read_counters(&mut epoch);
    assert_eq!(nothing.matches("Integer(0)").count(), 3, "{nothing}");
    done(&mut epoch, "INSERT INTO t VALUES (9, 9)");
    let one = read_counters(&mut epoch);
    assert!(
        one.contains("Integer(9)") && one.contains("Integer(1)"),
        "{one}"
    );
    epoch.roll_back();
    begin(&mut epoch);
    done(&mut epoch, "UPDATE t SET x = 0");
    let CommitStep::Over(Step::Executed { reply, .. }) = epoch.commit() else {
        panic!("the commit must report a change");
    };
    let [Outcome::Written(written)] = &reply.outcomes[..] else {
        panic!("{reply:?}");
    };
    assert_eq!((written.last_insert_id, written.rows_affected), (6, 2));
}
