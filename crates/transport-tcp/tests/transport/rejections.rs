//! Tests the error message for each kind of incompatible peer, and that both sides count the
//! rejection.

use crate::{
    connect_error, identity, link, node, peer, start, start_as, wait_for_stats, with_timeout,
};
use sqlrep_core::{ClusterId, DirectoryId, Lane, Peer, Retry, Transport, TransportError};
use sqlrep_transport_tcp::{Identity, Options, TcpTransport};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Asserts that a connection from `a` to `b` is rejected with the given message, and that both
/// sides count it.
async fn assert_rejected(
    a: &TcpTransport,
    expects: Option<u64>,
    b: &TcpTransport,
    lane: Lane,
    expected: &str,
) {
    let before = (a.stats().rejected, b.stats().rejected);
    let error = connect_error(a, expects, &peer(b), lane).await;
    let whole = format!("failed to connect to {}: {expected}", b.local_addr());
    assert_eq!(error.to_string(), whole);
    assert_eq!(error.retry(), Retry::Useless);
    wait_for_stats(a, |stats| stats.rejected == before.0 + 1).await;
    wait_for_stats(b, |stats| stats.rejected == before.1 + 1).await;
    assert_eq!(b.stats().links, 0);
}

async fn start_in(id: u64, cluster: u64) -> Arc<TcpTransport> {
    let transport = start(id).await;
    transport.set_cluster(ClusterId(cluster), BTreeMap::new());
    transport
}

#[tokio::test]
async fn nodes_of_different_clusters_are_rejected() {
    let (a, b) = (start_in(1, 0xa).await, start_in(2, 0xb).await);
    for lane in Lane::ALL {
        let expected = "node 1 belongs to cluster 000000000000000a, but node 2 belongs to cluster \
             000000000000000b: an address points to a node of another cluster, or a node is \
             using a data directory of another cluster";
        assert_rejected(&a, None, &b, lane, expected).await;
    }
}

#[tokio::test]
async fn node_without_a_cluster_may_open_only_the_client_lane() {
    let (new, old) = (start_in(1, 0).await, start_in(2, 0xb).await);
    for lane in [Lane::Append, Lane::Control, Lane::Snapshot] {
        let expected = "node 1 belongs to no cluster, but node 2 belongs to cluster \
            000000000000000b: a node must join the cluster before it can take part in Raft";
        assert_rejected(&new, None, &old, lane, expected).await;
    }
    drop(link(&new, &old, Lane::Client).await);
    for lane in Lane::ALL {
        drop(link(&old, &new, lane).await);
    }
}

/// Suppose that one of three founding members fails just as the cluster id is assigned. The leader
/// already uses the id, but the other member hasn't applied it yet. If that member were rejected on
/// the Raft lanes, it could never vote, and the two would wait for the third.
#[tokio::test]
async fn founder_that_does_not_know_the_cluster_id_yet_is_accepted() {
    let (founder, named) = (start_in(1, 0).await, start(2).await);
    let known = BTreeMap::from([(node(1), identity(1).directory)]);
    named.set_cluster(ClusterId(0xb), known);
    for lane in Lane::ALL {
        drop(link(&founder, &named, lane).await);
    }
}

#[tokio::test]
async fn node_is_validated_against_its_current_cluster() {
    let (a, b) = (start_in(1, 0).await, start_in(2, 0xb).await);
    drop(link(&b, &a, Lane::Append).await);
    a.set_cluster(ClusterId(0xb), BTreeMap::new());
    drop(link(&a, &b, Lane::Append).await);
    a.set_cluster(ClusterId(0xc), BTreeMap::new());
    connect_error(&b, None, &peer(&a), Lane::Append).await;
}

