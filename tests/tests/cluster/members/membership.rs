//! Membership changes: nodes join, are removed and lose their disks, and a second cluster never
//! forms.

use crate::harness::cluster::Cluster;
use crate::harness::command::{Run, sqlrep};
use crate::harness::load::Load;
use crate::harness::waiting::until;
use serde_json::json;

/// The node is restarted with its original command line, as a supervisor would do: first on an
/// empty disk, and later on the disk that it has initialized.
#[test]
fn node_rejoins_with_the_same_command_after_disk_loss() {
    let mut cluster = Cluster::start_aged(3);
    cluster.nodes[0].execute_ok("CREATE TABLE ledger (id INTEGER)");
    let load = Load::start(&cluster);
    for lost in [cluster.leader(), 0, 1, 2] {
        let before = load.acknowledged();
        cluster.nodes[lost].kill();
        std::fs::remove_dir_all(&cluster.nodes[lost].directory).unwrap();
        cluster.start_all();
        until("more writes are acknowledged", || {
            (load.acknowledged() > before + 50).then_some(())
        });
        until("the node is a voter again", || {
            let (_, nodes) = cluster.nodes[lost].get("/nodes?ver=2")?;
            let ids = (1..=3).all(|id| nodes.contains(&format!("{{\"id\":\"{id}\"")));
            (ids && nodes.matches("\"voter\":true").count() == 3).then_some(())
        });
    }
    let (done, rejected) = load.finish();
    cluster.nodes[1].kill();
    cluster.start_all();
    cluster.check_ledger(&done, &rejected);
}

#[test]
fn voter_and_learner_join_under_load() {
    let mut cluster = Cluster::start_aged(3);
    cluster.nodes[0].execute_ok("CREATE TABLE ledger (id INTEGER)");
    let load = Load::start(&cluster);
    until("some writes are acknowledged", || {
        (load.acknowledged() > 100).then_some(())
    });
    let through = ["--join".to_owned(), cluster.nodes[2].raft.clone()];
    let mut fourth = cluster.new_node(4);
    fourth.spawn(&through);
    let mut learner = cluster.new_node(5);
    learner.spawn(&[through.to_vec(), vec!["--non-voter".to_owned()]].concat());
    let (done, rejected) = load.finish();
    cluster.nodes.extend([fourth, learner]);
    cluster.wait_until_ready();
    cluster.check_ledger(&done, &rejected);
    until("the cluster has four voters and a learner", || {
        let (_, nodes) = cluster.nodes[1].get("/nodes?nonvoters&ver=2")?;
        let nodes: serde_json::Value = serde_json::from_str(&nodes).ok()?;
        let voters = nodes["nodes"]
            .as_array()?
            .iter()
            .filter(|node| node["voter"] == json!(true));
        (voters.count() == 4 && nodes["nodes"].as_array()?.len() == 5).then_some(())
    });
}

#[test]
fn cluster_continues_after_a_node_is_removed() {
    let mut cluster = Cluster::start(3);
    cluster.nodes[0].execute_ok("CREATE TABLE ledger (id INTEGER)");
    let leader = cluster.leader();
    let (stays, goes) = ((leader + 1) % 3, (leader + 2) % 3);
    let body = json!({ "id": cluster.nodes[goes].id.to_string() });
    let response = cluster.nodes[stays].delete("/remove", &body);
    assert_eq!(response.unwrap().status, 200);
    let mut gone = cluster.nodes.remove(goes);
    until("the cluster has two members", || {
        let (_, nodes) = cluster.nodes[0].get("/nodes?ver=2")?;
        let nodes: serde_json::Value = serde_json::from_str(&nodes).ok()?;
        (nodes["nodes"].as_array()?.len() == 2).then_some(())
    });
    gone.kill();
    cluster.nodes[0].execute_ok("INSERT INTO ledger VALUES (1)");
    cluster.check_ledger(&[1].into(), &[].into());
}

