//! Members that restart at new addresses and recognize each other by identity.

use super::bootstrap::{JoinTask, peer, plan};
use super::*;
use sqlrep_core::{BootstrapPlan, JoinOutcome, MemberStatus, Role};
use tokio::time::Instant;

/// Returns the index of node `id` in an address list.
fn position(id: u64) -> usize {
    usize::try_from(id).unwrap() - 1
}

/// A stopped member: its id, state and log.
type StoppedNode = (u64, Arc<List>, MemoryLog);

fn at(id: u64, address: &str) -> Peer {
    Peer {
        raft: address.to_owned(),
        http: format!("http of {address}"),
        ..peer(id, id)
    }
}

/// Returns the plan for node `id` at `address`.
fn plan_at(id: u64, address: &str, join: &[&str]) -> BootstrapPlan {
    BootstrapPlan {
        own: (node(id), at(id, address)),
        join: join.iter().map(|address| (*address).to_owned()).collect(),
        wait_max: 600 * SECOND,
        ..plan(id, &[], Some(3))
    }
}

const OLD: [&str; 3] = ["old-1", "old-2", "old-3"];
const NEW: [&str; 3] = ["new-1", "new-2", "new-3"];

impl Cluster {
    /// Forms a cluster of three members at the old addresses and replicates one line.
    async fn at_old_addresses() -> Self {
        let mut cluster = Self::empty();
        let mut joining = Vec::new();
        for id in 1..=3 {
            let plan = plan_at(id, OLD[position(id)], &OLD);
            joining.push(cluster.enter(plan).await);
        }
        for joining in joining {
            joining.await.unwrap().unwrap();
        }
        cluster.node(1).send("a").await.unwrap();
        cluster.agreed(1).await;
        cluster
    }

    async fn stopped(&mut self, id: u64) -> StoppedNode {
        let old = self.take(id);
        old.member.stop().await;
        let machine = List::on(self.style, old.machine.durable_state());
        (id, Arc::new(machine), old.log)
    }

    async fn all_stopped(&mut self) -> Vec<StoppedNode> {
        let mut stopped_node = Vec::new();
        for id in 1..=3 {
            stopped_node.push(self.stopped(id).await);
        }
        stopped_node
    }

    async fn back(&mut self, (id, machine, log): StoppedNode, plan: BootstrapPlan) -> JoinTask {
        let peer = plan.own.1.clone();
        let member = self.start_at(id, &peer, machine, log).await.member.clone();
        tokio::spawn(async move { member.join_or_bootstrap(plan).await })
    }

    /// Checks that a write succeeds within five seconds, and waits until every member has all new
    /// addresses.
    async fn found_again(&self, joining: Vec<JoinTask>, addresses: [&str; 3]) {
        let since = Instant::now();
        self.node(1).send("b").await.unwrap();
        assert!(since.elapsed() <= 5 * SECOND, "{:?}", since.elapsed());
        for joining in joining {
            assert_eq!(joining.await.unwrap().unwrap(), JoinOutcome::Belonged);
        }
        let is_at = |(id, status): (&NodeId, &MemberStatus)| {
            status.peer == at(id.get(), addresses[position(id.get())])
        };
        until("the members' addresses are up to date", || {
            let mut nodes = self.nodes.iter();
            nodes.all(|node| node.member.status().members.iter().all(is_at))
        })
        .await;
        assert_eq!(self.agreed(2).await, ["a", "b"]);
    }
}

#[tokio::test(start_paused = true)]
async fn all_nodes_restart_at_new_addresses() {
    let mut cluster = Cluster::at_old_addresses().await;
    let mut joining = Vec::new();
    for (stopped_node, address) in cluster.all_stopped().await.into_iter().zip(NEW) {
        let plan = plan_at(stopped_node.0, address, &NEW);
        joining.push(cluster.back(stopped_node, plan).await);
    }
    cluster.found_again(joining, NEW).await;
}

