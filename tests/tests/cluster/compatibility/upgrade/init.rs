//! The files that the last release's `sqlrep init` wrote serve a cluster of both releases.

use super::released_program;
use crate::backups::continuous::restore;
use crate::harness::cluster::Cluster;
use crate::harness::command::{Run, TEST_ENVIRONMENT, binary, run};
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;
use rusqlite::Connection;
use sqlrep_launcher::clean_command;
use std::ffi::OsStr;

/// Returns the flag `name` with a file from the node's directory as its value.
fn flag(name: &str, node: &NodeProcess, file: &str) -> String {
    format!("--{name}={}", node.directory.join(file).display())
}

fn init(program: &OsStr, node: &NodeProcess, more: &[String]) {
    let mut command = clean_command(program);
    command.args(["init", "--address", &node.http, "--raft-addr", &node.raft]);
    command.arg("--dir").arg(&node.directory).args(more);
    let written = run(command, "");
    assert_eq!(written.code, Some(0), "{}", written.err);
}

fn client(program: &OsStr, node: &NodeProcess, words: &[&str]) -> Run {
    let mut command = clean_command(program);
    command
        .args(words)
        .arg(flag("profile", node, "profile.toml"));
    run(command, "")
}

fn start(program: &OsStr, node: &mut NodeProcess, voters: usize) {
    let mut command = clean_command(program);
    command.envs(TEST_ENVIRONMENT);
    command.args(["node", &flag("config", node, "sqlrep.toml")]);
    node.spawn_as(command);
    until("the node lists all voters", || {
        let members = client(program, node, &["nodes"]).out;
        (members.matches(" voter ").count() == voters).then_some(())
    });
}

#[test]
#[ignore = "needs the binary of the last release; run by `cargo xtask upgrade`"]
fn the_files_serve_an_upgrade_a_new_machine_and_a_restore() {
    let (old, new) = (&*released_program(), OsStr::new(binary()));
    let (mut cluster, backup) = (Cluster::new(3), tempfile::tempdir().unwrap());
    let nodes = &mut cluster.nodes;
    init(
        old,
        &nodes[0],
        &[format!("--backup={}", backup.path().display())],
    );
    let join = [
        format!("--join={}", nodes[0].raft),
        flag("secret", &nodes[0], "cluster-secret"),
    ];
    init(old, &nodes[1], &join);
    init(new, &nodes[2], &join);
    for (at, program) in [old, old, new].into_iter().enumerate() {
        start(program, &mut nodes[at], at + 1);
    }
    let mut rows = 0;
    for at in 0..2 {
        nodes[at].stop();
        start(new, &mut nodes[at], 3);
        for (node, program) in nodes.iter().flat_map(|node| [(node, old), (node, new)]) {
            let sql = "CREATE TABLE IF NOT EXISTS t (x); INSERT INTO t VALUES (1)";
            let written = client(program, node, &["shell", "-c", sql]);
            assert_eq!(written.code, Some(0), "{}", written.err);
            rows += 1;
        }
    }
    for node in nodes.iter_mut() {
        assert!(node.stop().success());
    }
    let (_directory, file) = restore(
        backup.path(),
        &[&flag("backup-key", &nodes[0], "backup-key")],
    );
    let count = Connection::open(file)
        .unwrap()
        .query_row("SELECT count(*) FROM t", [], |row| row.get(0));
    assert_eq!(count, Ok(rows));
}
