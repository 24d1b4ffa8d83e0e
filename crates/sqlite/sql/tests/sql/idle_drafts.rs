//! The reuse of an optimistic transaction's connection.

use crate::fixture::{Fixture, only, table};
use crate::sessions::{commit, draft, run};
use sqlrep_sql::{Draft, IdleDraft, Outcome, Reply, SqlSettings, Value};
use sqlrep_store::PinKind;
use sqlrep_vfs::MemoryPool;
use std::sync::Arc;

fn fixture() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.run("CREATE TABLE t (id INTEGER PRIMARY KEY, x)");
    fixture.run("CREATE VIRTUAL TABLE words USING fts5(word)");
    fixture.run("INSERT INTO t VALUES (1, 10)");
    fixture
}

/// Runs `texts` in a new transaction, and suspends it after a private commit or while it is open.
fn suspend_after(fixture: &Fixture, texts: &[&str], commits: bool) -> Option<IdleDraft> {
    let mut draft = draft(fixture);
    let Reply { outcomes } = run(&mut draft, texts);
    assert!(
        !outcomes.iter().any(|it| matches!(it, Outcome::Failed(_))),
        "{outcomes:?}"
    );
    if commits {
        draft.commit().unwrap().unwrap();
    }
    draft.suspend().unwrap()
}

fn resume(fixture: &Fixture, idle: IdleDraft) -> Option<Draft> {
    let pin = Arc::new(fixture.store.pin(PinKind::Sql));
    idle.resume(&fixture.settings, pin).unwrap()
}

fn integers(draft: &mut Draft, sql: &str) -> Vec<i64> {
    let values = table(only(run(draft, &[sql]))).values.into_iter().flatten();
    let integer = |value| match value {
        Value::Integer(integer) => integer,
        other => panic!("{other:?}"),
    };
    values.map(integer).collect()
}

/// The real commit gives the database the same change counter as the private one.
#[test]
fn a_reused_connection_sees_the_real_commit_instead_of_its_own() {
    for commits in [true, false] {
        let mut fixture = fixture();
        let own = ["UPDATE t SET x = 11", "INSERT INTO words VALUES ('own')"];
        let idle = suspend_after(&fixture, &own, commits).unwrap();
        let real = ["UPDATE t SET x = 12", "INSERT INTO words VALUES ('real')"];
        fixture.write(&crate::fixture::transaction(&real));
        let mut draft = resume(&fixture, idle).unwrap();
        let sql = "SELECT x, (SELECT count(*) FROM words('own')), \
                   (SELECT count(*) FROM words('real')) FROM t";
        assert_eq!(integers(&mut draft, sql), [12, 0, 1]);
        run(&mut draft, &["UPDATE t SET x = x + 1"]);
        assert_eq!(fixture.write(&commit(&mut draft)), Reply::default());
        assert_eq!(fixture.text("SELECT x FROM t"), "13");
    }
}

#[test]
fn a_reused_connection_has_no_state_of_the_previous_transaction() {
    let fixture = fixture();
    let texts = [
        "PRAGMA foreign_keys = ON",
        "PRAGMA defer_foreign_keys = ON",
        "PRAGMA user_version = 7",
        "INSERT INTO t VALUES (5, 0)",
    ];
    let state = "SELECT *, last_insert_rowid(), changes(), total_changes() \
                 FROM pragma_foreign_keys, pragma_user_version";
    for commits in [true, false] {
        let savepoint = (!commits).then_some("SAVEPOINT a");
        let texts = Vec::from_iter(texts.into_iter().chain(savepoint));
        let idle = suspend_after(&fixture, &texts, commits).unwrap();
        assert!(!idle.has_temporary());
        let mut draft = resume(&fixture, idle).unwrap();
        assert_eq!(integers(&mut draft, state), [0; 5]);
        assert_eq!(integers(&mut draft, "PRAGMA defer_foreign_keys"), [0]);
        assert!(matches!(
            only(run(&mut draft, &["RELEASE a"])),
            Outcome::Failed(_)
        ));
        assert_eq!(draft.commit().unwrap(), Ok(None));
    }
}

#[test]
fn a_connection_is_not_reused_with_another_schema_or_other_settings() {
    let mut fixture = fixture();
    for sql in ["CREATE TABLE u (a)", "ANALYZE", "ALTER TABLE t ADD y"] {
        for commits in [true, false] {
            assert!(suspend_after(&fixture, &[sql], commits).is_none(), "{sql}");
        }
    }
    let idle = suspend_after(&fixture, &["SELECT * FROM t"], true).unwrap();
    fixture.run("CREATE TABLE u (a)");
    assert!(resume(&fixture, idle).is_none());
    let idle = suspend_after(&fixture, &["SELECT * FROM t"], true).unwrap();
    fixture.settings = SqlSettings {
        foreign_keys: true,
        ..fixture.settings
    };
    assert!(resume(&fixture, idle).is_none());
}

#[test]
fn temp_objects_stay_only_after_a_commit_and_are_reported() {
    let fixture = fixture();
    for create in ["CREATE TEMP TABLE own AS", "CREATE VIEW temp.own AS"] {
        let create = format!("{create} SELECT 4");
        assert!(suspend_after(&fixture, &[&create], false).is_none());
        let idle = suspend_after(&fixture, &[&create], true).unwrap();
        assert!(idle.has_temporary());
        let mut draft = resume(&fixture, idle).unwrap();
        assert_eq!(integers(&mut draft, "SELECT * FROM own"), [4]);
        draft.commit().unwrap().unwrap();
        assert!(draft.suspend().unwrap().unwrap().has_temporary());
    }
}

#[test]
fn an_idle_connection_holds_no_pin_and_no_memory_of_the_pool() {
    let (fixture, pool) = (fixture(), MemoryPool::new(64 << 20));
    let pin = Arc::new(fixture.store.pin(PinKind::Sql));
    let draft = Draft::begin(&fixture.store, &fixture.env, &fixture.settings, pin.clone());
    let mut draft = draft.unwrap().with_memory(8 << 20, &pool);
    run(
        &mut draft,
        &["INSERT INTO t VALUES (2, randomblob(500000))"],
    );
    commit(&mut draft);
    assert!(pool.bytes_reserved() > 0);
    let _idle = draft.suspend().unwrap().unwrap();
    assert_eq!((Arc::strong_count(&pin), pool.bytes_reserved()), (1, 0));
}