#[test]
fn two_wiped_nodes_do_not_form_a_second_cluster() {
    let mut cluster = Cluster::start(3);
    cluster.nodes[0].execute_ok("CREATE TABLE ledger (id INTEGER)");
    cluster.nodes[0].execute_ok("INSERT INTO ledger VALUES (1)");
    cluster.query_all("SELECT id FROM ledger");
    let bootstrap_flags = cluster.bootstrap_flags();
    for node in &mut cluster.nodes[..2] {
        node.kill();
        std::fs::remove_dir_all(&node.directory).unwrap();
        node.spawn(&bootstrap_flags);
    }
    // The third node has no quorum and the two wiped nodes aren't members, so no node accepts
    // writes.
    let status = |at: usize| cluster.nodes[at].get("/readyz?timeout=1s");
    until("no node is ready", || {
        let unready = (0..3).all(|at| matches!(status(at), Some((503, _)) | None));
        unready.then_some(())
    });
    for node in &cluster.nodes {
        let rejected = node.post(
            "/db/execute?timeout=2s",
            &json!(["INSERT INTO ledger VALUES (2)"]),
        );
        if let Ok((code, response)) = rejected {
            assert!(
                code != 200 || !response["error"].is_null(),
                "{code} {response}"
            );
        }
    }
}

#[test]
fn nodes_started_one_at_a_time_form_a_cluster() {
    let mut cluster = Cluster::new(3);
    let bootstrap_flags = cluster.bootstrap_flags();
    cluster.nodes[0].spawn(&bootstrap_flags);
    until("the first node responds but isn't ready", || {
        matches!(cluster.nodes[0].get("/readyz?timeout=1s"), Some((503, _))).then_some(())
    });
    cluster.nodes[2].spawn(&bootstrap_flags);
    until("the last node responds", || {
        cluster.nodes[2].get("/status").map(|_| ())
    });
    assert!(matches!(
        cluster.nodes[0].get("/readyz?timeout=1s"),
        Some((503, _))
    ));
    cluster.start_all();
    cluster.nodes[1].execute_ok("CREATE TABLE t (x)");
}

fn nodes(cluster: &Cluster, through: usize, change: &[&str]) -> Run {
    let address = format!("http://{}", cluster.nodes[through].http);
    sqlrep(&[&["nodes", "--addr", &address], change].concat(), "")
}

/// Waits until the member list equals `wanted`, which holds each node's ID and whether it votes.
fn wait_for_members(cluster: &Cluster, through: usize, wanted: &[(&str, bool)]) {
    until(&format!("the members are {wanted:?}"), || {
        let (_, text) = cluster.nodes[through].get("/nodes?ver=2&nonvoters")?;
        let all: serde_json::Value = serde_json::from_str(&text).ok()?;
        let all = all["nodes"].as_array()?;
        let found = |(id, voter): &(&str, bool)| {
            let is_it = |node: &&serde_json::Value| node["id"] == **id && node["voter"] == *voter;
            all.iter().any(|node| is_it(&node))
        };
        (all.len() == wanted.len() && wanted.iter().all(found)).then_some(())
    });
}

#[test]
fn nodes_command_changes_membership_through_any_node() {
    let mut cluster = Cluster::start(3);
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    let through = (cluster.leader() + 1) % 3;
    for (change, votes) in [("demote", false), ("promote", true)] {
        for id in ["1", "2", "3"] {
            let run = nodes(&cluster, through, &[change, id]);
            if (change, id) == ("demote", "3") {
                assert!(run.err.contains("last voter"), "{run:?}");
                continue;
            }
            assert_eq!(run.code, Some(0), "{change} {id}: {run:?}");
            cluster.nodes[through].execute_ok("INSERT INTO t VALUES (1)");
        }
        wait_for_members(&cluster, 0, &[("1", votes), ("2", votes), ("3", true)]);
    }
    for to in ["1", "3"] {
        assert_eq!(nodes(&cluster, through, &["transfer", to]).code, Some(0));
        assert_eq!(cluster.leader() + 1, to.parse::<usize>().unwrap());
    }
    let run = nodes(&cluster, through, &["promote", "7"]);
    assert!(run.err.contains("node not found in cluster"), "{run:?}");
    assert_eq!(nodes(&cluster, 0, &["remove", "3"]).code, Some(0));
    wait_for_members(&cluster, 0, &[("1", true), ("2", true)]);
    cluster.nodes.truncate(2);
    assert_eq!(cluster.query_all("SELECT count(*) FROM t"), json!([[5]]));
}

