//! Every call has the same result as in rusqlite, or fails with an explanation.

use crate::{MODES, SCHEMA, assert_fails, single, sum};
use rusqlite::Connection;
use sqlrep::types::{FromSql, ToSql, Value, ValueRef};
use sqlrep::{Error, Row, named_params, params, params_from_iter};

/// A result, in which an error is reduced to SQLite's code if it has one.
type Outcome<T> = Result<T, Option<i32>>;
type Table = Vec<Vec<(String, Value)>>;

fn ours<T>(result: sqlrep::Result<T>) -> Outcome<T> {
    result.map_err(|error| match error {
        Error::Sql { code, .. } => Some(code),
        _ => None,
    })
}

fn theirs<T>(result: rusqlite::Result<T>) -> Outcome<T> {
    result.map_err(|error| match error {
        rusqlite::Error::SqlInputError { error, .. } => Some(error.extended_code.get()),
        error => error.sqlite_error().map(|error| error.extended_code.get()),
    })
}

fn table(rows: sqlrep::Result<Vec<Row>>) -> Outcome<Table> {
    let cells = |row: &Row| {
        let names = row.columns().iter().cloned().enumerate();
        names
            .map(|(at, name)| (name, row.get(at).unwrap()))
            .collect()
    };
    Ok(ours(rows)?.iter().map(cells).collect())
}

fn expected(sqlite: &Connection, sql: &str, params: impl rusqlite::Params) -> Outcome<Table> {
    let mut statement = theirs(sqlite.prepare(sql))?;
    let rows = statement.query_map(params, |row| {
        let statement = row.as_ref();
        let cell = |at| Ok((statement.column_name(at)?.to_owned(), row.get(at)?));
        (0..statement.column_count()).map(cell).collect()
    });
    theirs(theirs(rows)?.collect())
}

fn sqlite() -> Connection {
    let sqlite = Connection::open_in_memory().unwrap();
    sqlite.execute_batch(SCHEMA).unwrap();
    sqlite
}

