//! Running scripts: encodings, forbidden statements and malformed input.

use crate::databases::{ALL, contents, create, dump_text, memory, rows};
use flate2::{Compression, write::GzEncoder};
use proptest::prelude::*;
use rusqlite::Connection;
use rusqlite::config::DbConfig;
use sqlrep_script::{Script, ScriptError, Statement, run};
use std::io::{Read, Write};

fn run_script(sqlite: &mut Connection, script: &str) -> Result<u64, ScriptError> {
    run(sqlite, script.as_bytes(), |_| {})
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn utf16(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(order).collect()
}

#[test]
fn every_encoding_produces_the_same_database() {
    for (name, sql) in ALL {
        let first = create(sql);
        let text = dump_text(&first);
        let marked = format!("\u{feff}{text}");
        let mut files = vec![
            marked.as_bytes().to_vec(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
            text.trim_end().trim_end_matches(';').as_bytes().to_vec(),
        ];
        let windows = marked.replace('\n', "\r\n");
        files.push(utf16(&windows, u16::to_le_bytes));
        files.push(windows.into_bytes());
        let mut all: Vec<Vec<u8>> = files.iter().map(|bytes| gzip(bytes)).collect();
        all.push([gzip(b"-- first\n"), gzip(text.as_bytes())].concat());
        all.extend(files);
        for bytes in all {
            let mut second = memory();
            if let Err(error) = run(&mut second, &bytes[..], |_| {}) {
                panic!("{name}: {error}");
            }
            // Line breaks inside a CREATE statement keep the style of the file.
            let plain = |rows: Vec<String>| rows.join("\n").replace("\\r\\n", "\\n");
            assert_eq!(plain(contents(&second)), plain(contents(&first)), "{name}");
        }
    }
}

#[test]
fn alter_column_is_executed_and_its_result_can_be_dumped() {
    let script = "CREATE TABLE t (a, b); INSERT INTO t VALUES (1, 2); CREATE INDEX i ON t (b);
        ALTER TABLE `t` ALTER COLUMN \"b\" TO \"b\" text NOT NULL DEFAULT ';';--> breakpoint
        EXPLAIN ALTER TABLE t ALTER COLUMN b TO b;
        INSERT INTO t (a) VALUES (3);";
    let (mut sqlite, mut copy) = (memory(), memory());
    run_script(&mut sqlite, script).unwrap();
    let values = rows(&sqlite, "SELECT count(*) FROM t WHERE b IN ('2', ';')");
    assert_eq!(values, ["Integer(2)"]);
    run_script(&mut copy, &dump_text(&sqlite)).unwrap();
    assert_eq!(contents(&copy), contents(&sqlite));

    let failing = "ALTER TABLE t ALTER COLUMN a TO a TEXT;
        ALTER TABLE t ALTER COLUMN a TO a CHECK (load_extension(a));";
    let error = run_script(&mut sqlite, failing).unwrap_err().to_string();
    assert!(error.starts_with("line 2"), "{error}");
    assert!(error.contains("load_extension() isn't allowed"), "{error}");
    assert_eq!(contents(&copy), contents(&sqlite));
}

#[test]
fn scripts_have_the_same_effect_as_in_plain_sqlite() {
    for (name, sql) in ALL {
        let mut sqlite = memory();
        if let Err(error) = run_script(&mut sqlite, sql) {
            panic!("{name}: {error}");
        }
        assert_eq!(contents(&sqlite), contents(&create(sql)), "{name}");
    }
    let script = "PRAGMA page_size = 8192; PRAGMA auto_vacuum = FULL; CREATE TABLE t (a, b); SAVEPOINT s; INSERT INTO t VALUES (1, 2);
        ROLLBACK TO s; RELEASE s; ALTER TABLE t RENAME COLUMN b TO c; INSERT INTO t SELECT cid, name FROM pragma_table_info('t');";
    let mut sqlite = memory();
    run_script(&mut sqlite, script).unwrap();
    assert_eq!(rows(&sqlite, "SELECT c FROM t"), ["\"a\"", "\"c\""]);
    assert_eq!(rows(&sqlite, "PRAGMA page_size"), ["Integer(8192)"]);
    assert_eq!(rows(&sqlite, "PRAGMA auto_vacuum"), ["Integer(1)"]);
}

#[test]
fn external_access_is_rejected_by_name_without_effect() {
    let directory = tempfile::tempdir().unwrap();
    let outside = directory.path().join("outside");
    let file = outside.display();
    for (statement, name) in [
        (format!("ATTACH '{file}' AS o"), "ATTACH"),
        (format!("ATTACH '{file}' || '' AS o"), "ATTACH"),
        (format!("/**/attach/**/database '{file}' AS o"), "ATTACH"),
        ("DETACH main".to_owned(), "DETACH"),
        (format!("VACUUM INTO '{file}'"), "VACUUM INTO"),
        (format!("vacuum main/**/into '{file}'"), "VACUUM INTO"),
        ("SELECT load_extension('x')".to_owned(), "load_extension()"),
        (
            "SELECT fts3_tokenizer('simple')".to_owned(),
            "fts3_tokenizer()",
        ),
        (
            "PRAGMA temp_store_directory = '/'".to_owned(),
            "PRAGMA temp_store_directory",
        ),
        (
            "PRAGMA main.Soft_Heap_Limit(5)".to_owned(),
            "PRAGMA Soft_Heap_Limit",
        ),
        (
            "CREATE VIRTUAL TABLE c USING csv (filename = 'x')".to_owned(),
            "the module csv",
        ),
        ("RELEASE sqlrep_script".to_owned(), "savepoint"),
        ("ROLLBACK".to_owned(), "the script rolls back its changes"),
    ] {
        let mut sqlite = create("CREATE TABLE t (a)");
        let error = run_script(
            &mut sqlite,
            &format!("INSERT INTO t VALUES (1);\n\n{statement};"),
        )
        .unwrap_err();
        assert!(
            matches!(error, ScriptError::Rejected { line: 3, .. }),
            "{statement}: {error}"
        );
        assert!(error.to_string().contains(name), "{error}");
        assert!(rows(&sqlite, "SELECT * FROM t").is_empty() && !outside.exists());
        assert!(sqlite.is_autocommit());
    }
}

#[test]
fn a_broken_script_changes_nothing_and_names_its_line() {
    for (script, line, message) in [
        (
            "CREATE TABLE u (a);\nINSERT INTO t\nVALUES (1, 2);",
            2,
            "INSERT INTO t VALUES (1, 2): table t has 1 columns but 2 values were supplied",
        ),
        (
            "INSERT INTO t VALUES (1);\nINSERT INTO t VALUES (1)",
            2,
            "UNIQUE constraint failed: t.a",
        ),
        ("INSERT OR ROLLBACK INTO t VALUES (1), (1);", 1, "UNIQUE"),
        (
            "BEGIN;\nDROP TABLE t;\nSELEC 1;\nCOMMIT;",
            3,
            "near \"SELEC\": syntax error",
        ),
        (
            "DROP TABLE t;\nBEGIN;\nCREATE TABLE u (a);\n",
            2,
            "the BEGIN in line 2 has no COMMIT: the file is truncated",
        ),
        (
            "BEGIN;\nBEGIN;",
            2,
            "cannot start a transaction within a transaction",
        ),
        ("DELETE FROM t;\nCOMMIT;", 2, "no transaction is active"),
        (
            "DROP TABLE t;\n.headers on\n",
            2,
            ".headers on is a command of the sqlite3 shell",
        ),
        (
            "DROP TABLE t;\nINSERT INTO t VALUES ('",
            2,
            "a ' is missing",
        ),
        (
            "DELETE FROM t;\nCREATE TRIGGER x AFTER INSERT ON t BEGIN SELECT 1;",
            2,
            "incomplete input",
        ),
        (
            "DELETE FROM t;\nCREATE TRIGGER x;\nSELECT 1;\nEND;",
            2,
            "syntax error",
        ),
        (
            "PRAGMA writable_schema=ON;\nUPDATE sqlite_schema SET sql='x';",
            2,
            "one virtual table at a time",
        ),
        (
            "PRAGMA writable_schema=ON;\nDELETE FROM sqlite_schema;",
            2,
            "one virtual table at a time",
        ),
        (
            "PRAGMA writable_schema=ON;\nINSERT INTO sqlite_schema VALUES ('table','u','u',2,'CREATE TABLE u (a)');",
            2,
            "one virtual table at a time",
        ),
        (
            "PRAGMA writable_schema=ON;\nINSERT INTO sqlite_schema VALUES ('table','u','u',0,'CREATE TABLE u (a)');",
            2,
            "one virtual table at a time",
        ),
        (
            "PRAGMA writable_schema=ON;\nINSERT INTO sqlite_schema VALUES ('table','u','u',0,'CREATE VIRTUAL TABLE u USING zipfile (x)');",
            2,
            "the module zipfile",
        ),
        (
            "DELETE FROM sqlite_schema;",
            1,
            "table sqlite_master may not be modified",
        ),
    ] {
        let mut sqlite = create("CREATE TABLE t (a UNIQUE); INSERT INTO t VALUES (0)");
        let before = dump_text(&sqlite);
        let error = run_script(&mut sqlite, script).unwrap_err();
        assert!(error.to_string().contains(message), "{script}: {error}");
        assert!(error.line() == Some(line) && error.is_input(), "{error}");
        assert!(sqlite.is_autocommit());
        assert_eq!(dump_text(&sqlite), before, "{script}");
    }
}

#[test]
fn foreign_keys_behave_as_in_the_sqlite3_shell() {
    let tables = "CREATE TABLE p (id PRIMARY KEY); CREATE TABLE c (a REFERENCES p ON DELETE CASCADE, b REFERENCES p DEFERRABLE INITIALLY DEFERRED);";
    let orphan = "INSERT INTO c (a) VALUES (1);";
    for (script, works) in [
        (orphan.to_owned(), true),
        (format!("PRAGMA foreign_keys=ON;\n{orphan}"), false),
        (format!("PRAGMA foreign_keys=1; PRAGMA foreign_keys=OFF; BEGIN; {orphan} COMMIT; PRAGMA foreign_keys=ON;"), true),
        (format!("BEGIN; PRAGMA foreign_keys=ON; {orphan} COMMIT;"), true),
        ("PRAGMA foreign_keys=ON; BEGIN; INSERT INTO c (b) VALUES (1); INSERT INTO p VALUES (1); COMMIT;".to_owned(), true),
        ("PRAGMA foreign_keys=ON; BEGIN; INSERT INTO c (b) VALUES (1); COMMIT;".to_owned(), false),
        (
            "INSERT INTO p VALUES (1); INSERT INTO c (a) VALUES (1); PRAGMA foreign_keys=ON; DELETE FROM p; INSERT INTO c (a) SELECT count(*) + 5 FROM c; ".to_owned(),
            false,
        ),
    ] {
        for enforced in [false, true] {
            let mut sqlite = create(tables);
            let switch = DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY;
            sqlite.set_db_config(switch, enforced).unwrap();
            let result = run_script(&mut sqlite, &script);
            assert_eq!(result.is_ok(), works, "{script}: {result:?}");
            if let Err(error) = result {
                assert!(error.to_string().ends_with("FOREIGN KEY constraint failed"), "{error}");
            }
            assert_eq!(sqlite.db_config(switch).unwrap(), enforced);
        }
    }
}

#[test]
fn connection_settings_are_restored_after_a_script() {
    let script = "PRAGMA writable_schema=ON; PRAGMA legacy_alter_table=ON; PRAGMA recursive_triggers=ON; PRAGMA ignore_check_constraints=ON;
        PRAGMA journal_mode=MEMORY; PRAGMA cache_size=7; PRAGMA user_version=3; CREATE TABLE s (a CHECK (a > 0)); INSERT INTO s VALUES (-1); VACUUM; SELECT 1;";
    let settings = [
        "writable_schema",
        "legacy_alter_table",
        "recursive_triggers",
        "ignore_check_constraints",
        "journal_mode",
        "cache_size",
    ];
    let read_settings =
        |sqlite: &Connection| settings.map(|name| rows(sqlite, &format!("PRAGMA {name}")));
    let mut sqlite = memory();
    sqlite
        .set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)
        .unwrap();
    let before = read_settings(&sqlite);
    assert_eq!(run_script(&mut sqlite, script).unwrap(), 11);
    assert_eq!(read_settings(&sqlite), before);
    assert!(
        sqlite
            .db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE)
            .unwrap()
    );
    assert_eq!(rows(&sqlite, "PRAGMA user_version"), ["Integer(3)"]);
    sqlite.execute_batch("ATTACH ':memory:' AS free").unwrap();

    sqlite
        .execute_batch("BEGIN; INSERT INTO s VALUES (5)")
        .unwrap();
    run_script(&mut sqlite, "BEGIN; INSERT INTO s VALUES (6); COMMIT;").unwrap();
    run_script(&mut sqlite, "INSERT INTO s VALUES (7); x").unwrap_err();
    assert!(!sqlite.is_autocommit());
    assert_eq!(rows(&sqlite, "SELECT a FROM s").len(), 3);
    sqlite.execute_batch("ROLLBACK").unwrap();
    assert_eq!(rows(&sqlite, "SELECT a FROM s").len(), 1);
}

