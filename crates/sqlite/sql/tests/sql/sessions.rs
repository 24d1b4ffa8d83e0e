//! Optimistic session transactions, which run on a pinned version and are replayed from the log.

use crate::fixture::{Fixture, only, table, untimed};
use proptest::prelude::*;
use rusqlite::ffi;
use sqlrep_env::UnixMillis;
use sqlrep_sql::{
    Draft, ExecutionContext, Outcome, Reply, Request, SqlError, SqlSettings, Statement, Value,
};
use sqlrep_store::PinKind;
use std::sync::Arc;

pub(crate) fn draft(fixture: &Fixture) -> Draft {
    let pin = Arc::new(fixture.store.pin(PinKind::Sql));
    Draft::begin(&fixture.store, &fixture.env, &fixture.settings, pin).unwrap()
}

/// Runs each text with its own time and seed. The transaction must stay open.
pub(crate) fn run(draft: &mut Draft, texts: &[&str]) -> Reply {
    let ran = attempt(draft, texts);
    assert!(ran.1, "{:?}", ran.0);
    ran.0
}

pub(crate) fn attempt(draft: &mut Draft, texts: &[&str]) -> (Reply, bool) {
    let request = Request {
        statements: texts.iter().map(|&sql| Statement::text(sql)).collect(),
        ..Request::default()
    };
    let mut seed = draft.texts() as u64 * 100;
    let context = || {
        seed += 1;
        ExecutionContext {
            now: UnixMillis(1_800_000_000_000 + seed),
            seed,
        }
    };
    let ran = draft.run(&request, context).unwrap();
    (ran.reply, ran.open)
}

pub(crate) fn commit(draft: &mut Draft) -> Request {
    draft
        .commit()
        .unwrap()
        .unwrap()
        .expect("the transaction has writes")
}

fn commit_error(draft: &mut Draft) -> SqlError {
    draft.commit().unwrap().unwrap_err()
}

fn is_conflict(reply: &Reply) -> bool {
    matches!(&reply.outcomes[..], [Outcome::Failed(error)] if error.code == ffi::SQLITE_BUSY_SNAPSHOT)
}

fn seeded_fixture() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.run("CREATE TABLE t (id INTEGER PRIMARY KEY, x NOT NULL)");
    fixture.run("INSERT INTO t VALUES (1, 10), (2, 20)");
    fixture
}

/// SQLite forgets an interrupt that arrives before the statement has started.
#[test]
fn a_draft_stops_a_long_statement_that_starts_later() {
    let fixture = seeded_fixture();
    let mut draft = draft(&fixture);
    draft.stop_token().stop();
    let long = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 99999) \
                SELECT max(i) FROM n";
    let request = Request {
        statements: vec![Statement::text(long)],
        ..Request::default()
    };
    let (now, seed) = (UnixMillis(0), 0);
    assert!(
        draft
            .run(&request, || ExecutionContext { now, seed })
            .is_err()
    );
}

/// Rule 41: the replay produces the results that the session saw, including random values and
/// times. No change is visible before the replay.
#[test]
fn replay_reproduces_the_session_results() {
    let mut fixture = seeded_fixture();
    let mut draft = draft(&fixture);
    let random_insert =
        "INSERT INTO t (x) VALUES (random() || strftime('%s %f', 'now')) RETURNING x";
    let reply = run(
        &mut draft,
        &["SELECT sum(x) FROM t", random_insert, random_insert],
    );
    let returned: Vec<_> = reply.outcomes[1..].to_vec();
    assert_eq!(
        fixture.values("SELECT count(*) FROM t"),
        [[Value::Integer(2)]]
    );
    assert_eq!(draft.texts(), 3);

    let request = commit(&mut draft);
    assert_eq!(fixture.write(&request), Reply::default());
    let stored = fixture.values("SELECT x FROM t WHERE id > 2");
    let returned: Vec<_> = returned
        .into_iter()
        .flat_map(|one| table(one).values)
        .collect();
    assert_eq!(stored, returned);
    assert_ne!(stored[0], stored[1], "each statement has its own seed");
}