#[test]
fn node_that_leaves_on_stop_rejoins_as_a_new_member() {
    let mut cluster = Cluster::with_flags(3, &["--leave-on-stop"]);
    cluster.start_all();
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    for leaves in [cluster.leader(), 1] {
        assert!(cluster.nodes[leaves].stop().success());
        let left = std::fs::read_dir(&cluster.nodes[leaves].directory).unwrap();
        assert!(left.count() <= 1, "only the lock file may remain");
        let others = ["1", "2", "3"].map(|id| (id, true));
        let others: Vec<_> = (0..3)
            .filter(|at| *at != leaves)
            .map(|at| others[at])
            .collect();
        let through = (leaves + 1) % 3;
        wait_for_members(&cluster, through, &others);
        cluster.nodes[through].execute_ok("INSERT INTO t VALUES (1)");
        cluster.start_all();
        wait_for_members(&cluster, leaves, &["1", "2", "3"].map(|id| (id, true)));
    }
    assert_eq!(cluster.query_all("SELECT count(*) FROM t"), json!([[2]]));
    // The last node keeps its data, because no other node could take over.
    for node in &mut cluster.nodes {
        assert!(node.stop().success());
    }
    cluster.start_all();
    assert_eq!(cluster.query_all("SELECT count(*) FROM t"), json!([[2]]));
}

#[test]
fn unreachable_nodes_are_removed_after_the_timeout() {
    let timeouts = ["--reap-node-timeout=8s", "--reap-read-only-node-timeout=6s"];
    let mut cluster = Cluster::with_flags(3, &timeouts);
    cluster.start_all();
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    let mut replica = cluster.new_node(4);
    replica.spawn(&[cluster.join_flags(), vec!["--non-voter".to_owned()]].concat());
    wait_for_members(
        &cluster,
        0,
        &[("1", true), ("2", true), ("3", true), ("4", false)],
    );
    until("the read replica is ready", || {
        replica.is_ready().then_some(())
    });
    replica.kill();
    wait_for_members(&cluster, 0, &[("1", true), ("2", true), ("3", true)]);
    let leads = cluster.leader();
    cluster.nodes[leads].kill();
    let (one, other) = ((leads + 1) % 3, (leads + 2) % 3);
    let ids = [one, other].map(|at| (["1", "2", "3"][at], true));
    wait_for_members(&cluster, one, &ids);
    // With only two voters left, neither is removed.
    cluster.nodes[other].kill();
    let again = cluster.bootstrap_flags();
    cluster.nodes[other].spawn(&again);
    until("the node is ready again", || {
        cluster.nodes[other].is_ready().then_some(())
    });
    cluster.nodes[other].execute_ok("INSERT INTO t VALUES (1)");
    wait_for_members(&cluster, one, &ids);
}

#[test]
fn single_node_bootstraps_from_its_own_host_name() {
    let mut alone = Cluster::new(1);
    let port = alone.nodes[0].raft.rsplit_once(':').unwrap().1.to_owned();
    let itself = format!("--join=localhost:{port}");
    alone.nodes[0].spawn(&[itself, "--bootstrap-expect=1".to_owned()]);
    alone.wait_until_ready();
    alone.nodes[0].execute_ok("CREATE TABLE t (x)");
}

/// Uses rqlite's flags for DNS discovery.
#[test]
fn nodes_form_a_cluster_with_rqlite_discovery_flags() {
    let mut cluster = Cluster::new(3);
    let all: Vec<&str> = cluster
        .nodes
        .iter()
        .map(|node| node.raft.as_str())
        .collect();
    let hosts = all.join(",");
    let discover = ["--disco-mode=dns", "--bootstrap-expect=3"].map(str::to_owned);
    for node in &mut cluster.nodes {
        let mut command = node.command(&discover);
        command.env("RQLITE_DISCO_DNS_HOSTS", &hosts);
        node.spawn_as(command);
    }
    cluster.wait_until_ready();
    cluster.nodes[1].execute_ok("CREATE TABLE t (x)");
    assert_eq!(cluster.query_all("SELECT count(*) FROM t"), json!([[0]]));
}
