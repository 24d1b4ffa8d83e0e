//! A node stops for good when another cluster has taken the place of its own, and a stray node
//! stops nobody. The harness fails a test in which a node exits unexpectedly.

use crate::clients::invalid_input::{assert_fails, copy_directory};
use crate::harness::client::Outcome;
use crate::harness::cluster::Cluster;
use crate::harness::command::sqlrep;
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;
use serde_json::json;
use std::fs;
use std::net::TcpListener;

const READ: &str = "SELECT v FROM t";

/// Starts three voters that have all stored the row `old`.
fn start_three() -> Cluster {
    let mut cluster = Cluster::start(3);
    cluster.nodes[0].execute_ok("CREATE TABLE t AS SELECT 'old' AS v");
    assert_eq!(cluster.query_all(READ), json!([["old"]]));
    for node in &mut cluster.nodes {
        node.wait_until_joined();
    }
    cluster
}

fn stop_all(cluster: &mut Cluster) {
    for node in &mut cluster.nodes {
        assert!(node.stop().success());
    }
}

fn start(node: &mut NodeProcess, flags: &[String]) {
    node.spawn(flags);
    node.wait_until_joined();
    until("the node is ready", || node.is_ready().then_some(()));
}

fn write(node: &NodeProcess, value: &str) {
    until("the node accepts a write", || {
        let outcome = node.execute(&format!("UPDATE t SET v = '{value}'"));
        matches!(outcome, Outcome::Committed).then_some(())
    });
}

fn recover(node: &NodeProcess) {
    let directory = node.directory.to_str().unwrap();
    let run = sqlrep(&["recover", "--new-cluster", directory], "");
    assert_eq!(run.code, Some(0), "{run:?}");
}

fn assert_stops(node: &mut NodeProcess, reason: &str) {
    assert_eq!(node.wait_for_exit().code(), Some(3));
    let log = node.stderr();
    let error = log.lines().rfind(|line| line.starts_with("error"));
    let is_explained = |error: &str| error.contains(reason) && error.contains("data is intact");
    assert!(error.is_some_and(is_explained), "{log}");
}

/// Waits until `node` has rejected several more calls, by when it would have acted on the first.
fn wait_for_rejections(node: &NodeProcess) {
    let count = || node.stderr().matches("rejected a connection").count();
    let before = count();
    until("the node is called", || {
        (count() > before + 5).then_some(())
    });
}

/// The first node returns without its data before the others, as `name` or with a generated ID.
fn second_cluster_stops(name: Option<&str>) {
    let mut cluster = start_three();
    stop_all(&mut cluster);
    let alone = &mut cluster.nodes[0];
    fs::remove_dir_all(&alone.directory).unwrap();
    alone.spawn_as(alone.command_as(name, &["--leave-on-stop".to_owned()]));
    until("the node is ready", || alone.is_ready().then_some(()));
    alone.execute_ok("CREATE TABLE t AS SELECT 'second' AS v");
    alone.expect_exit();

    cluster.nodes[1..].iter_mut().for_each(|it| it.spawn(&[]));
    assert_stops(&mut cluster.nodes[0], "two clusters claim this node");
    write(&cluster.nodes[1], "first");
    cluster.nodes[1..].iter_mut().for_each(NodeProcess::kill);

    let alone = &mut cluster.nodes[0];
    assert_fails(&alone.run_to_exit(&[]), 3, "delete the file superseded");
    fs::remove_file(alone.directory.join("superseded")).unwrap();
    alone.spawn_as(alone.command_as(name, &[]));
    until("the node is ready", || alone.is_ready().then_some(()));
    assert_eq!(alone.rows(READ, "strong").unwrap(), json!([["second"]]));
    alone.kill();

    fs::remove_dir_all(&alone.directory).unwrap();
    cluster.start_all();
    assert_eq!(cluster.query_all(READ), json!([["first"]]));
}

/// Rule 54: the first cluster's call stops the node, also across a restart.
#[test]
fn a_node_that_formed_a_second_cluster_stops_and_keeps_its_data() {
    second_cluster_stops(Some("1"));
}

#[test]
fn a_node_that_lost_its_generated_id_and_formed_a_second_cluster_stops() {
    second_cluster_stops(None);
}

/// Rule 54: the other nodes are only cut off, and have a majority when they return.
#[test]
fn former_members_stop_until_the_recovery_is_undone() {
    let mut cluster = start_three();
    let mut replica = cluster.new_node(4);
    let flags = [cluster.join_flags(), vec!["--non-voter".to_owned()]];
    start(&mut replica, &flags.concat());
    assert!(cluster.nodes[0].stop().success());
    write(&cluster.nodes[1], "former");
    let [survivor, second, third] = &mut cluster.nodes[..] else {
        unreachable!("the cluster has three nodes");
    };
    let mut former = [second, third, &mut replica];
    former.iter().for_each(|node| node.pause());
    recover(survivor);
    start(survivor, &[]);
    for node in &former {
        node.expect_exit();
        node.resume();
    }
    for node in &mut former {
        assert_stops(node, "a recovery has replaced");
    }
    write(survivor, "recovered");

    survivor.kill();
    for node in &mut former {
        assert_fails(&node.run_to_exit(&[]), 3, "If the recovery was a mistake");
        fs::remove_file(node.directory.join("superseded")).unwrap();
    }
    fs::remove_dir_all(&survivor.directory).unwrap();
    cluster.start_all();
    assert_eq!(cluster.query_all(READ), json!([["former"]]));
}

