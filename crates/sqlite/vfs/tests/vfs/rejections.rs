//! Commits and pragmas that the VFS rejects. A commit can be rejected at `FCNTL_SYNC` and at
//! `FCNTL_COMMIT_PHASETWO`.

use crate::fixture::{Fixture, error_of, is_intact, one, run};
use rusqlite::ErrorCode;
use sqlrep_store::{Change, PageCount};
use sqlrep_vfs::{Connection, PRAGMAS, Rejection};
use std::collections::BTreeMap;

/// A recursive insert of `rows` rows of about 500 bytes.
fn fill(rows: u32) -> String {
    format!(
        "INSERT INTO t WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows}) \
         SELECT hex(randomblob(250)) FROM n"
    )
}

fn code_of(connection: &Connection, sql: &str) -> ErrorCode {
    let error = connection.sqlite().execute_batch(sql).unwrap_err();
    error.sqlite_error_code().unwrap()
}

/// Rule 36: the size of a transaction is checked once, at commit, by counting distinct pages.
#[test]
fn oversized_transaction_is_rejected_at_commit_without_effect() {
    let fixture = Fixture::new(4096);
    let writer = fixture.writer();
    run(&writer, "CREATE TABLE t(a); INSERT INTO t VALUES ('first')");
    fixture.commit();
    writer.set_transaction_pages_max(20);
    // A cache of ten pages spills and a large cache does not. The result must be the same.
    for cache in [10, 2000] {
        run(&writer, &format!("PRAGMA cache_size={cache}; BEGIN"));
        run(&writer, &fill(400));
        assert_eq!(one::<i64>(&writer, "SELECT count(*) FROM t"), 401);
        let before = fixture.store.newest();
        assert_eq!(code_of(&writer, "COMMIT"), ErrorCode::DiskFull);
        assert!(writer.sqlite().is_autocommit());
        assert_eq!(fixture.store.newest(), before);
        let rejection = writer.take_rejection();
        let Some(Rejection::TooLarge {
            pages,
            pages_max: 20,
        }) = rejection
        else {
            panic!("{rejection:?}");
        };
        assert!((40..80).contains(&pages), "{pages}");
        assert_eq!(writer.take_rejection(), None);
        assert_eq!(one::<String>(&writer, "SELECT a FROM t"), "first");
        assert!(is_intact(&writer));
    }
    run(&writer, &fill(10));
    assert_eq!(writer.take_published(), Some(fixture.store.newest().0));
    assert_eq!(one::<i64>(&writer, "SELECT count(*) FROM t"), 11);
}

#[test]
fn oversized_vacuum_is_rejected_without_effect() {
    let fixture = Fixture::new(1024);
    let writer = fixture.writer();
    run(&writer, "CREATE TABLE t(a)");
    for _ in 0..40 {
        run(&writer, "INSERT INTO t VALUES (hex(randomblob(800)))");
    }
    run(&writer, "DELETE FROM t WHERE rowid % 2");
    let before = fixture.store.newest();
    writer.set_transaction_pages_max(10);
    assert_eq!(code_of(&writer, "VACUUM"), ErrorCode::DiskFull);
    assert!(matches!(
        writer.take_rejection(),
        Some(Rejection::TooLarge { .. })
    ));
    assert_eq!(fixture.store.newest(), before);
    assert_eq!(one::<i64>(&writer, "SELECT count(*) FROM t"), 20);
    assert!(is_intact(&writer));
    writer.set_transaction_pages_max(u32::MAX);
    run(&writer, "VACUUM");
    assert!(fixture.store.newest().1 < before.1);
    assert!(is_intact(&writer));
}

/// A rollback also calls `FCNTL_SYNC`, with the same number of pages, because it has restored the
/// pages that were spilled.
#[test]
fn rollback_of_an_oversized_transaction_is_not_rejected() {
    let fixture = Fixture::new(4096);
    let writer = fixture.writer();
    run(&writer, "CREATE TABLE t(a); PRAGMA cache_size=10");
    run(&writer, &fill(400));
    let content = one::<String>(&writer, "SELECT group_concat(a) FROM t");
    writer.set_transaction_pages_max(5);
    for _ in 0..2 {
        run(&writer, "BEGIN; UPDATE t SET a = a || 'x'; ROLLBACK");
        assert_eq!(writer.take_rejection(), None);
        let after = one::<String>(&writer, "SELECT group_concat(a) FROM t");
        assert_eq!(content, after);
        run(&writer, "CREATE TABLE u(x); DROP TABLE u");
    }
    assert!(is_intact(&writer));
}

#[test]
fn sqlite_full_from_sqlite_is_not_a_vfs_rejection() {
    let fixture = Fixture::new(4096);
    let writer = fixture.writer();
    run(
        &writer,
        "CREATE TABLE t(a INTEGER PRIMARY KEY AUTOINCREMENT)",
    );
    run(&writer, "INSERT INTO t VALUES (9223372036854775807)");
    let code = code_of(&writer, "INSERT INTO t DEFAULT VALUES");
    assert_eq!(code, ErrorCode::DiskFull);
    assert_eq!(writer.take_rejection(), None);
}

