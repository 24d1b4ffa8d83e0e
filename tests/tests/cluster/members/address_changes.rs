//! Nodes that restart at new addresses, and a node that finds no leader.

use crate::harness::cluster::Cluster;
use crate::harness::waiting::until;
use serde_json::json;

#[test]
fn cluster_restarts_on_new_ports_with_its_data() {
    let mut cluster = Cluster::start(3);
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    cluster.nodes[1].execute_ok("INSERT INTO t VALUES ('kept')");
    for node in &mut cluster.nodes {
        node.stop();
    }
    for at in 0..3 {
        cluster.nodes[at] = cluster.new_node(cluster.nodes[at].id);
    }
    cluster.start_all();
    assert_eq!(cluster.query_all("SELECT x FROM t"), json!([["kept"]]));
    cluster.nodes[2].execute_ok("INSERT INTO t VALUES ('more')");
    let moved: Vec<String> = cluster.nodes.iter().map(|node| node.raft.clone()).collect();
    until("every node knows all new addresses", || {
        let mut nodes = cluster.nodes.iter();
        let knows = |text: &str| moved.iter().all(|address| text.contains(address));
        let all = nodes.all(|node| {
            let status = node.status();
            knows(&status["store"]["raft"]["latest_configuration"].to_string())
        });
        all.then_some(())
    });
    cluster.assert_same_checksums();
}

#[test]
fn node_without_a_leader_reports_the_cause_and_advice() {
    let mut cluster = Cluster::start(3);
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    for node in &mut cluster.nodes {
        node.kill();
    }
    let bootstrap_flags = cluster.bootstrap_flags();
    cluster.nodes[0].spawn(&bootstrap_flags);
    let node = &cluster.nodes[0];
    let warning = until("the node logs that it found no leader", || {
        let log = node.stderr();
        let warning = log.lines().find(|line| line.contains("no leader found"));
        warning.map(str::to_owned)
    });
    for other in &cluster.nodes[1..] {
        let response = format!("{0}: can't reach {0}: Connection refused", other.raft);
        assert!(warning.contains(&response), "no {response:?} in {warning}");
    }
    let advice = "1 of 3 voters are responding and 2 are needed: start node 2 or 3";
    assert!(warning.contains(advice), "{warning}");

    let (status, ready) = node.get("/readyz").unwrap();
    assert_eq!(status, 503);
    assert!(ready.contains("leader does not exist"), "{ready}");
    assert_eq!(node.status()["store"]["leader"]["node_id"], "");
    let body = json!(["SELECT * FROM t"]).to_string();
    for level in ["weak", "linearizable", "strong"] {
        let path = format!("/db/query?level={level}&timeout=1ms&linearizable_timeout=1ms");
        let response = node.send(&path, &body).unwrap();
        assert_eq!(
            (response.status, response.text.trim()),
            (503, "leader not found")
        );
    }
    let write = json!(["INSERT INTO t VALUES (1)"]).to_string();
    let response = node.send("/db/execute?timeout=1ms", &write).unwrap();
    assert_eq!(
        (response.status, response.text.trim()),
        (503, "leader not found")
    );

    cluster.start_all();
    until("the node logs that a leader is available again", || {
        let log = cluster.nodes[0].stderr();
        log.contains("a leader is available again").then_some(())
    });
}
