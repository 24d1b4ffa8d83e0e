//! Clusters: forming them, read levels and failovers.

use crate::{INCREMENT, MODES, SCHEMA, assert_fails, read_and_increment, single, sum, until};
use sqlrep::{Error, Mode, Node, ReadLevel};
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;

/// Starts a leader that crashes when it is dropped, and two followers.
async fn three(data: &Path, mode: Mode) -> (sqlrep_node::Node, [Node; 2]) {
    let same_mode = format!("{mode:?}").to_lowercase().parse().unwrap();
    let mut options = sqlrep_node::NodeOptions::new(data.join("a"));
    options.mode = Some(same_mode);
    let leader = Box::pin(sqlrep_node::Node::start(options)).await.unwrap();
    let follower = async |name| {
        let builder = Node::builder(data.join(name)).mode(mode);
        let node = builder.join([leader.raft_address()]).start().await.unwrap();
        node.ready().await.unwrap();
        node
    };
    let followers = [follower("b").await, follower("c").await];
    followers[0].database().execute_batch(SCHEMA).await.unwrap();
    (leader, followers)
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_survive_a_crash_of_the_leader_exactly_once() {
    for mode in MODES {
        let data = tempfile::tempdir().unwrap();
        let (leader, nodes) = three(data.path(), mode).await;
        let mut tasks = JoinSet::new();
        for task in 0..8 {
            let db = nodes[task % 2].database();
            tasks.spawn(async move {
                for _ in 0..15 {
                    let changed = match task < 2 {
                        true => read_and_increment(&db).await,
                        false => db.execute(INCREMENT, ()).await,
                    };
                    assert_eq!(changed, Ok(1));
                }
            });
        }
        let db = nodes[0].database();
        until(async || sum(&db).await >= 10).await;
        drop(leader);
        tasks.join_all().await;
        assert_eq!(sum(&db).await, 120);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_is_retried_after_a_crash_even_if_it_ignores_errors() {
    for mode in MODES {
        let data = tempfile::tempdir().unwrap();
        let (leader, nodes) = three(data.path(), mode).await;
        let (leader, attempts) = (Mutex::new(Some(leader)), AtomicU32::new(0));
        let db = nodes[0].database();
        let result = db.transaction(async |tx| {
            attempts.fetch_add(1, Ordering::Relaxed);
            tx.execute(INCREMENT, ()).await?;
            drop(leader.lock().unwrap().take());
            Ok::<_, Error>(tx.execute(INCREMENT, ()).await.is_ok())
        });
        assert_eq!((result.await, sum(&db).await), (Ok(true), 2));
        assert!(attempts.into_inner() > 1);
        assert!(nodes.iter().any(Node::is_leader));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_in_batches_are_retried_after_conflicts_and_a_crash() {
    for mode in MODES {
        let data = tempfile::tempdir().unwrap();
        let (leader, nodes) = three(data.path(), mode).await;
        let mut tasks = JoinSet::new();
        for task in 0..4 {
            let db = nodes[task % 2].database();
            let batch = format!("BEGIN; SELECT n FROM t; {INCREMENT}; COMMIT; {INCREMENT}");
            tasks.spawn(async move {
                for _ in 0..10 {
                    assert_eq!(db.execute_batch(&batch).await, Ok(()));
                }
            });
        }
        let db = nodes[0].database();
        until(async || sum(&db).await >= 10 || tasks.try_join_next().is_some()).await;
        drop(leader);
        tasks.join_all().await;
        assert_eq!(sum(&db).await, 80);
    }
}

#[tokio::test]
async fn transaction_in_a_batch_waits_only_for_its_timeout() {
    let one = single(|node| node).await;
    let (other, batch) = (one.db.clone(), format!("BEGIN; {INCREMENT}; COMMIT"));
    let other = other.with_timeout(Duration::from_millis(200));
    // Without the timeout, the batch would wait until this idle transaction is rolled back.
    let held = one.db.transaction(async |tx| {
        tx.execute(INCREMENT, ()).await?;
        let waited = tokio::spawn(other.execute_batch(&batch)).await.unwrap();
        assert_fails!(waited, Error::Unavailable(_));
        tx.execute(INCREMENT, ()).await
    });
    assert_eq!((held.await, sum(&one.db).await), (Ok(1), 2));
}

#[tokio::test]
async fn read_replica_sees_its_own_writes_and_reads_locally_without_a_leader() {
    let one = single(|node| node).await;
    let data = tempfile::tempdir().unwrap();
    let replica = Node::builder(data.path())
        .join([one.node.raft_address()])
        .read_replica();
    let replica = replica.start().await.unwrap();
    let db = replica.database();
    let levels = [
        ReadLevel::None,
        ReadLevel::Weak,
        ReadLevel::Linearizable,
        ReadLevel::Strong,
    ];
    for level in levels.repeat(3) {
        let handle = db.with_read_level(level);
        let row = handle
            .query_row("UPDATE t SET n = n + 1 RETURNING n", ())
            .await;
        let n: i64 = row.unwrap().get(0).unwrap();
        assert_eq!(sum(&handle).await, n);
        read_and_increment(&db).await.unwrap();
        assert_eq!(sum(&handle).await, n + 1);
    }
    one.node.shutdown().await.unwrap();
    let local = db.with_read_level(ReadLevel::None);
    assert_eq!(sum(&local).await, 24);
    let snapshot = local.read_transaction(async |tx| tx.query_row("SELECT n FROM t", ()).await);
    assert_eq!(snapshot.await.unwrap().get(0), Ok(24));
    let db = db.with_timeout(Duration::from_millis(200));
    assert_fails!(db.query("SELECT n FROM t", ()).await, Error::Unavailable(_));
    assert_fails!(read_and_increment(&db).await, Error::Unavailable(_));
    assert_fails!(db.execute(INCREMENT, ()).await, Error::Unavailable(_));
}

#[tokio::test]
async fn node_in_the_wrong_mode_fails_and_can_start_again() {
    let one = single(|node| node.mode(Mode::Statement)).await;
    let data = tempfile::tempdir().unwrap();
    let builder = Node::builder(data.path()).join([one.node.raft_address()]);
    let error = match builder.clone().start().await {
        Ok(node) => {
            assert_fails!(node.ready().await, Error::Node(_));
            node.failed().await
        }
        Err(error) => error,
    };
    assert!(error.to_string().contains("statement"), "{error}");
    let node = builder.mode(Mode::Statement).start().await.unwrap();
    assert_eq!(sum(&node.database()).await, 0);
}

#[tokio::test]
async fn nodes_with_a_secret_bootstrap_and_remove_a_member() -> Result<(), Error> {
    let data = tempfile::tempdir().unwrap();
    let secret = data.path().join("secret");
    std::fs::write(&secret, "0123456789abcdef".repeat(4)).unwrap();
    let ports = [(); 3].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let addresses = ports
        .each_ref()
        .map(|port| port.local_addr().unwrap().to_string());
    let mut nodes = Vec::new();
    for ((name, own_address), port) in ["a", "b", "c"].into_iter().zip(&addresses).zip(ports) {
        let directory = data.path().join(name);
        drop(port);
        let node = Node::builder(directory)
            .id(name)
            .raft_address(own_address)
            .join(&addresses)
            .bootstrap_expect(3)
            .secret_file(&secret)
            .start()
            .await?;
        nodes.push(node);
    }
    nodes[2].database().execute_batch(SCHEMA).await?;
    let stranger = Node::builder(data.path().join("d"))
        .join(&addresses)
        .start()
        .await?;
    let db = stranger.database().with_timeout(Duration::from_secs(1));
    assert_fails!(
        db.execute(INCREMENT, ()).await,
        Error::Unavailable(_) | Error::Node(_)
    );
    assert_eq!(nodes[2].id(), "c");
    nodes.pop().unwrap().shutdown().await?;
    nodes[0].remove_member("c").await?;
    nodes[0].remove_member("b").await?;
    nodes.pop();
    assert_eq!(nodes[0].database().execute(INCREMENT, ()).await, Ok(1));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_formed_a_second_cluster_fails_and_does_not_start_again() {
    let data = tempfile::tempdir().unwrap();
    let addresses = sqlrep_launcher::free_addresses(2).unwrap();
    let builder = |directory: &str, at: usize| {
        let builder = Node::builder(data.path().join(directory));
        builder.id(format!("n{at}")).raft_address(&addresses[at])
    };
    let first = builder("lost", 0).start().await.unwrap();
    let other = builder("other", 1).join(&addresses[..1]);
    let other = other.start().await.unwrap();
    other.ready().await.unwrap();
    other.database().execute_batch(SCHEMA).await.unwrap();
    other.shutdown().await.unwrap();
    first.shutdown().await.unwrap();

    let alone = builder("empty", 0).start().await.unwrap();
    let db = alone.database();
    db.execute_batch(SCHEMA).await.unwrap();
    // Its join address would now reject it.
    let other = builder("other", 1).start().await.unwrap();
    let failed = tokio::time::timeout(Duration::from_secs(60), alone.failed());
    let error = failed.await.unwrap();
    assert!(error.to_string().contains("two clusters"), "{error}");
    assert_eq!(db.execute(INCREMENT, ()).await, Err(error));
    drop((alone, other));
    let error = builder("empty", 0).start().await.unwrap_err();
    assert!(error.to_string().contains("prevents a start"), "{error}");
}
