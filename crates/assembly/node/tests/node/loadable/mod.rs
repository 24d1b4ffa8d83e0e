//! Loadable extensions on real nodes.

mod missing;
mod sample;

use crate::builder::TestNode;
use crate::files::Upload;
use crate::small_segments;
use sample::library;
use sqlrep_core::NodeId;
use sqlrep_node::{Mode, Node, NodeError};
use sqlrep_service::{
    BackupFormat, BackupOptions, CommitOptions, FileError, LoadOptions, OpenOptions, QueryOptions,
    RunOptions, SessionError, SessionKind, SessionOptions,
};
use sqlrep_sql::{Begin, Outcome, Reply, Request, Value};
use std::path::Path;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(60);

/// A database in which each table depends on the extension in another way.
const SCHEMA: &[&str] = &[
    "CREATE TABLE indexed (v)",
    "CREATE INDEX by_function ON indexed (flip(v))",
    "CREATE TABLE collated (v, other)",
    "CREATE INDEX by_collation ON collated (v COLLATE backwards)",
    "CREATE TABLE checked (v CHECK (flip(v) != 'on'))",
    "CREATE TABLE derived (v, flipped AS (flip(v)))",
    "CREATE VIRTUAL TABLE memo USING notes",
    "CREATE TABLE plain (id INTEGER PRIMARY KEY, v)",
    "INSERT INTO plain (v) VALUES ('ab'), ('ba')",
    "INSERT INTO indexed SELECT v FROM plain",
    "INSERT INTO collated (v) SELECT v FROM plain",
    "INSERT INTO checked SELECT v FROM plain",
    "INSERT INTO derived SELECT v FROM plain",
    "INSERT INTO memo SELECT v FROM plain",
];

fn builder(directory: &Path, id: u64) -> TestNode {
    let builder = TestNode::new(directory.join(id.to_string())).with(small_segments);
    builder.node_id(NodeId::new(id).unwrap())
}

/// Returns a builder for a node that has `sample.so`.
fn extended(directory: &Path, id: u64) -> TestNode {
    builder(directory, id).extensions(library(directory, "sample.so"))
}

async fn start(builder: TestNode) -> Node {
    let node = Box::pin(builder.start()).await.unwrap();
    node.ready(LIMIT).await.unwrap();
    node
}

async fn start_error(builder: TestNode) -> NodeError {
    let started = Box::pin(builder.start()).await;
    started.map(|node| node.id()).unwrap_err()
}

/// Returns the values of a reply's only statement, separated by spaces, or its error.
fn text(mut reply: Reply) -> Result<String, String> {
    let format = |value: &Value| match value {
        Value::Text(text) => text.clone(),
        Value::Integer(number) => number.to_string(),
        other => format!("{other:?}"),
    };
    match reply.outcomes.pop().unwrap() {
        Outcome::Failed(error) => Err(error.client_message().to_string()),
        Outcome::Rows(rows) => {
            Ok(Vec::from_iter(rows.values.iter().flatten().map(format)).join(" "))
        }
        _ => Ok(String::new()),
    }
}

async fn execute(node: &Node, sql: &str) -> Result<String, String> {
    text(node.execute(Request::execute(sql)).await.unwrap().reply)
}

async fn query(node: &Node, sql: &str) -> Result<String, String> {
    let response = node.query(Request::query(sql), QueryOptions::linearizable());
    text(response.await.unwrap().reply)
}

async fn create_schema(node: &Node) {
    for sql in SCHEMA {
        assert_eq!(execute(node, sql).await.err(), None, "{sql}");
    }
}

/// Checks the contents that [`SCHEMA`] creates, on a node that has the extension.
async fn assert_intact(node: &Node) {
    for (sql, expected) in [
        ("SELECT v FROM indexed ORDER BY flip(v)", "ba ab"),
        (
            "SELECT v FROM collated ORDER BY v COLLATE backwards",
            "ba ab",
        ),
        ("SELECT v FROM checked", "ab ba"),
        ("SELECT flipped FROM derived", "ba ab"),
        ("SELECT body FROM memo", "ab ba"),
        ("SELECT squares(rowid) FROM memo", "5"),
        ("PRAGMA integrity_check", "ok"),
    ] {
        assert_eq!(query(node, sql).await.as_deref(), Ok(expected), "{sql}");
    }
}

