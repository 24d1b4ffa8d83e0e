//! Compares `ALTER COLUMN` with a table that plain SQLite rebuilds under the new definition.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

use rusqlite::config::DbConfig;
use rusqlite::types::Value;
use rusqlite::{Connection, Result, Statement};
use sqlrep_alter::{AlterColumn, Host};

struct Unrestricted;

impl Host for Unrestricted {
    fn compile<'c>(&mut self, sqlite: &'c Connection, sql: &str) -> Result<Statement<'c>> {
        sqlite.prepare(sql)
    }
}

fn open(sql: &str) -> Connection {
    let sqlite = Connection::open_in_memory().unwrap();
    let defensive = DbConfig::SQLITE_DBCONFIG_DEFENSIVE;
    sqlite.set_db_config(defensive, true).unwrap();
    sqlite.execute_batch("PRAGMA foreign_keys=ON").unwrap();
    sqlite.execute_batch(sql).unwrap();
    sqlite
}

fn alter(sqlite: &Connection, sql: &str) -> Result<()> {
    let (statement, rest) = AlterColumn::parse(sql).unwrap();
    assert_eq!(rest, "");
    statement.apply(sqlite, &mut Unrestricted)
}

fn rows(sqlite: &Connection, sql: &str) -> Vec<Vec<Value>> {
    let mut statement = sqlite.prepare(sql).unwrap();
    let count = statement.column_count();
    let all = statement.query_map([], |row| (0..count).map(|at| row.get(at)).collect());
    all.unwrap().map(Result::unwrap).collect()
}

fn text(sqlite: &Connection, sql: &str) -> String {
    sqlite.query_row(sql, [], |row| row.get(0)).unwrap()
}

const DEFINITIONS: [&str; 12] = [
    "",
    "INT",
    "INTEGER DEFAULT '7'",
    "TEXT",
    "TEXT DEFAULT 7",
    "TEXT COLLATE NOCASE DEFAULT 'b'",
    "REAL DEFAULT 7",
    "BLOB",
    "ANY DEFAULT '7.0'",
    "NUMERIC NOT NULL DEFAULT 1.5",
    "TEXT NOT NULL DEFAULT 'x'",
    "ANY CHECK (t.c <> 3)",
];

const VALUES: [&str; 3] = [
    "(3), (4.0), (4.5), ('05'), ('6.0'), ('a'), ('B'), (x'31'), (NULL), (9007199254740993)",
    "(1), (2)",
    "(1), ('1'), ('01'), ('b'), ('B')",
];

/// Returns the statements that add the column under test and everything that depends on it.
fn dependents(definition: &str, values: &str) -> String {
    let unique = if values == VALUES[0] { "" } else { "UNIQUE" };
    format!(
        "ALTER TABLE t ADD COLUMN c {definition};
         ALTER TABLE t ADD COLUMN g ANY AS (typeof(c) || (c = 'b'));
         CREATE {unique} INDEX plain ON t (c);
         CREATE INDEX expression ON t (quote(c), g);
         CREATE INDEX partial ON t (id) WHERE c > 'a';"
    )
}

#[test]
fn every_pair_of_definitions_gives_the_rows_of_a_rebuilt_table() {
    let (mut altered, mut rejected) = (0, 0);
    for options in ["", "STRICT", "WITHOUT ROWID"] {
        let create = format!("CREATE TABLE t (id INTEGER PRIMARY KEY) {options};");
        for (old, values) in DEFINITIONS.iter().flat_map(|old| VALUES.map(|v| (old, v))) {
            // The first row predates the column.
            let sqlite = open(&format!("{create} INSERT INTO t VALUES (0)"));
            let fill = format!(
                "{} INSERT OR IGNORE INTO t (id, c)
                 SELECT row_number() OVER (), column1 FROM (VALUES {values})",
                dependents(old, values)
            );
            if sqlite.execute_batch(&fill).is_err() {
                continue;
            }
            let (all, before) = ("SELECT * FROM t ORDER BY id", "SELECT * FROM sqlite_schema");
            let (old_rows, old_schema) = (rows(&sqlite, all), rows(&sqlite, before));
            for new in DEFINITIONS {
                let case = format!("{options}: {old} to {new} with {values}");
                let oracle = open(&create);
                let rebuilt = oracle
                    .execute_batch(&dependents(new, values))
                    .and_then(|()| {
                        let insert = "INSERT INTO t (id, c) VALUES (?1, ?2)";
                        let copy = |row: &Vec<Value>| oracle.execute(insert, (&row[0], &row[1]));
                        old_rows.iter().try_for_each(|row| copy(row).map(drop))
                    });
                sqlite.execute_batch("BEGIN").unwrap();
                let result = alter(&sqlite, &format!("ALTER TABLE t ALTER COLUMN c TO c {new}"));
                assert_eq!(
                    result.is_ok(),
                    rebuilt.is_ok(),
                    "{case}: {result:?} {rebuilt:?}"
                );
                assert_eq!(text(&sqlite, "PRAGMA integrity_check"), "ok", "{case}");
                if result.is_ok() {
                    altered += 1;
                    assert_eq!(rows(&sqlite, all), rows(&oracle, all), "{case}");
                    let columns = "PRAGMA table_xinfo(t)";
                    assert_eq!(rows(&sqlite, columns), rows(&oracle, columns), "{case}");
                } else {
                    rejected += 1;
                    assert_eq!(rows(&sqlite, all), old_rows, "{case}");
                    assert_eq!(rows(&sqlite, before), old_schema, "{case}");
                }
                sqlite.execute_batch("ROLLBACK").unwrap();
                assert_eq!(rows(&sqlite, all), old_rows, "{case}");
            }
        }
    }
    assert!(altered > 500 && rejected > 100, "{altered} {rejected}");
}