/// The membership is known only from the log, because the nodes were killed before any checkpoint.
#[tokio::test(start_paused = true)]
async fn nodes_that_have_applied_nothing_yet_are_found_too() {
    let mut cluster = Cluster::at_old_addresses().await;
    let mut joining = Vec::new();
    let stopped_node = cluster.all_stopped().await;
    for ((id, _, log), address) in stopped_node.into_iter().zip(NEW) {
        let stopped_node = (id, Arc::new(List::new(cluster.style)), log);
        joining.push(cluster.back(stopped_node, plan_at(id, address, &NEW)).await);
    }
    cluster.found_again(joining, NEW).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_that_restart_minutes_apart_are_found() {
    let mut cluster = Cluster::at_old_addresses().await;
    let mut joining = Vec::new();
    for (stopped_node, address) in cluster.all_stopped().await.into_iter().zip(NEW) {
        tokio::time::sleep(100 * SECOND).await;
        let plan = plan_at(stopped_node.0, address, &NEW);
        joining.push(cluster.back(stopped_node, plan).await);
    }
    cluster.found_again(joining, NEW).await;
}

/// The moved nodes are configured with only the old addresses, and find each other through the one
/// that still works.
#[tokio::test(start_paused = true)]
async fn one_old_address_that_still_works_is_enough() {
    let addresses = ["old-1", "new-2", "new-3"];
    for all_stop in [true, false] {
        let mut cluster = Cluster::at_old_addresses().await;
        let mut joining = Vec::new();
        let mut stopped_node = match all_stop {
            true => cluster.all_stopped().await,
            false => vec![cluster.stopped(2).await, cluster.stopped(3).await],
        };
        // The node that has not moved restarts last.
        stopped_node.reverse();
        for stopped_node in stopped_node {
            let plan = plan_at(stopped_node.0, addresses[position(stopped_node.0)], &OLD);
            joining.push(cluster.back(stopped_node, plan).await);
        }
        cluster.found_again(joining, addresses).await;
    }
}

#[tokio::test(start_paused = true)]
async fn two_nodes_that_swapped_addresses_are_distinguished() {
    let addresses = ["old-2", "old-1", "old-3"];
    for third_runs in [true, false] {
        let mut cluster = Cluster::at_old_addresses().await;
        let mut joining = Vec::new();
        let stopped_node = match third_runs {
            true => vec![cluster.stopped(1).await, cluster.stopped(2).await],
            false => cluster.all_stopped().await,
        };
        for stopped_node in stopped_node {
            let plan = plan_at(stopped_node.0, addresses[position(stopped_node.0)], &OLD);
            joining.push(cluster.back(stopped_node, plan).await);
        }
        cluster.found_again(joining, addresses).await;
    }
}

/// Neither an unknown node nor a different directory with a member's id is accepted as that member,
/// at any address.
#[tokio::test(start_paused = true)]
async fn other_nodes_are_not_mistaken_for_members() {
    let mut cluster = Cluster::at_old_addresses().await;
    let mut stopped_node = cluster.all_stopped().await;
    let mut wiped = plan_at(3, "new-3", &NEW);
    wiped.own.1.directory = DirectoryId(300);
    let wiped = cluster.enter(wiped).await;
    let stranger = cluster.enter(plan_at(4, "old-2", &OLD)).await;
    let first = plan_at(1, "new-1", &["new-1", "new-3", "old-2"]);
    let first = cluster.back(stopped_node.remove(0), first).await;
    tokio::time::sleep(60 * SECOND).await;
    let leads = cluster.node(1).member.role() == Role::Leader;
    assert!(!leads, "the other two nodes are not members");
    for id in [3, 4] {
        assert_eq!(cluster.node(id).member.status().last, None, "node {id}");
    }
    for joining in [wiped, stranger] {
        joining.abort();
    }
    drop((cluster.take(3), cluster.take(4)));
    let mut second = plan_at(2, "new-2", &["new-1"]);
    second.expect = None;
    let second = cluster.back(stopped_node.remove(0), second).await;
    for joining in [first, second] {
        assert_eq!(joining.await.unwrap().unwrap(), JoinOutcome::Belonged);
    }
    cluster.node(2).send("b").await.unwrap();
    assert_eq!(cluster.agreed(2).await, ["a", "b"]);
}
