//! Disk failures in a running or starting node. The binary has no hooks for these tests: a file
//! size limit makes writes fail, and truncating a file makes reads fail.
#![cfg(target_os = "linux")]

use crate::harness::client::Outcome;
use crate::harness::cluster::Cluster;
use crate::harness::command::{program, run};
use crate::harness::load::random_text;
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::json;
use std::process::Command;

/// File size limit. The log in these tests is already longer, so appends fail.
const LIMIT_BYTES: u64 = 1 << 20;

/// The setup that a shell performs before it executes the node.
enum ShellSetup {
    /// Ignores `SIGXFSZ`, so that a write beyond the limit returns an error instead.
    IgnoreSignal,
    /// Ignores `SIGXFSZ` and also sets the file size limit.
    LimitFileSize,
}

/// Returns a command that starts the node through a shell with the given setup.
fn command(node: &NodeProcess, setup: &ShellSetup) -> Command {
    let script = match setup {
        ShellSetup::IgnoreSignal => "trap '' XFSZ && exec \"$@\"".to_owned(),
        ShellSetup::LimitFileSize => format!(
            "trap '' XFSZ && ulimit -f {} && exec \"$@\"",
            LIMIT_BYTES / 512
        ),
    };
    let original = node.command(&[]);
    let mut command = Command::new("sh");
    for (name, value) in program().get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    command.args(["-c", &script, "sh"]);
    command
        .arg(original.get_program())
        .args(original.get_args());
    command
}

/// Rule 6: a failed log write terminates the process with the exit code for disk failures, and so
/// does a restart on the same disk. Once the disk works again, every acknowledged write is present.
#[test]
fn failed_log_write_exits_with_code_5_and_loses_nothing() {
    let mut cluster = Cluster::new(1);
    let without_signal = command(&cluster.nodes[0], &ShellSetup::IgnoreSignal);
    cluster.nodes[0].spawn_as(without_signal);
    cluster.wait_until_ready();
    let node = &mut cluster.nodes[0];
    node.execute_ok("CREATE TABLE t (id INTEGER PRIMARY KEY, x)");
    let large = random_text(1, 300 << 10);
    for id in 0..5 {
        node.execute_ok(&format!("INSERT INTO t VALUES ({id}, '{large}')"));
    }
    let limit = Rlimit {
        current: Some(LIMIT_BYTES),
        maximum: Some(LIMIT_BYTES),
    };
    let pid = Pid::from_raw(node.pid().cast_signed()).unwrap();
    prlimit(Some(pid), Resource::Fsize, limit).unwrap();
    let outcome = node.execute("INSERT INTO t VALUES (5, 'never acknowledged')");
    assert_ne!(outcome, Outcome::Committed);
    let exited = node.wait_for_exit();
    let log = node.stderr();
    assert_eq!(exited.code(), Some(5), "{log}");
    assert!(log.contains("the disk failed"), "{log}");
    assert!(log.contains("log/"), "{log}");
    assert!(log.contains("File too large"), "{log}");

    let again = run(command(node, &ShellSetup::LimitFileSize), "");
    assert_eq!(again.code, Some(5), "{again:?}");
    assert!(again.err.contains("failed to write log/"), "{again:?}");

    cluster.start_all();
    let rows = cluster.query_all("SELECT count(*), sum(length(x)) FROM t WHERE id < 5");
    assert_eq!(rows, json!([[5, 5 * (300 << 10)]]));
    cluster.nodes[0].execute_ok("INSERT INTO t VALUES (6, 'it goes on')");
}

/// Truncates every segment of a node's log to 4 KiB.
fn truncate_log(node: &NodeProcess) {
    let entries = std::fs::read_dir(node.directory.join("log")).unwrap();
    for entry in entries {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|end| end == "seg") {
            let file = std::fs::File::options().write(true).open(&path);
            file.unwrap().set_len(4096).unwrap();
        }
    }
}

/// Rule 6: a leader that can't read the log entries that a follower needs exits with the same code.
/// The other nodes continue with every acknowledged write.
#[test]
fn failed_log_read_exits_with_code_5() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let (lagging, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.nodes[leader].execute_ok("CREATE TABLE t (id INTEGER PRIMARY KEY, x)");
    cluster.query_all("SELECT count(*) FROM t");
    cluster.nodes[lagging].kill();
    // Write more to one row than the log caches in memory. Each text is different, because page
    // sets contain only the changes.
    for id in 0..48 {
        let text = random_text(100 + id, 900 << 10);
        let sql = format!("INSERT OR REPLACE INTO t VALUES (1, '{id} {text}')");
        cluster.nodes[leader].execute_ok(&sql);
    }
    let shown = |node: &NodeProcess, level| node.rows("SELECT substr(x, 1, 3) FROM t", level);
    let last = json!([["47 "]]);
    until("the running follower has applied all writes", || {
        (shown(&cluster.nodes[other], "none").ok()? == last).then_some(())
    });
    truncate_log(&cluster.nodes[leader]);
    let bootstrap_flags = cluster.bootstrap_flags();
    cluster.nodes[lagging].spawn(&bootstrap_flags);
    let exited = cluster.nodes[leader].wait_for_exit();
    let log = cluster.nodes[leader].stderr();
    assert_eq!(exited.code(), Some(5), "{log}");
    assert!(log.contains("the disk failed"), "{log}");
    assert!(log.contains("the file is truncated"), "{log}");
    until("the restarted follower has caught up", || {
        (shown(&cluster.nodes[lagging], "linearizable").ok()? == last).then_some(())
    });
}
