//! The files that an earlier `sqlrep init` wrote serve this release's nodes, clients and `init`.

use super::{FIFTH, FOURTH, SIXTH, released_program};
use crate::backups::continuous::restore;
use crate::harness::cluster::Cluster;
use crate::harness::command::{Run, TEST_ENVIRONMENT, binary, run};
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;
use crate::operation::lifecycle::{Machine, fails, succeeds};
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
#[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
fn the_files_of_cc58f3e_serve_an_upgrade_a_new_machine_and_a_restore() {
    the_files_serve_an_upgrade_a_new_machine_and_a_restore(FOURTH);
}

#[test]
#[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
fn the_files_of_8232460_serve_an_upgrade_a_new_machine_and_a_restore() {
    the_files_serve_an_upgrade_a_new_machine_and_a_restore(FIFTH);
}

#[test]
#[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
fn the_files_of_43452b6_serve_an_upgrade_a_new_machine_and_a_restore() {
    the_files_serve_an_upgrade_a_new_machine_and_a_restore(SIXTH);
}

fn the_files_serve_an_upgrade_a_new_machine_and_a_restore(release: &str) {
    let (old, new) = (&*released_program(release), OsStr::new(binary()));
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

#[test]
#[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
fn users_need_upgraded_members_and_cc58f3e_still_restores_the_data() {
    let (mut first, mut second) = (Machine::first(&["--databases"]), Machine::new());
    // The old release can't join while a setting that it lacks is on.
    let off = ["driver_drop_keeps_rows=false", "key_expiry_by_age=false"];
    succeeds(first.run(&["settings", off[0], off[1]]));
    second.program = released_program(FOURTH);
    second.join(&first);
    fails(&first.run(&["users", "add", "app"]), "upgrade it first");
    second.node.stop();
    second.program = binary().into();
    second.start(&[]);
    succeeds(second.run(&["users", "add", "app"]));
    second.node.stop();
    second.program = released_program(FOURTH);
    fails(&run(second.node_command(&[]), ""), "sqlrep identity 3");
    std::fs::remove_dir_all(second.path("data")).unwrap();
    fails(&run(second.node_command(&[]), ""), "replicated users");
    assert!(first.node.stop().success());
    let own = format!("--join={}", second.node.raft);
    second.start(&[
        &own,
        "--bootstrap-expect=1",
        "--restore-from",
        &first.bucket(),
    ]);
    assert!(second.sql("SELECT x FROM t").contains("kept"));
}
