//! Disk failures in a running or starting node. The binary has no hooks for these tests: a file
//! size limit makes writes fail, and truncating a file makes reads fail.
#![cfg(target_os = "linux")]

use crate::client::Outcome;
use crate::cluster::Cluster;
use crate::command::{program, run};
use crate::load::noise;
use crate::mode::test_in_both_modes;
use crate::process::NodeProcess;
use crate::waiting::until;
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::json;
use std::process::Command;

/// File size limit. The log in these tests is already longer, so appends fail.
const LIMIT_BYTES: u64 = 1 << 20;

/// The setup that a shell performs before it executes the node.
enum Before {
    /// Ignores `SIGXFSZ`, so that a write beyond the limit returns an error instead.
    Unsignalled,
    /// Ignores `SIGXFSZ` and also sets the file size limit.
    Limited,
}

/// Returns a command that starts the node through a shell with the given setup.
fn command(node: &NodeProcess, before: &Before) -> Command {
    let script = match before {
        Before::Unsignalled => "trap '' XFSZ && exec \"$@\"".to_owned(),
        Before::Limited => format!(
            "trap '' XFSZ && ulimit -f {} && exec \"$@\"",
            LIMIT_BYTES / 512
        ),
    };
    let meant = node.command(&[]);
    let mut command = Command::new("sh");
    for (name, value) in program().get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    command.args(["-c", &script, "sh"]);
    command.arg(meant.get_program()).args(meant.get_args());
    command
}

/// Rule 6: a failed log write terminates the process with the exit code for disk failures, and so
/// does a restart on the same disk. Once the disk works again, every acknowledged write is present.
fn a_failed_write_ends_the_process_with_code_5_and_loses_nothing() {
    let mut cluster = Cluster::of(1);
    let unsignalled = command(&cluster.nodes[0], &Before::Unsignalled);
    cluster.nodes[0].spawn_as(unsignalled);
    cluster.ready();
    let node = &mut cluster.nodes[0];
    node.must("CREATE TABLE t (id INTEGER PRIMARY KEY, x)");
    let large = noise(1, 300 << 10);
    for id in 0..5 {
        node.must(&format!("INSERT INTO t VALUES ({id}, '{large}')"));
    }
    let limit = Rlimit {
        current: Some(LIMIT_BYTES),
        maximum: Some(LIMIT_BYTES),
    };
    let pid = Pid::from_raw(node.pid().cast_signed()).unwrap();
    prlimit(Some(pid), Resource::Fsize, limit).unwrap();
    let outcome = node.execute("INSERT INTO t VALUES (5, 'never acknowledged')");
    assert_ne!(outcome, Outcome::Done);
    let ended = node.wait_for_exit();
    let said = node.said();
    assert_eq!(ended.code(), Some(5), "{said}");
    assert!(said.contains("the disk failed"), "{said}");
    assert!(said.contains("log/"), "{said}");
    assert!(said.contains("File too large"), "{said}");

    let again = run(command(node, &Before::Limited), "");
    assert_eq!(again.code, Some(5), "{again:?}");
    assert!(again.err.contains("failed to write log/"), "{again:?}");

    cluster.start_all();
    let rows = cluster.agree("SELECT count(*), sum(length(x)) FROM t WHERE id < 5");
    assert_eq!(rows, json!([[5, 5 * (300 << 10)]]));
    cluster.nodes[0].must("INSERT INTO t VALUES (6, 'it goes on')");
}

/// Truncates every segment of a node's log to 4 KiB.
fn cut_log(node: &NodeProcess) {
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
fn a_failed_read_of_the_log_ends_the_process_with_code_5() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let (late, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.nodes[leader].must("CREATE TABLE t (id INTEGER PRIMARY KEY, x)");
    cluster.agree("SELECT count(*) FROM t");
    cluster.nodes[late].kill();
    // Write more to one row than the log caches in memory. Each text is different, because page
    // sets contain only the changes.
    for id in 0..48 {
        let text = noise(100 + id, 900 << 10);
        let sql = format!("INSERT OR REPLACE INTO t VALUES (1, '{id} {text}')");
        cluster.nodes[leader].must(&sql);
    }
    let shown = |node: &NodeProcess, level| node.rows("SELECT substr(x, 1, 3) FROM t", level);
    let last = json!([["47 "]]);
    until("the running follower has applied all writes", || {
        (shown(&cluster.nodes[other], "none").ok()? == last).then_some(())
    });
    cut_log(&cluster.nodes[leader]);
    let founding = cluster.founding();
    cluster.nodes[late].spawn(&founding);
    let ended = cluster.nodes[leader].wait_for_exit();
    let said = cluster.nodes[leader].said();
    assert_eq!(ended.code(), Some(5), "{said}");
    assert!(said.contains("the disk failed"), "{said}");
    assert!(said.contains("the file is truncated"), "{said}");
    until("the restarted follower has caught up", || {
        (shown(&cluster.nodes[late], "linearizable").ok()? == last).then_some(())
    });
}

test_in_both_modes!(
    a_failed_write_ends_the_process_with_code_5_and_loses_nothing,
    a_failed_read_of_the_log_ends_the_process_with_code_5,
);