async fn backup(
    node: &Node,
    (format, vacuum): (BackupFormat, bool),
    tables: &[&str],
) -> Result<Vec<u8>, String> {
    let options = BackupOptions {
        format,
        tables: tables.iter().map(ToString::to_string).collect(),
        vacuum,
        compress: false,
        local: false,
        wait_max: LIMIT,
    };
    let mut chunks = node.admin().backup(options).await.unwrap().pieces;
    let mut bytes = Vec::new();
    while let Some(chunk) = chunks.next().await? {
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

async fn load(node: &Node, bytes: Vec<u8>) -> Result<(), FileError> {
    let upload = Box::new(Upload(Some(bytes.into())));
    let loaded = node.admin().load(upload, LoadOptions::default()).await;
    loaded.map(drop)
}

/// Returns a database without tables. The backup of a new node would be a file of zero bytes.
async fn empty_database(node: &Node) -> Vec<u8> {
    for sql in ["CREATE TABLE dropped (x)", "DROP TABLE dropped"] {
        execute(node, sql).await.unwrap();
    }
    backup(node, FILE, &[]).await.unwrap()
}

const FILE: (BackupFormat, bool) = (BackupFormat::Sqlite, false);
const VACUUMED: (BackupFormat, bool) = (BackupFormat::Sqlite, true);
const DUMP: (BackupFormat, bool) = (BackupFormat::Sql, false);

#[tokio::test]
async fn an_extension_serves_queries_writes_and_sessions() {
    let directory = tempfile::tempdir().unwrap();
    let eager = library(directory.path(), "libeager.so.1");
    let node = start(extended(directory.path(), 1).extensions(eager)).await;
    let files = node.admin().extensions().files;
    let names: Vec<&str> = files.iter().map(|file| &*file.name).collect();
    assert_eq!(names, ["libeager.so.1", "sample.so"]);
    // The node no longer needs the originals or the copies.
    std::fs::remove_file(directory.path().join("sample.so")).unwrap();
    std::fs::remove_dir_all(directory.path().join("1/extensions")).unwrap();
    create_schema(&node).await;
    assert_intact(&node).await;
    for begin in [Begin::Read, Begin::Deferred, Begin::Immediate] {
        let mut session = node.begin(SessionOptions::new(begin)).await.unwrap();
        let reply = session.run(Request::query("SELECT flip(body) FROM memo LIMIT 1"));
        assert_eq!(text(reply.await.unwrap()).unwrap(), "ba");
        if begin != Begin::Read {
            let reply = session.run(Request::execute("INSERT INTO memo VALUES (ticket())"));
            text(reply.await.unwrap()).unwrap();
        }
        session.commit().await.unwrap();
    }
    let tickets = query(&node, "SELECT count(DISTINCT body) FROM memo").await;
    assert_eq!(tickets.unwrap(), "4");
    execute(&node, "DROP TABLE memo").await.unwrap();
    let tables = "SELECT name FROM sqlite_schema WHERE name LIKE 'memo%' OR name = 'eager'";
    assert_eq!(query(&node, tables).await.unwrap(), "");

    let path = library(directory.path(), "override.so");
    let call = format!("load_extension('{}')", path.display());
    let error = query(&node, &format!("SELECT {call}")).await.unwrap_err();
    assert!(error.contains("load_extension isn't allowed"), "{error}");
    Box::pin(node.stop()).await;
}

#[tokio::test]
async fn a_nondeterministic_function_runs_once_for_each_write() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(extended(directory.path(), 1)).await;
    execute(&node, "CREATE TABLE t (id UNIQUE, v)")
        .await
        .unwrap();
    // A failure in a shared transaction would make the other requests run again.
    let inserts = (0..40).map(|number| {
        format!(
            "INSERT OR ROLLBACK INTO t VALUES ({}, ticket())",
            number / 2
        )
    });
    let inserts: Vec<String> = inserts.collect();
    futures_util::future::join_all(inserts.iter().map(|sql| execute(&node, sql))).await;
    let counts = query(&node, "SELECT count(*), ticket() FROM t").await;
    assert_eq!(counts.unwrap(), "20 41");

    // The replay of an optimistic transaction must not commit a value that the client never saw.
    let options = SessionOptions::new(Begin::Deferred);
    let sessions = node.database();
    let session = sessions
        .open(OpenOptions::new(options, SessionKind::Optimistic))
        .await
        .unwrap();
    let insert = Request::execute("INSERT INTO t VALUES (-1, ticket()) RETURNING v");
    sessions
        .run(session, insert, RunOptions::default())
        .await
        .unwrap();
    let error = sessions
        .commit(session, CommitOptions::default())
        .await
        .unwrap_err();
    assert!(
        matches!(
            error,
            SessionError::Write(sqlrep_core::WriteError::Conflict)
        ),
        "{error:?}"
    );
    Box::pin(node.stop()).await;
}

#[tokio::test]
async fn extensions_belong_to_one_node_and_replace_the_built_in_ones() {
    let directory = tempfile::tempdir().unwrap();
    let path = library(directory.path(), "override.so");
    let own = start(builder(directory.path(), 1).extensions(path)).await;
    let other = start(builder(directory.path(), 2)).await;
    let regexp = "SELECT 'abc' REGEXP 'ab'";
    assert_eq!(query(&own, regexp).await.unwrap(), "ba");
    assert_eq!(query(&other, regexp).await.unwrap(), "1");
    execute(&own, "CREATE VIRTUAL TABLE v USING vec0")
        .await
        .unwrap();
    execute(&own, "INSERT INTO v VALUES ('x' REGEXP 'yz')")
        .await
        .unwrap();
    assert_eq!(query(&own, "SELECT body FROM v").await.unwrap(), "zy");
    for node in [own, other] {
        Box::pin(node.stop()).await;
    }
}

#[tokio::test]
async fn backups_and_dumps_load_again() {
    let directory = tempfile::tempdir().unwrap();
    let source = start(extended(directory.path(), 1)).await;
    let empty = empty_database(&source).await;
    create_schema(&source).await;
    let target = start(extended(directory.path(), 2)).await;
    let script = SCHEMA.join(";\n").into_bytes();
    let mut files = vec![script];
    for kind in [FILE, VACUUMED, DUMP] {
        files.push(backup(&source, kind, &[]).await.unwrap());
    }
    for file in files {
        load(&target, empty.clone()).await.unwrap();
        load(&target, file).await.unwrap();
        assert_intact(&target).await;
    }
    execute(&target, "VACUUM").await.unwrap();
    target.vacuum().await.unwrap();
    assert_intact(&target).await;
    execute(&target, "INSERT INTO memo VALUES (flip('cd'))")
        .await
        .unwrap();
    // The module doesn't declare its shadow table to SQLite.
    let one_table = backup(&source, DUMP, &["memo"]).await.unwrap();
    load(&target, empty).await.unwrap();
    load(&target, one_table).await.unwrap();
    assert_eq!(
        query(&target, "SELECT body FROM memo").await.unwrap(),
        "ab ba"
    );
    for node in [source, target] {
        Box::pin(node.stop()).await;
    }
}

#[tokio::test]
async fn a_node_that_installs_a_snapshot_keeps_its_extensions() {
    let directory = tempfile::tempdir().unwrap();
    let short_log = extended(directory.path(), 1).with(|options| options.log_retention_entries = 0);
    let leader = start(short_log).await;
    create_schema(&leader).await;
    leader.admin().checkpoint().await.unwrap();
    crate::wait_until("the log is purged", || leader.status().log.purged.is_some()).await;
    let replica = extended(directory.path(), 2).join([leader.raft_address()]);
    let replica = start(replica.non_voter()).await;
    assert_intact(&replica).await;
    assert!(leader.status().metrics["snapshot_sent_bytes_total"] > 0.0);
    for node in [replica, leader] {
        Box::pin(node.stop()).await;
    }
}

#[tokio::test]
async fn a_file_that_does_not_load_ends_the_start_and_is_named_with_the_cause() {
    let directory = tempfile::tempdir().unwrap();
    let good = std::fs::read(library(directory.path(), "sample.so")).unwrap();
    let mut cases = vec![
        ("renamed.so", good.clone(), "sqlite3_renamed_init"),
        ("failing.so", good.clone(), "on purpose"),
        ("empty.so", Vec::new(), "not a shared library"),
    ];
    if cfg!(target_os = "linux") {
        let mut foreign = good.clone();
        foreign[18] = 243;
        cases.extend([
            ("README", b"Extensions. ".repeat(20), "not a shared library"),
            ("sample.so", good[..good.len() / 2].to_vec(), "truncated"),
            ("sample.so", foreign, "built for riscv64"),
        ]);
    }
    for (name, contents, cause) in cases {
        let files = tempfile::tempdir().unwrap();
        let path = files.path().join(name);
        std::fs::write(&path, contents).unwrap();
        let error = start_error(builder(directory.path(), 1).extensions(files.path())).await;
        assert!(matches!(error, NodeError::Extension { .. }), "{error:?}");
        let (error, path) = (error.to_string(), path.to_str().unwrap());
        assert!(error.contains(path) && error.contains(cause), "{error}");
        assert!(!directory.path().join("1/identity").exists());
    }
}

#[tokio::test]
async fn a_rejected_start_does_not_touch_the_copies() {
    let directory = tempfile::tempdir().unwrap();
    let copies = directory.path().join("1/extensions");
    let assert_rejected = async |builder| {
        let error = start_error(builder).await.to_string();
        let is_named = error.contains("--extensions-path") && error.contains("statement mode");
        assert!(is_named && !copies.exists(), "{error}");
    };
    assert_rejected(extended(directory.path(), 1).mode(Mode::Statement)).await;
    let node = start(builder(directory.path(), 1).mode(Mode::Statement)).await;
    // The directory is in use.
    let error = start_error(extended(directory.path(), 1)).await;
    assert!(
        matches!(error, NodeError::Disk(_)) && !copies.exists(),
        "{error}"
    );
    Box::pin(node.stop()).await;
    assert_rejected(extended(directory.path(), 1)).await;
}
