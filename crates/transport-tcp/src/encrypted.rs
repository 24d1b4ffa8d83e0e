//! A TLS layer on top of another [`Sockets`] implementation.
//!
//! While a cluster migrates to or from TLS, nodes with and without TLS must interoperate. With
//! [`LinkTls::plain_too`], a node accepts both kinds of connection, and falls back to plaintext for
//! peers that don't speak TLS.

use crate::sockets::{Halves, Listener, ReadHalf, Sockets, WriteHalf};
use async_trait::async_trait;
use sqlrep_access::{Acceptor, AccessError, Connector, Identity, Trust, begins_tls};
use sqlrep_core::Lane;
use std::io::{self, Cursor};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, join, split};
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

/// Timeout for an incoming TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of concurrent incoming TLS handshakes. Further connections wait in the kernel's
/// backlog.
const HANDSHAKES_MAX: usize = 64;

/// The TLS configuration for links between nodes.
#[derive(Clone, Debug)]
pub struct LinkTls {
    /// The configuration for outgoing connections.
    pub connector: Arc<Connector>,
    /// The configuration for incoming connections.
    pub acceptor: Arc<Acceptor>,
    /// Whether plaintext connections are also allowed, in both directions.
    pub plain_too: bool,
}

impl LinkTls {
    /// Requires TLS and a trusted certificate in both directions.
    #[doc(hidden)]
    pub fn mutual(own: Identity, trust: Trust) -> Result<Self, AccessError> {
        Ok(Self {
            connector: Arc::new(Connector::new(trust.clone(), Some(own.clone()))?),
            acceptor: Arc::new(Acceptor::new(own, Some(trust))?),
            plain_too: false,
        })
    }
}

/// A wrapper that adds TLS to a [`Sockets`] implementation.
pub struct TlsSockets {
    sockets: Arc<dyn Sockets>,
    tls: LinkTls,
}

#[async_trait]
impl Sockets for TlsSockets {
    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        Ok(Box::new(TlsListener {
            listener: self.sockets.listen(address).await?,
            tls: self.tls.clone(),
            handshakes: Mutex::default(),
        }))
    }

    async fn connect(&self, address: &str) -> io::Result<Halves> {
        self.connect_lane(address, Lane::Client).await
    }

    async fn connect_lane(&self, address: &str, lane: Lane) -> io::Result<Halves> {
        let (reading, writing) = self.sockets.connect_lane(address, lane).await?;
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let called = self
            .tls
            .connector
            .connect(host, join(reading, writing))
            .await;
        match called {
            Ok(stream) => Ok(halves(stream)),
            // A node without TLS closes the connection, so retry in plaintext. Never fall back
            // after a TLS error such as an untrusted certificate.
            Err(error) if self.tls.plain_too && error.kind() != io::ErrorKind::InvalidData => {
                self.sockets.connect_lane(address, lane).await
            }
            Err(error) => Err(error),
        }
    }

    async fn resolve(&self, address: &str) -> io::Result<Vec<String>> {
        self.sockets.resolve(address).await
    }
}

impl TlsSockets {
    /// Wraps `sockets` with TLS.
    #[must_use]
    pub fn over(sockets: Arc<dyn Sockets>, tls: LinkTls) -> Self {
        Self { sockets, tls }
    }
}

struct TlsListener {
    listener: Box<dyn Listener>,
    tls: LinkTls,
    handshakes: Mutex<JoinSet<Option<(Halves, SocketAddr)>>>,
}

#[async_trait]
impl Listener for TlsListener {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    async fn accept(&self) -> io::Result<(Halves, SocketAddr)> {
        let mut handshakes = self.handshakes.lock().await;
        loop {
            tokio::select! {
                Some(ended) = handshakes.join_next() => {
                    if let Ok(Some(caller)) = ended {
                        return Ok(caller);
                    }
                }
                caller = self.listener.accept(), if handshakes.len() < HANDSHAKES_MAX => {
                    let (socket, from) = caller?;
                    handshakes.spawn(handle_connection(self.tls.clone(), socket, from));
                }
            }
        }
    }
}

/// Performs the TLS handshake of one incoming connection. A failure is logged and doesn't affect
/// other connections.
async fn handle_connection(
    tls: LinkTls,
    socket: Halves,
    from: SocketAddr,
) -> Option<(Halves, SocketAddr)> {
    let handshake_result = tokio::time::timeout(HANDSHAKE_TIMEOUT, accepted(&tls, socket));
    match handshake_result.await {
        Ok(Ok(halves)) => Some((halves, from)),
        Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
            tracing::debug!(%from, %error, "connection closed during the TLS handshake");
            None
        }
        Ok(Err(error)) => {
            tracing::warn!(
                %from,
                %error,
                "rejected a connection to the Raft port: TLS handshake failed"
            );
            None
        }
        Err(_late) => None,
    }
}

async fn accepted(tls: &LinkTls, socket: Halves) -> io::Result<Halves> {
    let (mut reading, writing) = socket;
    let first = reading.read_u8().await?;
    let whole: ReadHalf = Box::new(Cursor::new([first]).chain(reading));
    if tls.plain_too && !begins_tls(first) {
        return Ok((whole, writing));
    }
    tls.acceptor.accept(join(whole, writing)).await.map(halves)
}

fn halves(stream: impl AsyncRead + AsyncWrite + Send + Sync + 'static) -> Halves {
    let (reading, writing) = split(stream);
    let writing = ShutdownOnDrop(Some(Box::new(writing)));
    (Box::new(reading), Box::new(writing))
}

/// A write half that shuts down its direction when dropped, as the write half of a TCP socket does.
struct ShutdownOnDrop(Option<WriteHalf>);

impl ShutdownOnDrop {
    fn inner(&mut self) -> Pin<&mut WriteHalf> {
        Pin::new(
            self.0
                .as_mut()
                .expect("the stream is present until it is dropped"),
        )
    }
}

impl Drop for ShutdownOnDrop {
    fn drop(&mut self) {
        let (Some(mut writing), Ok(runtime)) = (self.0.take(), Handle::try_current()) else {
            return;
        };
        runtime.spawn(async move {
            // The shutdown is best effort, because the peer may be gone or may not be reading.
            drop(tokio::time::timeout(HANDSHAKE_TIMEOUT, writing.shutdown()).await);
        });
    }
}

impl AsyncWrite for ShutdownOnDrop {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.inner().poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.inner().poll_write_vectored(cx, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.as_ref().is_some_and(AsyncWrite::is_write_vectored)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner().poll_shutdown(cx)
    }
}
