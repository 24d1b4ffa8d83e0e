//! The conformance suites of `sqlrep-core`, on TCP and on the links of another transport.

use sqlrep_core::memory::MemoryNetwork;
use sqlrep_core::{DirectoryId, NodeId, conformance};
use sqlrep_transport_tcp::{Identity, Options, TcpTransport, sockets_over};
use std::sync::Arc;

fn identity(node: NodeId, directory: DirectoryId) -> Identity {
    Identity {
        node,
        directory,
        mode: "page".into(),
        engine: String::new(),
        engine_digest: 0,
        release: "v1".into(),
    }
}

#[tokio::test]
async fn tcp_passes_both_suites() {
    let open = async |node, directory| {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let tcp = TcpTransport::new(listener, identity(node, directory), Options::default());
        let address = tcp.local_addr().to_string();
        (tcp, address)
    };
    conformance::transport(open).await;
    conformance::transport_checks(open).await;
}

#[tokio::test]
async fn the_handshake_adds_the_checks_to_another_transport() {
    let network = MemoryNetwork::default();
    let open = async |node, directory| {
        let sockets = sockets_over(Arc::new(network.plug(node)));
        let listener = sockets.listen("").await.unwrap();
        let own = identity(node, directory);
        let checked = TcpTransport::with_sockets(sockets, listener, own, Options::default());
        (checked, MemoryNetwork::peer(node).raft)
    };
    conformance::transport(open).await;
    conformance::transport_checks(open).await;
}