/// A dump in the format of recent versions of the `sqlite3` shell.
#[test]
fn dump_of_a_recent_sqlite3_shell_loads() {
    let dump = "/* WARNING: Script requires that SQLITE_DBCONFIG_DEFENSIVE be disabled */
PRAGMA foreign_keys=OFF;
BEGIN TRANSACTION;
PRAGMA writable_schema=ON;
INSERT INTO sqlite_schema(type,name,tbl_name,rootpage,sql)VALUES('table','v','v',0,'CREATE VIRTUAL TABLE v USING fts5vocab(f, row)');
CREATE TABLE IF NOT EXISTS \"t\"(id INTEGER PRIMARY KEY AUTOINCREMENT, a);
INSERT INTO t VALUES(1,unistr('a\\u000ab'));
CREATE TABLE IF NOT EXISTS sqlite_sequence(name,seq);
DELETE FROM sqlite_sequence;
INSERT INTO sqlite_sequence VALUES('t',9);
PRAGMA writable_schema=OFF;
COMMIT;
";
    let mut sqlite = memory();
    assert_eq!(run_script(&mut sqlite, dump).unwrap(), 11);
    assert_eq!(rows(&sqlite, "SELECT a FROM t"), ["\"a\\nb\""]);
    assert_eq!(
        rows(&sqlite, "SELECT seq FROM sqlite_sequence"),
        ["Integer(9)"]
    );
    let cut = dump.replace("COMMIT;", "ROLLBACK; -- due to errors");
    let error = run_script(&mut memory(), &cut).unwrap_err();
    assert!(
        error.to_string().contains("the database has errors"),
        "{error}"
    );
}

