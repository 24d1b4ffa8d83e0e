//! Databases whose schema needs a module, a function or a collation that the connection lacks.

use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;
use sqlrep_script::{check_integrity, dump, missing_parts, run};
use tempfile::NamedTempFile;

/// Runs `sql` on a connection that has the functions `f1` to `f7` and the collations `c1` and `c2`,
/// and returns another connection to the database.
fn database(sql: &str) -> (Connection, NamedTempFile) {
    let file = NamedTempFile::new().unwrap();
    let sqlite = Connection::open(file.path()).unwrap();
    for number in 1..=7 {
        let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
        let name = format!("f{number}");
        sqlite
            .create_scalar_function(&*name, -1, flags, |_| Ok(1))
            .unwrap();
    }
    for name in ["c1", "c2"] {
        sqlite.create_collation(name, |a, b| b.cmp(a)).unwrap();
    }
    sqlite
        .execute_batch(&format!("BEGIN; {sql}; COMMIT"))
        .unwrap();
    (Connection::open(file.path()).unwrap(), file)
}

fn described(sqlite: &Connection) -> Vec<String> {
    let parts = missing_parts(sqlite).unwrap();
    let short = |part: String| part.replace(", which isn't available", "");
    parts.iter().map(ToString::to_string).map(short).collect()
}

const GEOPOLY: &str = "CREATE TABLE g_node (data); INSERT INTO g_node VALUES ('shape');
    PRAGMA writable_schema = ON; INSERT INTO sqlite_schema
    VALUES ('table', 'g', 'g', 0, 'CREATE VIRTUAL TABLE g USING \"geopoly\"(a, other(b))')";

#[test]
fn every_missing_part_is_named_once() {
    let (sqlite, _file) = database(&format!(
        r#"CREATE TABLE f4 (a COLLATE c1 CHECK (NOT f1(a)), b DEFAULT (1 + "f2"()), c AS (f3(a)));
        CREATE UNIQUE INDEX i ON f4 (f4(a), b COLLATE [c2]) WHERE f5(F1(a));
        CREATE VIEW v AS SELECT lower(f6(a)) AS b FROM f4, series(1);
        CREATE TRIGGER r AFTER INSERT ON f4 WHEN f7() BEGIN SELECT 1; END; {GEOPOLY}"#
    ));
    let expected = [
        "table f4 needs the collation c1",
        "table f4 needs the function f1",
        "table f4 needs the function f2",
        "table f4 needs the function f3",
        "index i needs the function f4",
        "index i needs the collation c2",
        "index i needs the function f5",
        "view v needs the function f6",
        "view v needs the function series",
        "trigger r needs the function f7",
        "table g needs the module geopoly",
    ];
    assert_eq!(described(&sqlite), expected);
}

#[test]
fn other_names_before_a_parenthesis_are_not_reported() {
    let (sqlite, _file) = database(
        "CREATE TABLE t (key VARCHAR(9) COLLATE NoCase, match DECIMAL(5, 2) NOT NULL CHECK (match
            NOT IN (1) AND (CAST(key AS UNSIGNED INT(4)) LIKE ('f1()'))), UNIQUE (key),
            CHECK (abs(match) /* f2() */), FOREIGN KEY (match) REFERENCES t(key));
        CREATE INDEX i ON t(key) WHERE (key IS NOT (1));
        CREATE VIRTUAL TABLE s USING FTS5(a, tokenize = 'porter');
        CREATE VIEW v(a) AS WITH RECURSIVE x(a) AS (VALUES (1)), y(a) AS NOT MATERIALIZED (SELECT 1),
            z(a) AS (SELECT(1) UNION ALL VALUES (2))
            SELECT count(*) FILTER (WHERE 1) OVER (ORDER BY (1)) FROM json_each('[]'), s('word')
            JOIN pragma_table_info('t') ON (1) JOIN x USING (a) WHERE NOT EXISTS (SELECT 1);
        CREATE TRIGGER r AFTER UPDATE ON t BEGIN
            INSERT INTO t(key) VALUES (1), (2) ON CONFLICT (key) DO UPDATE SET (key) = (3);
            SELECT RAISE(ABORT, 'no');
        END",
    );
    assert_eq!(described(&sqlite), [""; 0]);
}

#[test]
fn the_dump_of_a_table_with_a_missing_module_keeps_its_data() {
    let (sqlite, _file) = database(&format!("CREATE TABLE other (a); {GEOPOLY}"));
    let mut text = Vec::new();
    assert_eq!(
        dump(&sqlite, &["g".to_owned()], &mut text).unwrap().tables,
        2
    );
    let mut copy = Connection::open_in_memory().unwrap();
    run(&mut copy, &text[..], |_| {}).unwrap();
    let data = copy.query_row("SELECT data FROM g_node", [], |row| row.get::<_, String>(0));
    assert_eq!(data.unwrap(), "shape");
    assert_eq!(described(&copy), ["table g needs the module geopoly"]);
}

#[test]
fn the_integrity_check_skips_only_the_tables_that_need_a_missing_part() {
    let (sqlite, _file) = database(&format!(
        "CREATE TABLE a (x); CREATE INDEX i ON a (f1(x)); CREATE TABLE b (x COLLATE c1 UNIQUE);
        CREATE TABLE \"5\" (x CHECK (x > 0)); PRAGMA ignore_check_constraints = ON;
        INSERT INTO \"5\" VALUES (0); {GEOPOLY}"
    ));
    let found = check_integrity(&sqlite, false).unwrap();
    assert_eq!(found.problems, ["CHECK constraint failed in 5"]);
    let skipped = [
        "table a wasn't checked: unknown function: f1()",
        "table b wasn't checked: no such collation sequence: c1",
    ];
    assert_eq!(found.skipped, skipped);
}
