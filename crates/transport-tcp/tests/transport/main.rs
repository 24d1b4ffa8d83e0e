//! Integration tests of transports in one process, over the loopback interface.
#![allow(clippy::unwrap_used, reason = "an error fails the test")]

mod conformance;
mod delivery;
mod example;
mod invalid_peers;
mod members;
mod rejections;

use sqlrep_core::{ClusterId, DirectoryId, Lane, Link, NodeId, Peer, Transport, TransportError};
use sqlrep_transport_tcp::{Identity, Options, Stats, TcpTransport};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;

/// A generous timeout for any single step of a test.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// Awaits `work`, and fails the test if it times out.
pub(crate) async fn with_timeout<T>(work: impl Future<Output = T>) -> T {
    let done = tokio::time::timeout(TIMEOUT, Box::pin(work)).await;
    done.expect("the operation completes before the timeout")
}

pub(crate) fn node(id: u64) -> NodeId {
    NodeId::new(id).unwrap()
}

pub(crate) fn identity(id: u64) -> Identity {
    Identity {
        node: node(id),
        directory: DirectoryId(0xd0 + id),
        mode: "statement".to_owned(),
        engine: "2025-01-01 abc".to_owned(),
        engine_digest: 9,
        release: "0.1.0".to_owned(),
    }
}

pub(crate) async fn start_as(identity: Identity, options: Options) -> Arc<TcpTransport> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    TcpTransport::new(listener, identity, options)
}

pub(crate) async fn start(id: u64) -> Arc<TcpTransport> {
    let transport = start_as(identity(id), Options::default()).await;
    transport.set_cluster(ClusterId(0xc1), BTreeMap::new());
    transport
}

pub(crate) fn peer(transport: &TcpTransport) -> Peer {
    Peer {
        raft: transport.local_addr().to_string(),
        ..Peer::default()
    }
}

/// Connects `a` to `b`, and returns both ends of the link.
pub(crate) async fn link(a: &TcpTransport, b: &TcpTransport, lane: Lane) -> (Link, Link) {
    let near = with_timeout(a.connect(None, &peer(b), lane)).await.unwrap();
    let (_, on, far) = with_timeout(b.accept()).await.unwrap();
    assert_eq!(on, lane);
    (near, far)
}

/// Makes a connection attempt that must fail, and returns its error.
pub(crate) async fn connect_error(
    a: &TcpTransport,
    expects: Option<u64>,
    to: &Peer,
    lane: Lane,
) -> TransportError {
    let connected = with_timeout(a.connect(expects.map(node), to, lane)).await;
    connected.err().expect("the connection attempt fails")
}

/// Waits until the statistics of `transport` satisfy `reached`.
pub(crate) async fn wait_for_stats(transport: &TcpTransport, reached: impl Fn(Stats) -> bool) {
    with_timeout(async {
        while !reached(transport.stats()) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
}
