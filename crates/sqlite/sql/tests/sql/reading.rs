//! Reads: snapshots, result limits and timeouts.

use crate::fixture::{Fixture, only, table, transaction};
use rusqlite::ffi;
use sqlrep_sql::{Cancel, Outcome, ReadLimits, Reader, Request, Shape, SqlError, Statement, Value};
use sqlrep_store::PinKind;
use std::sync::Arc;
use std::time::Duration;

const ENDLESS: &str =
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n";

fn failed(outcome: Outcome) -> SqlError {
    match outcome {
        Outcome::Failed(error) => error,
        other => panic!("{other:?}"),
    }
}

fn seeded() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.run("CREATE TABLE t(a); INSERT INTO t VALUES (1), (2), (3)");
    fixture
}

#[test]
fn each_request_sees_the_latest_version_unless_pinned() {
    let mut fixture = seeded();
    let mut reader = fixture.reader();
    let pin = Arc::new(fixture.store.pin(PinKind::Sql));
    let limits = ReadLimits::default();
    let query = Request::query("SELECT * FROM t");
    assert_eq!(
        table(only(reader.run(&query, &limits).unwrap()))
            .values
            .len(),
        3
    );
    fixture.run("ALTER TABLE t ADD COLUMN b DEFAULT 7");
    fixture.run("INSERT INTO t VALUES (4, 4)");
    // The statement was compiled for the old schema.
    let rows = table(only(reader.run(&query, &limits).unwrap()));
    assert_eq!(rows.columns, ["a", "b"]);
    assert_eq!(rows.values.len(), 4);
    let mut old = Reader::open_at(&fixture.store, &fixture.env, &fixture.settings, pin).unwrap();
    let rows = table(only(old.run(&query, &limits).unwrap()));
    assert_eq!((rows.columns.len(), rows.values.len()), (1, 3));
    let empty = Request::query("SELECT * FROM t WHERE 0");
    let rows = table(only(reader.run(&empty, &limits).unwrap()));
    assert_eq!(rows.columns, ["a", "b"]);
}

/// On the second run nothing has changed, so the SELECT runs without an explicit transaction.
#[test]
fn single_select_sees_each_change_and_keeps_no_pin() {
    let mut fixture = seeded();
    let mut reader = fixture.reader();
    for (change, expected) in [
        ("CREATE VIEW v AS SELECT sum(a) FROM t", 6),
        ("INSERT INTO t VALUES (4)", 10),
        ("DROP VIEW v; CREATE VIEW v AS SELECT 1", 1),
        ("DROP VIEW v; CREATE VIEW v AS SELECT 2", 2),
        ("DROP VIEW v; CREATE TABLE v AS SELECT 3", 3),
    ] {
        fixture.run(change);
        for _ in 0..2 {
            let reply = reader.run(&Request::query("SELECT * FROM v;"), &ReadLimits::default());
            let values = table(only(reply.unwrap())).values;
            assert_eq!(values, [[Value::Integer(expected)]], "{change}");
            assert_eq!(fixture.store.stats().pins, 0);
        }
    }
}

#[test]
fn error_ends_only_a_transactional_request() {
    let fixture = seeded();
    let mut request = transaction(&["SELECT 1", "SELEC", "SELECT 2"]);
    request.shape = Shape::Query;
    assert_eq!(fixture.read(&request).outcomes.len(), 2);
    request.transaction = false;
    let outcomes = fixture.read(&request).outcomes;
    assert_eq!(outcomes.len(), 3);
    assert!(matches!(outcomes[2], Outcome::Rows(_)));
    request.statements = vec![Statement::text("SELECT 1; SELECT 2, 3; -- end")];
    assert_eq!(
        table(only(fixture.read(&request))).values,
        [[2, 3].map(Value::Integer)]
    );
}

#[test]
fn a_read_is_stopped_at_its_deadline() {
    let fixture = seeded();
    let mut reader = fixture.reader();
    let mut request = Request::query(ENDLESS);
    request.statements.push(Statement::text("SELECT 1"));
    let limits = ReadLimits {
        run_until: Some(fixture.env.clock.now().after(Duration::from_millis(5))),
        ..ReadLimits::default()
    };
    let error = failed(only(reader.run(&request, &limits).unwrap()));
    assert_eq!(
        (error.code, error.message.as_str()),
        (ffi::SQLITE_INTERRUPT, "query timeout")
    );
    // The deadline has already passed.
    let reply = reader.run(&Request::query("SELECT 1"), &limits).unwrap();
    assert_eq!(failed(only(reply)).message, "query timeout");
    let reply = reader.run(&Request::query("SELECT 1"), &ReadLimits::default());
    assert_eq!(table(only(reply.unwrap())).values.len(), 1);
}

