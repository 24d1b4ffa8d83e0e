//! The shell's SQL connection, compared with a plain SQLite connection.

use crate::harness::cluster::Cluster;
use crate::harness::command::{Run, sqlrep};
use crate::harness::load::Load;
use crate::harness::mode::test_in_both_modes;
use rusqlite::Connection;
use rusqlite::types::Value;
use serde_json::json;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

test_in_both_modes!(
    a_script_prints_what_sqlite_returns,
    a_failed_script_leaves_nothing_behind,
    a_piped_dump_of_a_current_sqlite3_is_loaded,
    a_dump_may_clear_the_counters_of_dropped_tables,
    an_import_beyond_the_limits_succeeds_beside_writers,
);

fn shell(address: &str, script: &str) -> Run {
    sqlrep(&["shell", "--format=csv", "--addr", address], script)
}

/// Runs a script on plain SQLite, and formats its integers and texts as CSV.
fn on_sqlite(script: &str) -> String {
    let connection = Connection::open_in_memory().unwrap();
    // This is SQLite's default, which rusqlite's build changes.
    connection.execute_batch("PRAGMA foreign_keys=OFF").unwrap();
    let mut lines = Vec::new();
    for sql in sqlrep_lexer::statements(script) {
        let mut statement = connection.prepare(sql).unwrap();
        let width = statement.column_count();
        if width > 0 {
            lines.push(statement.column_names().collect::<Vec<_>>().join(","));
        }
        let mut rows = statement.raw_query();
        while let Some(row) = rows.next().unwrap() {
            let field = |at| match row.get(at).unwrap() {
                Value::Integer(integer) => integer.to_string(),
                Value::Text(text) => text,
                other => panic!("unexpected value {other:?}"),
            };
            lines.push((0..width).map(field).collect::<Vec<_>>().join(","));
        }
    }
    lines.join("\n") + "\n"
}

const SCRIPT: &str = "
    CREATE TABLE parent (id INTEGER PRIMARY KEY, at DATETIME, flag BOOLEAN);
    CREATE TABLE child (parent REFERENCES parent ON DELETE CASCADE);
    INSERT INTO parent VALUES (9007199254740993, '2026-03-04 10:00:00', 2), (5, '', 0);
    INSERT INTO child VALUES (last_insert_rowid()), (6);
    SELECT changes(), total_changes();
    SELECT * FROM parent;
    PRAGMA foreign_keys;
    PRAGMA foreign_keys = ON;
    CREATE TEMP TABLE kept AS SELECT * FROM child;
    SAVEPOINT a;
    DELETE FROM parent;
    SELECT * FROM child;
    ROLLBACK TO a;
    RELEASE a;
    BEGIN;
    INSERT INTO parent VALUES (7, 'it''s \"', 1);
    INSERT INTO child VALUES (last_insert_rowid());
    DELETE FROM parent WHERE id = 5;
    SELECT changes(), last_insert_rowid();
    COMMIT;
    SELECT * FROM child;
    SELECT * FROM kept;";

fn a_script_prints_what_sqlite_returns() {
    let mut cluster = Cluster::start(3);
    let follower = (cluster.leader() + 1) % 3;
    let address = &cluster.nodes[follower].http;
    let run = shell(address, SCRIPT);
    assert_eq!((run.code, &*run.err), (Some(0), ""));
    assert_eq!(run.out, on_sqlite(SCRIPT));

    let values = "CREATE TABLE v (a, b TEXT, c, d);
        INSERT INTO v VALUES (x'41ff42', x'00', -9e999, 0.1 + 0.2);
        .mode line
        .consistency strong
        SELECT * FROM v;";
    let run = shell(address, values);
    let expected = "a = X'41FF42'\nb = X'00'\nc = -Inf\nd = 0.30000000000000004\n";
    assert_eq!((&*run.out, &*run.err), (expected, ""));
}

