//! A rename is reported only with evidence.

use crate::database::{Database, describe, diff, fill};

fn groups() -> Database {
    Database::new("CREATE TABLE groups(name); INSERT INTO groups VALUES ('staff'), ('admin')")
}

fn replace_groups(first: &str) -> String {
    format!(
        r#"DROP TABLE groups; CREATE TABLE "roles"(name);
           INSERT INTO roles VALUES ('{first}'), ('admin')"#
    )
}

#[test]
fn a_table_that_takes_the_place_of_another_has_all_its_rows() {
    for first in ["owner", "staff"] {
        let insert = format!("roles#1 () -> ('{first}')");
        groups().expect(
            &replace_groups(first),
            &[
                "drop table groups",
                "create table roles",
                &insert,
                "roles#2 () -> ('admin')",
            ],
        );
    }
}

#[test]
fn the_first_release_guessed_renames() {
    let mut database = groups();
    let after = database.run(&replace_groups("owner"));
    database.differ.set_legacy(true);
    let changes = diff(&mut database.differ, &database.image, &after, usize::MAX).unwrap();
    assert_eq!(
        describe(&changes),
        [
            "alter groups to roles(name)",
            "roles#1 ('staff') -> ('owner')"
        ]
    );
}

#[test]
fn a_certain_rename_has_only_the_rows_that_changed() {
    for (later, more) in [
        ("", ""),
        ("", "CREATE INDEX i ON roles(name); CREATE TABLE u(a)"),
        ("CREATE TABLE u(a)", "ALTER TABLE roles ADD b"),
        ("CREATE TABLE u(a)", "ALTER TABLE u RENAME TO w"),
    ] {
        let mut database = groups();
        database.commit(later);
        let changes = database.commit(&format!(
            "ALTER TABLE groups RENAME TO roles; UPDATE roles SET name = 1 WHERE rowid = 1; {more}"
        ));
        assert!(describe(&changes)[0].starts_with("alter groups to roles"));
        assert_eq!(changes.tables[0].rows.len(), 1, "{more}");
    }
}

#[test]
fn a_large_table_is_recognized_by_its_pages() {
    for (count, values) in [(1500, "i, zeroblob(400)"), (1, "i, zeroblob(2000000)")] {
        let setup = "PRAGMA page_size = 512; CREATE TABLE t(a, b);";
        let mut database = Database::new(&format!("{setup} {}", fill("t", count, values)));
        let replace = r#"DROP TABLE t; CREATE TABLE "u"(a, b);"#;
        let changes = database.commit(&format!("{replace} {}", fill("u", count, values)));
        assert_eq!(changes.tables[0].rows.len(), count);
        if count > 1 {
            database.expect(
                "ALTER TABLE u RENAME TO w; ALTER TABLE w RENAME a TO c; DELETE FROM w WHERE c = 9",
                &["alter u to w(a as c, b)", "w#9 (9, <400 bytes>) -> ()"],
            );
        }
    }
}

#[test]
fn a_new_column_never_has_the_values_of_a_dropped_column() {
    // The first row looks the same after a rename.
    let setup = "CREATE TABLE t(id, ssn); INSERT INTO t VALUES (1, NULL), (2, 'secret')";
    let replace = "ALTER TABLE t DROP ssn; ALTER TABLE t ADD nick; UPDATE t SET nick = NULL";
    for (sql, row) in [
        (
            "UPDATE t SET nick = 'bo' WHERE id = 2",
            "t#2 (2, NULL) -> (2, 'bo')",
        ),
        ("DELETE FROM t WHERE id = 2", "t#2 (2, NULL) -> ()"),
    ] {
        let expected = ["alter t to t(id, nick = NULL)", row];
        Database::new(setup).expect(&format!("{replace}; {sql}"), &expected);
    }
    Database::new(setup).expect(
        "CREATE TABLE new(id, nick); INSERT INTO new(id) SELECT id FROM t;
         DROP TABLE t; ALTER TABLE new RENAME TO t",
        &["alter t to t(id, nick = NULL)"],
    );
}

#[test]
fn a_column_that_was_certainly_renamed_can_change() {
    groups().expect(
        "ALTER TABLE groups RENAME name TO title; CREATE INDEX i ON groups(title);
         UPDATE groups SET title = 1 WHERE rowid = 2",
        &[
            "alter groups to groups(name as title)",
            "create index i",
            "groups#2 ('admin') -> (1)",
        ],
    );
}