#[tokio::test]
async fn nodes_in_different_modes_are_rejected() {
    let page = Identity {
        mode: "page".to_owned(),
        ..identity(2)
    };
    let (a, b) = (
        start_in(1, 0).await,
        start_as(page, Options::default()).await,
    );
    let expected = "node 1 runs in mode \"statement\", but node 2 runs in mode \"page\": all \
        nodes must use the mode that was chosen when the cluster was formed";
    assert_rejected(&a, None, &b, Lane::Client, expected).await;
}

#[tokio::test]
async fn unexpected_node_is_rejected() {
    let (a, b) = (start(1).await, start(2).await);
    let expected =
        "node 1 expected node 3, but found node 2 at this address: check which node listens there";
    assert_rejected(&a, Some(3), &b, Lane::Append, expected).await;
    with_timeout(a.connect(Some(node(2)), &peer(&b), Lane::Append))
        .await
        .unwrap();
}

#[tokio::test]
async fn self_connection_is_detected_and_a_copied_directory_is_rejected() {
    let (a, copy) = (start(1).await, start(1).await);
    let error = connect_error(&a, None, &peer(&a), Lane::Client).await;
    assert!(matches!(error, TransportError::Itself { .. }), "{error}");
    wait_for_stats(&a, |stats| stats.rejected == 0).await;
    let expected = "node 1 connected to node 1, and both use data directory 00000000000000d1: \
        either a node connected to itself or a data directory was copied; specify the \
        addresses of other nodes, and give each node its own directory";
    assert_rejected(&a, None, &copy, Lane::Client, expected).await;
}

#[tokio::test]
async fn duplicate_node_id_is_rejected() {
    let twin = Identity {
        directory: DirectoryId(0xff),
        ..identity(1)
    };
    let (a, b) = (
        start_in(1, 0).await,
        start_as(twin, Options::default()).await,
    );
    let expected = "two nodes have the id 1, with data directories 00000000000000d1 and \
        00000000000000ff: start one of them with a different id";
    assert_rejected(&a, None, &b, Lane::Client, expected).await;
}

const WIPED_DISK: &str = "its disk was wiped, or its directory was copied or replaced. A node \
    that lost its data must not vote under its old id: `remove` node 2, then let it join under \
    a new id with an empty directory";

#[tokio::test]
async fn wiped_disk_is_detected_by_the_side_that_knows_the_old_directory() {
    let (a, b) = (start(1).await, start(2).await);
    a.set_cluster(
        ClusterId(0xc1),
        BTreeMap::from([(node(2), DirectoryId(0xee))]),
    );
    let expected = format!(
        "node 2 uses data directory 00000000000000d2, but node 1 expects 00000000000000ee: \
         {WIPED_DISK}"
    );
    assert_rejected(&a, Some(2), &b, Lane::Append, &expected).await;
    // In the other direction, the listener detects the mismatch and reports it to the caller.
    assert_rejected(&b, Some(1), &a, Lane::Client, &expected).await;
    a.set_cluster(
        ClusterId(0xc1),
        BTreeMap::from([(node(2), DirectoryId(0xd2))]),
    );
    drop(link(&a, &b, Lane::Append).await);
}

#[tokio::test]
async fn directory_of_the_peer_record_is_validated() {
    let (a, b) = (start(1).await, start(2).await);
    let old = Peer {
        directory: DirectoryId(0xee),
        ..peer(&b)
    };
    let error = connect_error(&a, Some(2), &old, Lane::Append)
        .await
        .to_string();
    assert!(error.ends_with(WIPED_DISK), "{error}");
}

/// Rule 32: SQLite builds are compared in the handshake, but a difference doesn't prevent a link.
#[tokio::test]
async fn different_sqlite_build_is_accepted() {
    let other = Identity {
        engine: "2024-01-01 def".to_owned(),
        engine_digest: 10,
        ..identity(2)
    };
    let (a, b) = (
        start_in(1, 0).await,
        start_as(other, Options::default()).await,
    );
    drop(link(&a, &b, Lane::Append).await);
    assert_eq!(a.stats().rejected + b.stats().rejected, 0);
}
