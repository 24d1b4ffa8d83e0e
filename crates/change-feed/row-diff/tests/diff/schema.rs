//! The exact changes of commits that change the schema.

use crate::database::{Database, describe, diff};

fn database() -> Database {
    Database::new("CREATE TABLE t(a, b, c); INSERT INTO t VALUES (1, 2, 3)")
}

#[test]
fn objects_are_created_and_dropped() {
    let mut database = Database::new("");
    database.expect(
        "CREATE TABLE t(a UNIQUE); CREATE INDEX i ON t(a); CREATE VIEW v AS SELECT 1;
         CREATE TRIGGER t AFTER DELETE ON t BEGIN SELECT 1; END; INSERT INTO t VALUES (1)",
        &[
            "create table t",
            "create index i",
            "create view v",
            "create trigger t",
            "t#1 () -> (1)",
        ],
    );
    let image = database.image.clone();
    database.expect(
        "DROP TABLE t",
        &["drop trigger t", "drop index i", "drop table t"],
    );
    let emptied = diff(&mut database.differ, &image, &[], usize::MAX).unwrap();
    assert_eq!(emptied.schema.len(), 4);
}

#[test]
fn altering_a_table_changes_no_rows() {
    let cases = [
        ("ADD d DEFAULT 4", "t(a, b, c, d = 4)"),
        ("ADD d AS (a)", "t(a, b, c)"),
        ("RENAME b TO x", "t(a, b as x, c)"),
        ("RENAME TO u", "u(a, b, c)"),
        ("DROP b", "t(a, c)"),
        ("DROP c; ALTER TABLE t ADD d", "t(a, b, d = NULL)"),
        ("DROP b; ALTER TABLE t ADD d", "t(a, c, d = NULL)"),
        ("DROP b; ALTER TABLE t RENAME c TO d", "t(a, c as d)"),
        (
            "RENAME c TO x; ALTER TABLE t ADD c",
            "t(a, b, c as x, c = NULL)",
        ),
        (
            "RENAME a TO x; ALTER TABLE t RENAME b TO a",
            "t(a as x, b as a, c)",
        ),
    ];
    for (alter, result) in cases {
        let expected = format!("alter t to {result}");
        database().expect(&format!("ALTER TABLE t {alter}"), &[&expected]);
    }
}

#[test]
fn a_table_is_altered_and_renamed_if_it_cannot_be_a_new_table() {
    let sql = "ALTER TABLE t DROP b; ALTER TABLE t RENAME TO u";
    // Dropping the newest table and creating another one has the same result.
    database().expect(sql, &["drop table t", "create table u", "u#1 () -> (1, 3)"]);
    let mut database = database();
    database.commit("CREATE TABLE newer(a)");
    database.expect(sql, &["alter t to u(a, c)"]);
}

#[test]
fn row_changes_apply_to_the_converted_rows() {
    database().expect(
        "ALTER TABLE t DROP a; ALTER TABLE t ADD d DEFAULT 4; UPDATE t SET d = 5",
        &["alter t to t(b, c, d = 4)", "t#1 (2, 3, 4) -> (2, 3, 5)"],
    );
}

#[test]
fn a_rebuilt_table_is_altered() {
    database().expect(
        "CREATE TABLE new(c TEXT, id INTEGER PRIMARY KEY, a); INSERT INTO new SELECT c, 1, a FROM t;
         DROP TABLE t; ALTER TABLE new RENAME TO t",
        &["alter t to t(c, id = NULL, a)", "t#1 (3, NULL, 1) -> ('3', 1, 1)"],
    );
}

#[test]
fn a_table_with_another_key_is_dropped_and_created() {
    let mut database = database();
    for key in ["a", "a DESC", "a COLLATE NOCASE DESC", "b"] {
        database.expect(
            &format!(
                "DROP TABLE t; CREATE TABLE t(a, b, PRIMARY KEY({key})) WITHOUT ROWID;
                 INSERT INTO t VALUES (1, 2)"
            ),
            &["drop table t", "create table t", "t () -> (1, 2)"],
        );
    }
}

#[test]
fn a_new_table_that_reuses_a_root_page_is_not_a_rename() {
    for create in ["u(a, b, c)", "\"u\"(a, x)", "\"u\"(a, b, c)"] {
        let sql = format!("DROP TABLE t; CREATE TABLE {create}");
        database().expect(&sql, &["drop table t", "create table u"]);
    }
    let mut empty = Database::new("CREATE TABLE t(a, b)");
    empty.expect("ALTER TABLE t RENAME TO u", &["alter t to u(a, b)"]);
    empty.expect(
        "DROP TABLE u; CREATE TABLE \"v\"(a, x)",
        &["drop table u", "create table v"],
    );
}

#[test]
fn a_renamed_table_can_be_replaced_in_the_same_commit() {
    database().expect(
        "ALTER TABLE t RENAME TO old; CREATE TABLE t(a, b, c)",
        &["alter t to old(a, b, c)", "create table t"],
    );
}

#[test]
fn tables_that_swap_names_swap_rows() {
    let mut database = database();
    database.commit("CREATE TABLE u(a, b, c); INSERT INTO u VALUES (4, 5, 6)");
    database.expect(
        "ALTER TABLE t RENAME TO x; ALTER TABLE u RENAME TO t; ALTER TABLE x RENAME TO u",
        &[
            "alter u to u(a, b, c)",
            "alter t to t(a, b, c)",
            "t#1 (1, 2, 3) -> (4, 5, 6)",
            "u#1 (4, 5, 6) -> (1, 2, 3)",
        ],
    );
}

#[test]
fn a_new_default_changes_the_rows_that_are_older_than_the_column() {
    let mut database = database();
    database.commit("ALTER TABLE t ADD d DEFAULT 4; INSERT INTO t(a) VALUES (9)");
    database.expect(
        "PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = replace(sql, '4', '5');
         PRAGMA writable_schema = RESET",
        &[
            "alter t to t(a, b, c, d)",
            "t#1 (1, 2, 3, 4) -> (1, 2, 3, 5)",
        ],
    );
}

#[test]
fn a_virtual_table_has_rows_only_in_its_shadow_tables() {
    let mut database = Database::new("CREATE VIRTUAL TABLE f USING fts5(a)");
    let changes = database.commit("INSERT INTO f VALUES ('word')");
    let tables: Vec<_> = changes.tables.iter().map(|rows| &rows.table.name).collect();
    assert_eq!(tables, ["f_content", "f_data", "f_docsize", "f_idx"]);
    let changes = database.commit("ALTER TABLE f RENAME TO g");
    assert_eq!(describe(&changes)[0], "alter f to g()");
    assert_eq!(changes.tables, []);
}

#[test]
fn a_reused_schema_cookie_does_not_confuse_the_differ() {
    let mut database = database();
    let start = database.image.clone();
    database.commit("CREATE TABLE u(a REAL); INSERT INTO u VALUES (1)");
    database.restore(start);
    let other = database.run("CREATE TABLE w(a TEXT)");
    database.restore(other);
    database.expect("INSERT INTO w VALUES (1)", &["w#1 () -> ('1')"]);
}

#[test]
fn the_type_of_a_schema_object_may_be_in_uppercase() {
    let mut database = database();
    let edit = "PRAGMA writable_schema = ON; UPDATE sqlite_schema SET type = 'TABLE';
                PRAGMA writable_schema = RESET";
    database.expect(edit, &[]);
    database.expect("DELETE FROM t", &["t#1 (1, 2, 3) -> ()"]);
}
