//! Nodes that restart at new addresses, and a node that finds no leader.

use crate::cluster::Cluster;
use crate::waiting::until;
use serde_json::json;

#[test]
fn three_nodes_on_other_ports_are_ready_and_hold_their_data() {
    let mut cluster = Cluster::start(3);
    cluster.nodes[0].must("CREATE TABLE t (x)");
    cluster.nodes[1].must("INSERT INTO t VALUES ('kept')");
    for node in &mut cluster.nodes {
        node.stop();
    }
    for at in 0..3 {
        cluster.nodes[at] = cluster.newcomer(cluster.nodes[at].id);
    }
    cluster.start_all();
    assert_eq!(cluster.agree("SELECT x FROM t"), json!([["kept"]]));
    cluster.nodes[2].must("INSERT INTO t VALUES ('more')");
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
    cluster.agree_on_bytes();
}

#[test]
fn a_node_without_a_leader_says_so_and_what_can_be_done() {
    let mut cluster = Cluster::start(3);
    cluster.nodes[0].must("CREATE TABLE t (x)");
    for node in &mut cluster.nodes {
        node.kill();
    }
    let founding = cluster.founding();
    cluster.nodes[0].spawn(&founding);
    let node = &cluster.nodes[0];
    let told = until("the node logs that it found no leader", || {
        let said = node.said();
        let told = said.lines().find(|line| line.contains("no leader found"));
        told.map(str::to_owned)
    });
    for other in &cluster.nodes[1..] {
        let answer = format!("{0}: can't reach {0}: Connection refused", other.raft);
        assert!(told.contains(&answer), "no {answer:?} in {told}");
    }
    let advice = "1 of 3 voters are responding and 2 are needed: start node 2 or 3";
    assert!(told.contains(advice), "{told}");

    let (status, ready) = node.get("/readyz").unwrap();
    assert_eq!(status, 503);
    assert!(ready.contains("leader does not exist"), "{ready}");
    assert_eq!(node.status()["store"]["leader"]["node_id"], "");
    let body = json!(["SELECT * FROM t"]).to_string();
    for level in ["weak", "linearizable", "strong"] {
        let path = format!("/db/query?level={level}&timeout=1ms&linearizable_timeout=1ms");
        let answer = node.send(&path, &body).unwrap();
        assert_eq!(
            (answer.status, answer.text.trim()),
            (503, "leader not found")
        );
    }
    let write = json!(["INSERT INTO t VALUES (1)"]).to_string();
    let answer = node.send("/db/execute?timeout=1ms", &write).unwrap();
    assert_eq!(
        (answer.status, answer.text.trim()),
        (503, "leader not found")
    );

    cluster.start_all();
    until("the node logs that a leader is available again", || {
        let said = cluster.nodes[0].said();
        said.contains("a leader is available again").then_some(())
    });
}
