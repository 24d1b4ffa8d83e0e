//! Two peers in one process: one echoes what the other sends, on each lane.
//!
//! ```text
//! cargo run --example echo
//! ```
//!
//! A third peer, from another cluster, then tries to connect and gets an error that explains the
//! rejection.
#![allow(clippy::print_stdout, reason = "an example prints its results")]

use bytes::Bytes;
use sqlrep_core::{ClusterId, DirectoryId, Lane, Link, NodeId, Peer, Transport, TransportError};
use sqlrep_transport_tcp::{Identity, Options, TcpTransport};
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use tokio::net::TcpListener;

type ExampleResult<T> = Result<T, Box<dyn Error>>;

/// Starts a node of `cluster` on an ephemeral port.
pub(crate) async fn start(id: u32, cluster: u64) -> ExampleResult<Arc<TcpTransport>> {
    let identity = Identity {
        node: NodeId::try_from(u64::from(id))?,
        directory: DirectoryId(u64::from(id)),
        mode: "statement".to_owned(),
        engine: "none".to_owned(),
        engine_digest: 0,
        release: env!("CARGO_PKG_VERSION").to_owned(),
    };
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let transport = TcpTransport::new(listener, identity, Options::default());
    transport.set_cluster(ClusterId(cluster), BTreeMap::new());
    Ok(transport)
}

/// Echoes on every link until the transport is closed.
pub(crate) async fn serve(transport: Arc<TcpTransport>) {
    while let Some((_from, _lane, link)) = transport.accept().await {
        tokio::spawn(echo(link));
    }
}

async fn echo(mut link: Link) -> Result<(), TransportError> {
    while let Some(frame) = link.receiver.receive().await? {
        link.sender.send(frame).await?;
    }
    Ok(())
}

/// Sends `text` to the node at `address` and returns the echo.
pub(crate) async fn round_trip(
    transport: &TcpTransport,
    address: &str,
    lane: Lane,
    text: &str,
) -> ExampleResult<String> {
    let peer = Peer {
        raft: address.to_owned(),
        ..Peer::default()
    };
    let mut link = transport.connect(None, &peer, lane).await?;
    link.sender.send(Bytes::from(text.to_owned())).await?;
    let response = link.receiver.receive().await?.ok_or("no response")?;
    Ok(String::from_utf8(response.into())?)
}

async fn run() -> ExampleResult<()> {
    let (near, far) = (start(1, 7).await?, start(2, 7).await?);
    let address = far.local_addr().to_string();
    let serving = tokio::spawn(serve(far.clone()));
    for lane in Lane::ALL {
        let response = round_trip(&near, &address, lane, "hello").await?;
        println!("{lane:?}: {response:?}");
    }
    let outsider = start(3, 8).await?;
    if let Err(rejection) = round_trip(&outsider, &address, Lane::Client, "hello").await {
        println!("{rejection}");
    }
    far.close();
    Ok(serving.await?)
}

fn main() -> ExampleResult<()> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build()?.block_on(run())
}