#[test]
fn cancelled_read_is_stopped() {
    let fixture = seeded();
    let mut reader = fixture.reader();
    let cancel = Cancel::default();
    let limits = ReadLimits {
        cancel: cancel.clone(),
        ..ReadLimits::default()
    };
    let mut both = Request::query(ENDLESS);
    both.statements.push(Statement::text("SELECT 1"));
    std::thread::scope(|scope| {
        let stopped = scope.spawn(|| failed(only(reader.run(&both, &limits).unwrap())));
        cancel.cancel();
        assert_eq!(stopped.join().unwrap().message, "interrupted");
    });
    let reply = reader.run(&Request::query("SELECT 1"), &ReadLimits::default());
    assert_eq!(table(only(reply.unwrap())).values.len(), 1);
}

#[test]
fn a_read_is_interrupted_from_another_thread() {
    let fixture = seeded();
    let mut reader = fixture.reader();
    let handle = reader.interrupt_handle();
    let done = std::sync::atomic::AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(std::sync::atomic::Ordering::Acquire) {
                handle.interrupt();
                std::thread::yield_now();
            }
        });
        // An interrupt between two statements has no effect, so repeat until one is hit.
        let stopped = loop {
            match reader.run(&Request::query(ENDLESS), &ReadLimits::default()) {
                Ok(reply) => break failed(only(reply)),
                Err(_) => continue,
            }
        };
        done.store(true, std::sync::atomic::Ordering::Release);
        assert_eq!(stopped.message, "interrupted");
    });
}

#[test]
fn results_are_bounded() {
    let fixture = seeded();
    let mut reader = fixture.reader();
    let mut query = |sql: &str, rows_max, bytes_max| {
        let limits = ReadLimits {
            rows_max,
            bytes_max,
            ..ReadLimits::default()
        };
        only(reader.run(&Request::query(sql), &limits).unwrap())
    };
    assert!(matches!(
        query("SELECT * FROM t", 3, 1_000),
        Outcome::Rows(_)
    ));
    let error = failed(query("SELECT * FROM t", 2, 1_000));
    assert_eq!(error.code, ffi::SQLITE_TOOBIG);
    assert_eq!(
        error.message,
        "the result has more than 2 rows; request fewer rows with LIMIT"
    );
    let error = failed(query("SELECT zeroblob(2000)", 2, 1_000));
    assert_eq!(
        error.message,
        "the result has more than 1000 bytes; request fewer rows with LIMIT"
    );
}

#[test]
fn read_only_requests_are_classified_by_sqlite() {
    let fixture = seeded();
    let mut reader = fixture.reader();
    for (sql, reads) in [
        ("SELECT 1", true),
        ("WITH x AS (SELECT 1) SELECT * FROM x", true),
        ("WITH x AS (SELECT 1) INSERT INTO t SELECT * FROM x", false),
        ("INSERT INTO t VALUES (1) RETURNING a", false),
        ("EXPLAIN INSERT INTO t VALUES (1)", true),
        ("EXPLAIN QUERY PLAN DELETE FROM t", true),
        ("/* SELECT */ DELETE FROM t", false),
        ("SELECT 1; DELETE FROM t", false),
        ("CREATE TABLE x(a); INSERT INTO x VALUES (1)", false),
        ("PRAGMA user_version", true),
        ("PRAGMA user_version=1", false),
        ("VACUUM", false),
        ("ANALYZE", false),
        ("SELECT * FROM nowhere", true),
        ("EXPLAIN DELETE FROM nowhere;", true),
        // These tables may exist in another node's schema.
        ("INSERT INTO nowhere VALUES (1)", false),
        ("SELECT * FROM nowhere; INSERT INTO t VALUES (1)", false),
        (
            "WITH x AS (SELECT 1) INSERT INTO nowhere SELECT * FROM x",
            false,
        ),
        ("SELEC", false),
        ("BEGIN", false),
        ("", true),
    ] {
        let is_read_only = reader.is_read_only(&Request::execute(sql)).unwrap();
        assert_eq!(is_read_only, reads, "{sql}");
    }
    let rows = table(fixture.query("EXPLAIN INSERT INTO t VALUES (1)"));
    assert!(rows.values.len() > 3);
}

