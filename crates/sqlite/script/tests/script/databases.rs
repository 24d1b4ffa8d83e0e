//! Databases that are difficult to dump as SQL.

use rusqlite::Connection;
use rusqlite::types::ValueRef;

/// The name of each database and the SQL that creates it.
pub(crate) const ALL: [(&str, &str); 20] = [
    ("empty", ""),
    (
        "values",
        "CREATE TABLE v (a);
         INSERT INTO v VALUES (NULL), (0), (-1), (9223372036854775807), (-9223372036854775808), (1.0), (-0.0), (0.1),
            (0.765847), (1e-5), (123456789.125), (1e300), (5e-324), (2.2250738585072014e-308), (1.7976931348623157e308),
            (1e999), (-1e999), (''), ('it''s'), ('a;b'), (x''), (x'00ff'), ('1'), ('é€😀'), ('NULL'), ('\\n\\r\\0');",
    ),
    (
        "control characters",
        "CREATE TABLE c (a TEXT, b);
         INSERT INTO c VALUES (char(13, 10), char(10)), (char(0), 'a' || char(0) || 'b'), ('\\n' || char(10, 13, 13), char(26)),
            ('.mode' || char(10) || '.quit' || char(10), 'x' || char(10) || ';' || char(10) || '--'), (char(65279) || 'x', char(0, 0));",
    ),
    (
        "no characters",
        "CREATE TABLE n (a TEXT, b); INSERT INTO n VALUES (CAST(x'ff41' AS TEXT), CAST(x'c3' AS TEXT)), (CAST(x'00d800' AS TEXT), CAST(x'41004200' AS TEXT));",
    ),
    (
        "names",
        "CREATE TABLE \"a b\" (\"select\", \"a\"\"b\", [c;d], `e;f`, 'g', \"ü\");
         INSERT INTO \"a b\" VALUES (1, 2, 3, 4, 5, 6);
         CREATE TABLE \"table\" (\"\"); INSERT INTO \"table\" VALUES (1);
         CREATE TABLE \"it's; -- \"\"here\"\"\" (a); INSERT INTO \"it's; -- \"\"here\"\"\" VALUES (1);
         CREATE TABLE 'single' (a DEFAULT \"text\" CHECK (a <> \"text;\")); CREATE TABLE [brackets] (a); CREATE TABLE `ticks` (a);
         CREATE INDEX \"i;i\" ON \"a b\" (\"select\");",
    ),
    (
        "comments",
        "CREATE TABLE t (a -- one; two
           , b /* ; */) -- behind
         ;
         INSERT INTO t VALUES (1, 2);
         CREATE VIEW v AS SELECT 1 -- a view
         ;
         CREATE VIEW w AS SELECT '--' /* x */;
         CREATE INDEX i ON t (a) -- an index
         ;",
    ),
    (
        "WITHOUT ROWID",
        "CREATE TABLE w (a TEXT, b INT, c, PRIMARY KEY (b DESC, a)) WITHOUT ROWID;
         INSERT INTO w VALUES ('x', 1, 'a'), ('y', 2, 'b'), ('a', 2, NULL);",
    ),
    (
        "generated columns",
        "CREATE TABLE g (a INT, b AS (a * 2), c INT, d AS (a + c) STORED, e); INSERT INTO g VALUES (1, 2, 3), (4, 5, 6); CREATE INDEX gi ON g (d);",
    ),
    (
        "AUTOINCREMENT",
        "CREATE TABLE a (id INTEGER PRIMARY KEY AUTOINCREMENT, x); INSERT INTO a (x) VALUES (1), (2), (3); DELETE FROM a WHERE id > 1;
         CREATE TABLE b (id INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO b VALUES (100);
         CREATE TABLE hidden (oid INTEGER PRIMARY KEY AUTOINCREMENT, rowid, _rowid_); INSERT INTO hidden VALUES (5, 6, 7);
         CREATE TABLE never (id INTEGER PRIMARY KEY AUTOINCREMENT);",
    ),
    (
        "AUTOINCREMENT that is gone",
        "CREATE TABLE a (id INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO a VALUES (5); DROP TABLE a; CREATE TABLE t (a);",
    ),
    (
        "STRICT",
        "CREATE TABLE s (i INT, r REAL, t TEXT, b BLOB, a ANY) STRICT;
         INSERT INTO s VALUES (1, 2.5, 'x', x'01', '001'), (2, 3, 'a' || char(10), x'', 1.0), (3, 1e999, '', NULL, 5e-324);",
    ),
    (
        "affinities",
        "CREATE TABLE f (i INTEGER, r REAL, n NUMERIC, t TEXT, b BLOB);
         INSERT INTO f VALUES ('12', '12', '12', 12, 12), ('x', 'x', 'x', 1.5, '5'), (1e20, 1, 1e20, 1e20, 1e20), (x'31', x'31', x'31', x'31', x'31');",
    ),
    (
        "ANALYZE",
        "CREATE TABLE t (a, b); CREATE INDEX ta ON t (a); CREATE INDEX tb ON t (b, a);
         WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 500) INSERT INTO t SELECT i % 7, 'x' || i FROM n; ANALYZE;",
    ),
    (
        "row numbers",
        "CREATE TABLE r (a); INSERT INTO r VALUES (1), (2), (3), (4), (5), (6); DELETE FROM r WHERE a IN (1, 4);
         INSERT INTO r (rowid, a) VALUES (-9223372036854775808, 'first'), (-5, 'below'), (-4, 'too'), (9223372036854775807, 'last');
         CREATE TABLE taken (rowid, _rowid_, oid); INSERT INTO taken VALUES (7, 8, 9);
         CREATE TABLE one_taken (rowid, a); INSERT INTO one_taken (oid, rowid, a) VALUES (7, 8, 9);
         CREATE TABLE down (id INTEGER PRIMARY KEY DESC); INSERT INTO down VALUES (9), (3);",
    ),
    (
        "triggers and views",
        "CREATE TABLE t (a); CREATE TABLE log (a);
         CREATE VIEW v AS SELECT a FROM t;
         CREATE TRIGGER z INSTEAD OF INSERT ON v BEGIN INSERT INTO t VALUES (new.a); SELECT CASE WHEN 1 THEN 2 END; END;
         CREATE TRIGGER a AFTER INSERT ON t BEGIN INSERT INTO log VALUES (new.a || ';'); END;
         INSERT INTO v VALUES (1); CREATE UNIQUE INDEX u ON t (a) WHERE a > 0; CREATE INDEX e ON t (a || 'x' COLLATE NOCASE);",
    ),
    (
        "broken foreign keys",
        "PRAGMA foreign_keys=OFF; CREATE TABLE child (a REFERENCES parent); CREATE TABLE parent (id PRIMARY KEY); INSERT INTO child VALUES (1);",
    ),
    (
        "FTS and R-trees",
        "CREATE VIRTUAL TABLE f USING fts5 (a, b, tokenize = 'porter unicode61'); INSERT INTO f VALUES ('running; fast', 'it''s'), ('walks', '');
         CREATE VIRTUAL TABLE \"f 4\" USING fts4 (a); INSERT INTO \"f 4\" VALUES ('old words');
         CREATE VIRTUAL TABLE r USING rtree (id, x0, x1); INSERT INTO r VALUES (1, 0.5, 1.5), (2, 3, 4);
         CREATE TABLE notes (body); INSERT INTO notes VALUES ('one'), ('two'), ('three'); DELETE FROM notes WHERE body = 'one';
         CREATE VIRTUAL TABLE n USING fts5 (body, content = 'notes'); INSERT INTO n (n) VALUES ('rebuild');
         CREATE VIRTUAL TABLE words USING fts5vocab (f, row);
         CREATE TRIGGER ni AFTER INSERT ON notes BEGIN INSERT INTO n (rowid, body) VALUES (new.rowid, new.body); END;",
    ),
    ("header", "PRAGMA user_version = -5; PRAGMA application_id = 1234567; CREATE TABLE t (a);"),
    (
        "UTF-16le",
        "PRAGMA encoding = 'UTF-16le'; CREATE TABLE ü (a, b TEXT);
         INSERT INTO ü VALUES ('é€😀', 'a' || char(0, 10)), (x'00ff', 1.5), (CAST(x'00d84100' AS TEXT), char(65279) || 'x'), (5, NULL);",
    ),
    (
        "UTF-16be",
        "PRAGMA encoding = 'UTF-16be'; CREATE TABLE t (a); INSERT INTO t VALUES ('é😀'), (CAST(x'd8000041' AS TEXT)), (x'61');",
    ),
];