fn a_failed_script_leaves_nothing_behind() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    node.execute_ok("CREATE TABLE t (x)");
    for (script, error) in [
        ("BEGIN; INSERT INTO t VALUES (1); BEGIN;", "cannot start a"),
        ("SAVEPOINT a; INSERT INTO t VALUES (1); SELEC;", "near"),
        (
            "BEGIN; DELETE FROM t; INSERT INTO u VALUES (1); INSERT INTO v VALUES (1); COMMIT;\n",
            "no such table: u",
        ),
        ("BEGIN READ; INSERT INTO t VALUES (1); COMMIT;", ""),
        ("COMMIT;", "cannot commit - no transaction is active"),
    ] {
        let run = shell(&node.http, script);
        assert_eq!(run.code, Some(1), "{script}");
        assert!(run.err.starts_with(&format!("error: {error}")), "{run:?}");
    }
    // This write would time out if a transaction still held the writer.
    node.execute_ok("INSERT INTO t VALUES (2)");
    assert_eq!(cluster.query_all("SELECT x FROM t"), json!([[2]]));
}

fn an_import_beyond_the_limits_succeeds_beside_writers() {
    let mut cluster = Cluster::with_flags(1, &["--request-limit=1MiB", "--transaction-limit=200"]);
    cluster.start_all();
    let node = &cluster.nodes[0];
    node.execute_ok("CREATE TABLE ledger (id)");
    node.execute_ok("CREATE TABLE old (text, id INTEGER PRIMARY KEY)");
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("my rows.csv");
    let import = |rows: u32, last: &str, table: &str| {
        let rows: Vec<String> = (1..=rows).map(|id| format!("{id},{id:0200}\n")).collect();
        std::fs::write(&path, format!("id,text\n{}{last}", rows.concat())).unwrap();
        shell(&node.http, &format!(".import '{}' {table}", path.display()))
    };
    let load = Load::start(&cluster);
    let failed = import(2000, "7,again", "old");
    assert!(failed.err.contains("line 2002: UNIQUE"), "{failed:?}");
    assert_eq!(cluster.query_all("SELECT count(*) FROM old"), json!([[0]]));
    for (table, warns) in [("old", true), ("\"new one\"", false)] {
        let run = import(8000, "", table);
        assert_eq!(run.code, Some(0), "{run:?}");
        assert_eq!(run.err.contains("several transactions"), warns, "{run:?}");
        let sql = format!("SELECT count(*) FROM {table} WHERE id + 0 = text + 0");
        assert_eq!(cluster.query_all(&sql), json!([[8000]]));
    }
    let (done, rejected) = load.finish();
    cluster.check_ledger(&done, &rejected);
    let tables = shell(&node.http, ".tables").out;
    assert!(!tables.contains("_import"), "{tables}");
}

#[test]
fn listings_include_temporary_objects() {
    let cluster = Cluster::start(1);
    let script = "CREATE TABLE u (x); CREATE INDEX j ON u (x);
                  CREATE TEMP TABLE t (x); CREATE INDEX i ON t (x);\n.tables\n.indexes\n";
    let run = shell(&cluster.nodes[0].http, script);
    assert_eq!(run.out, "temp.t\nu\nj\ntemp.i\n", "{run:?}");
    let script = "CREATE TEMP TABLE t (x);\n.schema\n.schema T\n.dump t\n";
    let run = shell(&cluster.nodes[0].http, script);
    let (main, temp) = (
        "CREATE TABLE u (x);\nCREATE INDEX j ON u (x);\n",
        "CREATE TABLE temp.t (x);\n",
    );
    assert_eq!(run.out, [main, temp, temp].concat(), "{run:?}");
    assert_eq!(run.err, "error: no such table: t\n");
}

