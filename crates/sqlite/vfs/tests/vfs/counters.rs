//! Rule 38: after a reset, the counters match those of a new connection.

use crate::fixture::{Fixture, one, run};
use proptest::prelude::*;

const SCHEMA: &str = "
    CREATE TABLE t(a INTEGER PRIMARY KEY, b);
    CREATE TABLE log(c, total, id);
    CREATE TABLE u(x);
    CREATE TRIGGER before_t BEFORE INSERT ON t BEGIN
        INSERT INTO log VALUES (changes(), total_changes(), last_insert_rowid());
    END;
    CREATE TRIGGER after_t AFTER INSERT ON t BEGIN
        INSERT INTO log VALUES (changes(), total_changes(), last_insert_rowid());
        UPDATE u SET x = x + 1 WHERE x % 2;
        INSERT INTO log VALUES (changes(), total_changes(), last_insert_rowid());
    END;
    CREATE TRIGGER after_u AFTER UPDATE ON u BEGIN
        INSERT INTO log VALUES (changes(), total_changes(), last_insert_rowid());
    END;
    CREATE VIEW counts AS SELECT changes() AS c, total_changes() AS total, last_insert_rowid() AS id;
";

const STATEMENTS: [&str; 12] = [
    "INSERT INTO t(b) VALUES (1)",
    "INSERT INTO t(b) SELECT x FROM u LIMIT 3",
    "INSERT OR IGNORE INTO t VALUES (1, 2)",
    "INSERT INTO u SELECT count(*) FROM t",
    "UPDATE u SET x = x + 1",
    "UPDATE u SET x = 5 WHERE 0",
    "DELETE FROM u WHERE x % 3 = 0",
    "DELETE FROM t",
    "INSERT INTO log SELECT * FROM counts",
    "INSERT INTO log SELECT changes(), total_changes(), last_insert_rowid()",
    "REPLACE INTO t VALUES (2, 3), (4, 5)",
    // Fails at its second row.
    "INSERT INTO t VALUES (1000, 1), (1000, 2)",
];

/// Runs a request and returns every counter value that it could observe.
fn request(sqlite: &rusqlite::Connection, statements: &[usize]) -> Vec<String> {
    let mut seen = Vec::new();
    let mut observe = |sqlite: &rusqlite::Connection| {
        let sql = "SELECT changes() || '/' || total_changes() || '/' || last_insert_rowid() || '/' || \
                   (SELECT c || '/' || total || '/' || id FROM counts)";
        seen.push(
            sqlite
                .query_row(sql, [], |row| row.get::<_, String>(0))
                .unwrap(),
        );
    };
    observe(sqlite);
    for statement in statements {
        let failed = sqlite.execute_batch(STATEMENTS[*statement]).is_err();
        assert_eq!(failed, *statement == 11);
        observe(sqlite);
    }
    let sql = "SELECT group_concat(c || '/' || total || '/' || id) FROM log";
    seen.push(
        sqlite
            .query_row(sql, [], |row| row.get::<_, Option<String>>(0))
            .unwrap()
            .unwrap_or_default(),
    );
    seen
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// After a reset, a used connection returns the same counters as a new one, also in triggers
    /// and views.
    #[test]
    fn reset_connection_counts_like_a_new_connection(
        requests in proptest::collection::vec(proptest::collection::vec(0..STATEMENTS.len(), 0..6), 1..6),
    ) {
        let fixture = Fixture::new(1024);
        let used = fixture.writer();
        run(&used, SCHEMA);
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("plain.db");
        let plain = || {
            let plain = rusqlite::Connection::open(&path).unwrap();
            plain.execute_batch("PRAGMA synchronous=OFF").unwrap();
            plain
        };
        plain().execute_batch(SCHEMA).unwrap();
        for statements in &requests {
            used.reset_counters().unwrap();
            prop_assert_eq!((used.changes(), used.total_changes(), used.last_insert_rowid()), (0, 0, 0));
            let fresh = plain();
            prop_assert_eq!(request(used.sqlite(), statements), request(&fresh, statements));
            prop_assert_eq!(used.changes(), fresh.changes());
            prop_assert_eq!(used.total_changes(), fresh.total_changes());
            prop_assert_eq!(used.last_insert_rowid(), fresh.last_insert_rowid());
        }
    }
}

/// At the end of a trigger, SQLite restores the value that `changes()` had before the statement. If
/// the reset only masked that value, it would reappear here.
#[test]
fn value_from_before_the_reset_does_not_reappear_after_a_trigger() {
    let fixture = Fixture::new(1024);
    let writer = fixture.writer();
    run(&writer, SCHEMA);
    run(&writer, "INSERT INTO u VALUES (1), (2), (3), (4), (5)");
    assert_eq!(writer.changes(), 5);
    writer.reset_counters().unwrap();
    run(&writer, "INSERT INTO t(b) VALUES (1)");
    let seen: i64 = one(&writer, "SELECT max(c) FROM log WHERE total < 5");
    assert!(seen < 4, "{seen}");
    assert_eq!(one::<i64>(&writer, "SELECT c FROM log LIMIT 1"), 0);
}

#[test]
fn a_reset_makes_no_version_and_works_on_readers_and_in_transactions() {
    let fixture = Fixture::new(1024);
    let writer = fixture.writer();
    run(&writer, "CREATE TABLE t(a); INSERT INTO t VALUES (1), (2)");
    fixture.commit();
    let newest = fixture.store.newest();
    writer.reset_counters().unwrap();
    fixture.reader().reset_counters().unwrap();
    assert_eq!(fixture.store.newest(), newest);
    run(&writer, "BEGIN; INSERT INTO t VALUES (3)");
    writer.reset_counters().unwrap();
    assert_eq!(
        one::<i64>(
            &writer,
            "SELECT changes() + total_changes() + last_insert_rowid()"
        ),
        0
    );
    run(&writer, "COMMIT");
    assert_eq!(one::<i64>(&writer, "SELECT count(*) FROM t"), 3);
}

#[test]
fn counters_table_is_always_empty() {
    let fixture = Fixture::new(1024);
    let writer = fixture.writer();
    let rows: i64 = one(&writer, "SELECT count(*) FROM sqlrep_counters");
    assert_eq!(rows, 0);
    let error = writer
        .sqlite()
        .execute("INSERT INTO sqlrep_counters VALUES (1)", [])
        .unwrap_err();
    assert!(error.to_string().contains("always empty"), "{error}");
    let error = writer
        .sqlite()
        .execute_batch("CREATE VIEW v AS SELECT * FROM sqlrep_counters; SELECT * FROM v");
    assert!(error.unwrap_err().to_string().contains("unsafe use"));
}
