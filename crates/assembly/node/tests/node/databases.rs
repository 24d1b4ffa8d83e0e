//! The backups, loads and large VACUUMs of named databases, which need real files.

use crate::files::Upload;
use crate::maintenance::{builder, start};
use crate::simulated::databases::enable;
use sqlrep_core::CatalogError;
use sqlrep_node::{Mode, Node};
use sqlrep_service::catalog::DatabaseError;
use sqlrep_service::{BackupFormat, BackupOptions, LoadOptions, QueryOptions, WriteOptions};
use sqlrep_sql::{Outcome, Request, Value};
use std::path::Path;
use std::time::Duration;

/// Starts a leader and a read replica, with a limit that a VACUUM exceeds.
async fn start_two(directory: &Path, mode: Mode) -> [Node; 2] {
    let node = |name| builder(&directory.join(name), mode, ("transaction_pages_max", "64"));
    let leader = start(node("1")).await;
    let replica = start(node("2").join([leader.raft_address()]).non_voter()).await;
    [leader, replica]
}

async fn execute(node: &Node, name: &str, sql: &str) {
    let database = node.catalog().open(name).await.unwrap();
    let response = database.execute(Request::execute(sql), WriteOptions::default());
    let reply = response.await.unwrap().reply;
    assert!(!reply.all_failed(), "{reply:?}");
}

async fn assert_number(nodes: &[Node], name: &str, sql: &str, expected: i64) {
    for node in nodes {
        let database = node.catalog().open(name).await.unwrap();
        let response = database.query(Request::query(sql), QueryOptions::linearizable());
        let reply = response.await.unwrap().reply;
        let [Outcome::Rows(rows)] = &reply.outcomes[..] else {
            panic!("{reply:?}");
        };
        assert_eq!(rows.values, [[Value::Integer(expected)]], "{name}: {sql}");
    }
}

async fn create(node: &Node, names: &[&str]) {
    enable(node).await.unwrap();
    execute(node, "default", "CREATE TABLE t (x)").await;
    for name in names {
        node.catalog().fork("default", name).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_load_replaces_one_database_and_keeps_the_others_across_a_crash() {
    const SUM: &str = "SELECT sum(x) FROM t";
    for mode in [Mode::Statement, Mode::Page] {
        let directory = tempfile::tempdir().unwrap();
        let mut nodes = start_two(directory.path(), mode).await;
        create(&nodes[0], &["a", "b", "source"]).await;
        execute(&nodes[0], "source", "INSERT INTO t VALUES (1000)").await;
        for (loaded, other) in [("a", "default"), ("default", "b")] {
            let options = BackupOptions {
                format: BackupFormat::Sqlite,
                tables: Vec::new(),
                vacuum: false,
                compress: false,
                local: false,
                wait_max: Duration::from_secs(60),
            };
            let source = nodes[0].catalog().open("source").await.unwrap();
            let file = source.backup(options).await.unwrap().pieces;
            execute(&nodes[0], other, "INSERT INTO t VALUES (1)").await;
            let target = nodes[1].catalog().open(loaded).await.unwrap();
            target.load(file, LoadOptions::default()).await.unwrap();
            let script = Box::new(Upload(Some("INSERT INTO t VALUES (20);".into())));
            target.load(script, LoadOptions::default()).await.unwrap();
            drop(nodes);
            nodes = start_two(directory.path(), mode).await;
            assert_number(&nodes, loaded, SUM, 1020).await;
            assert_number(&nodes, other, SUM, 1).await;
        }
        assert_number(&nodes, "source", SUM, 1000).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_vacuum_compacts_only_its_own_database() {
    const FREE: &str = "SELECT freelist_count > 0 FROM pragma_freelist_count";
    for mode in [Mode::Statement, Mode::Page] {
        let directory = tempfile::tempdir().unwrap();
        let nodes = start_two(directory.path(), mode).await;
        create(&nodes[0], &["a"]).await;
        for name in ["default", "a"] {
            for _ in 0..4 {
                execute(&nodes[0], name, "INSERT INTO t VALUES (randomblob(200000))").await;
            }
            execute(&nodes[0], name, "DELETE FROM t WHERE rowid = 1").await;
        }
        execute(&nodes[1], "a", "VACUUM").await;
        assert_number(&nodes, "a", FREE, 0).await;
        assert_number(&nodes, "a", "SELECT count(*) FROM t", 3).await;
        assert_number(&nodes, "default", FREE, 1).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_replaces_an_earlier_one_only_while_the_name_is_reserved() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = start_two(directory.path(), Mode::Page).await;
    create(&nodes[0], &[]).await;
    let file = |x: i64| {
        let path = directory.path().join(format!("file {x}"));
        let sql = format!("CREATE TABLE IF NOT EXISTS t AS SELECT {x} x");
        let sqlite = sqlrep_vfs::rusqlite::Connection::open(&path).unwrap();
        sqlite.execute_batch(&sql).unwrap();
        Box::new(std::fs::File::open(path).unwrap())
    };
    let catalog = nodes[1].catalog();
    let id = catalog.reserve("a").await.unwrap().unwrap();
    let first = catalog.import("a", file(1), None).await.ok();
    let other = nodes[0].catalog().import("a", file(2), None).await;
    assert_eq!(other, Err(CatalogError::Exists.into()));
    let second = catalog.import("a", file(2), first).await.unwrap();
    assert_eq!(catalog.open("a").await.err(), Some(DatabaseError::Reserved));
    assert_eq!(catalog.limit("a", 0).await, Err(DatabaseError::Reserved));
    catalog.end_reservation("a", id).await.unwrap();
    assert_eq!(catalog.reserve("a").await, Ok(None));
    assert_eq!(catalog.import("a", file(2), None).await, Ok(second));
    assert_eq!(
        catalog.import("a", file(1), Some(second)).await,
        Err(CatalogError::Exists.into())
    );
    assert_number(&nodes, "a", "SELECT x FROM t", 2).await;
}
