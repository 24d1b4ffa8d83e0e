//! A host's duties on a transport that checks nothing.

use crate::fixture::{Counter, Page, Simple, builder, lead, until};
use sqlrep_core::memory::MemoryNetwork;
use sqlrep_core::{NodeId, Peer};
use sqlrep_host::{Builder, Host, Request};
use std::fs;
use std::sync::Arc;
use tempfile::TempDir;

const NODES: [&str; 3] = ["a", "b", "c"];

struct Site {
    data: TempDir,
    network: MemoryNetwork,
}

impl Site {
    fn new() -> Self {
        sqlrep_core::memory::exit_at_task_panics();
        Self {
            data: tempfile::tempdir().unwrap(),
            network: MemoryNetwork::default(),
        }
    }

    fn node(&self, directory: &str, address: &str) -> Builder {
        let network = self.network.clone();
        let peer = Peer {
            raft: address.to_owned(),
            ..Peer::default()
        };
        builder(&self.data.path().join(directory), address)
            .cluster(NODES)
            .transport(move |node: NodeId| Arc::new(network.plug_at(node, &peer)))
    }

    async fn start<C: Counter>(&self, name: &str) -> Host<C> {
        C::start(self.node(name, name)).await.unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn large_entries_arrive_and_an_emptied_node_becomes_a_new_member() {
    let site = Site::new();
    let a = site.start::<Page>("a").await;
    let [_b, c] = [site.start::<Page>("b").await, site.start("c").await];
    Page::add(&c, "first").await.unwrap();
    let large = Request::execute("INSERT INTO t VALUES (randomblob(3000000))");
    c.execute(large).await.unwrap();
    let old = c.member().status().node;
    drop(c);
    fs::remove_dir_all(site.data.path().join("c")).unwrap();

    let c = site.start::<Page>("c").await;
    assert_eq!(Page::count(&c).await.unwrap(), 2);
    lead(&c).await;
    assert_eq!(Page::add(&a, "first").await.unwrap(), 1);
    assert!(!c.member().status().members.contains_key(&old));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secret_keeps_other_nodes_out() {
    let site = Site::new();
    let start = async |name: &str, secret: &str| {
        let file = site.data.path().join(format!("{name}.secret"));
        fs::write(&file, secret.repeat(32)).unwrap();
        let node = site.node(name, name).secret_file(file);
        let node = if name == "a" {
            node.cluster(["a"])
        } else {
            node.join(["a"])
        };
        Simple::start(node).await.unwrap()
    };
    let [a, b, stranger] = [
        start("a", "1").await,
        start("b", "1").await,
        start("c", "2").await,
    ];
    assert_eq!(Simple::add(&b, "first").await.unwrap(), 1);
    until("the stranger is rejected", async || {
        let obstacle = stranger.member().join_obstacle();
        obstacle.is_some_and(|why| why.contains("certificate"))
    })
    .await;
    assert_eq!(a.member().status().members.len(), 2);
}
