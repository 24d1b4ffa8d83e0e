//! Readers see only finished entries, and a snapshot never changes.

use crate::fixture::{Fixture, error_of, is_intact, one, run};
use sqlrep_vfs::Kind;

#[test]
fn reader_sees_a_transaction_once_its_entry_is_finished() {
    let fixture = Fixture::new(4096);
    let (writer, reader) = (fixture.writer(), fixture.reader());
    run(&writer, "CREATE TABLE t(a); INSERT INTO t VALUES (1)");
    assert_eq!(error_of(&reader, "SELECT * FROM t"), "no such table: t");
    assert_eq!(one::<i64>(&writer, "SELECT count(*) FROM t"), 1);
    fixture.commit();
    assert_eq!(one::<i64>(&reader, "SELECT count(*) FROM t"), 1);
    run(&writer, "INSERT INTO t VALUES (2)");
    assert_eq!(one::<i64>(&reader, "SELECT count(*) FROM t"), 1);
    fixture.commit();
    assert_eq!(one::<i64>(&reader, "SELECT count(*) FROM t"), 2);
}

#[test]
fn a_readers_transaction_stays_on_its_version() {
    let fixture = Fixture::new(1024);
    let (writer, reader) = (fixture.writer(), fixture.reader());
    run(&writer, "CREATE TABLE t(a); INSERT INTO t VALUES (1)");
    fixture.commit();
    run(&reader, "PRAGMA cache_size=1; BEGIN");
    assert_eq!(one::<i64>(&reader, "SELECT sum(a) FROM t"), 1);
    for number in 2..50 {
        run(&writer, &format!("INSERT INTO t VALUES ({number})"));
        fixture.commit();
    }
    run(&writer, "DROP TABLE t; VACUUM");
    fixture.commit();
    assert_eq!(one::<i64>(&reader, "SELECT sum(a) FROM t"), 1);
    assert!(is_intact(&reader));
    run(&reader, "COMMIT");
    let tables = one::<i64>(&reader, "SELECT count(*) FROM sqlite_schema");
    assert_eq!(tables, 0);
}

#[test]
fn pinned_reader_keeps_its_version() {
    let fixture = Fixture::new(4096);
    let writer = fixture.writer();
    run(&writer, "CREATE TABLE t(a); INSERT INTO t VALUES (1)");
    fixture.commit();
    let pin = fixture.pin();
    run(&writer, "UPDATE t SET a = 2");
    fixture.commit();
    let old = fixture.open(Kind::ReaderAt(pin));
    assert_eq!(one::<i64>(&old, "SELECT a FROM t"), 1);
    assert_eq!(one::<i64>(&fixture.reader(), "SELECT a FROM t"), 2);
    assert_eq!(one::<i64>(&old, "SELECT a FROM t"), 1);
}

#[test]
fn a_reader_cant_write() {
    let fixture = Fixture::new(4096);
    run(&fixture.writer(), "CREATE TABLE t(a)");
    fixture.commit();
    for reader in [
        fixture.reader(),
        fixture.open(Kind::ReaderAt(fixture.pin())),
    ] {
        // Turning off `query_only` must not allow writes.
        run(&reader, "PRAGMA query_only=OFF");
        for sql in [
            "INSERT INTO t VALUES (1)",
            "CREATE TABLE u(a)",
            "PRAGMA user_version=3",
            "VACUUM",
        ] {
            let error = error_of(&reader, sql);
            assert!(
                error.contains("attempt to write a readonly database"),
                "{sql}: {error}"
            );
        }
        assert_eq!(one::<i64>(&reader, "SELECT count(*) FROM t"), 0);
    }
}

#[test]
fn concurrent_readers_never_go_backward() {
    let fixture = Fixture::new(4096);
    let writer = fixture.writer();
    run(&writer, "CREATE TABLE t(a)");
    fixture.commit();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            let reader = fixture.reader();
            scope.spawn(move || {
                let mut before = 0;
                while before < 200 {
                    let seen = one::<i64>(&reader, "SELECT count(*) FROM t");
                    assert!(seen >= before);
                    before = seen;
                }
            });
        }
        for _ in 0..200 {
            run(&writer, "INSERT INTO t VALUES (1)");
            fixture.commit();
        }
    });
}

/// After an abort the writer is reopened. The change counter, the schema cookie and the size can be
/// equal in the aborted and the new history, so SQLite would consider a stale cache valid.
#[test]
fn new_writer_sees_no_aborted_changes() {
    let fixture = Fixture::new(4096);
    let writer = fixture.writer();
    run(&writer, "CREATE TABLE t(a); INSERT INTO t VALUES ('old')");
    let end = fixture.commit();
    run(
        &writer,
        "CREATE TABLE lost(x); INSERT INTO lost VALUES ('lost')",
    );
    drop(writer);
    fixture.store.abort();
    assert_eq!(fixture.store.newest(), (end.version, end.pages));
    let writer = fixture.writer();
    run(
        &writer,
        "CREATE TABLE kept(x); INSERT INTO kept VALUES ('kept')",
    );
    assert_eq!(one::<String>(&writer, "SELECT x FROM kept"), "kept");
    assert!(error_of(&writer, "SELECT * FROM lost").contains("no such table"));
    fixture.commit();
    let reader = fixture.reader();
    assert_eq!(one::<String>(&reader, "SELECT x FROM kept"), "kept");
    assert!(is_intact(&reader));
}
