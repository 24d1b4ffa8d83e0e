//! Members of both releases elect each other, and add and remove each other. These tests use page
//! mode, in which a leader of either release can write.

use super::{check_rows, make_leader, released_program, spawn_released, upgrade, write};
use crate::harness::cluster::Cluster;
use crate::harness::mode::select;
use crate::harness::waiting::until;
use serde_json::{Value, json};

/// Starts three nodes of the last release, and upgrades the first.
fn mixed_cluster(rows: &mut u64) -> Cluster {
    select("page");
    let mut cluster = Cluster::new(3);
    spawn_released(&mut cluster, 0..3);
    cluster.nodes[0].execute_ok("CREATE TABLE t(id INTEGER PRIMARY KEY, x)");
    upgrade(&mut cluster, 0, rows);
    cluster
}

fn wait_for_voters(cluster: &Cluster) {
    for node in &cluster.nodes {
        until("every member is a voter", || {
            let list: Value = serde_json::from_str(&node.get("/nodes?ver=2")?.1).ok()?;
            let members = list["nodes"].as_array()?;
            let are_voters = members.iter().all(|member| member["voter"] == true);
            (are_voters && members.len() == cluster.nodes.len()).then_some(())
        });
    }
}

/// The winner lacks a majority without the other release, and only it has the newest entries.
#[test]
#[ignore = "needs the binary of the last release; run by `cargo xtask upgrade`"]
fn each_release_elects_the_other() {
    let mut rows = 0;
    let mut cluster = mixed_cluster(&mut rows);
    for (winner, voter) in [(0, 1), (1, 0)] {
        make_leader(&mut cluster, 2);
        cluster.nodes[voter].kill();
        write(&mut cluster, &mut rows);
        cluster.nodes[2].kill();
        let flags = cluster.bootstrap_flags();
        let node = &mut cluster.nodes[voter];
        match voter {
            0 => node.spawn(&flags),
            _ => {
                let command_line = node.command_line(Some(&node.id.to_string()), &flags);
                node.spawn_as(command_line.build(released_program()));
            }
        }
        assert_eq!(cluster.leader(), winner);
        write(&mut cluster, &mut rows);
        spawn_released(&mut cluster, 2..3);
        check_rows(&cluster, rows);
    }
}

/// The last release changes a voter in two entries, with joint consensus, and this one in one.
#[test]
#[ignore = "needs the binary of the last release; run by `cargo xtask upgrade`"]
fn each_release_adds_and_removes_a_voter_of_the_other() {
    let mut rows = 0;
    let mut cluster = mixed_cluster(&mut rows);
    for (leader, id) in [(0, 7), (1, 8)] {
        make_leader(&mut cluster, leader);
        let mut node = cluster.new_node(id);
        let flags = cluster.join_flags();
        match leader {
            0 => {
                let command_line = node.command_line(Some(&id.to_string()), &flags);
                node.spawn_as(command_line.build(released_program()));
            }
            _ => node.spawn(&flags),
        }
        cluster.nodes.push(node);
        cluster.wait_until_ready();
        wait_for_voters(&cluster);
        write(&mut cluster, &mut rows);
        check_rows(&cluster, rows);

        let body = json!({ "id": id.to_string() });
        until("the node is removed", || {
            let removed = cluster.nodes[leader].delete("/remove", &body);
            (removed.ok()?.status == 200).then_some(())
        });
        cluster.nodes.remove(3).kill();
        wait_for_voters(&cluster);
        write(&mut cluster, &mut rows);
        check_rows(&cluster, rows);
    }
}