/// Rule 41: if a value that the session read has changed, or a row was added or deleted, the replay
/// is rolled back and no byte changes.
#[test]
fn concurrent_change_to_the_results_is_a_conflict() {
    for (read, meanwhile) in [
        (
            "SELECT x FROM t WHERE id = 1",
            "UPDATE t SET x = 11 WHERE id = 1",
        ),
        (
            "SELECT count(*) FROM t WHERE x > 5",
            "INSERT INTO t VALUES (3, 30)",
        ),
        ("SELECT id FROM t", "DELETE FROM t WHERE id = 2"),
        ("SELECT * FROM t WHERE id = 1", "ALTER TABLE t ADD COLUMN y"),
        (
            "UPDATE t SET x = 0 WHERE id = 2",
            "DELETE FROM t WHERE id = 2",
        ),
        (
            "INSERT INTO t (x) VALUES (1)",
            "INSERT INTO t (x) VALUES (2)",
        ),
    ] {
        let mut fixture = seeded_fixture();
        let mut draft = draft(&fixture);
        run(&mut draft, &[read, "INSERT INTO t VALUES (9, 90)"]);
        fixture.execute(meanwhile);
        let (before, counters) = (fixture.checksum(), fixture.counters);
        let reply = fixture.write(&commit(&mut draft));
        assert!(is_conflict(&reply), "{read}: {reply:?}");
        assert_eq!(
            (fixture.checksum(), fixture.counters),
            (before, counters),
            "{read}"
        );
    }
}

/// Rule 41: data that the session did not read may change without a conflict.
#[test]
fn writes_elsewhere_are_no_conflict() {
    let mut fixture = seeded_fixture();
    let mut draft = draft(&fixture);
    let texts = [
        "UPDATE t SET x = x + 1 WHERE id = 1",
        "CREATE TABLE u (y)",
        "INSERT INTO u VALUES (1), (2)",
    ];
    run(&mut draft, &texts);
    fixture.run("CREATE TABLE other (z)");
    fixture.run("INSERT INTO other VALUES (1)");
    fixture.run("UPDATE t SET x = 21 WHERE id = 2");
    assert_eq!(fixture.write(&commit(&mut draft)), Reply::default());
    assert_eq!(fixture.text("SELECT group_concat(x) FROM t"), "11,21");
    assert_eq!(
        (
            fixture.counters.last_insert_id,
            fixture.counters.rows_affected
        ),
        (2, 2)
    );
}

/// No other connection can see TEMP objects, so nothing is written to the log.
#[test]
fn a_session_that_changed_only_temporary_tables_has_nothing_to_replicate() {
    let fixture = seeded_fixture();
    let texts = [
        "CREATE TEMP TABLE u AS SELECT x FROM t",
        "CREATE TEMP VIEW v AS SELECT x FROM u",
        "CREATE INDEX temp.i ON u (x)",
        "INSERT INTO u SELECT x + 1 FROM v",
        "DELETE FROM u WHERE x = 10",
        "DROP VIEW v",
    ];
    let mut only = draft(&fixture);
    run(&mut only, &texts);
    assert_eq!(only.commit().unwrap(), Ok(None));
    for lasting in [
        "INSERT INTO t (x) SELECT x FROM u",
        "CREATE TABLE w AS SELECT x FROM u",
        "CREATE TEMP TRIGGER g AFTER INSERT ON u BEGIN DELETE FROM t; END; INSERT INTO u VALUES (1)",
    ] {
        let mut both = draft(&fixture);
        run(&mut both, &texts);
        run(&mut both, &[lasting]);
        commit(&mut both);
    }
}

/// Rule 38: a session's counters start at zero and reflect only its own statements.
#[test]
fn session_has_its_own_counters() {
    let mut fixture = seeded_fixture();
    let mut draft = draft(&fixture);
    let own = "SELECT last_insert_rowid(), changes(), total_changes()";
    let reply = run(
        &mut draft,
        &[own, "INSERT INTO t VALUES (7, 1), (8, 1)", own],
    );
    let counted = |at: usize| table(reply.outcomes[at].clone()).values.remove(0);
    assert_eq!(counted(0), [0, 0, 0].map(Value::Integer));
    assert_eq!(counted(2), [8, 2, 2].map(Value::Integer));
    assert_eq!(fixture.write(&commit(&mut draft)), Reply::default());
}

