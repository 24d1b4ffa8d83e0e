//! Round trips: dump a database, load the dump, and dump the result again.

use crate::databases::{ALL, contents, create, dump_text, memory, rows};
use rusqlite::config::DbConfig;
use sqlrep_script::{dump, run};

#[test]
fn every_database_round_trips_exactly() {
    for (name, sql) in ALL {
        let first = create(sql);
        let text = dump_text(&first);
        let mut second = memory();
        // Load the schema first, and make the target connection stricter than the source.
        assert!(rows(&second, "SELECT * FROM sqlite_master").is_empty());
        for (switch, on) in [
            (DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true),
            (DbConfig::SQLITE_DBCONFIG_DQS_DDL, false),
        ] {
            second.set_db_config(switch, on).unwrap();
        }
        if let Err(error) = run(&mut second, text.as_bytes(), |_| {}) {
            panic!("{name}: {error}\n{text}");
        }
        assert_eq!(contents(&second), contents(&first), "{name}\n{text}");
        assert_eq!(dump_text(&second), text, "{name}");
    }
}

/// The loading connection and other connections see the virtual tables immediately.
#[test]
fn virtual_tables_work_after_loading_a_dump() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("db");
    let mut second = rusqlite::Connection::open(&file).unwrap();
    let other = rusqlite::Connection::open(&file).unwrap();
    assert!(rows(&other, "SELECT * FROM sqlite_master").is_empty());
    let (_, sql) = ALL.iter().find(|(name, _)| name.contains("FTS")).unwrap();
    run(&mut second, dump_text(&create(sql)).as_bytes(), |_| {}).unwrap();
    for sqlite in [&second, &other] {
        let found = rows(sqlite, "SELECT rowid FROM f WHERE f MATCH 'runs'");
        assert_eq!(found, ["Integer(1)"]);
        let found = rows(sqlite, "SELECT rowid FROM n WHERE n MATCH 'three'");
        assert_eq!(found, ["Integer(3)"]);
        assert_eq!(
            rows(sqlite, "SELECT id FROM r WHERE x0 > 1"),
            ["Integer(2)"]
        );
        assert_eq!(rows(sqlite, "SELECT count(*) FROM words"), ["Integer(5)"]);
        assert_eq!(rows(sqlite, "PRAGMA integrity_check"), ["\"ok\""]);
    }
    second
        .execute_batch("INSERT INTO notes VALUES ('four')")
        .unwrap();
    let found = rows(&other, "SELECT rowid FROM n WHERE n MATCH 'four'");
    assert_eq!(found, ["Integer(4)"]);
}

#[test]
fn partial_dump_includes_dependent_objects() {
    let sqlite = create(
        "PRAGMA user_version = 5;
         CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO t VALUES (7);
         CREATE TABLE u (id INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO u VALUES (8);
         CREATE INDEX ti ON t (id); CREATE INDEX ui ON u (id);
         CREATE VIRTUAL TABLE f USING fts5 (a); CREATE TABLE f_other (a); CREATE VIEW v AS SELECT 1; ANALYZE;",
    );
    let some = |names: &[&str]| {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut text = Vec::new();
        let summary = dump(&sqlite, &names, &mut text).unwrap();
        (String::from_utf8(text).unwrap(), summary)
    };
    let (text, summary) = some(&[" T ", "", "none"]);
    let expected = "PRAGMA foreign_keys=OFF;
BEGIN TRANSACTION;
CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT);
INSERT INTO \"t\" VALUES(7);
DELETE FROM \"sqlite_sequence\" WHERE \"name\"='t';
INSERT INTO \"sqlite_sequence\" VALUES('t',7);
CREATE INDEX ti ON t (id);
COMMIT;
";
    assert_eq!(text, expected);
    assert_eq!((summary.tables, summary.rows), (1, 1));
    assert_eq!(summary.missing, ["none"]);
    let (text, summary) = some(&["f", "v"]);
    assert!(text.contains("f_data") && !text.contains("f_other") && text.contains("CREATE VIEW v"));
    assert!(summary.missing.is_empty());
    assert_eq!(some(&["", " "]).0, some(&[]).0);
}

#[test]
fn a_dump_is_one_snapshot_and_leaves_no_transaction() {
    struct Writes<'a>(&'a rusqlite::Connection, usize);
    impl std::io::Write for Writes<'_> {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0
                .execute_batch("INSERT INTO b VALUES ('late')")
                .unwrap();
            self.1 += String::from_utf8_lossy(bytes).matches("late").count();
            Ok(bytes.len())
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    let directory = tempfile::tempdir().unwrap();
    let open = || rusqlite::Connection::open(directory.path().join("db")).unwrap();
    let (first, second) = (open(), open());
    first
        .execute_batch(
            "PRAGMA journal_mode = WAL; CREATE TABLE a (x); CREATE TABLE b (x);
             INSERT INTO a VALUES (randomblob(200000))",
        )
        .unwrap();
    let mut out = Writes(&second, 0);
    dump(&first, &[], &mut out).unwrap();
    assert_eq!(out.1, 0);
    assert!(first.is_autocommit() && rows(&first, "SELECT * FROM b").len() > 1);

    let mut full = &mut [0_u8; 10][..];
    let error = dump(&first, &[], &mut full).unwrap_err();
    assert!(!error.is_input() && first.is_autocommit(), "{error}");
}