/// A rejection after the file has been truncated also leaves the connection usable.
#[test]
fn transaction_overtaken_by_another_writer_is_rejected() {
    let fixture = Fixture::new(4096);
    let writer = fixture.writer();
    run(&writer, "CREATE TABLE t(a); INSERT INTO t VALUES (1)");
    run(&writer, "BEGIN; UPDATE t SET a = 2");
    let (began_on, count) = fixture.store.newest();
    // Simulate another writer's transaction that changes no page.
    let change = Change {
        pages: BTreeMap::new(),
        count,
    };
    let newest = fixture.store.publish(change).unwrap();
    let code = code_of(&writer, "COMMIT");
    assert_eq!(code, ErrorCode::SystemIoFailure);
    assert!(writer.sqlite().is_autocommit());
    let rejection = writer.take_rejection();
    assert_eq!(rejection, Some(Rejection::Overtaken { began_on, newest }));
    assert_eq!(one::<i64>(&writer, "SELECT a FROM t"), 1);
    run(&writer, "UPDATE t SET a = 3");
    assert_eq!(writer.take_rejection(), None);
    assert_eq!(one::<i64>(&writer, "SELECT a FROM t"), 3);
    assert!(is_intact(&writer));
    assert!(fixture.store.newest().1 >= PageCount(2));
}

#[test]
fn pragmas_that_would_break_page_capture_are_rejected() {
    let fixture = Fixture::new(4096);
    let writer = fixture.writer();
    run(&writer, "CREATE TABLE t(a)");
    fixture.commit();
    for connection in [writer, fixture.reader()] {
        for (sql, message) in [
            (
                "PRAGMA journal_mode=WAL",
                "PRAGMA journal_mode isn't allowed",
            ),
            (
                "PRAGMA main.journal_mode=OFF",
                "captured from the page cache",
            ),
            ("PRAGMA locking_mode=EXCLUSIVE", "never lock each other"),
            (
                "PRAGMA page_size=8192; VACUUM",
                "when the database is created",
            ),
            ("PRAGMA synchronous=FULL", "makes commits durable"),
            ("PRAGMA wal_checkpoint", "replaces the WAL"),
            ("PRAGMA wal_checkpoint(TRUNCATE)", "replaces the WAL"),
            ("PRAGMA mmap_size=1000000", "no file to map"),
            ("PRAGMA cache_spill=OFF", "depend on the cache"),
            ("PRAGMA writable_schema=ON", "by DDL statements"),
            ("PRAGMA soft_heap_limit=1", "process-wide"),
            ("/* */ pragma synchronous(full)", "makes commits durable"),
            ("ATTACH 'other.db' AS other", "unable to open database"),
            ("ATTACH 'main' AS other", "unable to open database"),
        ] {
            let error = error_of(&connection, sql);
            assert!(error.contains(message), "{sql}: {error}");
        }
        let page_size: i64 = one(&connection, "PRAGMA page_size");
        assert_eq!(page_size, 4096);
    }
    let writer = fixture.writer();
    assert_eq!(one::<String>(&writer, "PRAGMA journal_mode"), "delete");
    assert_eq!(one::<String>(&writer, "PRAGMA locking_mode"), "normal");
    assert_eq!(one::<i64>(&writer, "PRAGMA synchronous"), 0);
    assert_eq!(one::<i64>(&writer, "PRAGMA trusted_schema"), 1);
    assert_eq!(one::<i64>(&writer, "PRAGMA cell_size_check"), 1);
}

#[test]
fn extensions_and_raw_page_writes_are_rejected() {
    let fixture = Fixture::new(4096);
    let writer = fixture.writer();
    run(&writer, "CREATE TABLE t(a)");
    assert!(error_of(&writer, "SELECT load_extension('x')").contains("not authorized"));
    let raw = "INSERT INTO sqlite_dbpage(pgno, data) VALUES (2, zeroblob(4096))";
    assert!(error_of(&writer, raw).contains("read-only"));
    let raw = "UPDATE sqlite_dbpage SET data = zeroblob(4096) WHERE pgno = 2";
    assert!(error_of(&writer, raw).contains("can only be read"));
    let schema = "UPDATE sqlite_schema SET sql = '' WHERE name = 't'";
    assert!(error_of(&writer, schema).contains("may not be modified"));
    let handle = writer.sqlite();
    // SAFETY: the VFS loads no library on its own, which is what this test checks.
    let _guard = unsafe { rusqlite::LoadExtensionGuard::new(handle) }.unwrap();
    // SAFETY: as above.
    let loaded = unsafe { handle.load_extension("no-such-extension", None::<&str>) };
    let error = loaded.unwrap_err().to_string();
    assert!(error.contains("can't be loaded"), "{error}");
}

/// The pragma values that `/status` reports match those of real connections.
#[test]
fn pragmas_constant_matches_the_connections() {
    let fixture = Fixture::new(4096);
    let (reader, writer) = (fixture.reader(), fixture.writer());
    let result = |connection: &Connection, name: &str| {
        let sql = format!("PRAGMA {name}");
        let row = connection
            .sqlite()
            .query_row(&sql, [], |row| row.get::<_, rusqlite::types::Value>(0));
        match row.unwrap() {
            rusqlite::types::Value::Integer(number) => number.to_string(),
            rusqlite::types::Value::Text(text) => text,
            other => panic!("{name}: {other:?}"),
        }
    };
    for (name, reading, writing) in PRAGMAS {
        let values = (result(&reader, name), result(&writer, name));
        assert_eq!(values, (reading.to_owned(), writing.to_owned()), "{name}");
    }
}