/// Calls of `execute` (e), `query` (q) and `execute_batch` (b).
const CALLS: &str = "\
b CREATE TABLE p (id INTEGER PRIMARY KEY, x CHECK (x != 13)); PRAGMA foreign_keys = ON; SELECT 1
b CREATE TABLE c (p REFERENCES p ON DELETE CASCADE); CREATE TABLE log (x)
b CREATE TRIGGER g AFTER INSERT ON p BEGIN INSERT INTO log VALUES (last_insert_rowid()); END
e INSERT INTO p (x) VALUES (1), ('a;b'), (x'00ff'), (1.5), (NULL); -- five rows
q INSERT INTO p (x) VALUES (6), (7) RETURNING id, x AS y
q WITH n AS (SELECT 8) INSERT INTO p (x) SELECT * FROM n RETURNING id
q UPDATE p SET x = 0 WHERE 0 RETURNING id
e INSERT INTO p (x) VALUES (12), (13)
e INSERT OR FAIL INTO p (x) VALUES (12), (13)
e INSERT OR IGNORE INTO t VALUES (0)
e INSERT INTO t VALUES (0) ON CONFLICT DO UPDATE SET n = 1
e INSERT INTO c VALUES (99)
e INSERT INTO c VALUES (1), (2)
e DELETE FROM p WHERE id = 1
e DELETE FROM c; DELETE FROM p
q SELECT 1; DELETE FROM p
e SELECT 1
e SELEC 1
e INSERT INTO missing VALUES (1)
e INSERT INTO t VALUES (?)
q SELECT abs(-9223372036854775808)
b INSERT INTO t VALUES (2); INSERT INTO t VALUES (2); INSERT INTO t VALUES (3)
b INSERT INTO p (x) VALUES (20); INSERT INTO log VALUES (last_insert_rowid() || changes())
b SAVEPOINT s; DELETE FROM t; ROLLBACK TO s; INSERT INTO t VALUES (4); RELEASE s
b CREATE TEMP TABLE m AS SELECT 5; INSERT INTO t SELECT * FROM m; DROP TABLE m
b PRAGMA user_version = 7
b -- nothing
q PRAGMA user_version
q PRAGMA foreign_keys
q PRAGMA table_info(p)
q ; SELECT char(65533) AS a, x'ff' AS a; -- a stored replacement character
q WITH w AS (SELECT char(65533) AS a) SELECT * FROM w /* unclosed
q SELECT * FROM p
q SELECT * FROM c UNION ALL SELECT * FROM log UNION ALL SELECT * FROM t";

const OUTSIDE_TRANSACTIONS: &str = "\
b BEGIN; DELETE FROM t; ROLLBACK; BEGIN; INSERT INTO t VALUES (6); COMMIT
b PRAGMA foreign_keys = OFF; BEGIN; DROP TABLE p; COMMIT; PRAGMA foreign_keys = ON
b PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; VACUUM; ANALYZE
q SELECT * FROM c UNION ALL SELECT * FROM t";

macro_rules! compare {
    ($db:expr, $sqlite:expr, $calls:expr) => {
        for (method, sql) in $calls.lines().map(|line| line.split_at(2)) {
            match method {
                "e " => {
                    let found = ours($db.execute(sql, ()).await);
                    assert_eq!(found, theirs($sqlite.execute(sql, ())), "{sql}");
                }
                "q " => {
                    let found = table($db.query(sql, ()).await);
                    assert_eq!(found, expected(&$sqlite, sql, ()), "{sql}");
                }
                _ => {
                    let found = ours($db.execute_batch(sql).await);
                    assert_eq!(found, theirs($sqlite.execute_batch(sql)), "{sql}");
                }
            }
        }
    };
}

#[tokio::test]
async fn statements_match_rusqlite() {
    for mode in MODES {
        let (one, sqlite) = (single(|node| node.mode(mode)).await, sqlite());
        compare!(one.db, sqlite, CALLS);
        compare!(one.db, sqlite, OUTSIDE_TRANSACTIONS);
    }
}

#[tokio::test]
async fn statements_in_a_transaction_match_rusqlite() {
    for mode in MODES {
        let (one, sqlite) = (single(|node| node.mode(mode)).await, sqlite());
        sqlite.execute_batch("BEGIN").unwrap();
        let result = one.db.transaction(async |tx| {
            compare!(tx, sqlite, CALLS);
            compare!(tx, sqlite, "q SELECT last_insert_rowid(), changes()");
            Ok::<_, Error>(())
        });
        result.await.unwrap();
        sqlite.execute_batch("COMMIT").unwrap();
        compare!(one.db, sqlite, OUTSIDE_TRANSACTIONS);
    }
}

#[tokio::test]
async fn parameters_match_rusqlite() {
    let (one, sqlite) = (single(|node| node).await, sqlite());
    for sql in [
        "SELECT '?'",
        "SELECT ?, ?",
        "SELECT ?2, ?, ?1",
        "SELECT :a, @a, :a, $a",
    ] {
        for count in 0..5 {
            let found = table(one.db.query(sql, params_from_iter(0..count)).await);
            let values = rusqlite::params_from_iter(0..count);
            assert_eq!(found, expected(&sqlite, sql, values), "{sql} {count}");
        }
    }
    for sql in [
        "SELECT @a, :a, @a",
        "SELECT :a",
        "SELECT :A, @a",
        "SELECT ?, ?",
    ] {
        let values = rusqlite::named_params! { ":a": 1, "@a": "two", ":a": 3 };
        let found = table(one.db.query(sql, values).await);
        assert_eq!(found, expected(&sqlite, sql, values), "{sql}");
    }
    // rusqlite binds NULL and stores invalid text.
    assert_fails!(
        one.db
            .query("SELECT :a, :b", named_params! { ":a": 1 })
            .await,
        Error::Misuse(_)
    );
    let invalid = ValueRef::Text(b"\xff");
    assert_fails!(
        one.db.query("SELECT ?", params![invalid]).await,
        Error::Conversion(_)
    );
}

#[tokio::test]
async fn conversions_match_rusqlite() {
    fn check<T: FromSql + PartialEq + std::fmt::Debug>(row: &Row, value: &dyn ToSql) {
        let wanted = sqlite().query_row("SELECT ?", [value], |row| row.get::<_, T>(0));
        assert_eq!(ours(row.get::<T>("VALUE")), theirs(wanted), "{row:?}");
    }
    let one = single(|node| node).await;
    let values: [&dyn ToSql; _] = [
        &None::<i64>,
        &true,
        &256,
        &i64::MIN,
        &1.0,
        &f64::NAN,
        &f64::INFINITY,
        &"",
        &"1",
        &"a\0\u{fffd}",
        &[0_u8; 0],
        &[255_u8],
        &rusqlite::blob::ZeroBlob(3),
    ];
    for value in values {
        let row = one
            .db
            .query_row("SELECT ? AS value", [value])
            .await
            .unwrap();
        check::<Value>(&row, value);
        check::<u8>(&row, value);
        check::<Option<i64>>(&row, value);
        check::<f64>(&row, value);
        check::<String>(&row, value);
        check::<Vec<u8>>(&row, value);
        assert_fails!(row.get::<Value>(1), Error::Misuse(_));
        assert_fails!(row.get::<Value>("other"), Error::Misuse(_));
    }
    assert_fails!(
        one.db.query_row("SELECT 1 WHERE 0", ()).await,
        Error::NoRows
    );
    assert_eq!(one.db.query_opt("SELECT 1 WHERE 0", ()).await, Ok(None));
}

#[tokio::test]
async fn sql_that_needs_a_lasting_connection_is_rejected() {
    let one = single(|node| node).await;
    for sql in [
        "/* */ begin",
        "SAVEPOINT s",
        "BEGIN; UPDATE t SET n = 1",
        "PRAGMA main.\"foreign_keys\"('off')",
        "PRAGMA foreign_keys = 0; UPDATE t SET n = 1",
        "PRAGMA query_only = 1",
        "PRAGMA busy_timeout = 1",
        "PRAGMA defer_foreign_keys = 1",
        "CREATE TEMP TABLE t (n)",
        "CREATE TEMP TRIGGER g AFTER INSERT ON t BEGIN SELECT 1; END",
        "SELECT last_insert_rowid()",
        "INSERT INTO t VALUES (changes() + 1)",
        "SELECT total_changes()",
    ] {
        println!("{sql}");
        assert_fails!(one.db.query(sql, ()).await, Error::Misuse(_));
        assert_fails!(one.db.execute_batch(sql).await, Error::Misuse(_));
    }
    assert_fails!(
        one.db.execute("UPDATE t SET n = 1 RETURNING n", ()).await,
        Error::Misuse(_)
    );
    let failing = "BEGIN; INSERT INTO t VALUES (1); INSERT INTO t VALUES (1); COMMIT";
    assert!(
        one.db
            .execute_batch(failing)
            .await
            .unwrap_err()
            .is_constraint_violation()
    );
    assert_eq!(sum(&one.db).await, 0);
}