#[test]
fn the_output_of_recover_loads() {
    let script = b".dbconfig defensive off
BEGIN;
PRAGMA writable_schema = on;
PRAGMA encoding = 'UTF-8';
CREATE TABLE sqlite_sequence(name,seq);
CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, a);
INSERT OR IGNORE INTO 't'('id', 'a') VALUES (1, 'caf\xe9');
DELETE FROM sqlite_sequence;
INSERT OR IGNORE INTO 'sqlite_sequence'(_rowid_, 'name', 'seq') VALUES (1, 't', 9);
PRAGMA writable_schema = off;
COMMIT;
";
    for sizes in [[1], [1000]] {
        let mut sqlite = memory();
        run(&mut sqlite, Parts(script, sizes.iter().cycle()), |_| {}).unwrap();
        let stored = rows(&sqlite, "SELECT hex(a) || seq FROM t, sqlite_sequence");
        assert_eq!(stored, ["\"636166E99\""]);
    }
    let error = run_script(&mut memory(), ".dbconfig defensive off\nSELECT\0").unwrap_err();
    assert!(matches!(error, ScriptError::Nul { line: 2 }), "{error}");
}

#[test]
fn progress_reports_input_bytes() {
    let mut script = "CREATE TABLE t (a);\n".to_owned();
    script.push_str(
        &"INSERT INTO t VALUES ('some text that is neither long nor short');\n".repeat(50_000),
    );
    for bytes in [gzip(script.as_bytes()), script.into_bytes()] {
        let mut reports = Vec::new();
        run(&mut memory(), &bytes[..], |read| reports.push(read)).unwrap();
        assert!(
            reports.is_sorted()
                && reports.len() as u64 <= bytes.len() as u64 / sqlrep_script::PROGRESS_BYTES + 1
        );
        assert_eq!(reports.last(), Some(&(bytes.len() as u64)));
    }
    let cut = gzip(b"SELECT 1;");
    let error = run(&mut memory(), &cut[..cut.len() - 5], |_| {}).unwrap_err();
    assert!(
        matches!(error, ScriptError::Packed { .. }) && error.is_input(),
        "{error}"
    );
}