#[test]
fn nothing_cascades_and_no_trigger_fires() {
    let sqlite = open(
        "CREATE TABLE p (id INTEGER PRIMARY KEY AUTOINCREMENT, k INT UNIQUE, s AS (quote(k)) STORED);
         CREATE TABLE c (id REFERENCES p ON DELETE CASCADE, k REFERENCES p (k) ON UPDATE SET NULL);
         CREATE TABLE log (a);
         CREATE TRIGGER g AFTER UPDATE ON p BEGIN INSERT INTO log VALUES (new.k); END;
         CREATE VIEW v AS SELECT k, s FROM p;
         INSERT INTO p (id, k) VALUES (5, 1), (9, 2);
         INSERT INTO c VALUES (5, 1);
         DELETE FROM p WHERE id = 9",
    );
    let others = "SELECT * FROM sqlite_schema WHERE name <> 'p'";
    let state = "SELECT *, (SELECT count(*) FROM log) FROM c, sqlite_sequence";
    let before = (rows(&sqlite, others), rows(&sqlite, state));
    alter(&sqlite, "ALTER TABLE p ALTER COLUMN k TO k TEXT UNIQUE").unwrap();
    assert_eq!((rows(&sqlite, others), rows(&sqlite, state)), before);
    assert_eq!(text(&sqlite, "SELECT typeof(k) || s FROM v"), "text'1'");
    assert!(rows(&sqlite, "PRAGMA foreign_key_check").is_empty());
    // Triggers and foreign keys are enabled again.
    let changes = "DELETE FROM c; UPDATE p SET k = 8; INSERT INTO c VALUES (5, 8); DELETE FROM p";
    sqlite.execute_batch(changes).unwrap();
    assert_eq!(text(&sqlite, "SELECT a FROM log"), "8");
    assert!(rows(&sqlite, "SELECT * FROM c").is_empty());
}

#[test]
fn reference_is_added_and_removed_without_checking_existing_rows() {
    let sqlite = open(
        "CREATE TABLE users (id INT PRIMARY KEY); CREATE TABLE emails (user_id INT, email TEXT);
         INSERT INTO emails VALUES (1, 'a')",
    );
    let start = "ALTER TABLE `emails` ALTER COLUMN \"user_id\" TO \"user_id\" INT";
    let orphan = "INSERT INTO emails VALUES (2, 'b')";
    alter(&sqlite, &format!("{start} REFERENCES users(id)")).unwrap();
    assert_eq!(
        text(
            &sqlite,
            "SELECT sql FROM sqlite_schema WHERE name = 'emails'"
        ),
        "CREATE TABLE emails (\"user_id\" INT REFERENCES users(id), email TEXT)"
    );
    let error = sqlite.execute_batch(orphan).unwrap_err();
    assert_eq!(error.to_string(), "FOREIGN KEY constraint failed");
    alter(&sqlite, start).unwrap();
    sqlite.execute_batch(orphan).unwrap();
}

#[test]
fn temporary_table_hides_the_table_of_the_same_name() {
    let sqlite = open(
        "CREATE TABLE \";)\"\",\" (a); CREATE TEMP TABLE \";)\"\",\" (a);
         INSERT INTO [;)\",] VALUES (1)",
    );
    let default = |schema| {
        let sql = format!("SELECT dflt_value FROM pragma_table_info(';)\",', '{schema}')");
        text(&sqlite, &sql)
    };
    let sql = "ALTER TABLE [;)\",] ALTER COLUMN a TO a TEXT DEFAULT 1";
    assert!(
        AlterColumn::parse(sql)
            .unwrap()
            .0
            .is_temporary(&sqlite)
            .unwrap()
    );
    alter(&sqlite, sql).unwrap();
    alter(
        &sqlite,
        "ALTER TABLE MAIN.[;)\",] ALTER COLUMN A TO a DEFAULT 2",
    )
    .unwrap();
    assert_eq!([default("temp"), default("main")], ["1", "2"]);
    assert_eq!(text(&sqlite, "SELECT a FROM [;)\",]"), "1");
}

