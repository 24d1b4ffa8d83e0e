//! libSQL's ALTER COLUMN in requests and sessions. `sqlrep-alter` tests its effect on a table.

use crate::fixture::{Fixture, only, transaction};
use rusqlite::ffi;
use sqlrep_env::UnixMillis;
use sqlrep_sql::{
    Draft, ExecutionContext, OpenTransaction, Outcome, Parameter, ReadLimits, Reply, Request,
    Rules, SqlSettings, Stop, Value,
};
use sqlrep_store::PinKind;
use std::sync::Arc;

const ALTER: &str = "ALTER TABLE `t` ALTER COLUMN \"a\" TO \"a\" text NOT NULL DEFAULT 'x';";
const INSERT: &str = "INSERT INTO t DEFAULT VALUES";
const STATE: &str = "SELECT group_concat(quote(a)) || ' ' || (SELECT count(*) FROM child) FROM t";

fn fixtures() -> [Fixture; 2] {
    let settings = SqlSettings {
        foreign_keys: true,
        steps_max: 50_000,
        ..SqlSettings::default()
    };
    Fixture::both(&settings).map(|mut fixture| {
        fixture.run(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, a INT);
             CREATE TABLE child (id REFERENCES t ON DELETE CASCADE);
             INSERT INTO t VALUES (1, 1), (2, 2); INSERT INTO child VALUES (1)",
        );
        fixture
    })
}

fn context() -> ExecutionContext {
    ExecutionContext {
        now: UnixMillis(1),
        seed: 1,
    }
}

fn assert_succeeded(reply: &Reply) {
    let failed = |outcome: &Outcome| matches!(outcome, Outcome::Failed(_));
    assert!(!reply.outcomes.iter().any(failed), "{reply:?}");
}

#[test]
fn statement_runs_among_others_and_open_readers_see_the_change() {
    for mut fixture in fixtures() {
        let mut reader = fixture.reader();
        let mut read = || {
            let reply = reader.run(&Request::query("SELECT a FROM t"), &ReadLimits::default());
            crate::fixture::table(only(reply.unwrap())).types
        };
        assert_eq!(read(), [Some("int".to_owned())]);
        let update = "UPDATE t SET a = ? WHERE id = 1";
        let mut request = Request::execute(format!("{update};; {ALTER} {ALTER}{update}; {INSERT}"));
        let values = [7, 8].map(|value| Parameter::Positional(Value::Integer(value)));
        request.statements[0].parameters = values.to_vec();
        assert_succeeded(&fixture.write(&request));
        assert_eq!(fixture.text(STATE), "'8','2','x' 1");
        assert_eq!(read(), [Some("text".to_owned())]);
        assert_eq!(fixture.text("PRAGMA integrity_check"), "ok");
        // Foreign keys are still enforced, and the schema table is still protected.
        fixture.run("DELETE FROM t WHERE id = 1");
        assert_eq!(fixture.text(STATE), "'2','x' 0");
        let error = fixture.error("DELETE FROM sqlite_schema");
        assert!(error.message.contains("may not be modified"), "{error:?}");
    }
}

#[test]
fn rollback_restores_the_definition_and_the_values() {
    for mut fixture in fixtures() {
        fixture.write(&transaction(&[ALTER, INSERT, "SELECT none"]));
        assert_eq!(fixture.text(STATE), "1,2 1");
        let undone = [
            "SAVEPOINT s",
            ALTER,
            INSERT,
            "ROLLBACK TO s",
            "RELEASE s",
            INSERT,
        ];
        assert_succeeded(&fixture.write(&transaction(&undone)));
        assert_eq!(fixture.text(STATE), "1,2,NULL 1");

        // A failure leaves a session's transaction open, with nothing converted.
        let writer = &mut fixture.writer;
        let mut session = OpenTransaction::begin(writer, Stop::default()).unwrap();
        let ran = session.run(writer, &transaction(&[ALTER, INSERT]), context);
        let [Outcome::Failed(error), Outcome::Written(_)] = &ran.unwrap().reply.outcomes[..] else {
            panic!("only the ALTER fails");
        };
        assert!(error.message.ends_with("failed: t.a"), "{error:?}");
        let committed = session.commit(writer, &mut fixture.counters);
        committed.unwrap().unwrap();
        fixture.finish();
        assert_eq!(fixture.text(STATE), "1,2,NULL,NULL 1");
    }
}

#[test]
fn optimistic_transaction_is_replayed() {
    for mut fixture in fixtures() {
        let pin = Arc::new(fixture.store.pin(PinKind::Sql));
        let mut draft = Draft::begin(&fixture.store, &fixture.env, &fixture.settings, pin).unwrap();
        let mut run =
            |texts| assert_succeeded(&draft.run(&transaction(texts), context).unwrap().reply);
        run(&["CREATE TEMP TABLE t (a)", ALTER, "DROP TABLE t"]);
        run(&[ALTER]);
        let request = draft.commit().unwrap().unwrap().unwrap();
        fixture.run("INSERT INTO t VALUES (3, 3)");
        assert_eq!(fixture.write(&request), Reply::default());
        assert_eq!(fixture.text(STATE), "'1','2','3' 1");
    }
}

#[test]
fn readers_treat_the_statement_as_a_write() {
    let [fixture, _] = fixtures();
    let mut reader = fixture.reader();
    let request = Request::execute(format!("SELECT 1; {ALTER}"));
    assert!(!reader.is_read_only(&request).unwrap());
    assert!(reader.needs_writer(&request).unwrap());
    assert_eq!(fixture.query_error(ALTER).code, ffi::SQLITE_READONLY);
    assert!(!fixture.values(&format!("EXPLAIN {ALTER}")).is_empty());
}

#[test]
fn restrictions_and_limits_apply() {
    let [mut fixture, _] = fixtures();
    fixture.run(&format!("EXPLAIN {ALTER}"));
    let local = "ALTER TABLE t ALTER COLUMN a TO a CHECK (a < sqlite_version())";
    assert_eq!(fixture.error(local).code, ffi::SQLITE_AUTH);
    fixture.writer.begin_entry_under(Rules::V5);
    assert_eq!(fixture.error(ALTER).message, "near \"TO\": syntax error");
    for _ in 0..4 {
        fixture.writer.begin_entry();
        fixture.run("INSERT INTO t (a) SELECT 1 FROM json_each(printf('[%s1]', replace(hex(zeroblob(500)), '0', '1,')))");
    }
    let before = fixture.checksum();
    assert!(fixture.error(ALTER).message.contains("steps_max"));
    assert_eq!(fixture.checksum(), before);
    fixture.writer.begin_entry();
    assert_eq!(
        fixture.error("INSERT INTO child VALUES (0)").code & 0xff,
        ffi::SQLITE_CONSTRAINT
    );
}

#[test]
fn counters_ignore_the_rewritten_rows() {
    for mut fixture in fixtures() {
        let record =
            "INSERT INTO t VALUES (9, changes() || total_changes() || last_insert_rowid())";
        fixture.run(&format!("INSERT INTO t VALUES (5, 5); {ALTER} {record}"));
        assert_eq!(fixture.text("SELECT a FROM t WHERE id = 9"), "115");
        let failing = Request::execute("ALTER TABLE t ALTER COLUMN a TO a INT CHECK (a > 100)");
        let reply = fixture
            .writer
            .run_marked(&failing, context(), &mut fixture.counters);
        let mut reply = reply.unwrap();
        assert!(!reply.take_partly_applied() && reply.all_failed());
    }
}