#[test]
fn a_failed_statement_leaves_the_transaction_open() {
    let mut fixture = seeded_fixture();
    let mut draft = draft(&fixture);
    let texts = [
        "INSERT INTO t VALUES (3, 30)",
        "INSERT INTO t VALUES (4, 40), (1, 0)",
        "no SQL",
        "BEGIN",
        "INSERT INTO t VALUES (5, 50)",
    ];
    let reply = run(&mut draft, &texts);
    let failed = |outcome: &Outcome| matches!(outcome, Outcome::Failed(_));
    let failed: Vec<bool> = reply.outcomes.iter().map(failed).collect();
    assert_eq!(failed, [false, true, true, true, false]);
    assert_eq!(fixture.write(&commit(&mut draft)), Reply::default());
    assert_eq!(fixture.text("SELECT group_concat(id) FROM t"), "1,2,3,5");
}

/// Rule 40: savepoints are tracked across the calls of a session, and must be released before it
/// commits.
#[test]
fn savepoints_span_calls() {
    let mut fixture = seeded_fixture();
    let mut draft = draft(&fixture);
    run(&mut draft, &["SAVEPOINT a", "DELETE FROM t"]);
    run(
        &mut draft,
        &["ROLLBACK TO a", "INSERT INTO t VALUES (3, 30)"],
    );
    let error = commit_error(&mut draft);
    assert!(
        error.message.contains("savepoint a is still open"),
        "{error}"
    );
    assert!(draft.is_open());
    run(&mut draft, &["RELEASE a"]);
    assert_eq!(fixture.write(&commit(&mut draft)), Reply::default());
    assert_eq!(fixture.text("SELECT group_concat(id) FROM t"), "1,2,3");
}

#[test]
fn rollback_by_sqlite_ends_the_transaction() {
    let fixture = seeded_fixture();
    let mut draft = draft(&fixture);
    let texts = [
        "INSERT INTO t VALUES (3, 30)",
        "INSERT OR ROLLBACK INTO t VALUES (1, 0)",
        "INSERT INTO t VALUES (4, 40)",
    ];
    let (reply, open) = attempt(&mut draft, &texts);
    assert!(!open && reply.outcomes.len() == 2, "{reply:?}");
    assert_eq!(
        attempt(&mut draft, &["SELECT 1"]),
        (Reply::default(), false)
    );
    assert_eq!(commit_error(&mut draft).code, ffi::SQLITE_ABORT);
}

/// Rule 36: a write that exceeds a server limit cannot be undone alone, so it ends the transaction.
/// A read that exceeds a limit has no effect.
#[test]
fn write_that_exceeds_a_server_limit_ends_the_transaction() {
    let settings = SqlSettings {
        reply_bytes_max: 2_000,
        ..SqlSettings::default()
    };
    let mut fixture = Fixture::with(settings);
    fixture.run("CREATE TABLE t (x)");
    let large = "SELECT randomblob(3000)";
    let mut one = draft(&fixture);
    let reply = run(&mut one, &["INSERT INTO t VALUES (1)", large]);
    assert!(
        matches!(&reply.outcomes[1], Outcome::Failed(error) if error.code == ffi::SQLITE_TOOBIG)
    );
    assert_eq!(one.texts(), 1);
    assert_eq!(fixture.write(&commit(&mut one)), Reply::default());

    for texts in [
        [
            "INSERT INTO t VALUES (2)",
            "INSERT INTO t VALUES (randomblob(3000)) RETURNING x",
        ],
        [
            "INSERT INTO t VALUES (2)",
            "DELETE FROM t; SELECT randomblob(3000)",
        ],
        [
            "INSERT INTO t VALUES (2)",
            "INSERT INTO t(rowid) VALUES (9223372036854775807)",
        ],
    ] {
        let (reply, open) = attempt(&mut draft(&fixture), &texts);
        assert!(!open, "{reply:?}");
    }
    assert_eq!(fixture.text("SELECT count(*) FROM t"), "1");
}

