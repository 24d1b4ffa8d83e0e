//! Sockets whose bytes travel in the frames of another [`Transport`].
//!
//! The handshake, TLS and the timeouts then work on an application's own transport as on TCP, so
//! that transport has to check nothing.
//!
//! Each direction of a link has a task, which ends when the link or its half of the socket does.

use crate::sockets::{Halves, Listener, Sockets};
use async_trait::async_trait;
use bytes::Bytes;
use sqlrep_core::{
    FrameReceiver, FrameSender, Lane, Link, NodeId, Peer, Transport, TransportError,
};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::Mutex;

/// Maximum size of a frame, which every lane allows.
const FRAME_BYTES_MAX: usize = Lane::Control.frame_bytes_max();

/// Time after which a link is given up if its transport doesn't accept a frame.
const SEND_MAX: Duration = Duration::from_secs(30);

/// A transport doesn't reveal IP addresses.
const NO_ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// Returns sockets that connect through `transport`, and that can listen once. The listener owns
/// the transport, and closes it when it is dropped.
#[must_use]
pub fn sockets_over(transport: Arc<dyn Transport>) -> Arc<dyn Sockets> {
    Arc::new(LinkSockets {
        transport: Arc::downgrade(&transport),
        listener: sqlrep_env::Lock::new(Some(LinkListener {
            transport,
            accepting: Mutex::default(),
        })),
    })
}

struct LinkSockets {
    /// The tasks of a stopped node must not keep the transport's address in use.
    transport: Weak<dyn Transport>,
    /// The listener, until it is taken.
    listener: sqlrep_env::Lock<Option<LinkListener>>,
}

#[async_trait]
impl Sockets for LinkSockets {
    async fn listen(&self, _address: &str) -> io::Result<Box<dyn Listener>> {
        let listener = self.listener.lock().take();
        Ok(Box::new(listener.ok_or(io::ErrorKind::AddrInUse)?))
    }

    async fn connect(&self, address: &str) -> io::Result<Halves> {
        self.connect_lane(address, Lane::Client).await
    }

    async fn connect_lane(&self, address: &str, lane: Lane) -> io::Result<Halves> {
        let transport = self.transport.upgrade().ok_or_else(closed)?;
        // A wrong node must be reached too, because the handshake tells it who is calling.
        let peer = Peer {
            raft: address.to_owned(),
            ..Peer::default()
        };
        match transport.connect(None, &peer, lane).await {
            Ok(link) => Ok(halves(link)),
            // A refused connection speeds up a failover, so the kind must stay.
            Err(TransportError::Unreachable { source, .. }) => Err(source),
            Err(other) => Err(io::Error::other(other)),
        }
    }

    async fn resolve(&self, address: &str) -> io::Result<Vec<String>> {
        let transport = self.transport.upgrade().ok_or_else(closed)?;
        Ok(transport.resolve(address).await)
    }
}

fn closed() -> io::Error {
    io::Error::other(TransportError::Closed)
}

type Accepting = Pin<Box<dyn Future<Output = Option<(NodeId, Lane, Link)>> + Send>>;

struct LinkListener {
    transport: Arc<dyn Transport>,
    /// The call of [`Transport::accept`] in progress. It might lose a link if it were canceled, as
    /// the calls of a listener are.
    accepting: Mutex<Option<Accepting>>,
}

#[async_trait]
impl Listener for LinkListener {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(NO_ADDRESS)
    }

    async fn accept(&self) -> io::Result<(Halves, SocketAddr)> {
        let mut accepting = self.accepting.lock().await;
        let transport = self.transport.clone();
        let call =
            accepting.get_or_insert_with(|| Box::pin(async move { transport.accept().await }));
        let accepted = call.await;
        *accepting = None;
        let (_, _, link) = accepted.ok_or_else(closed)?;
        Ok((halves(link), NO_ADDRESS))
    }
}

impl Drop for LinkListener {
    fn drop(&mut self) {
        self.transport.close();
    }
}

fn halves(link: Link) -> Halves {
    let (reading, received) = duplex(FRAME_BYTES_MAX);
    let (writing, written) = duplex(FRAME_BYTES_MAX);
    let report = |result: io::Result<()>| {
        if let Err(error) = result {
            tracing::debug!(%error, "a link of the application's transport failed");
        }
    };
    tokio::spawn(async move { report(send_all(written, link.sender).await) });
    tokio::spawn(async move { report(receive_all(link.receiver, received).await) });
    (Box::new(reading), Box::new(writing))
}

async fn send_all(mut written: DuplexStream, mut sender: Box<dyn FrameSender>) -> io::Result<()> {
    let mut buffer = vec![0; FRAME_BYTES_MAX];
    loop {
        let length = written.read(&mut buffer).await?;
        if length == 0 {
            return Ok(());
        }
        let send = sender.send(Bytes::copy_from_slice(&buffer[..length]));
        let sent = tokio::time::timeout(SEND_MAX, send).await?;
        sent.map_err(io::Error::other)?;
    }
}

async fn receive_all(
    mut receiver: Box<dyn FrameReceiver>,
    mut received: DuplexStream,
) -> io::Result<()> {
    loop {
        let frame = tokio::select! {
            frame = receiver.receive() => frame.map_err(io::Error::other)?,
            // Nothing is written in this direction, so this waits until the read half is dropped.
            _ = received.read_u8() => None,
        };
        match frame {
            Some(frame) => received.write_all(&frame).await?,
            None => return Ok(()),
        }
    }
}