/// A reader that returns chunks of the given sizes.
struct Parts<'a>(&'a [u8], std::iter::Cycle<std::slice::Iter<'a, usize>>);

impl Read for Parts<'_> {
    fn read(&mut self, into: &mut [u8]) -> std::io::Result<usize> {
        let most = self.1.next().copied().unwrap_or(1);
        let (now, later) = self.0.split_at(self.0.len().min(into.len()).min(most));
        into[..now.len()].copy_from_slice(now);
        self.0 = later;
        Ok(now.len())
    }
}

#[test]
fn only_the_rows_of_a_dump_keep_bytes_that_are_not_utf8() {
    let script = b"/* WARNING */\nPRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n\
        CREATE TABLE t (v); -- caf\xe9\n\
        INSERT INTO t VALUES('caf\xe9'), /* \xe9 */ ('\xc3''\xc3\xa9\n\xe2\x82');\nCOMMIT;";
    for sizes in [[1], [3], [1000]] {
        let mut sqlite = memory();
        run(&mut sqlite, Parts(script, sizes.iter().cycle()), |_| {}).unwrap();
        let sql = "SELECT group_concat(typeof(v) || hex(v)) FROM t";
        let stored: String = sqlite.query_row(sql, [], |row| row.get(0)).unwrap();
        assert_eq!(stored, "text636166E9,textC327C3A90AE282");
    }
    for script in [
        &b"SELECT 1,\n\"caf\xe9\";"[..],
        b"\nINSERT INTO t VALUES ('caf\xe9');",
        b"UPDATE t\nSET v = 'caf\xe9';",
        b"\nINSERT INTO caf\xe9 VALUES(1);",
        b"SELECT 1 AS\ncaf\xe9;",
        b"CREATE TABLE t\n(v DEFAULT 'caf\xe9');",
        b"\xef\xbb\xbfSELECT\n'caf\xe9';",
    ] {
        let error = run(&mut memory(), script, |_| {}).unwrap_err();
        assert!(
            matches!(error, ScriptError::Encoding { line: 2, .. }),
            "{error}"
        );
    }
}

