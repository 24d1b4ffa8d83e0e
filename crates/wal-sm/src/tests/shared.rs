//! Tests of batched requests that share a transaction on the leader's writer.

use super::fixture::{change, id, seal};
use super::speculation::{IDS, assert_equal, pair};
use crate::PageEpoch;
use sqlrep_core::{Epoch, EpochEnd, Step, WriteError};
use sqlrep_disk::{Fault, Operation};
use sqlrep_sql::{Outcome, Reply, Request};

const NOTHING: &str = "DELETE FROM t WHERE 0";

fn run_all(epoch: &mut PageEpoch, texts: &[&str], keyed: &[bool]) -> Vec<Step<Reply>> {
    let requests = texts.iter().map(|sql| Request::execute(*sql));
    epoch.run_all(requests.collect(), keyed)
}

/// Rule 44: batched requests share one commit unless one of them fails.
#[test]
fn requests_share_one_commit_unless_one_fails() {
    let (leader, follower, mut epoch) = pair();
    let row = "INSERT INTO t (x) VALUES (random())";
    let twice = "INSERT OR ROLLBACK INTO t VALUES (1, 1)";
    for (index, last, rows, commits) in [(3, row, 3, 1), (4, twice, 5, 2)] {
        let before = leader.numbers("PRAGMA data_version")[0];
        let steps = run_all(&mut epoch, &[row, row, last], &[false; 3]);
        let fails = |reply: &Reply| matches!(reply.outcomes[..], [Outcome::Failed(_)]);
        match &steps[..] {
            [Step::Executed { .. }, Step::Executed { .. }, third] => match third {
                Step::Answered(reply) => assert!(last == twice && fails(reply)),
                third => assert!(last == row && matches!(third, Step::Executed { .. })),
            },
            steps => panic!("{steps:?}"),
        }
        let set = (id(1, index), seal(&mut epoch));
        for node in [&leader, &follower] {
            node.apply(&set);
            assert_eq!(node.numbers(IDS), Vec::from_iter(1..=rows));
            assert_eq!(node.numbers("SELECT count(DISTINCT x) FROM t"), [rows]);
            assert_eq!(node.numbers("PRAGMA data_version"), [before + commits]);
        }
        assert_equal(&leader, &follower);
    }
}

/// Rule 29: a request with an idempotency key needs a log entry even if it changes nothing.
#[test]
fn requests_without_changes_need_a_set_only_with_a_key() {
    let (_leader, _follower, mut epoch) = pair();
    let steps = run_all(&mut epoch, &[NOTHING; 2], &[false; 2]);
    assert!(matches!(steps[..], [Step::Answered(_), Step::Answered(_)]));
    assert!(epoch.seal().is_none());
    let steps = run_all(&mut epoch, &[NOTHING; 2], &[false, true]);
    let [Step::Answered(_), Step::Executed { key_reply, .. }] = &steps[..] else {
        panic!("{steps:?}");
    };
    assert!(key_reply.is_some() && epoch.seal().is_some());
}

/// Rule 36: only the request that hit a disk error fails. The other requests can be retried.
#[test]
fn disk_error_is_reported_to_the_affected_request() {
    let (leader, _follower, mut epoch) = pair();
    change(&mut epoch, "CREATE TABLE cold AS SELECT zeroblob(9) a");
    leader.apply(&(id(1, 3), seal(&mut epoch)));
    leader.checkpoint();
    drop(epoch);
    let (mut epoch, _) = leader.lead(1, 2);
    let row = "INSERT INTO t (x) VALUES (1)";
    change(&mut epoch, row);
    let unreadable = Fault::io(1).only(Operation::Read).forever();
    leader.disk.inject(unreadable);
    let steps = run_all(
        &mut epoch,
        &[row, "UPDATE cold SET a = 1", row],
        &[false; 3],
    );
    let error = |step| match step {
        Step::Refused(error) => error,
        step => panic!("{step:?}"),
    };
    let errors = Vec::from_iter(steps.into_iter().map(error));
    use WriteError::{Failed, NotDone};
    assert!(matches!(errors[..], [NotDone, Failed { .. }, NotDone]));
    assert!(matches!(epoch.ended(), Some(EpochEnd::Failed(_))));
}
