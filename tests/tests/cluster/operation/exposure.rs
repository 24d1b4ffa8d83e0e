//! A node is closed unless the operator opens it.

use super::lifecycle::{Machine, succeeds};
use crate::harness::cluster::Cluster;
use crate::harness::command::{program, run};
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;
use std::process::Command;

/// Returns a command line on whose HTTP and Raft ports the node listens on all interfaces.
fn listening_everywhere(subcommand: &str, node: &NodeProcess) -> Command {
    let mut command = program();
    command.arg(subcommand);
    for (name, address) in [("http", &node.http), ("raft", &node.raft)] {
        let wildcard = address.replace("127.0.0.1", "0.0.0.0");
        command.arg(format!("--{name}-addr={wildcard}"));
        command.arg(format!("--{name}-adv-addr={address}"));
    }
    if subcommand == "node" {
        command.arg("--data-dir");
    }
    command.arg(&node.directory);
    command
}

fn status_under_a_public_name(node: &NodeProcess) -> u16 {
    let response = node.request_with("GET", "/status", &[("host", "db.example.com")], "");
    response.unwrap().status
}

#[test]
fn a_network_address_needs_authentication_or_the_explicit_choice() {
    let mut cluster = Cluster::new(1);
    let mut command = listening_everywhere("node", &cluster.nodes[0]);
    command.env("SQLREP_ALLOW_UNAUTHENTICATED", "true");
    cluster.nodes[0].spawn_as(command);
    cluster.wait_until_ready();
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    assert_eq!(status_under_a_public_name(&cluster.nodes[0]), 403);

    let other = cluster.new_node(2);
    let exited = run(listening_everywhere("node", &other), "");
    assert_eq!(exited.code, Some(2), "{exited:?}");
    for remedy in ["--auth", "--node-secret", "--allow-unauthenticated"] {
        assert!(exited.err.contains(remedy), "{exited:?}");
    }
    assert!(!other.directory.exists());
}

#[test]
fn rqlited_serves_anyone_under_any_name() {
    let mut cluster = Cluster::new(1);
    let command = listening_everywhere("rqlited", &cluster.nodes[0]);
    cluster.nodes[0].spawn_as(command);
    cluster.wait_until_ready();
    assert_eq!(status_under_a_public_name(&cluster.nodes[0]), 200);
}

#[test]
fn a_restore_with_users_never_serves_an_anonymous_client() {
    let mut production = Machine::first(&[]);
    succeeds(production.run(&["users", "add", "app"]));
    assert!(production.node.stop().success());
    let mut flags = vec![
        format!("--restore-from={}", production.bucket()),
        format!("--backup-key={}", production.path("backup-key")),
    ];
    let query = "/db/query?q=SELECT+*+FROM+t";

    // The first requests arrive before the users, and wait for the data.
    let mut drill = Cluster::new(1);
    drill.nodes[0].spawn(&flags);
    until("the node is ready, and names the flag", || {
        let is_ready = drill.nodes[0].is_ready();
        let (status, text) = drill.nodes[0].get(query)?;
        assert!(!text.contains("kept"), "{text}");
        (is_ready && status == 403 && text.contains("--auth")).then_some(())
    });

    flags.push("--restore-data-only".to_owned());
    let mut drill = Cluster::new(1);
    drill.nodes[0].spawn(&flags);
    drill.wait_until_ready();
    assert!(drill.nodes[0].get(query).unwrap().1.contains("kept"));
}

#[cfg(target_os = "linux")]
#[test]
fn another_users_node_cannot_join_a_node_with_a_mount() {
    use crate::harness::command::{TEST_ENVIRONMENT, binary, is_root};
    use std::os::unix::fs::chown;
    use std::os::unix::process::CommandExt;

    if !is_root() {
        return;
    }
    let mounts = tempfile::tempdir().unwrap();
    let mount = format!("--mount={}", mounts.path().join("app.db").display());
    let mut cluster = Cluster::new(1);
    cluster.nodes[0].spawn(&["--mode=page".to_owned(), mount]);
    cluster.wait_until_ready();

    // The other user may be unable to reach the build directory.
    let home = tempfile::tempdir_in("/tmp").unwrap();
    chown(home.path(), Some(65534), Some(65534)).unwrap();
    let copy = home.path().join("sqlrep");
    let copied = Command::new("cp").arg(binary()).arg(&copy).status();
    assert!(copied.unwrap().success());
    let mut stranger = cluster.new_node(2);
    stranger.directory = home.path().join("data");
    let flags = [cluster.join_flags(), vec!["--mode=page".to_owned()]].concat();
    let mut command = stranger.command_line(Some("2"), &flags).build(&copy);
    command.envs(TEST_ENVIRONMENT).uid(65534).gid(65534);
    stranger.spawn_as(command);
    stranger.expect_exit();
    until("the connection is rejected", || {
        assert!(!stranger.is_ready());
        cluster.nodes[0]
            .stderr()
            .contains("not user 65534")
            .then_some(())
    });
}
