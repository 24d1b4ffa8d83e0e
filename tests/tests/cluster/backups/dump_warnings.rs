//! Dumps that may not restore their database.

use crate::harness::cluster::Cluster;
use crate::harness::command::sqlrep;
use rusqlite::Connection;

#[test]
fn a_dump_warns_if_it_may_not_restore_the_database() {
    let (cluster, directory) = (Cluster::start(1), tempfile::tempdir().unwrap());
    let address = format!("--addr=http://{}", cluster.nodes[0].http);
    let at = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    let run = |arguments: &[&str]| {
        let run = sqlrep(&[arguments, &[&address]].concat(), "");
        assert_eq!(run.code, Some(0), "{arguments:?}: {run:?}");
        run.err
    };
    let sound = "(x NOT NULL CHECK (hex(x)), 'a' TEXT AS (length(x) + 0) STORED,
        [b c] REAL AS (9007199254740993) STORED, d INT AS (CAST(1 AS TEXT)) STORED, e AS (x))";
    let partial = "(x); CREATE INDEX i ON t (x) WHERE x > ''";
    // Editing the schema stands in for an application's own definitions.
    for (table, from, to, cause) in [
        (sound, "hex", "own", None),
        ("(x ANY)", "ANY", "COLLATE own", None),
        ("(x ANY UNIQUE)", "ANY", "COLLATE [o\nwn]", Some("o wn")),
        ("(x ANY UNIQUE)", "ANY", "COLLATE NOCASE", Some("autoindex")),
        ("(x, y AS (hex(x)))", "hex", "own", Some("own")),
        (
            "(x, y AS (hex(x)) STORED)",
            "hex",
            "lower",
            Some("column y"),
        ),
        ("(x, y ANY)", "ANY", "NOT NULL", Some("NULL value")),
        ("(x INT)", ")", ") STRICT", Some("non-INT")),
        (partial, "''", "own(x)", Some("own")),
        (partial, "> ''", "REGEXP '(?=.)'", Some("look-ahead")),
    ] {
        let file = tempfile::NamedTempFile::new().unwrap();
        let sqlite = Connection::open(file.path()).unwrap();
        let create = format!(
            "CREATE TABLE t {table}; INSERT INTO t (x) VALUES ('a'), ('B'), ('c'), ('D');
             PRAGMA writable_schema = ON"
        );
        sqlite.execute_batch(&create).unwrap();
        let edit = "UPDATE sqlite_schema SET sql = replace(sql, ?, ?)";
        sqlite.execute(edit, [from, to]).unwrap();
        drop(sqlite);
        run(&["load", file.path().to_str().unwrap()]);
        for printed in [
            run(&["backup", &at("out.sql.gz")]),
            run(&["shell", "-c", ".dump"]),
        ] {
            assert_eq!(
                printed.contains("warning"),
                cause.is_some(),
                "{table} {to}: {printed}"
            );
            assert!(printed.contains(cause.unwrap_or_default()), "{printed}");
        }
        assert!(!run(&["backup", &at("out.db")]).contains("warning"));
        if cause.is_none() {
            cluster.nodes[0].execute_ok("DROP TABLE t");
            run(&["load", &at("out.sql.gz")]);
        }
    }
}

#[test]
fn a_dump_that_cannot_read_a_table_reports_the_reason() {
    let (cluster, file) = (Cluster::start(1), tempfile::NamedTempFile::new().unwrap());
    let sqlite = Connection::open(file.path()).unwrap();
    sqlite.create_collation("own", str::cmp).unwrap();
    // The first table fills several chunks of the response.
    let sql = "CREATE TABLE a AS SELECT zeroblob(500000);
        CREATE TABLE b (k COLLATE own PRIMARY KEY) WITHOUT ROWID";
    sqlite.execute_batch(sql).unwrap();
    let address = format!("--addr=http://{}", cluster.nodes[0].http);
    let loaded = sqlrep(&["load", file.path().to_str().unwrap(), &address], "");
    assert_eq!(loaded.code, Some(0), "{loaded:?}");
    let dumped = sqlrep(&["shell", "-c", ".dump", &address], "");
    assert_ne!(dumped.code, Some(0));
    for part in ["table b needs the collation own", "as a SQLite file"] {
        assert!(dumped.err.contains(part), "{}", dumped.err);
    }
}
