//! Joining and bootstrapping. A node that can't join yet logs the response from each address and
//! keeps retrying.

use crate::harness::cluster::Cluster;
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;

/// Waits for the first warning of a node that can't join. The warning comes several seconds after
/// startup, because nodes rarely start at the same time.
fn wait_for_warning(node: &NodeProcess) -> String {
    until("the node warns that it is waiting to join", || {
        let log = node.stderr();
        let mut warnings = log.lines().filter(|line| line.contains(" WARN "));
        let found = warnings.find(|line| line.contains("waiting to join or bootstrap a cluster"));
        found.map(str::to_owned)
    })
}

#[test]
fn node_that_cannot_join_warns_and_retries() {
    let mut cluster = Cluster::new(1);
    let unused_address = cluster.new_node(9).raft.clone();
    let mut late = cluster.new_node(2);
    late.spawn(&[format!("--join={},{unused_address}", cluster.nodes[0].raft)]);
    let warning = wait_for_warning(&late);
    for address in [&cluster.nodes[0].raft, &unused_address] {
        let expected = format!("{address}: can't reach {address}: Connection refused");
        assert!(warning.contains(&expected), "no {expected:?} in {warning}");
    }
    assert!(late.is_running());

    cluster.start_all();
    cluster.nodes.push(late);
    cluster.wait_until_ready();
    cluster.nodes[1].execute_ok("CREATE TABLE t (x)");
}

#[test]
fn initial_members_report_the_missing_node() {
    let mut cluster = Cluster::new(3);
    let bootstrap_flags = cluster.bootstrap_flags();
    for node in &mut cluster.nodes[..2] {
        node.spawn(&bootstrap_flags);
    }
    let missing = cluster.nodes[2].raft.clone();
    for (at, other) in [(0, 1), (1, 0)] {
        let warning = wait_for_warning(&cluster.nodes[at]);
        let (other, id) = (&cluster.nodes[other].raft, cluster.nodes[other].id);
        for expected in [
            format!("{missing} is not responding"),
            format!("{other}: node {id}, not in a cluster yet"),
            format!("{missing}: can't reach {missing}: Connection refused"),
        ] {
            assert!(warning.contains(&expected), "no {expected:?} in {warning}");
        }
        assert!(cluster.nodes[at].is_running());
    }

    cluster.start_all();
    cluster.nodes[2].execute_ok("CREATE TABLE t (x)");
}

#[test]
fn first_node_without_join_rejoins_after_disk_loss_and_after_leaving() {
    let mut cluster = Cluster::new(3);
    let join = [format!("--join={}", cluster.nodes[0].raft)];
    cluster.nodes[0].spawn(&[]);
    for node in &mut cluster.nodes[1..] {
        node.spawn(&join);
    }
    let has_three_voters = |node: &NodeProcess| {
        let (_, nodes) = node.get("/nodes?ver=2")?;
        (node.is_ready() && nodes.matches("\"id\"").count() == 3).then_some(())
    };
    until("all nodes have joined", || {
        has_three_voters(&cluster.nodes[0])
    });
    cluster.nodes[0].execute_ok("CREATE TABLE t AS SELECT 1 AS x");

    cluster.nodes[0].kill();
    std::fs::remove_dir_all(&cluster.nodes[0].directory).unwrap();
    // The wait ends as soon as the cluster is found. It is long for the sake of a busy machine.
    cluster.nodes[0].spawn(&["--rejoin-wait=60s", "--leave-on-stop"].map(str::to_owned));
    until("the node has rejoined", || {
        has_three_voters(&cluster.nodes[0])
    });
    cluster.nodes[0].execute_ok("INSERT INTO t VALUES (2)");

    assert!(cluster.nodes[0].stop().success());
    assert!(!cluster.nodes[0].directory.join("identity").exists());
    cluster.nodes[0].spawn(&[]);
    until("the node has rejoined", || {
        has_three_voters(&cluster.nodes[0])
    });
    assert_eq!(
        cluster.query_all("SELECT sum(x) FROM t"),
        serde_json::json!([[3]])
    );
}
