//! Nodes started with rqlited's command line, as rqlite's documentation shows it.

use crate::compatibility::rqlite_start::rqlited;
use crate::harness::cluster::Cluster;
use crate::harness::command::{program, run};
use crate::harness::mode::mode;
use crate::harness::waiting::{LIMIT, until};
use serde_json::json;
use std::io::Read;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

/// Returns rqlited's command line for an initial member.
fn command_line(cluster: &Cluster, at: usize, join: &str) -> Command {
    let node = &cluster.nodes[at];
    let mut command = program();
    command
        .args(["rqlited", "-node-id", &format!("node{}", at + 1)])
        .args(["-http-addr", &node.http, "-raft-addr", &node.raft])
        .args(["-bootstrap-expect", "3", "-join", join])
        .args(["-raft-reap-node-timeout=72h", "-fk", "-mode", mode()])
        .arg(&node.directory);
    command
}

#[test]
fn cluster_starts_with_rqlited_command_line() {
    let mut cluster = Cluster::new(3);
    let join = cluster.join_flags().pop().unwrap();
    let join = join.strip_prefix("--join=").unwrap();
    for at in 0..3 {
        let command = command_line(&cluster, at, join);
        cluster.nodes[at].spawn_as(command);
    }
    cluster.wait_until_ready();
    cluster.nodes[0].execute_ok("CREATE TABLE t (id INTEGER PRIMARY KEY, up REFERENCES t)");
    let orphan = cluster.nodes[1].send("/db/execute", r#"["INSERT INTO t VALUES (1, 2)"]"#);
    assert!(orphan.unwrap().text.contains("FOREIGN KEY"));
    // A node keeps its name after its disk is replaced.
    cluster.nodes[2].kill();
    std::fs::remove_dir_all(&cluster.nodes[2].directory).unwrap();
    let again = command_line(&cluster, 2, join);
    cluster.nodes[2].spawn_as(again);
    cluster.wait_until_ready();
    cluster.nodes[2].kill();
    until("the node is removed", || {
        let removed = cluster.nodes[0].delete("/remove", &json!({ "id": "node3" }));
        (removed.ok()?.status == 200).then_some(())
    });
    let (_, nodes) = cluster.nodes[0].get("/nodes?ver=2").unwrap();
    assert_eq!(nodes.matches("\"id\"").count(), 2, "{nodes}");
}

/// Uses rqlite's configuration files for automatic backup and restore, unchanged.
#[test]
fn automatic_backup_is_restored_by_a_new_cluster() {
    let mut cluster = Cluster::new(2);
    let temp_dir = tempfile::tempdir().unwrap();
    let file = |name: &str, text: String| {
        let path = temp_dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    };
    let sub = format!(
        r#""sub": {{"dir": "{}", "name": "app.gz"}}"#,
        temp_dir.path().display()
    );
    let backup = format!(r#"{{"version": 1, "type": "file", "interval": "200ms", {sub}}}"#);
    let restore = format!(r#"{{"version": 1, "type": "file", "timeout": "60s", {sub}}}"#);
    let (backup, restore) = (file("backup.json", backup), file("restore.json", restore));
    let command_line = |cluster: &Cluster, at: usize, flag: &str, file: &Path| {
        let node = &cluster.nodes[at];
        let mut command = program();
        command
            .args(["rqlited", "-mode", mode(), "-http-addr", &node.http])
            .args(["-raft-addr", &node.raft, flag])
            .args([file, &node.directory]);
        command
    };
    let first = command_line(&cluster, 0, "-auto-backup", &backup);
    cluster.nodes[0].spawn_as(first);
    until("the node is ready", || {
        cluster.nodes[0].is_ready().then_some(())
    });
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    cluster.nodes[0].execute_ok("INSERT INTO t VALUES ('kept')");
    let kept = json!([["kept"]]);
    until("the newest state is uploaded", || {
        let second = command_line(&cluster, 1, "-auto-restore", &restore);
        std::fs::metadata(temp_dir.path().join("app.gz")).ok()?;
        cluster.nodes[1].spawn_as(second);
        until("the node is ready", || {
            cluster.nodes[1].is_ready().then_some(())
        });
        let response = cluster.nodes[1]
            .send("/db/query", r#"["SELECT x FROM t"]"#)
            .unwrap();
        cluster.nodes[1].kill();
        std::fs::remove_dir_all(&cluster.nodes[1].directory).unwrap();
        (response.json()["results"][0]["values"] == kept).then_some(())
    });
}

#[test]
fn unsupported_rqlited_flags_are_rejected() {
    for (words, expected) in [
        (
            &["-disco-mode", "etcd-kv", "d"][..],
            "-disco-mode etcd-kv isn't supported",
        ),
        (&["-raft-snap", "1"], "the data directory is missing"),
        (&["-verbose", "d"], "no flag -verbose"),
    ] {
        let mut command = program();
        command.arg("rqlited").args(words);
        let exited = run(command, "");
        assert_eq!(exited.code, Some(2), "{exited:?}");
        assert!(exited.err.contains(expected), "{exited:?}");
    }
}

/// The export is unencrypted, so this test searches the raw bytes. `crates/protocols/otlp` has a
/// collector that decodes them.
#[test]
fn metrics_are_exported_to_an_opentelemetry_collector() {
    let mut cluster = Cluster::new(1);
    let collector = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = collector.local_addr().unwrap().to_string();
    let node = &mut cluster.nodes[0];
    let export = [
        "-otlp-endpoint",
        &address,
        "-otlp-insecure",
        "-otlp-interval=50ms",
    ];
    let flags = export.into_iter().chain(["-mode", mode()]);
    let command = rqlited(node, &flags.map(str::to_owned).collect::<Vec<_>>());
    node.spawn_as(command);
    let (mut connection, _) = collector.accept().unwrap();
    connection.set_read_timeout(Some(LIMIT)).unwrap();
    let (mut sent, mut chunk) = (Vec::new(), [0; 4096]);
    while !contains(&sent, b"sqlrep_uptime_seconds") {
        let read = connection.read(&mut chunk).unwrap();
        assert_ne!(read, 0, "{}", String::from_utf8_lossy(&sent));
        sent.extend_from_slice(&chunk[..read]);
    }
    assert!(sent.starts_with(b"PRI * HTTP/2.0"));
    assert!(contains(&sent, b"service.instance.id"));
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}
