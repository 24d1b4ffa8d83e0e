//! The limits on what an application can take from the cluster: the writer, pins and memory.

use super::application::{Application::Bundled, Library};
use super::mounted::{Mounted, metric};
use super::stepped::Stepped;
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;
use rusqlite::ffi::{SQLITE_FULL, SQLITE_IOERR_WRITE};
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use serde_json::json;

/// Returns the peak resident memory of a process.
fn peak_mib(process: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kib: u64 = peak.unwrap().trim_end_matches("kB").trim().parse().unwrap();
    kib >> 10
}

#[test]
fn stopped_application_is_named_and_loses_the_writer() {
    let (mut cluster, library) = (
        Mounted::start(&["--mount-writer-timeout=3s"]),
        Library::new(),
    );
    let (leader, follower) = cluster.leader_and_follower();
    let mut application = Stepped::start(&library, &cluster.marker(follower));
    for sql in ["CREATE TABLE t (x)", "BEGIN", "INSERT INTO t VALUES (1)"] {
        application.run(sql);
    }
    application.signal(Signal::STOP);
    let (leader, follower) = (&cluster.nodes[leader], &cluster.nodes[follower]);
    let process = application.process.id();
    let name = format!("process {process} (python3");
    let writer = leader.status()["sqlrep"]["writer"].to_string();
    assert!(writer.contains(&name), "{writer}");
    assert_eq!(
        metric(follower, "mount_writer_process_id"),
        u64::from(process)
    );

    leader.execute_ok("INSERT INTO t VALUES (2)");
    assert_eq!(metric(follower, "mount_writer_timeouts_total"), 1);
    until("the log names the process", || {
        follower.stderr().contains(&name).then_some(())
    });
    application.signal(Signal::CONT);
    application.send("COMMIT");
    assert_eq!(application.result(), Some(SQLITE_IOERR_WRITE));
    application.run("INSERT INTO t VALUES (3)");
    assert_eq!(cluster.query_all("SELECT x FROM t"), json!([[2], [3]]));
}

#[test]
fn idle_connections_keep_no_pins() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let current = maximum;
    setrlimit(Resource::Nofile, Rlimit { current, maximum }).unwrap();
    let cluster = Mounted::start(&["--mount-reads=local"]);
    let node = &cluster.nodes[0];
    node.execute_ok("CREATE TABLE t AS SELECT 1 AS x");
    let connections = Vec::from_iter((0..1000).map(|_| Bundled.open(cluster.marker(0))));
    for connection in &connections {
        assert_eq!(connection.run("SELECT x FROM t"), "1");
    }
    assert_eq!(metric(node, "mount_connections"), 1000);
    node.execute_ok("UPDATE t SET x = 2");
    until("all pins are dropped", || {
        (metric(node, "store_pins") == 0).then_some(())
    });
    assert_eq!(connections[999].run("SELECT x FROM t"), "2");
}

/// A transaction of almost its limit of 256 MiB passes through a follower.
#[test]
#[ignore = "full size; run by `cargo xtask e2e`"]
fn transaction_at_the_page_limit_needs_bounded_memory() {
    let limits = [
        "--version-memory=8MiB",
        "--transaction-memory=2MiB",
        "--transaction-limit=65536",
    ];
    let (mut cluster, library) = (Mounted::start(&limits), Library::new());
    let (_, follower) = cluster.leader_and_follower();
    let mut application = Stepped::start(&library, &cluster.marker(follower));
    let insert = |mib: u32| {
        format!(
            "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {mib}) \
             INSERT INTO t SELECT randomblob(1 << 20) FROM n"
        )
    };
    application.run("CREATE TABLE t (x)");
    application.send(&insert(257));
    assert_eq!(application.result(), Some(SQLITE_FULL));
    application.run(&insert(250));
    assert_eq!(cluster.query_all("SELECT count(*) FROM t"), json!([[250]]));
    cluster.assert_same_checksums();
    let processes = cluster.nodes.iter().map(NodeProcess::pid);
    let peaks = Vec::from_iter(processes.chain([application.process.id()]).map(peak_mib));
    println!("peak memory of the nodes and the application in MiB: {peaks:?}");
    // The leader needs about as much for a large SQL transaction, mostly for log entries in flight.
    assert!(peaks.iter().all(|peak| *peak < 280), "{peaks:?}");
    assert!(peaks[3] < 150, "{peaks:?}");
}