#[test]
fn invalid_and_unsupported_changes_are_rejected_by_name() {
    let sqlite = open(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, u UNIQUE ON CONFLICT REPLACE, a, g AS (a));
         INSERT INTO t VALUES (1, '1', NULL), (2, '01', 2);
         CREATE TABLE w (k TEXT PRIMARY KEY) WITHOUT ROWID;
         CREATE TABLE s (a INT) STRICT;
         CREATE TABLE n (id INTEGER PRIMARY KEY AUTOINCREMENT);
         CREATE TEMP TRIGGER watch AFTER UPDATE ON s BEGIN SELECT 1; END;
         CREATE VIEW v AS SELECT a FROM t;
         CREATE VIRTUAL TABLE f USING fts5(a)",
    );
    let state = "SELECT * FROM sqlite_schema, t";
    let before = rows(&sqlite, state);
    for (table, column, definition, expected) in [
        ("none", "a", "a", "no such table: none"),
        ("other.t", "a", "a", "no such table: other.t"),
        ("t", "b", "b", "no such column: \"b\""),
        ("v", "a", "a", "view v may not be altered"),
        ("f", "a", "a", "virtual tables may not be altered"),
        ("f_data", "block", "block", "table f_data may not be"),
        ("sqlite_sequence", "seq", "seq", "may not be altered"),
        ("t", "a", "b", "use RENAME COLUMN"),
        ("t", "a", "a 1 2", "near \"1\": syntax error"),
        ("t", "a", "a, b", "near \",\": syntax error"),
        ("t", "a", "a) STRICT", "near \")\": syntax error"),
        ("t", "a", "a CHECK (a", "incomplete input"),
        ("t", "a", "a DEFAULT 'x", "incomplete input"),
        ("t", "a", "a CHECK (b)", "no such column: b"),
        ("t", "a", "a CHECK (a > ?)", "parameters prohibited"),
        ("t", "a", "a COLLATE none", "no such collation sequence"),
        ("t", "a", "a PRIMARY KEY", "table \"t\" has more than one"),
        ("t", "a", "a UNIQUE", "UNIQUE"),
        ("t", "a", "a AS (1)", "generated column"),
        ("t", "a", "a NOT NULL DEFAULT 1", "NULL value in t.a"),
        ("t", "a", "a CHECK (a > 2)", "CHECK constraint failed in t"),
        ("t", "g", "g", "generated column"),
        ("t", "u", "u", "UNIQUE"),
        ("t", "u", "u INT UNIQUE ON CONFLICT REPLACE", "failed: t.u"),
        ("t", "id", "id INTEGER", "PRIMARY KEY"),
        ("t", "id", "id INT PRIMARY KEY", "PRIMARY KEY"),
        ("t", "id", "id INTEGER PRIMARY KEY DESC", "PRIMARY KEY"),
        ("n", "id", "id INTEGER PRIMARY KEY", "PRIMARY KEY"),
        ("w", "k", "k INT PRIMARY KEY", "PRIMARY KEY"),
        ("w", "k", "k TEXT PRIMARY KEY DESC", "PRIMARY KEY"),
        ("w", "k", "k TEXT PRIMARY KEY COLLATE RTRIM", "PRIMARY KEY"),
        ("s", "a", "a DATE", "unknown datatype for s.a"),
        ("s", "a", "a TEXT", "TEMP trigger"),
    ] {
        let sql = format!("ALTER TABLE {table} ALTER COLUMN {column} TO {definition}");
        let error = alter(&sqlite, &sql).unwrap_err().to_string();
        assert!(error.contains(expected), "{sql}: {error}");
        assert!(sqlite.is_autocommit(), "{sql}");
        assert_eq!(rows(&sqlite, state), before, "{sql}");
    }
    let protected = sqlite.execute_batch("DELETE FROM f_data").unwrap_err();
    assert!(protected.to_string().contains("may not be modified"));
}

#[test]
fn full_text_index_keeps_the_earlier_changes_of_the_transaction() {
    let sqlite = open(
        "CREATE TABLE t (a); CREATE VIRTUAL TABLE f USING fts5(x);
         CREATE VIRTUAL TABLE g USING fts4(x);
         BEGIN; INSERT INTO f VALUES ('one'); INSERT INTO g VALUES ('one')",
    );
    let more = "INSERT INTO f VALUES ('one'); INSERT INTO g VALUES ('one')";
    let count = "SELECT count(*) || '' FROM f('one'), g WHERE g MATCH 'one'";
    alter(&sqlite, "ALTER TABLE t ALTER COLUMN a TO a TEXT").unwrap();
    sqlite.execute_batch(more).unwrap();
    sqlrep_alter::reload_schema(&sqlite, "main").unwrap();
    sqlite.execute_batch(more).unwrap();
    assert_eq!(text(&sqlite, count), "9");
    sqlite.execute_batch("COMMIT").unwrap();
    assert_eq!(text(&sqlite, count), "9");
    assert_eq!(text(&sqlite, "PRAGMA integrity_check"), "ok");
}
