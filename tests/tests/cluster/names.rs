//! Nodes that are identified by names, like the pods of a StatefulSet.

use crate::cluster::Cluster;
use crate::command::{run, sqlrep};
use crate::process::NodeProcess;
use crate::waiting::until;
use serde_json::Value;
use sqlrep_core::NodeId;

const NAMES: [&str; 3] = ["db-0", "db-1.rack \"b\"", "db-2"];

/// Starts a node with the given name, or with the name stored in its data directory.
fn start_as(cluster: &mut Cluster, at: usize, name: Option<&str>) {
    let command = cluster.nodes[at].command_as(name, &cluster.founding());
    cluster.nodes[at].spawn_as(command);
}

fn ids(list: &Value) -> Vec<&str> {
    let list = list.as_array().unwrap();
    let mut ids: Vec<&str> = list.iter().map(|one| one["id"].as_str().unwrap()).collect();
    ids.sort_unstable();
    ids
}

/// Asserts that every endpoint and command that lists nodes shows these names.
fn shown(node: &NodeProcess, own: &str, names: &[&str]) {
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
    let told = sqlrep(&["status", &addr], "");
    let line = format!("{:<10} {own}\n", "node");
    assert!(told.out.contains(&line), "{told:?}");
    assert!(names.contains(&leader), "{leader}");
}

#[test]
fn nodes_are_shown_by_the_names_that_they_were_given() {
    let mut cluster = Cluster::of(3);
    for (at, name) in NAMES.into_iter().enumerate() {
        start_as(&mut cluster, at, Some(name));
    }
    cluster.ready();
    for (node, name) in cluster.nodes.iter().zip(NAMES) {
        shown(node, name, &NAMES);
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
        shown(node, name, &NAMES);
    }
    until("the unresponsive node is logged by name", || {
        let told = |node: &NodeProcess| node.said().contains("node=db-2");
        cluster.nodes[..2].iter().any(told).then_some(())
    });
    let addr = format!("--addr={}", cluster.nodes[0].http);
    let removed = sqlrep(&["nodes", &addr, "remove", NAMES[2]], "");
    assert_eq!(removed.code, Some(0), "{removed:?}");
    until("the node is removed", || {
        let (_, nodes) = cluster.nodes[1].get("/nodes?ver=2")?;
        (!nodes.contains(NAMES[2])).then_some(())
    });
    shown(&cluster.nodes[1], NAMES[1], &NAMES[..2]);
}

/// Earlier releases don't store names; they convert a name to a numeric ID.
#[test]
fn a_node_that_had_a_number_makes_its_name_known() {
    let mut cluster = Cluster::of(1);
    let name = NAMES[0];
    let number = NodeId::from_name(name).unwrap().get().to_string();
    for given in [&number, name] {
        start_as(&mut cluster, 0, Some(given));
        cluster.ready();
        shown(&cluster.nodes[0], given, &[given]);
        until("the node has announced its name to the cluster", || {
            let node = &cluster.nodes[0];
            let told = node.said().matches("this node is a cluster member").count();
            (told == node.lives()).then_some(())
        });
        cluster.nodes[0].stop();
    }
    start_as(&mut cluster, 0, None);
    cluster.ready();
    shown(&cluster.nodes[0], name, &[name]);
}
