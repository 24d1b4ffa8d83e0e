//! Disk failures on a single node.
//!
//! When the disk fills up, writes are rejected with `DiskFull` before they can fail partway, reads
//! continue, and writes resume automatically once space is available. When a write, a sync or a log
//! read fails, the node reports that its process must exit.

use crate::single_node::{self, start_with, value};
use sqlrep_core::{ReadError, WriteError};
use sqlrep_disk::{Fault, Loss, Operation, SimulatedDisk};
use sqlrep_node::{CheckpointPolicy, Failure, Node, NodeError, NodeOptions};
use sqlrep_service::QueryOptions;
use sqlrep_sql::{Parameter, Request, Statement, Value};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(60);

/// Returns options with log segments that hold several writes of 1 MiB.
fn options(disk: &SimulatedDisk) -> NodeOptions {
    let mut options = single_node::options(disk, &[]);
    options.log_segment_bytes = 4 << 20;
    options
}

/// Overwrites one row with 1 MiB, so that the log grows but the database doesn't.
async fn write_megabyte(node: &Node, number: u8) -> Result<(), WriteError> {
    let statement = Statement {
        sql: "REPLACE INTO t VALUES (1, ?)".to_owned(),
        parameters: vec![Parameter::Positional(Value::Blob(vec![number; 1 << 20]))],
    };
    let request = Request {
        statements: vec![statement],
        ..Request::default()
    };
    node.execute(request).await.map(|_| ())
}

