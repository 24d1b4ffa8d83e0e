//! Dropping a node is equivalent to a crash, after which the next node replays the log.

use crate::builder::TestNode;
use crate::small_segments;
use sqlrep_core::{LogIndex, LogStore, StorageError};
use sqlrep_disk::{Disk, RealDisk};
use sqlrep_env::Env;
use sqlrep_host::duties::{self, IdentityFile};
use sqlrep_node::{Mode, Node, PageServiceOptions, recovery};
use sqlrep_service::{SessionOptions, WriteOptions};
use sqlrep_sql::{Begin, Request, Value};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(60);

async fn start(directory: &Path) -> Node {
    let node = TestNode::new(directory)
        .mode(Mode::Statement)
        .with(small_segments)
        .with(|options| options.sync_floor = Some(Duration::from_micros(100)));
    let node = Box::pin(node.start()).await.unwrap();
    Box::pin(node.ready(LIMIT)).await.unwrap();
    node
}

fn replayed(node: &Node) -> [f64; 2] {
    let metrics = node.status().metrics;
    ["replayed_entries", "replayed_bytes"].map(|name| metrics[name])
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_report_the_replayed_entries_and_bytes() {
    let directory = tempfile::tempdir().unwrap();
    let node = Box::pin(start(directory.path())).await;
    assert_eq!(replayed(&node), [0.0, 0.0], "a new log is empty");
    let big = format!("SELECT '{}'", "x".repeat(10_000));
    for sql in ["CREATE TABLE t (x)", &format!("INSERT INTO t {big}")] {
        node.execute(Request::execute(sql)).await.unwrap();
    }
    drop(node); // Simulates a crash.
    let node = Box::pin(start(directory.path())).await;
    let [entries, bytes] = replayed(&node);
    assert!(entries >= 2.0 && bytes > 10_000.0, "{entries}, {bytes}");
    Box::pin(node.stop()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn handles_of_a_dropped_node_write_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let node = Box::pin(start(directory.path())).await;
    let create = || Request::execute("CREATE TABLE t (x)");
    let database = node.database();
    let session = node.begin(SessionOptions::new(Begin::Deferred)).await;
    let mut session = session.unwrap();
    session.run(create()).await.unwrap();
    drop(node);
    session.commit().await.unwrap_err();
    let written = database.execute(create(), WriteOptions::default()).await;
    assert_eq!(written.unwrap_err(), sqlrep_core::WriteError::Stopped);
    Box::pin(Box::pin(start(directory.path())).await.stop()).await;
}

/// On a single thread, none of the dropped node's tasks has ended when the next node starts.
#[tokio::test]
async fn directory_and_address_of_a_dropped_node_can_be_used_immediately() {
    let directory = tempfile::tempdir().unwrap();
    let node = Box::pin(start(directory.path())).await;
    let (address, _handle) = (node.raft_address().to_owned(), node.admin());
    drop(node);
    let next = TestNode::new(directory.path()).with(small_segments);
    let next = Box::pin(next.raft_address(address).start()).await.unwrap();
    Box::pin(next.ready(LIMIT)).await.unwrap();
    Box::pin(next.stop()).await;
}

/// Every component refers to the replica, at least through Raft, and the replica owns the function.
#[tokio::test(flavor = "multi_thread")]
async fn dropped_node_frees_its_components() {
    let (directory, captured) = (tempfile::tempdir().unwrap(), Arc::new(1));
    let remains = Arc::downgrade(&captured);
    let node = TestNode::new(directory.path())
        .with(small_segments)
        .function("one", Some(0), move |_| Ok(Value::Integer(*captured)));
    let node = Box::pin(node.start()).await.unwrap();
    Box::pin(node.ready(LIMIT)).await.unwrap();
    let create = Request::execute("CREATE TABLE t AS SELECT one()");
    node.execute(create).await.unwrap();
    node.vacuum().await.unwrap();
    node.page_service(PageServiceOptions::default()).unwrap();
    let session = SessionOptions::new(Begin::Immediate);
    node.database().open(session.into()).await.unwrap();
    assert!(remains.strong_count() > 0);
    drop(node);
    let freed = async {
        while remains.strong_count() > 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(LIMIT, freed).await.unwrap();
}

/// A node applies an entry once a majority has synced it, so a crash can take the entry from that
/// node's log after the node has stored the cluster's ID.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_log_ends_before_the_genesis_entry_is_not_recovered() {
    let directory = tempfile::tempdir().unwrap();
    let node = Box::pin(start(directory.path())).await;
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(directory.path()).unwrap());
    let stored = async {
        loop {
            let identity = IdentityFile::load(&*disk).unwrap().unwrap();
            if identity.cluster.0 != 0 {
                return identity;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let identity = tokio::time::timeout(LIMIT, stored).await.unwrap();
    drop(node);

    let options = sqlrep_raft_log::Options::default();
    let opened = duties::open_log(&disk, &Env::real(), options, &identity, StorageError::clone);
    let (log, _) = opened.unwrap();
    let read = duties::wait_for_log(|done| log.read(LogIndex(0)..LogIndex(1), 0, done));
    let first = read.unwrap()[0].id;
    duties::wait_for_log(|done| log.truncate_after(Some(first), done)).unwrap();
    duties::close_log(&log);

    let error = recovery::force_new_cluster(directory.path()).unwrap_err();
    assert!(
        error.to_string().contains("recover another node"),
        "{error}"
    );
}
