//! Recovery from quorum loss, and the warning for a cluster that can't tolerate the loss of a node.

use crate::clients::invalid_input::copy_directory;
use crate::harness::cluster::Cluster;
use crate::harness::command::sqlrep;
use crate::harness::mode::test_in_both_modes;
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Nodes that recover with `peers.json` form a second cluster if a survivor seems to have none, and
/// resume the old cluster if it seems to have that one.
#[test]
fn a_starting_survivor_announces_only_its_new_cluster() {
    let mut cluster = Cluster::start(1);
    cluster.nodes[0].execute_ok("CREATE TABLE t(a)");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut options = sqlrep_node::NodeOptions::new("unused");
    options.raft_address = "127.0.0.1:0".to_owned();
    let visitor = runtime.block_on(sqlrep_node::rendezvous::open(&options, "visiting"));
    let visitor = visitor.unwrap().0;
    for _ in 0..5 {
        cluster.kill_all_for_recovery_of(0);
        recover(&cluster, 0);
        let node = &mut cluster.nodes[0];
        node.spawn(&[]);
        let (client, mut announced) = (node.client.clone(), BTreeSet::new());
        let ready = std::thread::scope(|scope| {
            let ready = scope.spawn(|| until("it is ready", || client.is_ready().then_some(())));
            while !ready.is_finished() {
                let sighting = runtime.block_on(visitor.visit(&node.raft));
                announced.extend(sighting.ok().map(|sighting| sighting.cluster.0));
            }
            ready.join()
        });
        assert!(ready.is_ok() && announced.len() <= 1, "{announced:x?}");
    }
}

