//! Joining and bootstrapping. A node that can't join yet logs the response from each address and
//! keeps retrying.

use crate::cluster::Cluster;
use crate::process::NodeProcess;
use crate::waiting::until;

/// Waits for the first warning of a node that can't join. The warning comes several seconds after
/// startup, because nodes rarely start at the same time.
fn warning(node: &NodeProcess) -> String {
    until("the node warns that it is waiting to join", || {
        let said = node.said();
        let mut warnings = said.lines().filter(|line| line.contains(" WARN "));
        let found = warnings.find(|line| line.contains("waiting to join or bootstrap a cluster"));
        found.map(str::to_owned)
    })
}

#[test]
fn a_node_with_nobody_to_join_warns_and_goes_on_trying() {
    let mut cluster = Cluster::of(1);
    let elsewhere = cluster.newcomer(9).raft.clone();
    let mut late = cluster.newcomer(2);
    late.spawn(&[format!("--join={},{elsewhere}", cluster.nodes[0].raft)]);
    let told = warning(&late);
    for address in [&cluster.nodes[0].raft, &elsewhere] {
        let answer = format!("{address}: can't reach {address}: Connection refused");
        assert!(told.contains(&answer), "no {answer:?} in {told}");
    }
    assert!(late.is_running());

    cluster.start_all();
    cluster.nodes.push(late);
    cluster.ready();
    cluster.nodes[1].must("CREATE TABLE t (x)");
}

#[test]
fn founders_that_lack_one_name_it_and_what_the_others_answered() {
    let mut cluster = Cluster::of(3);
    let founding = cluster.founding();
    for node in &mut cluster.nodes[..2] {
        node.spawn(&founding);
    }
    let lacks = cluster.nodes[2].raft.clone();
    for (at, other) in [(0, 1), (1, 0)] {
        let told = warning(&cluster.nodes[at]);
        let (other, id) = (&cluster.nodes[other].raft, cluster.nodes[other].id);
        for answer in [
            format!("{lacks} is not responding"),
            format!("{other}: node {id}, not in a cluster yet"),
            format!("{lacks}: can't reach {lacks}: Connection refused"),
        ] {
            assert!(told.contains(&answer), "no {answer:?} in {told}");
        }
        assert!(cluster.nodes[at].is_running());
    }

    cluster.start_all();
    cluster.nodes[2].must("CREATE TABLE t (x)");
}

#[test]
fn a_first_node_without_join_rejoins_after_losing_its_disk_and_after_leaving() {
    let mut cluster = Cluster::of(3);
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
    cluster.nodes[0].must("CREATE TABLE t AS SELECT 1 AS x");

    cluster.nodes[0].kill();
    std::fs::remove_dir_all(&cluster.nodes[0].directory).unwrap();
    // The wait ends as soon as the cluster is found. It is long for the sake of a busy machine.
    cluster.nodes[0].spawn(&["--rejoin-wait=60s", "--leave-on-stop"].map(str::to_owned));
    until("the node has rejoined", || {
        has_three_voters(&cluster.nodes[0])
    });
    cluster.nodes[0].must("INSERT INTO t VALUES (2)");

    assert!(cluster.nodes[0].stop().success());
    assert!(!cluster.nodes[0].directory.join("identity").exists());
    cluster.nodes[0].spawn(&[]);
    until("the node has rejoined", || {
        has_three_voters(&cluster.nodes[0])
    });
    assert_eq!(
        cluster.agree("SELECT sum(x) FROM t"),
        serde_json::json!([[3]])
    );
}