#[test]
fn a_node_that_is_recovered_beside_its_running_cluster_stops_only_itself() {
    let mut cluster = start_three();
    assert!(cluster.nodes[0].stop().success());
    write(&cluster.nodes[1], "kept");
    recover(&cluster.nodes[0]);
    // An address that never responds prolongs the start, during which the leader calls the node.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let silent_address = silent.local_addr().unwrap();
    let join = format!("--join={},{silent_address}", cluster.nodes[1].raft);
    let run = cluster.nodes[0].run_to_exit(&[&join]);
    assert_fails(&run, 3, "rejected a connection");

    fs::remove_dir_all(&cluster.nodes[0].directory).unwrap();
    cluster.start_all();
    assert_eq!(cluster.query_all(READ), json!([["kept"]]));
}

/// Rule 54: the copy is even among the join addresses, as it would be under a shared host name.
#[test]
fn a_recovered_copy_in_a_drill_stops_nobody() {
    let mut cluster = start_three();
    let mut copy = cluster.new_node(9);
    copy.id = 1;
    assert!(cluster.nodes[0].stop().success());
    copy_directory(&cluster.nodes[0].directory, &copy.directory);
    cluster.start_all();
    recover(&copy);
    start(&mut copy, &[]);

    let join = [format!("--join={},{}", cluster.nodes[0].raft, copy.raft)];
    for node in &mut cluster.nodes[1..] {
        assert!(node.stop().success());
        start(node, &join);
    }
    // Without a leader, a member keeps probing the copy, whose original no longer responds.
    cluster.nodes[..2].iter_mut().for_each(NodeProcess::kill);
    wait_for_rejections(&copy);
    cluster.start_all();
    write(&cluster.nodes[2], "live");
    assert_eq!(copy.rows(READ, "strong").unwrap(), json!([["old"]]));
}

/// The member at the reused address is down, and its cluster keeps calling it.
#[test]
fn a_recovered_copy_at_the_address_of_another_member_stops_nobody() {
    let mut cluster = start_three();
    let mut copy = cluster.new_node(9);
    copy.id = 1;
    copy.raft.clone_from(&cluster.nodes[2].raft);
    assert!(cluster.nodes[0].stop().success());
    copy_directory(&cluster.nodes[0].directory, &copy.directory);
    cluster.start_all();
    cluster.nodes[2].kill();
    recover(&copy);
    start(&mut copy, &[]);
    wait_for_rejections(&copy);
    write(&cluster.nodes[1], "live");
    write(&copy, "drill");
}

/// One member has missed the removal, and still expects the node at its address.
#[test]
fn a_removed_node_that_is_recovered_stops_nobody() {
    let mut cluster = start_three();
    let mut removed = cluster.new_node(4);
    start(&mut removed, &cluster.join_flags());
    write(&removed, "before");
    assert_eq!(cluster.query_all(READ), json!([["before"]]));
    assert!(cluster.nodes[2].stop().success());
    write(&removed, "removed");
    let address = &cluster.nodes[0].http;
    let run = sqlrep(&["nodes", "--addr", address, "remove", "4"], "");
    assert_eq!(run.code, Some(0), "{run:?}");
    assert!(removed.stop().success());
    write(&cluster.nodes[0], "live");
    recover(&removed);
    start(&mut removed, &[]);

    start(&mut cluster.nodes[2], &[]);
    assert_eq!(cluster.query_all(READ), json!([["live"]]));
}

/// A single node has the address of a lost member of an unrelated cluster.
#[test]
fn a_single_node_at_a_reused_address_keeps_serving() {
    let mut cluster = start_three();
    let mut namesake = Cluster::start(1);
    let namesake = &mut namesake.nodes[0];
    namesake.execute_ok("CREATE TABLE t (v)");
    assert!(namesake.stop().success());
    cluster.nodes[0].kill();

    // It has the member's name, but formed its cluster elsewhere.
    namesake.raft.clone_from(&cluster.nodes[0].raft);
    start(namesake, &[]);
    wait_for_rejections(namesake);
    write(namesake, "moved");
    namesake.kill();

    // It forms its cluster there, but under another name.
    let mut other = cluster.new_node(9);
    other.raft.clone_from(&cluster.nodes[0].raft);
    start(&mut other, &[]);
    wait_for_rejections(&other);
    other.execute_ok("CREATE TABLE t (v)");
    write(&cluster.nodes[1], "unrelated");
}
