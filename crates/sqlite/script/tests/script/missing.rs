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

/// Runs `sql`, and then replaces text in the schema.
fn edited(sql: &str, from: &str, to: &str) -> (Connection, NamedTempFile) {
    let edit = format!("UPDATE sqlite_schema SET sql = replace(sql, '{from}', '{to}')");
    database(&format!("{sql}; PRAGMA writable_schema = ON; {edit}"))
}

#[test]
fn a_missing_tokenizer_is_not_damage() {
    for module in ["fts4", "fts5"] {
        let sql = format!(
            "CREATE VIRTUAL TABLE f USING {module}(x, tokenize=porter); INSERT INTO f VALUES ('a')"
        );
        let (sqlite, _file) = edited(&sql, "porter", "own");
        let found = check_integrity(&sqlite, false).unwrap();
        assert_eq!(
            (found.problems.len(), found.skipped.len()),
            (0, 1),
            "{found:?}"
        );
    }
}

#[test]
fn the_order_of_a_replaced_collation_is_not_damage_but_a_wrong_entry_is() {
    let fill = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 300)
        INSERT INTO t SELECT 'x' || i, 'y' || i FROM n";
    let indexed = "(x, y); CREATE INDEX i ON t (x COLLATE c1)";
    for (table, to, is_damaged) in [
        (indexed, "x COLLATE NOCASE", false),
        (
            "(x COLLATE c1 PRIMARY KEY, y UNIQUE) WITHOUT ROWID",
            "x COLLATE NOCASE",
            false,
        ),
        (indexed, "y COLLATE NOCASE", true),
        (indexed, "x", true),
    ] {
        let (sqlite, _file) = edited(
            &format!("CREATE TABLE t {table}; {fill}"),
            "x COLLATE c1",
            to,
        );
        let found = check_integrity(&sqlite, false).unwrap();
        assert_eq!(
            found.problems.is_empty(),
            !is_damaged,
            "{table} {to}: {found:?}"
        );
        assert_eq!(found.skipped.is_empty(), is_damaged, "{found:?}");
    }
}

/// Checks that the format is stable.
#[test]
fn a_dump_declares_what_depends_on_the_application() {
    let sql = "CREATE TABLE t (x, y COLLATE c2 CHECK (f1(y))); CREATE INDEX i ON t (x COLLATE c1);
        INSERT INTO t (x) VALUES ('a'), ('b'), ('c')";
    let (sqlite, _file) = edited(sql, "c1", "NOCASE");
    let mut text = Vec::new();
    dump(&sqlite, &[], &mut text).unwrap();
    let text = String::from_utf8(text).unwrap();
    let expected = [
        r#"PRAGMA sqlrep_collation="c2";"#,
        r#"PRAGMA sqlrep_function="f1";"#,
        r#"PRAGMA sqlrep_application_index="i";"#,
    ];
    assert_eq!(text.lines().collect::<Vec<_>>()[3..6], expected);
    let warning = text.lines().nth(2).unwrap();
    assert!(warning.starts_with("-- sqlrep warning: "), "{warning}");
    let mut copy = Connection::open_in_memory().unwrap();
    run(&mut copy, text.replace(expected[2], "").as_bytes(), |_| {}).unwrap();
    assert!(copy.prepare("SELECT f1(1)").is_err());
    assert_eq!(described(&copy), described(&sqlite));
}
