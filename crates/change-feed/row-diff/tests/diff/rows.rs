//! The exact row changes of typical commits.

use crate::database::{Database, describe, diff, fill, written};
use sqlrep_changes::{RowChange, Table, TableChanges, Transaction, Value};
use sqlrep_row_diff::{EncodedChanges, Image, RowDiffError, RowDiffer};

#[test]
fn an_insert_has_the_table_the_rowid_and_the_values() {
    let mut database = Database::new("CREATE TABLE t(a, v AS (1), id INTEGER PRIMARY KEY)");
    let table = Table {
        name: "t".into(),
        columns: vec!["a".into(), "id".into()],
        primary_key: vec![1],
    };
    let rows = vec![RowChange {
        rowid: Some(-7),
        before: None,
        after: Some(vec![Value::Text(vec![0xff]), Value::Integer(-7)]),
    }];
    let expected = Transaction {
        schema: Vec::new(),
        tables: vec![TableChanges { table, rows }],
    };
    let insert = "INSERT INTO t VALUES (CAST(x'ff' AS TEXT), -7)";
    assert_eq!(database.commit(insert), expected);
}

#[test]
fn changes_are_the_ordered_net_effect() {
    let mut database = Database::new(
        "CREATE TABLE z(a); CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, a UNIQUE);
         INSERT INTO t VALUES (2, 'two'), (3, 'three'), (4, 'four'), (5, 'five')",
    );
    database.expect(
        "BEGIN; INSERT INTO z VALUES (1); UPDATE t SET a = 'III' WHERE id = 3;
         UPDATE t SET a = 'x' WHERE id = 2; UPDATE t SET a = 'two' WHERE id = 2;
         REPLACE INTO t VALUES (1, 'five'); UPDATE t SET id = 9 WHERE id = 4;
         SAVEPOINT s; DELETE FROM t; ROLLBACK TO s; COMMIT",
        &[
            "t#4 (4, 'four') -> ()",
            "t#5 (5, 'five') -> ()",
            "t#3 (3, 'three') -> (3, 'III')",
            "t#1 () -> (1, 'five')",
            "t#9 () -> (9, 'four')",
            "z#1 () -> (1)",
        ],
    );
    database.expect("ANALYZE; REINDEX; PRAGMA user_version = 3; VACUUM", &[]);
}

#[test]
fn only_an_alias_takes_the_value_of_the_rowid() {
    let mut database = Database::new(
        "CREATE TABLE a(k INTEGER PRIMARY KEY DESC); CREATE TABLE b(k INTEGER, PRIMARY KEY(k DESC));
         CREATE TABLE c(k INT PRIMARY KEY); CREATE TABLE d(k integer UNIQUE PRIMARY KEY)",
    );
    database.expect(
        "INSERT INTO a VALUES (7); INSERT INTO b VALUES (7); INSERT INTO c VALUES (7);
         INSERT INTO d VALUES (7)",
        &[
            "a#1 () -> (7)",
            "b#7 () -> (7)",
            "c#1 () -> (7)",
            "d#7 () -> (7)",
        ],
    );
}

#[test]
fn values_are_those_that_select_returns() {
    let mut database = Database::new(
        "CREATE TABLE s(a ANY, r REAL) STRICT; INSERT INTO s VALUES ('1', 1);
         CREATE TABLE t(a, r DOUBLE, p FLOATING POINT, v AS (twice(p)),
         g REAL AS (twice(p)) STORED)",
    );
    database.expect(
        "INSERT INTO t VALUES (0.0, 2, 3.0), (-9223372036854775808, 9e999, -8388609)",
        &[
            "t#1 () -> (0.0, 2.0, 3, 6.0)",
            "t#2 () -> (-9223372036854775808, inf, -8388609, -16777218.0)",
        ],
    );
    database.expect(
        "UPDATE t SET a = -0.0 WHERE rowid = 1",
        &["t#1 (0.0, 2.0, 3, 6.0) -> (-0.0, 2.0, 3, 6.0)"],
    );
    database.expect(
        "ALTER TABLE s ADD b ANY DEFAULT '5'; ALTER TABLE s ADD c INT DEFAULT '5';
         ALTER TABLE s ADD d REAL DEFAULT (-(5)); ALTER TABLE s ADD e TEXT DEFAULT word;
         ALTER TABLE s ADD f BLOB DEFAULT x'01'; ALTER TABLE s ADD g TEXT DEFAULT (1.50 -- c\n)",
        &["alter s to s(a, r, b = '5', c = 5, d = -5.0, e = 'word', f = [1], g = '1.5')"],
    );
    // The update stores the defaults in the record, which changes no value.
    database.expect("UPDATE s SET a = a", &[]);
}

