//! Nodes that are identified by names, like the pods of a StatefulSet.

use crate::harness::cluster::Cluster;
use crate::harness::command::{run, sqlrep};
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;
use serde_json::Value;
use sqlrep_core::NodeId;

const NAMES: [&str; 3] = ["db-0", "db-1.rack \"b\"", "db-2"];

/// Starts a node with the given name, or with the name stored in its data directory.
fn start_as(cluster: &mut Cluster, at: usize, name: Option<&str>) {
    let command = cluster.nodes[at].command_as(name, &cluster.bootstrap_flags());
    cluster.nodes[at].spawn_as(command);
}

fn ids(list: &Value) -> Vec<&str> {
    let list = list.as_array().unwrap();
    let mut ids: Vec<&str> = list.iter().map(|one| one["id"].as_str().unwrap()).collect();
    ids.sort_unstable();
    ids
}

/// Asserts that every endpoint and command that lists nodes shows these names.
fn assert_names(node: &NodeProcess, own: &str, names: &[&str]) {
    let json = |path: &str| -> Value { serde_json::from_str(&node.get(path).unwrap().1).unwrap() };
    let status = node.status();
    let store = &status["store"];
    assert_eq!(store["node_id"], own);
    assert_eq!(ids(&store["nodes"]), names);
    assert_eq!(ids(&json("/nodes?ver=2")["nodes"]), names);
    let by_name = json("/nodes");
    let keys: Vec<&String> = by_name.as_object().unwrap().keys().collect();
    assert_eq!(keys, names);
    let leader = store["leader"]["node_id"].as_str().unwrap();
    assert_eq!(json("/leader")["id"], leader);
    let raft = store["raft"]["latest_configuration"].as_str().unwrap();
    let addr = format!("--addr={}", node.http);
    let listed = sqlrep(&["nodes", &addr], "");
    let in_shell = sqlrep(&["shell", &addr], ".nodes\n");
    for name in names {
        assert!(raft.contains(&format!("ID:{name} ")), "{raft}");
        assert!(listed.out.contains(name), "{listed:?}");
        assert!(in_shell.out.contains(name), "{in_shell:?}");
    }
    let reported = sqlrep(&["status", &addr], "");
    let line = format!("{:<10} {own}\n", "node");
    assert!(reported.out.contains(&line), "{reported:?}");
    assert!(names.contains(&leader), "{leader}");
}

#[test]
fn nodes_are_listed_by_name() {
    let mut cluster = Cluster::new(3);
    for (at, name) in NAMES.into_iter().enumerate() {
        start_as(&mut cluster, at, Some(name));
    }
    cluster.wait_until_ready();
    for (node, name) in cluster.nodes.iter().zip(NAMES) {
        assert_names(node, name, &NAMES);
    }
    // Restart only two nodes, so they must have stored the name of the third. The second node is
    // started without its own name.
    for node in &mut cluster.nodes {
        node.kill();
    }
    let mistaken = run(cluster.nodes[2].command_as(Some(NAMES[0]), &[]), "");
    assert!(
        mistaken.err.contains("belongs to node db-2, not db-0"),
        "{mistaken:?}"
    );
    start_as(&mut cluster, 0, Some(NAMES[0]));
    start_as(&mut cluster, 1, None);
    for (node, name) in cluster.nodes.iter().zip(NAMES).take(2) {
        until("the node is ready", || node.is_ready().then_some(()));
        assert_names(node, name, &NAMES);
    }
    until("the unresponsive node is logged by name", || {
        let reported = |node: &NodeProcess| node.stderr().contains("node=db-2");
        cluster.nodes[..2].iter().any(reported).then_some(())
    });
    let addr = format!("--addr={}", cluster.nodes[0].http);
    let removed = sqlrep(&["nodes", &addr, "remove", NAMES[2]], "");
    assert_eq!(removed.code, Some(0), "{removed:?}");
    until("the node is removed", || {
        let (_, nodes) = cluster.nodes[1].get("/nodes?ver=2")?;
        (!nodes.contains(NAMES[2])).then_some(())
    });
    assert_names(&cluster.nodes[1], NAMES[1], &NAMES[..2]);
}

/// Earlier releases don't store names; they convert a name to a numeric ID.
#[test]
fn node_with_a_numeric_id_announces_its_name() {
    let mut cluster = Cluster::new(1);
    let name = NAMES[0];
    let number = NodeId::from_name(name).unwrap().get().to_string();
    for given in [&number, name] {
        start_as(&mut cluster, 0, Some(given));
        cluster.wait_until_ready();
        assert_names(&cluster.nodes[0], given, &[given]);
        until("the node has announced its name to the cluster", || {
            let node = &cluster.nodes[0];
            let reported = node
                .stderr()
                .matches("this node is a cluster member")
                .count();
            (reported == node.start_count()).then_some(())
        });
        cluster.nodes[0].stop();
    }
    start_as(&mut cluster, 0, None);
    cluster.wait_until_ready();
    assert_names(&cluster.nodes[0], name, &[name]);
}
