//! The socket abstraction, implemented by the operating system or by a simulated network.
//!
//! The rest of the crate uses boxed read and write halves, so TLS is just another implementation
//! (`encrypted`).

use crate::{Options, binding, resolve};
use async_trait::async_trait;
use socket2::{SockRef, TcpKeepalive};
use sqlrep_core::Lane;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

/// Number of unanswered keepalive probes after which the kernel closes a connection, on platforms
/// that support this setting.
const KEEPALIVE_PROBES: u32 = 3;

/// The read half of a socket.
pub type ReadHalf = Box<dyn AsyncRead + Send + Sync + Unpin>;
/// The write half of a socket. Dropping it must signal end-of-stream to the peer.
pub type WriteHalf = Box<dyn AsyncWrite + Send + Sync + Unpin>;
/// The read and write halves of a socket.
pub type Halves = (ReadHalf, WriteHalf);

/// A network that provides stream sockets.
///
/// An implementation must guarantee the following:
///
/// 1. Bytes arrive exactly once and in order, or the connection ends.
/// 2. `connect` makes a single attempt.
#[async_trait]
pub trait Sockets: Send + Sync {
    /// Listens on `host:port`.
    ///
    /// # Errors
    ///
    /// Fails if the address can't be bound.
    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>>;

    /// Connects to `host:port`.
    ///
    /// # Errors
    ///
    /// Fails if the connection can't be established.
    async fn connect(&self, address: &str) -> io::Result<Halves>;

    /// Like [`connect`](Self::connect), for a network that distinguishes the lanes.
    #[doc(hidden)]
    async fn connect_lane(&self, address: &str, _lane: Lane) -> io::Result<Halves> {
        self.connect(address).await
    }

    /// Resolves `host:port`, or a service name, to all of its addresses.
    ///
    /// # Errors
    ///
    /// Fails if the name can't be resolved.
    async fn resolve(&self, address: &str) -> io::Result<Vec<String>> {
        Ok(vec![address.to_owned()])
    }
}

/// A listening socket. Dropping it stops listening.
#[async_trait]
pub trait Listener: Send + Sync {
    /// Returns the address that the socket listens on.
    ///
    /// # Errors
    ///
    /// Fails on a network error.
    fn local_addr(&self) -> io::Result<SocketAddr>;

    /// Waits for a connection, and returns it with the peer's address.
    ///
    /// # Errors
    ///
    /// Fails on a network error. A later call may succeed.
    async fn accept(&self) -> io::Result<(Halves, SocketAddr)>;
}

/// Returns the operating system's TCP sockets.
#[must_use]
pub fn system_sockets(options: &Options) -> Arc<dyn Sockets> {
    Arc::new(SystemSockets::new(options))
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct SystemSockets {
    keepalive: Duration,
    #[cfg_attr(
        not(target_os = "linux"),
        allow(dead_code, reason = "only Linux has this socket option")
    )]
    write_stall_max: Duration,
}

impl SystemSockets {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            // The kernel counts in whole seconds.
            keepalive: options.keepalive.max(Duration::from_secs(1)),
            write_stall_max: options.write_stall_max,
        }
    }

    pub(crate) fn over(self, listener: TcpListener) -> Box<dyn Listener> {
        Box::new(SystemListener {
            listener,
            system: self,
        })
    }

    fn halves(&self, socket: TcpStream) -> io::Result<Halves> {
        self.configure(&socket)?;
        let (reading, writing) = socket.into_split();
        Ok((Box::new(reading), Box::new(writing)))
    }

    /// Disables Nagle's algorithm so that frames are sent immediately, and enables keepalive so
    /// that a dead peer is detected on an idle link.
    fn configure(&self, socket: &TcpStream) -> io::Result<()> {
        socket.set_nodelay(true)?;
        let socket = SockRef::from(socket);
        let keepalive = TcpKeepalive::new()
            .with_time(self.keepalive)
            .with_interval(self.keepalive)
            .with_retries(KEEPALIVE_PROBES);
        socket.set_tcp_keepalive(&keepalive)?;
        #[cfg(target_os = "linux")]
        socket.set_tcp_user_timeout(Some(self.write_stall_max))?;
        Ok(())
    }
}

#[async_trait]
impl Sockets for SystemSockets {
    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        Ok(self.over(binding::listen(address).await?))
    }

    async fn connect(&self, address: &str) -> io::Result<Halves> {
        if resolve::is_service(address) {
            let why = resolve::UNRESOLVED_SERVICE;
            return Err(io::Error::new(io::ErrorKind::NotFound, why));
        }
        self.halves(TcpStream::connect(address).await?)
    }

    async fn resolve(&self, address: &str) -> io::Result<Vec<String>> {
        resolve::resolve_all(address).await
    }
}

struct SystemListener {
    listener: TcpListener,
    system: SystemSockets,
}

#[async_trait]
impl Listener for SystemListener {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    async fn accept(&self) -> io::Result<(Halves, SocketAddr)> {
        loop {
            let (socket, from) = self.listener.accept().await?;
            if !sqlrep_disk::descriptors::admits_peer(&socket) {
                let why = "the node is near its limit on open files; raise it with `ulimit -n`";
                return Err(io::Error::other(why));
            }
            match self.system.halves(socket) {
                Ok(halves) => return Ok((halves, from)),
                // The peer has already disconnected; the listener itself still works.
                Err(error) => {
                    tracing::debug!(%from, %error, "connection closed during the handshake")
                }
            }
        }
    }
}