#[test]
fn a_reader_knows_the_triggers() {
    let mut fixture = seeded();
    fixture.run(
        "CREATE VIEW v AS SELECT a FROM t;
        CREATE TRIGGER g INSTEAD OF INSERT ON v BEGIN INSERT INTO t VALUES (new.a); END",
    );
    let drop = Request::execute("DROP TRIGGER IF EXISTS g");
    assert!(!fixture.reader().is_read_only(&drop).unwrap());
    let program = table(fixture.query("EXPLAIN INSERT INTO v VALUES (1)"));
    assert!(program.values.len() > 3);
}

/// A reader caches its own BEGIN and ROLLBACK. A client must not be able to run them by sending the
/// same text.
#[test]
fn client_cannot_reuse_the_cached_transaction_statements() {
    let fixture = seeded();
    let mut reader = fixture.reader();
    let count = || "SELECT count(*) FROM t".to_owned();
    for own in ["BEGIN", "ROLLBACK", " ROLLBACK\n", "rollback"] {
        let statements = [count(), own.to_owned(), count()].map(Statement::text);
        let request = Request {
            statements: statements.into(),
            shape: Shape::Query,
            ..Request::default()
        };
        for _ in 0..2 {
            let reply = reader.run(&request, &ReadLimits::default()).unwrap();
            let [first, rejected, last] = <[Outcome; 3]>::try_from(reply.outcomes).unwrap();
            assert!(
                failed(rejected).message.contains("transactions can't be"),
                "{own}"
            );
            assert_eq!(table(first).values, table(last).values, "{own}");
        }
    }
}

#[test]
fn values_keep_their_storage_class() {
    let mut fixture = seeded();
    let all = vec![
        Value::Null,
        Value::Integer(i64::MIN),
        Value::Real(-0.0),
        Value::Real(1e300),
        Value::Text("a\0ü".to_owned()),
        Value::Blob(vec![0, 255]),
        Value::Blob(Vec::new()),
        Value::Text(String::new()),
    ];
    fixture.run("CREATE TABLE v(x)");
    for value in &all {
        let mut request = Request::execute("INSERT INTO v VALUES (?)");
        request.statements[0].parameters = vec![sqlrep_sql::Parameter::Positional(value.clone())];
        fixture.write(&request);
    }
    let rows = fixture.values("SELECT x FROM v ORDER BY rowid");
    let read: Vec<Value> = rows.into_iter().flatten().collect();
    assert_eq!(read, all);
    let bad = fixture.values("SELECT CAST(x'41FF42' AS TEXT)");
    assert_eq!(bad, [[Value::Text("A\u{fffd}B".to_owned())]]);
}

/// A query that opens no table doesn't check the schema cookie when it runs.
#[test]
fn a_cached_query_follows_a_view_that_reads_no_table() {
    for view in [
        "SELECT N AS cN",
        "SELECT * FROM (SELECT N AS cN)",
        "WITH c(cN) AS (VALUES (N)) SELECT * FROM c",
    ] {
        let mut fixture = Fixture::new();
        let mut reader = fixture.reader();
        let request = Request::query("SELECT * FROM v");
        let mut run = || only(reader.run(&request, &ReadLimits::default()).unwrap());
        for number in 1..=3 {
            let view = view.replace('N', &number.to_string());
            fixture.run(&format!("DROP VIEW IF EXISTS v; CREATE VIEW v AS {view}"));
            let rows = table(run());
            assert_eq!(rows.columns, [format!("c{number}")], "{view}");
            assert_eq!(rows.values, [[Value::Integer(number)]], "{view}");
        }
        fixture.run("DROP VIEW v");
        assert_eq!(failed(run()).message, "no such table: v", "{view}");
    }
}

#[test]
fn a_text_of_many_statements_doesnt_overflow_the_stack() {
    let sql = "SELECT 1;".repeat(20_000) + "SELECT 2";
    assert_eq!(Fixture::new().values(&sql), [[Value::Integer(2)]]);
}