#[tokio::test]
async fn invalid_text_fails_only_its_own_conversion() {
    struct Bytes(Vec<u8>);
    impl FromSql for Bytes {
        fn column_result(value: ValueRef<'_>) -> sqlrep::types::FromSqlResult<Self> {
            Ok(Self(value.as_bytes()?.to_vec()))
        }
    }
    let values = "x'ff', CAST(x'61ff' AS TEXT), char(65533)";
    let check = |rows: sqlrep::Result<Vec<Row>>| {
        let rows = rows.unwrap();
        assert_eq!(rows.len(), 2);
        for row in rows {
            assert_eq!(row.get(0), Ok(vec![255_u8]));
            assert_fails!(row.get::<String>(1), Error::Conversion(_));
            assert_fails!(row.get::<Vec<u8>>(1), Error::Conversion(_));
            assert_eq!(row.get::<Bytes>(1).unwrap().0, b"a\xff");
            assert_eq!(row.get(2), Ok("\u{fffd}".to_owned()));
        }
    };
    for mode in MODES {
        let one = single(|node| node.mode(mode)).await;
        one.db
            .execute("INSERT INTO t VALUES (1)", ())
            .await
            .unwrap();
        let update = format!("UPDATE t SET n = n RETURNING {values}");
        for sql in [update, format!("SELECT {values} FROM t")] {
            check(one.db.query(&sql, ()).await);
            check(
                one.db
                    .transaction(async |tx| tx.query(&sql, ()).await)
                    .await,
            );
        }
    }
    let one = single(|node| node.function("raw", Some(1), |all| Ok(all[0].as_bytes()?.to_vec())));
    let one = one.await;
    let row = one
        .db
        .query_row("SELECT raw(CAST(x'ff' AS TEXT))", ())
        .await;
    assert_eq!(row.unwrap().get(0), Ok(vec![255_u8]));
}