#[test]
fn a_table_without_rowid_has_its_declared_column_order() {
    let mut database = Database::new(
        "CREATE TABLE t(a, v AS (1), b COLLATE backwards, c COLLATE NOCASE, d,
         PRIMARY KEY(c DESC, b, c COLLATE RTRIM, b)) WITHOUT ROWID",
    );
    let changes = database.commit("INSERT INTO t VALUES (1, 'b', 'c', 4), (2, 'x', 'y', 5)");
    assert_eq!(changes.tables[0].table.primary_key, [2, 1]);
    assert_eq!(
        describe(&changes),
        ["t () -> (1, 'b', 'c', 4)", "t () -> (2, 'x', 'y', 5)"]
    );
    database.expect(
        "UPDATE t SET d = 0 WHERE a = 1; UPDATE t SET c = 'Y' WHERE a = 2",
        &[
            "t (2, 'x', 'y', 5) -> ()",
            "t (1, 'b', 'c', 4) -> (1, 'b', 'c', 0)",
            "t () -> (2, 'x', 'Y', 5)",
        ],
    );
}

#[test]
fn utf16_text_is_converted_as_sqlite_converts_it() {
    for (encoding, invalid) in [("UTF-16le", "00d8410000dc"), ("UTF-16be", "d8000041dc00")] {
        let mut database = Database::new(&format!(
            "PRAGMA encoding = '{encoding}'; CREATE TABLE tä(a)"
        ));
        database.expect("INSERT INTO tä VALUES ('é€😀')", &["tä#1 () -> ('é€😀')"]);
        let changes = database.commit(&format!(
            "INSERT INTO tä VALUES (CAST(x'{invalid}' AS TEXT));
             ALTER TABLE tä ADD b DEFAULT (CAST('a' AS BLOB))"
        ));
        assert_eq!(changes.tables[0].rows.len(), 1);
    }
}

#[test]
fn another_primary_key_under_the_same_rowid_is_another_row() {
    let mut database =
        Database::new("CREATE TABLE t(k PRIMARY KEY, a); INSERT INTO t VALUES ('a', 1)");
    database.expect(
        "DELETE FROM t; INSERT INTO t VALUES ('b', 1)",
        &["t#1 ('a', 1) -> ()", "t#1 () -> ('b', 1)"],
    );
    database.expect("UPDATE t SET a = 2", &["t#1 ('b', 1) -> ('b', 2)"]);
}

#[test]
fn a_write_to_an_overflow_page_alone_is_an_update() {
    let mut database = Database::new(&format!(
        "CREATE TABLE t(a); {}",
        fill("t", 20, "zeroblob(20000)")
    ));
    let mut blob = database
        .sqlite
        .blob_open("main", "t", "a", 7, false)
        .unwrap();
    blob.write_at(b"x", 15000).unwrap();
    blob.close().unwrap();
    assert_eq!(written(&database.image, &database.run("")).len(), 2);
    database.expect("", &["t#7 (<20000 bytes>) -> (<20000 bytes>)"]);
}

#[test]
fn pages_that_move_unchanged_to_another_table_are_changes() {
    let rows = "printf('%.900c', 'x')";
    let mut database = Database::new(&format!(
        "CREATE TABLE a(x); CREATE TABLE b(x); {} VACUUM",
        fill("a", 100, rows)
    ));
    let moved = format!("DELETE FROM a; {} VACUUM", fill("b", 100, rows));
    assert!(written(&database.image, &database.run(&moved)).len() <= 3);
    assert_eq!(describe(&database.commit("")).len(), 200);
}

#[test]
fn the_size_limit_applies_to_the_result_and_not_to_the_pages() {
    let mut database = Database::new(&format!(
        "CREATE TABLE r(k INTEGER PRIMARY KEY, a); CREATE TABLE w(k PRIMARY KEY, a) WITHOUT ROWID;
         {} {}",
        fill("r", 2000, "i * 7919 % 2003, zeroblob(i % 50 * 30)"),
        fill("w", 2000, "i * 7919 % 2003, zeroblob(i % 50 * 30)"),
    ));
    for vacuum in ["VACUUM", "PRAGMA page_size = 1024; VACUUM"] {
        let after = database.run(vacuum);
        let changes = diff(&mut database.differ, &database.image, &after, 0).unwrap();
        assert!(changes.is_empty());
        database.expect("", &[]);
    }
    let before = database.image.clone();
    let changes = database.commit(
        "DELETE FROM w WHERE k BETWEEN 100 AND 130; UPDATE w SET k = k + 0.5 WHERE k % 100 = 0;
         UPDATE r SET a = 1 WHERE k % 100 = 0; VACUUM",
    );
    let (old, new) = (Image::new(&before), Image::new(&database.image));
    let pages = written(&before, &database.image);
    let encoded = RowDiffer::new().diff_encoded(&old, &new, &pages, usize::MAX);
    let EncodedChanges { bytes, size, .. } = encoded.unwrap().unwrap();
    assert_eq!(bytes, changes.encode());
    assert!((bytes.len()..bytes.len() + bytes.len() / 8).contains(&size));
    let limited = |bytes_max| diff(&mut RowDiffer::new(), &before, &database.image, bytes_max);
    assert_eq!(limited(size).unwrap(), changes);
    let error = limited(size - 1).unwrap_err();
    assert!(matches!(error, RowDiffError::TooLarge { bytes_max } if bytes_max == size - 1));
    assert!(!error.is_retryable());
}