/// Two of three machines are lost permanently.
fn survivor_forms_a_new_cluster_that_wiped_members_rejoin() {
    let mut cluster = Cluster::start(3);
    cluster.nodes[0].execute_ok("CREATE TABLE t(a)");
    for id in 0..50 {
        cluster.nodes[id % 3].execute_ok("INSERT INTO t VALUES (1)");
    }
    assert_eq!(cluster.query_all("SELECT count(*) FROM t"), json!([[50]]));
    let running = sqlrep(
        &["recover", "--new-cluster", data_directory(&cluster, 1)],
        "",
    );
    assert_eq!(running.code, Some(3), "{running:?}");
    cluster.kill_all_for_recovery_of(1);
    let run = sqlrep(
        &["recover", "--new-cluster", data_directory(&cluster, 1)],
        "",
    );
    assert_eq!(run.code, Some(0), "{run:?}");
    assert!(
        run.out.contains("node 2") && run.out.contains("is now the only member"),
        "{run:?}"
    );
    assert!(
        run.out.contains("its newest request was made at 20"),
        "{run:?}"
    );

    let bootstrap_flags = cluster.bootstrap_flags();
    cluster.nodes[1].spawn(&bootstrap_flags);
    until("the surviving node is ready", || {
        cluster.nodes[1].is_ready().then_some(())
    });
    cluster.nodes[1].execute_ok("INSERT INTO t VALUES (2)");
    // With their old data, the former members would be a majority of the old cluster.
    for lost in [0, 2] {
        cluster.nodes[lost].spawn(&bootstrap_flags);
        cluster.nodes[lost].expect_exit();
    }
    for lost in [0, 2] {
        let node = &mut cluster.nodes[lost];
        assert_eq!(node.wait_for_exit().code(), Some(3));
        let log = node.stderr();
        assert!(log.contains("a recovery has replaced"), "{log}");
        std::fs::remove_dir_all(&node.directory).unwrap();
    }
    cluster.start_all();
    assert_eq!(cluster.query_all("SELECT count(*) FROM t"), json!([[51]]));
    cluster.assert_same_checksums();

    // Recover with `peers.json`, as in rqlite.
    cluster.kill_all_for_recovery_of(0);
    let raft = cluster.nodes[0].directory.join("raft");
    std::fs::create_dir(&raft).unwrap();
    let other = r#"[{"id":"2","address":"b:1"}]"#;
    std::fs::write(raft.join("peers.json"), other).unwrap();
    let rejected = cluster.nodes[0].run_to_exit(&[]);
    assert_eq!(rejected.code, Some(3), "{rejected:?}");
    assert!(
        rejected.err.contains("doesn't list this node"),
        "{rejected:?}"
    );
    std::fs::write(raft.join("peers.json"), r#"[{"id":"1","address":"a:1"}]"#).unwrap();
    cluster.nodes[0].spawn(&bootstrap_flags);
    until("the surviving node is ready", || {
        cluster.nodes[0].is_ready().then_some(())
    });
    assert!(raft.join("peers.info").exists() && !raft.join("peers.json").exists());
    cluster.nodes.truncate(1);
    assert_eq!(cluster.query_all("SELECT count(*) FROM t"), json!([[51]]));
}

/// A node purges its log only after it has installed a snapshot, and can crash in between.
fn survivor_whose_snapshot_is_ahead_of_its_log_keeps_that_snapshot() {
    let mut cluster = Cluster::start_aged(3);
    cluster
        .nodes
        .iter()
        .for_each(NodeProcess::wait_until_joined);
    cluster.nodes[0].execute_ok("CREATE TABLE t(a)");
    cluster.assert_same_checksums();
    assert!(cluster.nodes[2].stop().success());
    let log = cluster.nodes[2].directory.join("log");
    let old_log = cluster.nodes[2].directory.with_extension("old");
    copy_directory(&log, &old_log);
    let generations = cluster.nodes[2].generations();

    let mut rows = 0;
    until("the other nodes have purged their logs", || {
        cluster.nodes[0].execute_ok("INSERT INTO t VALUES (1)");
        rows += 1;
        let has_purged =
            |node: &NodeProcess| node.status()["sqlrep"]["purged_index"].as_u64() > Some(50);
        cluster.nodes[..2].iter().all(has_purged).then_some(())
    });
    let flags = cluster.bootstrap_flags();
    cluster.nodes[2].spawn(&flags);
    assert_eq!(cluster.query_all("SELECT count(*) FROM t"), json!([[rows]]));
    assert_ne!(cluster.nodes[2].generations(), generations);
    assert!(cluster.nodes[2].stop().success());
    cluster.nodes[..2].iter_mut().for_each(NodeProcess::kill);
    // The vote is saved before a snapshot is received.
    std::fs::copy(log.join("vote"), old_log.join("vote")).unwrap();
    std::fs::remove_dir_all(&log).unwrap();
    std::fs::rename(&old_log, &log).unwrap();

    let report = recover(&cluster, 2);
    assert!(report["last_index"].as_u64() > Some(50), "{report}");
    for lost in &cluster.nodes[..2] {
        std::fs::remove_dir_all(&lost.directory).unwrap();
    }
    cluster.start_all();
    assert_eq!(cluster.query_all("SELECT count(*) FROM t"), json!([[rows]]));
    assert_eq!(
        cluster.nodes[0].status()["sqlrep"]["cluster"],
        report["cluster"]
    );
}

/// Recovers a stopped node, and returns the command's report.
fn recover(cluster: &Cluster, at: usize) -> Value {
    let directory = data_directory(cluster, at);
    let run = sqlrep(&["recover", "--new-cluster", "--json", directory], "");
    assert_eq!(run.code, Some(0), "{run:?}");
    serde_json::from_str(&run.out).unwrap()
}

fn data_directory(cluster: &Cluster, at: usize) -> &str {
    cluster.nodes[at].directory.to_str().unwrap()
}

#[test]
fn cluster_with_two_voters_warns() {
    let mut cluster = Cluster::start(2);
    let warning = "two voters: if either is lost, writes stop";
    let warned = |cluster: &Cluster| {
        let status = cluster.nodes[0].status();
        status["sqlrep"]["warnings"].to_string().contains(warning)
    };
    until("the warning is shown", || warned(&cluster).then_some(()));
    assert!(cluster.nodes[1].stderr().contains(warning));
    let mut third = cluster.new_node(3);
    third.spawn(&cluster.join_flags());
    cluster.nodes.push(third);
    cluster.wait_until_ready();
    until("the warning is cleared", || {
        (!warned(&cluster)).then_some(())
    });
    assert!(cluster.leader() < 3);
}

test_in_both_modes!(
    survivor_forms_a_new_cluster_that_wiped_members_rejoin,
    survivor_whose_snapshot_is_ahead_of_its_log_keeps_that_snapshot
);
