//! rusqlite on the path of an embedded node. `cargo xtask embedding` also tests sqlx and Diesel.

use crate::{INCREMENT, SCHEMA, get, sum};
use rusqlite::Connection;
use sqlrep::{Mode, Node};

fn read(sqlite: &Connection) -> i64 {
    sqlite
        .query_row("SELECT n FROM t", [], |row| row.get(0))
        .unwrap()
}

/// The connections block the application's only thread, on which no node may depend.
#[tokio::test]
async fn connections_on_every_node_continue_after_the_leader_stops() {
    let data = tempfile::tempdir().unwrap();
    let path = |name: &str| data.path().join(name).join("app.db");
    let builder = |name| Node::builder(data.path().join(name).join("node")).mount(path(name));
    let a = builder("a").start().await.unwrap();
    let mut others = Vec::new();
    for name in ["b", "c"] {
        let node = builder(name)
            .join([a.raft_address()])
            .start()
            .await
            .unwrap();
        node.ready().await.unwrap();
        others.push(node);
    }
    assert_eq!(a.http_address(), None);
    let connections = ["a", "b", "c"].map(|name| Connection::open(path(name)).unwrap());
    connections[1].execute_batch(SCHEMA).unwrap();
    for sqlite in &connections {
        sqlite.execute(INCREMENT, []).unwrap();
    }
    a.database().execute(INCREMENT, ()).await.unwrap();
    a.shutdown().await.unwrap();
    connections[1].execute(INCREMENT, []).unwrap();
    assert_eq!(read(&connections[2]), 5);
    assert_eq!(sum(&others[0].database()).await, 5);
}

/// Only a mount with leases counts the reads that had none, such as its first one.
#[tokio::test]
async fn read_leases_are_an_option_and_reads_stay_up_to_date() {
    for has_leases in [false, true] {
        let data = tempfile::tempdir().unwrap();
        let file = data.path().join("app.db");
        let leader = Node::builder(data.path().join("a")).start().await.unwrap();
        let builder = Node::builder(data.path().join("b")).join([leader.raft_address()]);
        let builder = builder.mount(&file).http_address("127.0.0.1:0");
        let follower = builder.read_leases(has_leases).start().await.unwrap();
        follower.ready().await.unwrap();
        leader.database().execute_batch(SCHEMA).await.unwrap();
        let sqlite = Connection::open(&file).unwrap();
        for expected in 0..50 {
            assert_eq!(read(&sqlite), expected);
            leader.database().execute(INCREMENT, ()).await.unwrap();
        }
        let has_no_miss = get(&follower, "metrics").contains("mount_lease_misses_total 0\n");
        assert_eq!(has_no_miss, !has_leases);
    }
}

#[tokio::test]
async fn an_existing_file_moves_in_and_an_empty_directory_cannot_replace_it() {
    let data = tempfile::tempdir().unwrap();
    let file = data.path().join("app.db");
    Connection::open(&file)
        .unwrap()
        .execute_batch(SCHEMA)
        .unwrap();
    let builder = |name| Node::builder(data.path().join(name)).mount(&file);
    let error = builder("node").start().await.unwrap_err().to_string();
    assert!(error.contains("the file is a SQLite database"), "{error}");

    for expected in [1, 2] {
        let node = builder("node").init_from(&file).start().await.unwrap();
        node.ready().await.unwrap();
        let sqlite = Connection::open(&file).unwrap();
        sqlite.execute(INCREMENT, []).unwrap();
        assert_eq!(sum(&node.database()).await, expected);
    }
    let emptied = builder("empty").start().await.unwrap();
    let error = emptied.failed().await.to_string();
    assert!(error.contains("the marker belongs to cluster"), "{error}");
}

/// Such a node keeps running, because the other members may need its vote.
#[tokio::test]
async fn a_member_with_the_marker_of_another_cluster_is_not_ready() {
    let data = tempfile::tempdir().unwrap();
    let builder = |name| Node::builder(data.path().join(name));
    let file = data.path().join("app.db");
    // A new node writes its cluster to the marker in the background, and a restarted one at once.
    for _ in 0..2 {
        let former = builder("former").mount(&file).start().await.unwrap();
        former.ready().await.unwrap();
        former
            .database()
            .execute_batch("PRAGMA user_version = 1")
            .await
            .unwrap();
        former.shutdown().await.unwrap();
    }
    let marker = std::fs::read_to_string(&file).unwrap();
    assert!(marker.contains("\ncluster"), "{marker}");

    let other = builder("other").start().await.unwrap();
    let member = || builder("member").join([other.raft_address()]);
    let joined = member().start().await.unwrap();
    joined.ready().await.unwrap();
    let address = joined.raft_address().to_owned();
    joined.shutdown().await.unwrap();
    let restarted = member().raft_address(address).mount(&file);
    let restarted = restarted.start().await.unwrap();
    let error = restarted.ready().await.unwrap_err().to_string();
    assert!(error.contains("the marker belongs to cluster"), "{error}");
}

#[tokio::test]
async fn statement_mode_has_no_mount() {
    let data = tempfile::tempdir().unwrap();
    let builder = Node::builder(data.path().join("node")).mode(Mode::Statement);
    let started = builder.mount(data.path().join("app.db")).start().await;
    let error = started.unwrap_err().to_string();
    assert!(error.contains("requires page mode"), "{error}");
}
