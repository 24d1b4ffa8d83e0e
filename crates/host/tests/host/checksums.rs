//! A changed command splits the nodes of a simple state machine, unless it has a checksum.

use crate::fixture::{Site, lead, until};
use sqlrep_host::{Host, Replicated, SimpleMachine};
use std::io;

/// An account whose code may charge a fee for each deposit.
struct Account {
    fee: u64,
    balance: u64,
}

impl SimpleMachine for Account {
    fn apply(&mut self, _: &[u8]) -> Vec<u8> {
        self.balance += 100 - self.fee;
        Vec::new()
    }

    fn snapshot(&self) -> io::Result<Vec<u8>> {
        Ok(self.balance.to_le_bytes().into())
    }

    fn restore(&mut self, snapshot: &[u8]) -> io::Result<()> {
        self.balance = u64::from_le_bytes(snapshot.try_into().map_err(io::Error::other)?);
        Ok(())
    }

    fn checksum(&self) -> Option<u64> {
        Some(self.balance)
    }
}

type Node = Host<Replicated<Account>>;

async fn start(site: &Site, node: usize, fee: u64) -> Node {
    let account = Account { fee, balance: 0 };
    site.node(node).start(account).await.unwrap()
}

async fn balance(node: &Node) -> Option<u64> {
    node.read(|account| account.balance).await.ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_replays_with_changed_code_never_serves_its_own_result() {
    let site = Site::new(3);
    let [a, _b] = [start(&site, 0, 0).await, start(&site, 1, 0).await];
    let c = start(&site, 2, 0).await;
    for _ in 0..10 {
        a.write("deposit").await.unwrap();
    }
    assert_eq!(balance(&c).await, Some(1000));
    drop(c);

    let c = start(&site, 2, 1).await;
    until("the node is repaired", async || {
        let found = balance(&c).await;
        assert!(matches!(found, None | Some(1000)), "{found:?}");
        found.is_some()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_changed_code_gets_the_state_of_the_majority() {
    let site = Site::new(3);
    let [a, b] = [start(&site, 0, 0).await, start(&site, 1, 0).await];
    let changed = start(&site, 2, 1).await;
    assert_eq!(balance(&changed).await, Some(0));
    lead(&changed).await;
    a.write("deposit").await.unwrap();
    for node in [&changed, &a, &b] {
        until("the node has the right balance", async || {
            balance(node).await == Some(100)
        })
        .await;
    }
}
