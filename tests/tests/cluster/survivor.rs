//! Recovery from quorum loss, and the warning for a cluster that can't tolerate the loss of a node.

use crate::cluster::Cluster;
use crate::command::sqlrep;
use crate::mode::test_in_both_modes;
use crate::waiting::until;
use serde_json::json;

/// Two of three machines are lost permanently.
fn a_survivor_goes_on_alone_and_its_former_members_join_without_their_data() {
    let mut cluster = Cluster::start(3);
    cluster.nodes[0].must("CREATE TABLE t(a)");
    for id in 0..50 {
        cluster.nodes[id % 3].must("INSERT INTO t VALUES (1)");
    }
    assert_eq!(cluster.agree("SELECT count(*) FROM t"), json!([[50]]));
    let running = sqlrep(&["recover", "--new-cluster", folder(&cluster, 1)], "");
    assert_eq!(running.code, Some(3), "{running:?}");
    for node in &mut cluster.nodes {
        node.kill();
    }
    let told = sqlrep(&["recover", "--new-cluster", folder(&cluster, 1)], "");
    assert_eq!(told.code, Some(0), "{told:?}");
    assert!(
        told.out.contains("node 2") && told.out.contains("is now the only member"),
        "{told:?}"
    );
    assert!(
        told.out.contains("its newest request was made at 20"),
        "{told:?}"
    );

    let founding = cluster.founding();
    cluster.nodes[1].spawn(&founding);
    until("the surviving node is ready", || {
        cluster.nodes[1].is_ready().then_some(())
    });
    cluster.nodes[1].must("INSERT INTO t VALUES (2)");
    // A former member can't rejoin with its old data.
    cluster.nodes[0].spawn(&founding);
    until("the former member is rejected", || {
        let said = cluster.nodes[0].said();
        said.contains("a node is using a data directory of another cluster")
            .then_some(())
    });
    assert!(!cluster.nodes[0].is_ready());
    cluster.nodes[0].kill();
    for lost in [0, 2] {
        std::fs::remove_dir_all(&cluster.nodes[lost].directory).unwrap();
    }
    cluster.start_all();
    assert_eq!(cluster.agree("SELECT count(*) FROM t"), json!([[51]]));
    cluster.agree_on_bytes();

    // Recover with `peers.json`, as in rqlite.
    for node in &mut cluster.nodes {
        node.kill();
    }
    let raft = cluster.nodes[0].directory.join("raft");
    std::fs::create_dir(&raft).unwrap();
    let all = r#"[{"id":"1","address":"a:1"},{"id":"2","address":"b:1"}]"#;
    std::fs::write(raft.join("peers.json"), all).unwrap();
    let refused = cluster.nodes[0].refused(&[]);
    assert_eq!(refused.code, Some(3), "{refused:?}");
    assert!(
        refused.err.contains("must list only this node"),
        "{refused:?}"
    );
    std::fs::write(raft.join("peers.json"), r#"[{"id":"1","address":"a:1"}]"#).unwrap();
    cluster.nodes[0].spawn(&founding);
    until("the surviving node is ready", || {
        cluster.nodes[0].is_ready().then_some(())
    });
    assert!(raft.join("peers.info").exists() && !raft.join("peers.json").exists());
    cluster.nodes.truncate(1);
    assert_eq!(cluster.agree("SELECT count(*) FROM t"), json!([[51]]));
}

fn folder(cluster: &Cluster, at: usize) -> &str {
    cluster.nodes[at].directory.to_str().unwrap()
}

fn two_voters_are_warned_of() {
    let mut cluster = Cluster::start(2);
    let warning = "two voters: if either is lost, writes stop";
    let warned = |cluster: &Cluster| {
        let status = cluster.nodes[0].status();
        status["sqlrep"]["warnings"].to_string().contains(warning)
    };
    until("the warning is shown", || warned(&cluster).then_some(()));
    assert!(cluster.nodes[1].said().contains(warning));
    let mut third = cluster.newcomer(3);
    third.spawn(&cluster.joining());
    cluster.nodes.push(third);
    cluster.ready();
    until("the warning is cleared", || {
        (!warned(&cluster)).then_some(())
    });
    assert!(cluster.leader() < 3);
}

test_in_both_modes!(
    a_survivor_goes_on_alone_and_its_former_members_join_without_their_data,
    two_voters_are_warned_of,
);
