//! An internal error becomes the outcome of its statement, and the statement has no effect.
//!
//! The rules of the first release provide such an error: EXPLAIN RELEASE is tracked as a RELEASE
//! that SQLite never ran, which panics.

use crate::fixture::{Fixture, only, transaction};
use rusqlite::ffi;
use sqlrep_sql::{
    Counters, Outcome, Replay, ReplayContext, Request, Rules, Shape, SqlError, SqlSettings,
    Statement,
};

const POISON: &str = "EXPLAIN RELEASE x";

fn is_internal_error(outcome: &Outcome) -> bool {
    matches!(
        outcome,
        Outcome::Failed(SqlError {
            code: ffi::SQLITE_INTERNAL,
            ..
        })
    )
}

fn poisoned() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.run("CREATE TABLE t(a INTEGER PRIMARY KEY)");
    fixture.writer.begin_entry_under(Rules::V1);
    fixture
}

#[test]
fn transaction_that_panics_is_rolled_back() {
    let mut fixture = poisoned();
    let before = (fixture.checksum(), fixture.counters);
    for statements in [
        &["INSERT INTO t VALUES (1)", POISON][..],
        &[
            "SAVEPOINT y",
            "INSERT INTO t VALUES (1)",
            "EXPLAIN ROLLBACK TO x",
        ],
    ] {
        fixture.writer.begin_entry_under(Rules::V1);
        let reply = fixture.write(&transaction(statements));
        assert!(
            is_internal_error(reply.outcomes.last().unwrap()),
            "{reply:?}"
        );
        assert_eq!(reply.outcomes.len(), statements.len());
        let what = fixture.writer.take_internal_error().unwrap();
        assert!(what.contains("the savepoint is open"), "{what}");
        assert_eq!(fixture.writer.take_internal_error(), None);
        assert_eq!((fixture.checksum(), fixture.counters), before);
    }
    fixture.writer.begin_entry();
    assert_eq!(fixture.run("INSERT INTO t VALUES (7)").last_insert_id, 7);
    assert_eq!(fixture.text("PRAGMA integrity_check"), "ok");
}

/// Earlier requests of the entry stay committed, and later ones run on a new connection. Each panic
/// counts as a whole step budget, so an entry full of such requests ends quickly.
#[test]
fn other_requests_of_the_entry_are_executed() {
    let mut fixture = poisoned();
    fixture.run("INSERT INTO t VALUES (1)");
    let poison = transaction(&["INSERT INTO t VALUES (2)", POISON]);
    assert!(is_internal_error(&fixture.write(&poison).outcomes[1]));
    fixture.run("INSERT INTO t VALUES (3)");
    assert!(is_internal_error(&fixture.write(&poison).outcomes[1]));
    let rejected = fixture.error("INSERT INTO t VALUES (4)");
    assert!(rejected.message.contains("send it again"), "{rejected}");
    assert_eq!(fixture.text("SELECT group_concat(a) FROM t"), "1,3");
}

/// The entry's last version is reported even though the connection that published it has been
/// closed.
#[test]
fn versions_of_a_closed_connection_are_still_reported() {
    let mut fixture = poisoned();
    let mut several = Request::execute("INSERT INTO t VALUES (1)");
    several.statements.push(Statement::text("SAVEPOINT z"));
    let context = sqlrep_sql::ExecutionContext {
        now: sqlrep_env::UnixMillis(1),
        seed: 1,
    };
    let _before = fixture.writer.take_published();
    let mut counters = Counters::default();
    fixture
        .writer
        .run(&several, context, &mut counters)
        .unwrap();
    let poison = transaction(&["INSERT INTO t VALUES (2)", POISON]);
    fixture.writer.run(&poison, context, &mut counters).unwrap();
    assert_eq!(
        fixture.writer.take_published(),
        Some(fixture.store.newest().0)
    );
    assert_eq!(counters.last_insert_id, 1);
}

/// Each entry runs under its own rules. Under V1, an EXPLAIN of a forbidden statement is rejected.
#[test]
fn entry_runs_under_its_own_rules() {
    let mut fixture = poisoned();
    let explain = Request::execute("EXPLAIN BEGIN");
    let rejected = only(fixture.write(&explain));
    assert!(matches!(rejected, Outcome::Failed(error) if error.code == ffi::SQLITE_AUTH));
    fixture.writer.begin_entry();
    assert!(matches!(only(fixture.write(&explain)), Outcome::Written(_)));
}

/// A replay has its own allowance for result rows. After an internal error, that allowance must not
/// be added to the entry's.
#[test]
fn internal_error_in_a_replay_does_not_raise_the_entry_reply_limit() {
    let mut fixture = Fixture::with(SqlSettings {
        reply_bytes_max: 1_024,
        ..SqlSettings::default()
    });
    fixture.run("CREATE TABLE t(a)");
    fixture.writer.begin_entry_under(Rules::V1);
    let rows = Request {
        shape: Shape::Request,
        ..Request::execute("SELECT zeroblob(900)")
    };
    for _ in 0..4 {
        assert!(matches!(only(fixture.write(&rows)), Outcome::Rows(_)));
    }
    let mut replay = transaction(&[POISON]);
    replay.replay = Some(Box::new(Replay {
        scenes: vec![ReplayContext {
            stamp_unix_ms: 1,
            seed: 1,
        }],
        digest: [0; 16],
    }));
    assert!(is_internal_error(&only(fixture.write(&replay))));
    let rejected = only(fixture.write(&rows));
    assert!(matches!(rejected, Outcome::Failed(error) if error.code == ffi::SQLITE_TOOBIG));
}