async fn first_byte(node: &Node) -> Value {
    value(node, "SELECT hex(substr(x, 1, 1)) FROM t").await
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_rejects_writes_serves_reads_and_recovers() {
    let disk = SimulatedDisk::new(1);
    let node = start_with(options(&disk)).await;
    let create = "CREATE TABLE t (id INTEGER PRIMARY KEY, x)";
    node.execute(Request::execute(create)).await.unwrap();
    disk.set_free_bytes(Some(0));
    let (mut written, mut rejection) = (0_u8, None);
    // The preallocated log segments still accept writes. Creating the next segment fails.
    while rejection.is_none() && written < 250 {
        match write_megabyte(&node, written + 1).await {
            Ok(()) => written += 1,
            Err(error) => rejection = Some(error),
        }
    }
    assert_eq!(rejection, Some(WriteError::DiskFull), "after {written} MiB");
    assert_eq!(
        first_byte(&node).await,
        Value::Text(format!("{written:02X}"))
    );
    disk.set_free_bytes(None);
    let recovered = async {
        while write_megabyte(&node, 0xAA).await.is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(LIMIT, recovered).await.unwrap();
    assert_eq!(first_byte(&node).await, Value::Text("AA".to_owned()));
    Box::pin(node.stop()).await;
    let restarted = start_with(options(&disk)).await;
    assert_eq!(first_byte(&restarted).await, Value::Text("AA".to_owned()));
    Box::pin(restarted.stop()).await;
}

/// Writes until the node reports a failure. Returns the number of acknowledged writes and the
/// failure.
async fn write_until_failure(node: &Node) -> (u8, Failure) {
    let mut written = 0;
    let writing = async {
        while written < 250 && write_megabyte(node, written + 1).await.is_ok() {
            written += 1;
        }
        std::future::pending::<Failure>().await
    };
    let failed = async {
        tokio::select! {
            failure = node.failed() => failure,
            never = writing => never,
        }
    };
    let failure = tokio::time::timeout(LIMIT, failed).await.unwrap();
    (written, failure)
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_write_or_sync_is_fatal_and_loses_no_acknowledged_write() {
    for (operation, prefix) in [
        (Operation::Sync, "log/"),
        (Operation::Sync, "db/"),
        (Operation::Write, "log/"),
    ] {
        let disk = SimulatedDisk::new(2);
        let node = start_with(options(&disk)).await;
        let create = "CREATE TABLE t (id INTEGER PRIMARY KEY, x)";
        node.execute(Request::execute(create)).await.unwrap();
        write_megabyte(&node, 0).await.unwrap();
        disk.inject(Fault::io(3).only(operation).under(prefix).forever());
        let (written, failure) = write_until_failure(&node).await;
        assert!(
            matches!(failure, Failure::Disk(_)),
            "{operation:?} {prefix}: {failure:?}"
        );
        assert!(disk.injected() > 0);
        drop(node);
        let disk = disk.crash(Loss::Everything);
        let restarted = start_with(options(&disk)).await;
        let Value::Text(found) = first_byte(&restarted).await else {
            panic!("expected two hex digits");
        };
        let found = u8::from_str_radix(&found, 16).unwrap();
        // The write that was in flight may have been committed too.
        assert!(
            found == written || found == written + 1,
            "{operation:?} {prefix}: {found} of {written}"
        );
        Box::pin(restarted.stop()).await;
    }
}

/// Starts a node on `disk`. Returns the startup error or the failure that the running node reports,
/// or `None` if the node becomes ready.
async fn startup_failure(disk: &SimulatedDisk) -> Option<Result<Failure, NodeError>> {
    let node = match Box::pin(Node::start(options_without_checkpoints(disk))).await {
        Ok(node) => node,
        Err(error) => return Some(Err(error)),
    };
    tokio::select! {
        biased;
        failure = node.failed() => Some(Ok(failure)),
        ready = Box::pin(node.ready(LIMIT)) => match ready {
            Ok(()) => None,
            Err(_) => Some(Ok(node.failed().await)),
        },
    }
}

/// Returns options under which no checkpoint becomes due during the test, so that a restart replays
/// the whole log.
fn options_without_checkpoints(disk: &SimulatedDisk) -> NodeOptions {
    let mut options = options(disk);
    options.checkpoint = CheckpointPolicy {
        replay_max: LIMIT * 60,
        ..CheckpointPolicy::default()
    };
    options
}

/// Rule 6: a failed log read is fatal, like a failed log write. This holds for the startup scan of
/// the whole log, and for reads of replayed entries that aren't cached in memory.
#[tokio::test(flavor = "multi_thread")]
async fn failed_log_read_is_fatal() {
    let disk = SimulatedDisk::new(4);
    let node = Box::pin(Node::start(options_without_checkpoints(&disk)))
        .await
        .unwrap();
    node.ready(LIMIT).await.unwrap();
    let create = "CREATE TABLE t (id INTEGER PRIMARY KEY, x)";
    node.execute(Request::execute(create)).await.unwrap();
    // Write more than the log caches in memory.
    for number in 0..36 {
        write_megabyte(&node, number).await.unwrap();
    }
    let killed = disk.crash(Loss::Everything);
    drop(node);
    let mut failed_reads = 0;
    for call in 1.. {
        let disk = killed.crash(Loss::Nothing);
        let fault = Fault::io(call).only(Operation::Read).under("log/");
        disk.inject(fault.forever());
        match tokio::time::timeout(LIMIT, startup_failure(&disk))
            .await
            .unwrap()
        {
            Some(Err(error)) if error.is_disk_failure() => failed_reads += 1,
            Some(Ok(Failure::Disk(_))) => failed_reads += 1,
            None if disk.injected() == 0 => break,
            other => panic!("at read {call}: {other:?}"),
        }
        assert!(disk.injected() > 0);
    }
    assert!(failed_reads > 5, "only {failed_reads} reads failed");
}

/// Rule 7: a corrupt page is never served, and the node that finds it stops serving all reads.
#[tokio::test(flavor = "multi_thread")]
async fn corrupt_page_quarantines_the_node() {
    let disk = SimulatedDisk::new(3);
    let node = start_with(options(&disk)).await;
    let create = "CREATE TABLE t (id INTEGER PRIMARY KEY, x)";
    let quiet = "CREATE TABLE quiet AS SELECT randomblob(100000) AS x";
    for sql in [create, quiet] {
        node.execute(Request::execute(sql)).await.unwrap();
    }
    // Write enough to reach a reset point, because the base file is only written then. Pages that
    // log replay rewrites at startup aren't read from the base file.
    for number in 0..40 {
        write_megabyte(&node, number).await.unwrap();
    }
    Box::pin(node.stop()).await;
    let files = disk.list_all();
    let database = files.iter().find(|path| path.ends_with("main.db")).unwrap();
    disk.flip(database, 4096 * 10 + 5, 1);
    let node = start_with(options(&disk)).await;
    let full_scan = Request::query("SELECT length(hex(x)) FROM quiet");
    let response = node.query(full_scan, QueryOptions::linearizable()).await;
    assert_eq!(response.unwrap_err(), ReadError::Quarantined);
    let trivial = Request::query("SELECT 1");
    let response = node.query(trivial, QueryOptions::linearizable()).await;
    assert_eq!(response.unwrap_err(), ReadError::Quarantined);
    Box::pin(node.stop()).await;
}