pub(crate) fn memory() -> Connection {
    Connection::open_in_memory().unwrap()
}

pub(crate) fn create(sql: &str) -> Connection {
    let sqlite = memory();
    sqlite.execute_batch(sql).unwrap();
    sqlite
}

pub(crate) fn dump_text(sqlite: &Connection) -> String {
    let mut text = Vec::new();
    sqlrep_script::dump(sqlite, &[], &mut text).unwrap();
    String::from_utf8(text).unwrap()
}

/// Reads the contents with SELECT, independently of the dump code: the schema, and every row with
/// its rowid and types. Empty internal tables are ignored.
pub(crate) fn contents(sqlite: &Connection) -> Vec<String> {
    let schema = "SELECT type, name, tbl_name, sql FROM sqlite_master WHERE name NOT LIKE 'sqlite\\_%' ESCAPE '\\' ORDER BY type, name";
    let mut all = rows(sqlite, schema);
    let names = "SELECT name FROM pragma_table_list WHERE schema = 'main' AND name <> 'sqlite_schema' AND type <> 'view' ORDER BY name";
    let mut names = sqlite.prepare(names).unwrap();
    let names = names.query_map([], |row| row.get::<_, String>(0)).unwrap();
    for name in names.map(Result::unwrap) {
        let table = format!("\"{}\"", name.replace('"', "\"\""));
        let numbered = format!("SELECT rowid, * FROM {table} ORDER BY rowid");
        let rows = match !name.starts_with("sqlite_") && sqlite.prepare(&numbered).is_ok() {
            true => rows(sqlite, &numbered),
            false => rows(sqlite, &format!("SELECT * FROM {table}")),
        };
        all.extend(rows.into_iter().map(|row| format!("{name}: {row}")));
    }
    all
}

pub(crate) fn rows(sqlite: &Connection, sql: &str) -> Vec<String> {
    let mut select = sqlite.prepare(sql).unwrap();
    let columns = select.column_count();
    let mut rows = select.query([]).unwrap();
    let mut all = Vec::new();
    while let Some(row) = rows.next().unwrap() {
        let values = (0..columns).map(|column| match row.get_ref(column).unwrap() {
            ValueRef::Real(real) => format!("{:x}", real.to_bits()),
            ValueRef::Text(text) => format!("{:?}", String::from_utf8_lossy(text)),
            other => format!("{other:?}"),
        });
        all.push(values.collect::<Vec<_>>().join(" "));
    }
    all
}
