//! An internal error becomes the outcome of its statement, and the statement has no effect.
//!
//! The rules of the first release provide such an error: EXPLAIN RELEASE is tracked as a RELEASE
//! that SQLite never ran, which panics.

use crate::bed::{Bed, only, transaction};
use rusqlite::ffi;
use sqlrep_sql::{
    Counters, Outcome, Replay, ReplayScene, Request, Rules, Shape, SqlError, SqlSettings, Statement,
};

const POISON: &str = "EXPLAIN RELEASE x";

fn is_inside(outcome: &Outcome) -> bool {
    matches!(
        outcome,
        Outcome::Failed(SqlError {
            code: ffi::SQLITE_INTERNAL,
            ..
        })
    )
}

fn poisoned() -> Bed {
    let mut bed = Bed::new();
    bed.run("CREATE TABLE t(a INTEGER PRIMARY KEY)");
    bed.writer.begin_entry_under(Rules::V1);
    bed
}

#[test]
fn transaction_that_panics_is_rolled_back() {
    let mut bed = poisoned();
    let before = (bed.checksum(), bed.counters);
    for statements in [
        &["INSERT INTO t VALUES (1)", POISON][..],
        &[
            "SAVEPOINT y",
            "INSERT INTO t VALUES (1)",
            "EXPLAIN ROLLBACK TO x",
        ],
    ] {
        bed.writer.begin_entry_under(Rules::V1);
        let reply = bed.write(&transaction(statements));
        assert!(is_inside(reply.outcomes.last().unwrap()), "{reply:?}");
        assert_eq!(reply.outcomes.len(), statements.len());
        let what = bed.writer.take_unforeseen().unwrap();
        assert!(what.contains("the savepoint is open"), "{what}");
        assert_eq!(bed.writer.take_unforeseen(), None);
        assert_eq!((bed.checksum(), bed.counters), before);
    }
    bed.writer.begin_entry();
    assert_eq!(bed.run("INSERT INTO t VALUES (7)").last_insert_id, 7);
    assert_eq!(bed.text("PRAGMA integrity_check"), "ok");
}

/// Earlier requests of the entry stay committed, and later ones run on a new connection. Each panic
/// counts as a whole step budget, so an entry full of such requests ends quickly.
#[test]
fn other_requests_of_the_entry_are_executed() {
    let mut bed = poisoned();
    bed.run("INSERT INTO t VALUES (1)");
    let poison = transaction(&["INSERT INTO t VALUES (2)", POISON]);
    assert!(is_inside(&bed.write(&poison).outcomes[1]));
    bed.run("INSERT INTO t VALUES (3)");
    assert!(is_inside(&bed.write(&poison).outcomes[1]));
    let refused = bed.error("INSERT INTO t VALUES (4)");
    assert!(refused.message.contains("send it again"), "{refused}");
    assert_eq!(bed.text("SELECT group_concat(a) FROM t"), "1,3");
}

/// The entry's last version is reported even though the connection that published it has been
/// closed.
#[test]
fn versions_of_a_closed_connection_are_still_reported() {
    let mut bed = poisoned();
    let mut several = Request::execute("INSERT INTO t VALUES (1)");
    several.statements.push(Statement::text("SAVEPOINT z"));
    let scene = sqlrep_sql::Scene {
        now: sqlrep_env::UnixMillis(1),
        seed: 1,
    };
    let _before = bed.writer.take_published();
    let mut counters = Counters::default();
    bed.writer.run(&several, scene, &mut counters).unwrap();
    let poison = transaction(&["INSERT INTO t VALUES (2)", POISON]);
    bed.writer.run(&poison, scene, &mut counters).unwrap();
    assert_eq!(bed.writer.take_published(), Some(bed.store.newest().0));
    assert_eq!(counters.last_insert_id, 1);
}

/// Each entry runs under its own rules. Under V1, an EXPLAIN of a forbidden statement is rejected.
#[test]
fn entry_runs_under_its_own_rules() {
    let mut bed = poisoned();
    let explain = Request::execute("EXPLAIN BEGIN");
    let refused = only(bed.write(&explain));
    assert!(matches!(refused, Outcome::Failed(error) if error.code == ffi::SQLITE_AUTH));
    bed.writer.begin_entry();
    assert!(matches!(only(bed.write(&explain)), Outcome::Written(_)));
}

/// A replay has its own allowance for result rows. After an internal error, that allowance must not
/// be added to the entry's.
#[test]
fn internal_error_in_a_replay_does_not_raise_the_entry_reply_limit() {
    let mut bed = Bed::with(SqlSettings {
        reply_bytes_max: 1_024,
        ..SqlSettings::default()
    });
    bed.run("CREATE TABLE t(a)");
    bed.writer.begin_entry_under(Rules::V1);
    let rows = Request {
        shape: Shape::Request,
        ..Request::execute("SELECT zeroblob(900)")
    };
    for _ in 0..4 {
        assert!(matches!(only(bed.write(&rows)), Outcome::Rows(_)));
    }
    let mut replay = transaction(&[POISON]);
    replay.replay = Some(Box::new(Replay {
        scenes: vec![ReplayScene {
            stamp_unix_ms: 1,
            seed: 1,
        }],
        digest: [0; 16],
    }));
    assert!(is_inside(&only(bed.write(&replay))));
    let refused = only(bed.write(&rows));
    assert!(matches!(refused, Outcome::Failed(error) if error.code == ffi::SQLITE_TOOBIG));
}
