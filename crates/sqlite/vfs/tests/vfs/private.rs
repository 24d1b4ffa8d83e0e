//! Private writers, whose changes no other connection sees.

use crate::fixture::{Fixture, is_intact, one, run};
use sqlrep_vfs::{Kind, Rejection};

#[test]
fn a_private_writer_works_over_its_version_and_publishes_nothing() {
    let fixture = Fixture::new(1024);
    let writer = fixture.writer();
    run(
        &writer,
        "CREATE TABLE t(a); INSERT INTO t VALUES (zeroblob(20000)), (1)",
    );
    fixture.commit();
    let private = fixture.open(Kind::Private(fixture.pin()));
    run(&writer, "UPDATE t SET a = 2 WHERE a = 1");
    fixture.commit();
    let before = fixture.store.newest();

    run(
        &private,
        "PRAGMA cache_size=10; BEGIN; INSERT INTO t VALUES (3); CREATE TABLE own(b)",
    );
    run(&private, "INSERT INTO own VALUES (zeroblob(30000)); COMMIT");
    run(&private, "BEGIN; DELETE FROM t; ROLLBACK");
    assert_eq!(
        one::<i64>(&private, "SELECT sum(a) FROM t WHERE typeof(a) = 'integer'"),
        4
    );
    // Shrink the database, then grow it again over pages of the pinned version.
    run(
        &private,
        "DELETE FROM t WHERE typeof(a) = 'blob'; DROP TABLE own; VACUUM",
    );
    run(&private, "INSERT INTO t VALUES (zeroblob(50000))");
    assert!(is_intact(&private));
    assert_eq!(one::<i64>(&private, "SELECT sum(length(a)) FROM t"), 50_002);

    assert_eq!(fixture.store.newest(), before);
    assert_eq!(private.take_published(), None);
    assert_eq!(
        one::<i64>(&writer, "SELECT sum(a) FROM t WHERE typeof(a) = 'integer'"),
        2
    );
    let again = fixture.open(Kind::Private(fixture.pin()));
    assert_eq!(one::<i64>(&again, "SELECT count(*) FROM t"), 2);
}

#[test]
fn page_limit_covers_all_transactions_of_a_private_writer() {
    let fixture = Fixture::new(1024);
    run(&fixture.writer(), "CREATE TABLE t(a)");
    fixture.commit();
    let private = fixture.open(Kind::Private(fixture.pin()));
    private.set_transaction_pages_max(40);
    run(&private, "INSERT INTO t VALUES (zeroblob(20000))");
    let error = private
        .sqlite()
        .execute("INSERT INTO t VALUES (zeroblob(30000))", []);
    assert!(error.is_err());
    let rejection = private.take_rejection();
    assert!(
        matches!(rejection, Some(Rejection::TooLarge { .. })),
        "{rejection:?}"
    );
    assert_eq!(one::<i64>(&private, "SELECT count(*) FROM t"), 1);
}
