//! The HTTP server, which serves each connection in its own task.
//!
//! A connection that exceeds a connection limit gets 503 and is closed without being read.
//!
//! Invariants:
//!
//! 1. A connection that is idle, or slow to send its request headers, is closed after
//!    `header_timeout`.
//! 2. A connection whose client stops reading the response is closed after `write_timeout`.
//! 3. After [`Server::stop`] returns, no request is running and no WebSocket is open.

mod eager_poll;
mod tls;
mod websocket;
mod write_timeout;

use crate::access::client_limits::ConnectionPermit;
use crate::monitoring::{metrics, problems};
use crate::router::Router;
use crate::{AccessOptions, Api, Options};
use eager_poll::poll_eagerly;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use sqlrep_service::monitor::Caller;
use sqlrep_service::{ClientProtocol, Listener, Metric, ShutdownSignal};
use std::borrow::Cow;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tls::Transport;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use websocket::Upgrade;
use write_timeout::WriteTimeout;

/// Maximum size of a request line and its headers, which is also the size of the read buffer.
pub const HEAD_BYTES_MAX: usize = 64 << 10;

/// Time that a shutdown gives the consumer of a change stream to receive its last message.
const STREAM_DRAIN_MAX: Duration = Duration::from_millis(200);

const TOO_MANY_CONNECTIONS: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\nContent-Type: text/plain; charset=utf-8\r\nRetry-After: 1\r\n\
X-Sqlrep-Outcome: refused\r\nContent-Length: 21\r\nConnection: close\r\n\r\ntoo many connections\n";

/// A running HTTP server. Dropping it closes all connections immediately.
pub struct Server {
    listener: Listener,
    router: Arc<Router>,
}

impl Server {
    /// Starts serving on a bound socket.
    ///
    /// # Panics
    ///
    /// Panics if called outside a tokio runtime.
    #[must_use]
    pub fn start(listener: TcpListener, api: Api) -> Self {
        Self::start_with_access(listener, api, &AccessOptions::default())
    }

    /// Like [`start`](Self::start), with additional access control settings.
    ///
    /// # Panics
    ///
    /// Panics if called outside a tokio runtime.
    #[must_use]
    pub fn start_with_access(listener: TcpListener, api: Api, access: &AccessOptions) -> Self {
        let local_addr = listener
            .local_addr()
            .expect("a bound socket has a local address");
        let router = Arc::new(Router::new(api, local_addr, access));
        problems::register(&router);
        Self {
            listener: Listener::start(listener, router.clone()),
            router,
        }
    }

    /// Returns the address that the server listens on.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.listener.local_addr()
    }

    /// Returns the metrics that `/metrics` exports.
    #[must_use]
    pub fn metrics(&self) -> Vec<Metric> {
        metrics::collect(&self.router)
    }

    /// Stops accepting queued writes and flushes the queue, giving up after `wait_max`. Call this
    /// while the node can still write.
    pub async fn end_queue(&self, wait_max: Duration) {
        self.router.queue.close(wait_max).await;
    }

    /// Stops accepting connections, waits up to `drain_max` for requests in flight, and then aborts
    /// the rest. The outcome of an aborted write is unknown to its client, as with any lost
    /// response. Change streams end immediately.
    pub async fn stop(self, drain_max: Duration) {
        self.router.streams.close();
        self.listener.stop(drain_max).await;
    }
}

impl ClientProtocol for Router {
    const NAME: &'static str = "HTTP";

    type Permit = ConnectionPermit;

    fn connections_max(&self) -> usize {
        self.api.options.connections_max
    }

    fn admit(&self, address: IpAddr) -> Option<ConnectionPermit> {
        self.limiter.admit(address)
    }

    fn rejection(&self) -> Cow<'static, [u8]> {
        TOO_MANY_CONNECTIONS.into()
    }

    fn serve(
        self: Arc<Self>,
        stream: TcpStream,
        permit: ConnectionPermit,
        shutdown: ShutdownSignal,
    ) -> impl Future<Output = ()> + Send + 'static {
        serve(stream, permit, self, shutdown)
    }
}

async fn serve(
    stream: TcpStream,
    mut permit: ConnectionPermit,
    router: Arc<Router>,
    mut shutdown: ShutdownSignal,
) {
    permit.denial = router.authorizer.gate.check_owner(&stream).await.err();
    match stream.peer_addr() {
        Ok(peer) => permit.caller = Caller::connected(Router::NAME, peer),
        Err(error) => return tracing::debug!(%error, "the client has already disconnected"),
    }
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "failed to set TCP_NODELAY; responses may be delayed");
    }
    let opened = tokio::select! {
        opened = tls::open(stream, &router.api.options) => opened,
        () = shutdown.wait() => None,
    };
    match opened {
        Some(Transport::Plain(stream)) => serve_requests(stream, permit, router, shutdown).await,
        Some(Transport::Encrypted(stream)) => {
            Box::pin(serve_requests(*stream, permit, router, shutdown)).await
        }
        None => {}
    }
}

/// Serves the requests of one connection in sequence.
async fn serve_requests(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    permit: ConnectionPermit,
    router: Arc<Router>,
    mut shutdown: ShutdownSignal,
) {
    let io = TokioIo::new(WriteTimeout::new(stream, router.api.options.write_timeout));
    let builder = builder(&router.api.options);
    let upgrade = Upgrade::default();
    let service = service_fn(|mut request| {
        let (router, permit, upgrade) = (&router, &permit, &upgrade);
        async move {
            Ok::<_, Infallible>(match upgrade.handle(router, &mut request, permit) {
                Some(response) => response,
                None => router.handle(request, permit).await,
            })
        }
    });
    let mut connection = std::pin::pin!(builder.serve_connection(io, service).with_upgrades());
    let result = tokio::select! {
        result = poll_eagerly(connection.as_mut()) => result,
        () = shutdown.wait() => {
            connection.as_mut().graceful_shutdown();
            match tokio::time::timeout(STREAM_DRAIN_MAX, connection.as_mut()).await {
                Ok(result) => result,
                Err(_) if permit.is_streaming.load(Ordering::Relaxed) => return,
                Err(_) => connection.await,
            }
        }
    };
    match result {
        Ok(()) => Box::pin(upgrade.serve_websocket(&router, &permit, shutdown)).await,
        Err(error) => tracing::debug!(%error, "HTTP connection failed"),
    }
}

fn builder(options: &Options) -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(options.header_timeout)
        // The buffer's limit isn't exact, because one read may exceed it.
        .max_header_size(HEAD_BYTES_MAX)
        .max_buf_size(HEAD_BYTES_MAX);
    builder
}