#[test]
fn read_restores_what_dump_prints() {
    let cluster = Cluster::start(1);
    let address = &cluster.nodes[0].http;
    let create = "CREATE VIRTUAL TABLE \"my notes\" USING fts5(text);
        INSERT INTO \"my notes\" VALUES ('a pear');
        .dump \"my notes\"";
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("dump.sql");
    std::fs::write(&path, shell(address, create).out).unwrap();
    let missing = shell(address, "DROP TABLE \"my notes\"; .dump 'my notes'");
    assert_eq!(missing.err, "error: no such table: my notes\n");
    let read = format!(
        ".read {}\nSELECT * FROM \"my notes\"('pear')",
        path.display()
    );
    let run = shell(address, &read);
    assert_eq!((&*run.out, &*run.err), ("text\na pear\n", ""));
}

fn a_piped_dump_of_a_current_sqlite3_is_loaded() {
    let cluster = Cluster::start(1);
    let address = &cluster.nodes[0].http;
    let dump = "PRAGMA foreign_keys=OFF;
        BEGIN TRANSACTION;
        CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, item);
        INSERT INTO t VALUES(1,'tea');
        PRAGMA writable_schema=ON;
        CREATE TABLE IF NOT EXISTS sqlite_sequence(name,seq);
        DELETE FROM sqlite_sequence;
        INSERT INTO sqlite_sequence VALUES('t',5);
        PRAGMA writable_schema=OFF;\n";
    let truncated = shell(address, dump);
    assert!(truncated.err.contains("is truncated"), "{truncated:?}");
    let query = "SELECT item, seq FROM t, sqlite_sequence";
    let run = shell(address, &format!("{dump}COMMIT;\n{query}"));
    assert_eq!((&*run.out, &*run.err), ("item,seq\ntea,5\n", ""));
}

/// Version 3.40 of `sqlite3` writes such a dump.
fn a_dump_may_clear_the_counters_of_dropped_tables() {
    let cluster = Cluster::start(1);
    let address = &cluster.nodes[0].http;
    let dump = "PRAGMA foreign_keys=OFF;
        BEGIN TRANSACTION;
        CREATE TABLE t(item);
        INSERT INTO t VALUES('tea');
        DELETE FROM sqlite_sequence;
        COMMIT;\n";
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("dump.sql");
    std::fs::write(&path, dump).unwrap();
    let read = format!(".read {}\n", path.display());
    let restore = format!(".restore {}\n", path.display());
    for load in [dump, &read, &restore] {
        let run = shell(address, &format!("{load}SELECT * FROM t; DROP TABLE t"));
        assert_eq!((&*run.out, &*run.err), ("item\ntea\n", ""), "{load}");
    }
    let run = shell(address, "DELETE FROM sqlite_sequence");
    assert_eq!(run.err, "error: no such table: sqlite_sequence\n");
}

#[test]
fn every_reader_needs_another_encoding_to_be_named() {
    let cluster = Cluster::start(1);
    cluster.nodes[0].execute_ok("CREATE TABLE t (city)");
    let address = format!("--addr={}", cluster.nodes[0].http);
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, bytes: &[u8]| {
        let path = directory.path().join(name);
        std::fs::write(&path, bytes).unwrap();
        path.display().to_string()
    };
    let script = write("a.sql", b"\nINSERT INTO t VALUES('\xa3\xf3d\x9f');");
    let table = write("a.csv", b"city\n\xa3\xf3d\x9f\n");
    let read = format!("-c.read {script}");
    let import = format!("-c.import {table} t");
    for [command, argument] in [["load", &script], ["shell", &read], ["shell", &import]] {
        let run = sqlrep(&[command, argument, &address], "");
        assert!(run.err.contains("line 2: invalid UTF-8"), "{run:?}");
        assert!(run.err.contains("--encoding"), "{run:?}");
        let run = sqlrep(&[command, argument, &address, "--encoding=cp1250"], "");
        assert_eq!((run.code, &*run.err), (Some(0), ""));
    }
    // `.restore` has no option, and prints the error that `/db/load` returns.
    let run = sqlrep(&["shell", &format!("-c.restore {script}"), &address], "");
    let error = "line 2: invalid UTF-8 data; save the file as UTF-8\n";
    assert!(run.err.ends_with(error), "{run:?}");
    let rows = cluster.query_all("SELECT city, count(*) FROM t GROUP BY city");
    assert_eq!(rows, json!([["Łódź", 3]]));
}

