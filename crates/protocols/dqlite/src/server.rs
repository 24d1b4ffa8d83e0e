//! The dqlite server: socket options and TLS for each accepted connection.
//!
//! Invariant: after [`Server::stop`] returns, no request is running.

use crate::failure::code;
use crate::{Dqlite, response};
use socket2::{SockRef, TcpKeepalive};
use sqlrep_access::begins_tls;
use sqlrep_service::monitor::Caller;
use sqlrep_service::{ClientProtocol, Listener, ShutdownSignal};
use std::borrow::Cow;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

/// TCP keepalive interval. Connections have no idle timeout, so keepalive is what detects dead
/// clients.
const KEEPALIVE: Duration = Duration::from_secs(60);

/// A running dqlite server. Dropping it closes all connections immediately.
pub struct Server {
    listener: Listener,
}

impl Server {
    /// Starts serving on a bound socket.
    ///
    /// # Panics
    ///
    /// Panics if called outside a tokio runtime.
    #[must_use]
    pub fn start(listener: TcpListener, dqlite: Dqlite) -> Self {
        Self {
            listener: Listener::start(listener, Arc::new(dqlite)),
        }
    }

    /// Returns the address that the server listens on.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.listener.local_addr()
    }

    /// Stops accepting connections, waits up to `drain_max` for requests in flight, and then aborts
    /// the rest. Open transactions are rolled back.
    pub async fn stop(self, drain_max: Duration) {
        self.listener.stop(drain_max).await;
    }
}

impl ClientProtocol for Dqlite {
    const NAME: &'static str = "dqlite";

    /// The dqlite port has no per-address limits.
    type Permit = ();

    fn connections_max(&self) -> usize {
        self.options.connections_max
    }

    fn admit(&self, _: IpAddr) -> Option<()> {
        Some(())
    }

    fn rejection(&self) -> Cow<'static, [u8]> {
        response::failure(code::BUSY, "too many connections").into()
    }

    fn denial(&self, reason: &str) -> Cow<'static, [u8]> {
        response::failure(code::AUTH, reason).into()
    }

    fn serve(
        self: Arc<Self>,
        stream: TcpStream,
        (): (),
        shutdown: ShutdownSignal,
    ) -> impl Future<Output = ()> + Send + 'static {
        serve(stream, self, shutdown)
    }
}

async fn serve(stream: TcpStream, dqlite: Arc<Dqlite>, mut shutdown: ShutdownSignal) {
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE)
        .with_interval(KEEPALIVE);
    let tuned = stream
        .set_nodelay(true)
        .and_then(|()| SockRef::from(&stream).set_tcp_keepalive(&keepalive));
    if let Err(error) = tuned {
        tracing::debug!(%error, "failed to set socket options on a dqlite connection");
    }
    let ended = negotiate_tls(stream, &dqlite, shutdown.wait()).await;
    if let Err(error) = ended {
        tracing::debug!(%error, "dqlite connection closed");
    }
}

async fn negotiate_tls(
    stream: TcpStream,
    dqlite: &Dqlite,
    stopping: impl Future<Output = ()> + Send,
) -> io::Result<()> {
    let client = Caller::connected(Dqlite::NAME, stream.peer_addr()?);
    let Some(tls) = &dqlite.options.tls else {
        return dqlite.serve_connection(stream, client, stopping).await;
    };
    let limit = dqlite.options.stall_max;
    let mut first = [0];
    timeout(limit, stream.peek(&mut first)).await??;
    if begins_tls(first[0]) {
        let stream = timeout(limit, tls.acceptor.accept(stream)).await??;
        return Box::pin(dqlite.serve_connection(stream, client, stopping)).await;
    }
    if tls.plain_too {
        return dqlite.serve_connection(stream, client, stopping).await;
    }
    let text = "this port requires TLS; configure the client with a TLS dial function";
    stream.try_write(&response::failure(code::AUTH, text))?;
    Ok(())
}
