//! Exports, loads, initial data and continuous backups.

use crate::{INCREMENT, MODES, SCHEMA, Single, assert_fails, get, single, sum, until};
use sqlrep::{Error, Node};
use std::fs;
use std::time::Duration;

#[tokio::test]
async fn an_export_can_be_opened_and_loaded_but_replaces_no_file() {
    for mode in MODES {
        let builder = |it: sqlrep::Builder| it.mode(mode).cluster_setting("databases", true);
        let Single { db, node, .. } = &single(builder).await;
        let files = tempfile::tempdir().unwrap();
        let file = files.path().join("one.db");
        db.execute(INCREMENT, ()).await.unwrap();
        db.export(&file).await.unwrap();
        let sqlite = rusqlite::Connection::open(&file).unwrap();
        assert_eq!(
            sqlite.query_row("SELECT n FROM t", [], |row| row.get(0)),
            Ok(1)
        );
        drop(sqlite);

        db.execute(INCREMENT, ()).await.unwrap();
        assert_fails!(db.export(&file).await, Error::File(_));
        assert_fails!(
            db.export(files.path().join("no/one.db")).await,
            Error::File(_)
        );
        assert_eq!(fs::read_dir(&files).unwrap().count(), 1);

        let named = node.create_database("copy").await.unwrap();
        named.load(&file).await.unwrap();
        assert_eq!([sum(&named).await, sum(db).await], [1, 2]);
        let text = files.path().join("text");
        assert_fails!(db.load(&text).await, Error::File(_));
        fs::write(&text, "DROP TABLE t").unwrap();
        assert_fails!(db.load(&text).await, Error::File(_));
        db.load(&file).await.unwrap();
        assert_eq!(sum(db).await, 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_starts_from_the_export_of_a_host() {
    let data = tempfile::tempdir().unwrap();
    let file = data.path().join("export.db");
    let addresses = sqlrep_launcher::free_addresses(1).unwrap();
    let host = sqlrep_host::Builder::new(data.path().join("host"), &addresses[0]);
    let host = host
        .cluster(&addresses)
        .start_sql::<sqlrep_host::StatementMachine>();
    let host = host.await.unwrap();
    for sql in [SCHEMA, INCREMENT] {
        host.execute(sqlrep_host::Request::execute(sql))
            .await
            .unwrap();
    }
    host.export(&file).await.unwrap();
    let error = host.export(&file).await.unwrap_err().to_string();
    assert!(error.contains("exists already"), "{error}");

    for expected in [2, 3] {
        let node = Node::builder(data.path().join("node")).init_from(&file);
        let node = node.start().await.unwrap();
        node.database().execute(INCREMENT, ()).await.unwrap();
        assert_eq!(sum(&node.database()).await, expected);
        assert_eq!(node.http_address(), None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_same_code_backs_up_and_restores() {
    let data = tempfile::tempdir().unwrap();
    let url = data.path().join("backup").display().to_string();
    let builder = |name| Node::builder(data.path().join(name)).restore_from(&url);
    assert_fails!(builder("early").start().await, Error::Node(_));
    assert_fails!(
        builder("both").init_from("a.db").start().await,
        Error::Node(_)
    );
    assert_fails!(
        builder("typo").backup("s4://a/b").start().await,
        Error::Node(_)
    );

    assert_fails!(
        builder("missing").backup(&url).start().await,
        Error::Node(_)
    );
    fs::create_dir(&url).unwrap();

    for (expected, name) in (1..).zip(["first", "second", "third"]) {
        let node = builder(name).backup(&url).start().await.unwrap();
        if name == "first" {
            node.database().execute_batch(SCHEMA).await.unwrap();
        }
        node.database().execute(INCREMENT, ()).await.unwrap();
        assert_eq!(sum(&node.database()).await, expected);
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_cluster_needs_a_takeover_to_serve_beside_a_backup() {
    let data = tempfile::tempdir().unwrap();
    let url = data.path().join("backup").display().to_string();
    let lost = single(|node| node.backup(&url)).await;
    lost.node.shutdown().await.unwrap();

    let builder = Node::builder(data.path().join("node")).backup(&url);
    let node = builder.clone().start().await.unwrap();
    let error = node.database().execute_batch(SCHEMA).await.unwrap_err();
    let error = error.to_string();
    let (_, owner) = error.split_once("--backup-takeover=").expect(&error);
    node.shutdown().await.unwrap();

    let invalid = builder.clone().backup_takeover("anyone").start().await;
    assert_fails!(invalid, Error::Node(_));
    let node = builder.backup_takeover(&owner[..16]).start().await.unwrap();
    node.database().execute_batch(SCHEMA).await.unwrap();
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_backup_appears_in_the_status_and_the_metrics() {
    let directory = tempfile::tempdir().unwrap();
    let volume = directory.path().join("volume");
    fs::write(&volume, "not a directory").unwrap();
    let url = volume.join("backup").display().to_string();
    let builder = Node::builder(directory.path().join("node")).backup(&url);
    let node = builder.http_address("127.0.0.1:0").start().await.unwrap();
    until(async || get(&node, "metrics").contains("\nsqlrep_backup_failing 1\n")).await;
    let status = get(&node, "status");
    assert!(status.contains("Not a directory"), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_canceled_start_releases_its_directory() {
    let data = tempfile::tempdir().unwrap();
    let addresses = sqlrep_launcher::free_addresses(3).unwrap();
    let builder = Node::builder(data.path().join("node")).raft_address(&addresses[0]);
    let builder = builder.join(&addresses).bootstrap_expect(3);
    let mut waiting = builder.clone().init_from(data.path().join("a.db")).start();
    until(async || {
        let polled = tokio::time::timeout(Duration::ZERO, &mut waiting).await;
        assert!(polled.is_err(), "{polled:?}");
        data.path().join("node/identity").exists()
    })
    .await;
    drop(waiting);
    until(async || builder.clone().start().await.is_ok()).await;
}