#[test]
fn the_mode_and_the_separator_apply_to_exports_and_imports() {
    let cluster = Cluster::start(1);
    let address = &cluster.nodes[0].http;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("rows").display().to_string();
    for (choice, text) in [
        (".mode csv", "a,b;c\n1,x;y:z\n"),
        (".mode tabs", "a\tb;c\n1\tx;y:z\n"),
        (".separator :", "a:b;c\n1:\"x;y:z\"\n"),
    ] {
        std::fs::write(&path, text).unwrap();
        let commands = format!(".import {path} t\nSELECT a, \"b;c\" FROM t; DROP TABLE t;");
        let run = shell(address, &format!("{choice}\n{commands}"));
        assert_eq!((&*run.out, &*run.err), (text, ""));
    }
}

#[test]
fn a_csv_export_rejects_blobs() {
    let cluster = Cluster::start(1);
    let run = shell(&cluster.nodes[0].http, "SELECT 1 AS a, x'41ff' AS b");
    assert_eq!((run.code, &*run.out), (Some(1), ""));
    assert!(run.err.contains("the column \"b\" has a BLOB"), "{run:?}");
}

#[test]
fn schema_ends_a_statement_after_its_final_comment() {
    let cluster = Cluster::start(1);
    let script = "CREATE VIEW v AS SELECT 1 -- one\n;\n.schema\n";
    let run = shell(&cluster.nodes[0].http, script);
    assert_eq!(run.out, "CREATE VIEW v AS SELECT 1 -- one\n;\n", "{run:?}");
}

/// Reads one HTTP message, or returns `None` at the end of the stream.
fn read_message(from: &TcpStream) -> Option<Vec<u8>> {
    let mut from = BufReader::new(from);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if from.read_line(&mut head).unwrap() == 0 {
            return None;
        }
    }
    let (_, rest) = head.split_once("content-length: ").unwrap();
    let mut body = vec![0; rest.lines().next().unwrap().parse().unwrap()];
    from.read_exact(&mut body).unwrap();
    Some([head.into_bytes(), body].concat())
}

/// Forwards `count` requests to a node, and drops the first response to each.
fn lose_responses(proxy: &TcpListener, node: &str, count: usize) {
    let mut node = TcpStream::connect(node).unwrap();
    let mut client = proxy.accept().unwrap().0;
    for _ in 0..count {
        node.write_all(&read_message(&client).unwrap()).unwrap();
        read_message(&node).unwrap();
        drop(client);
        client = proxy.accept().unwrap().0;
        node.write_all(&read_message(&client).unwrap()).unwrap();
        client.write_all(&read_message(&node).unwrap()).unwrap();
    }
}

#[test]
fn lost_responses_write_nothing_twice() {
    let cluster = Cluster::start(1);
    let script = "CREATE TABLE t (x); INSERT INTO t VALUES (1); BEGIN;
        INSERT INTO t VALUES (2); INSERT INTO t VALUES (3); COMMIT; SELECT x FROM t;";
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = proxy.local_addr().unwrap().to_string();
    let node = cluster.nodes[0].http.clone();
    // The two INSERTs of the transaction share a request.
    let count = script.matches(';').count() - 1;
    #[allow(
        clippy::disallowed_methods,
        reason = "a failed test must not wait for the proxy"
    )]
    let proxy = std::thread::spawn(move || lose_responses(&proxy, &node, count));
    let run = shell(&address, script);
    assert_eq!((run.code, &*run.err), (Some(0), ""));
    assert_eq!(run.out, "x\n1\n2\n3\n");
    proxy.join().unwrap();
}