#[test]
fn a_script_that_only_resembles_a_dump_must_be_utf8() {
    for before in [
        "",
        "BEGIN TRANSACTION;",
        "PRAGMA foreign_keys=OFF;",
        "PRAGMA foreign_keys = OFF; BEGIN TRANSACTION;",
        "PRAGMA foreign_keys=OFF; BEGIN;",
        "PRAGMA foreign_keys=OFF; DELETE FROM t; BEGIN TRANSACTION;",
        "PRAGMA foreign_keys=OFF; BEGIN TRANSACTION; COMMIT;",
        "PRAGMA foreign_keys=OFF; BEGIN TRANSACTION; end;",
    ] {
        let script = [before.as_bytes(), b"\nINSERT INTO t VALUES('caf\xe9');"].concat();
        let error = Script::new(&script[..])
            .find_map(Result::err)
            .expect(before);
        assert_eq!(
            error.to_string(),
            "line 2: invalid UTF-8 data; save the file as UTF-8"
        );
    }
}

#[test]
fn a_dump_must_be_utf8_outside_its_rows() {
    for statement in [
        &b"INSERT INTO t VALUES ('caf\xe9');"[..],
        b"INSERT INTO caf\xe9 VALUES(1);",
        b"CREATE TABLE t (v DEFAULT 'caf\xe9');",
    ] {
        let script = [b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n", statement].concat();
        let error = Script::new(&script[..]).find_map(Result::err).unwrap();
        assert!(
            matches!(error, ScriptError::Encoding { line: 3, .. }),
            "{error}"
        );
    }
}

fn describe(script: impl Iterator<Item = Result<Statement, ScriptError>>) -> Vec<String> {
    script.map(|one| format!("{one:?}")).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn chunk_boundaries_do_not_affect_the_result(
        fragments in prop::collection::vec(
            prop::sample::select(vec![
                ";", "'", "''", "\"", "`", "[", "]", "-", "--", "/", "*", "/*", "*/", "\n", "\r\n", " ", "\u{feff}", "é", "😀", ".", "\0", "x",
                "CREATE ", "TEMP ", "TRIGGER ", "BEGIN ", "END", "EXPLAIN ", "SELECT 1", "INSERT INTO t VALUES (';\n');",
            ]),
            0..40,
        ),
        sizes in prop::collection::vec(1_usize..20, 1..5),
        wide in any::<bool>(),
    ) {
        let text = format!("\u{feff}{}", fragments.concat());
        let whole = describe(Script::new(text.as_bytes()));
        let bytes = match wide {
            true => utf16(&text, u16::to_le_bytes),
            false => text.into_bytes(),
        };
        let parts = describe(Script::new(Parts(&bytes, sizes.iter().cycle())));
        prop_assert_eq!(parts, whole);
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..100), gzip in any::<bool>()) {
        let bytes = if gzip { [&[0x1f, 0x8b, 8, 0][..], &bytes].concat() } else { bytes };
        let mut sqlite = memory();
        drop(run(&mut sqlite, &bytes[..], |_| {}));
        prop_assert!(sqlite.is_autocommit());
    }
}