#[test]
fn deferred_constraint_fails_at_commit_and_leaves_the_transaction_open() {
    let settings = SqlSettings {
        foreign_keys: true,
        ..SqlSettings::default()
    };
    let mut fixture = Fixture::with(settings);
    fixture.run("CREATE TABLE a (id INTEGER PRIMARY KEY)");
    fixture.run("CREATE TABLE b (a REFERENCES a DEFERRABLE INITIALLY DEFERRED)");
    let mut draft = draft(&fixture);
    run(&mut draft, &["INSERT INTO b VALUES (1)"]);
    let error = commit_error(&mut draft);
    assert_eq!(error.code & 0xff, ffi::SQLITE_CONSTRAINT);
    assert!(draft.is_open());
    run(&mut draft, &["INSERT INTO a VALUES (1)"]);
    assert_eq!(fixture.write(&commit(&mut draft)), Reply::default());
    assert_eq!(fixture.text("SELECT count(*) FROM b"), "1");
}

#[test]
fn a_transaction_that_only_read_needs_no_entry() {
    let fixture = seeded_fixture();
    let mut draft = draft(&fixture);
    run(&mut draft, &["SELECT * FROM t", "SELECT nothing"]);
    assert_eq!(draft.commit().unwrap(), Ok(None));
    assert!(!draft.is_open());
}

/// A request with fewer execution contexts than statements cannot come from a session, and is never
/// committed.
#[test]
fn replay_with_missing_contexts_is_rejected() {
    let mut fixture = seeded_fixture();
    let mut draft = draft(&fixture);
    run(&mut draft, &["DELETE FROM t", "DELETE FROM t"]);
    let mut request = commit(&mut draft);
    request.replay.as_mut().unwrap().scenes.pop();
    assert!(is_conflict(&fixture.write(&request)));
    assert_eq!(fixture.text("SELECT count(*) FROM t"), "2");
}

fn text() -> impl Strategy<Value = String> {
    let id = 0..6_i64;
    prop_oneof![
        id.clone()
            .prop_map(|id| format!("INSERT INTO t VALUES ({id}, random())")),
        id.clone()
            .prop_map(|id| format!("INSERT OR REPLACE INTO t VALUES ({id}, {id}) RETURNING *")),
        id.clone()
            .prop_map(|id| format!("UPDATE t SET x = x || 'y' WHERE id >= {id}")),
        id.clone()
            .prop_map(|id| format!("DELETE FROM t WHERE id = {id}; SELECT * FROM t")),
        id.prop_map(|id| format!("SELECT count(*), group_concat(x) FROM t WHERE id < {id}")),
        Just("SAVEPOINT s".to_owned()),
        Just("ROLLBACK TO s".to_owned()),
        Just("RELEASE s".to_owned()),
        Just("CREATE TABLE u AS SELECT * FROM t".to_owned()),
        Just("DROP TABLE u".to_owned()),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Rule 41: a replay on the transaction's original version always succeeds. On another version
    /// it commits only if the results are the same, and the decision does not depend on the
    /// connection's history.
    #[test]
    fn replay_decision_is_the_same_on_every_node(
        texts in proptest::collection::vec(text(), 1..12),
        meanwhile in proptest::option::of(text()),
    ) {
        let (mut fixture, mut other) = (seeded_fixture(), seeded_fixture());
        let mut draft = draft(&fixture);
        let texts: Vec<&str> = texts.iter().map(String::as_str).collect();
        run(&mut draft, &texts);
        let request = loop {
            match draft.commit().unwrap() {
                Ok(request) => break request,
                Err(_) => drop(run(&mut draft, &["RELEASE s"])),
            }
        };
        let Some(request) = request else { return Ok(()) };
        if let Some(sql) = &meanwhile {
            fixture.execute(sql);
            other.execute(sql);
        }
        fixture.reopen();
        let (one, two) = (fixture.write(&request), other.write(&request));
        prop_assert_eq!(&one, &two);
        prop_assert_eq!(fixture.checksum(), other.checksum());
        prop_assert!(meanwhile.is_some() || one == Reply::default());
    }
}

/// The comparison ignores execution times.
#[test]
fn draft_returns_the_same_outcome_as_a_request() {
    let mut fixture = seeded_fixture();
    let sql = "INSERT INTO t VALUES (5, 5) RETURNING id, x";
    let mut draft = draft(&fixture);
    let returned = untimed(run(&mut draft, &[sql]));
    let direct = untimed(fixture.write(&Request::execute(sql)));
    assert_eq!(only(returned), only(direct));
}
