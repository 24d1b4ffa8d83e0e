//! The listening socket: connections, their limits, and the way out.
//!
//! One task accepts; each connection is a task of its own. A connection above the limit is answered 503 and closed
//! without being read. Invariants:
//!
//! 1. A connection that is idle, or slow with a request's head, is closed after `header_timeout`.
//! 2. One whose client doesn't read is closed after the answer stood still for `write_timeout`.
//! 3. After [`Server::stop`] returns, no request of this server runs, and no WebSocket is open.

use crate::browser::BrowserPolicy;
use crate::callers::Visit;
use crate::eager::eagerly;
use crate::front::Front;
use crate::secured::{self, Opened};
use crate::stall::Stall;
use crate::upgrade::Upgrade;
use crate::{Api, Options};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use sqlrep_service::{ClientProtocol, Listener, Metric, ShutdownSignal};
use std::borrow::Cow;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

/// Bytes of a request's head, and of what is read ahead.
pub const HEAD_BYTES_MAX: usize = 64 << 10;

const FULL: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\nContent-Type: text/plain; charset=utf-8\r\nRetry-After: 1\r\n\
X-Sqlrep-Outcome: refused\r\nContent-Length: 21\r\nConnection: close\r\n\r\ntoo many connections\n";

/// A running server. Dropping it cuts all connections.
pub struct Server {
    listener: Listener,
    front: Arc<Front>,
}

impl Server {
    /// Serves on a bound socket, from inside a tokio runtime.
    ///
    /// # Panics
    ///
    /// Outside a runtime.
    #[must_use]
    pub fn start(listener: TcpListener, api: Api) -> Self {
        Self::start_with_hosts(listener, api, &[])
    }

    /// Like [`start`](Self::start), with further host names for browsers. A server on a loopback
    /// address without users otherwise serves browsers only as `localhost` or by IP address.
    /// `*` allows all names.
    ///
    /// # Panics
    ///
    /// Outside a runtime.
    #[must_use]
    pub fn start_with_hosts(listener: TcpListener, api: Api, hosts: &[String]) -> Self {
        let local_addr = listener
            .local_addr()
            .expect("a listener is bound to an address");
        let mut front = Front::new(api, local_addr);
        front.browsers = BrowserPolicy::new(&front.api.options, local_addr, hosts);
        let front = Arc::new(front);
        Self {
            listener: Listener::start(listener, front.clone()),
            front,
        }
    }

    /// Where it listens.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.listener.local_addr()
    }

    /// What `/metrics` tells.
    #[must_use]
    pub fn measured(&self) -> Vec<Metric> {
        self.front.measured()
    }

    /// Takes no queued writes any more, and writes those there are; gives up after `wait_max`. To be called while the node can still write.
    pub async fn end_queue(&self, wait_max: Duration) {
        self.front.queue.close(wait_max).await;
    }

    /// Stops accepting, lets requests end for so long, then cuts what is left. A write that is cut is ambiguous
    /// for its client, like any lost answer.
    pub async fn stop(self, drain_max: Duration) {
        self.listener.stop(drain_max).await;
    }
}

impl ClientProtocol for Front {
    const NAME: &'static str = "HTTP";

    type Permit = Visit;

    fn connections_max(&self) -> usize {
        self.api.options.connections_max
    }

    fn admit(&self, address: IpAddr) -> Option<Visit> {
        self.callers.enter(address)
    }

    fn rejection(&self) -> Cow<'static, [u8]> {
        FULL.into()
    }

    fn serve(
        self: Arc<Self>,
        stream: TcpStream,
        visit: Visit,
        draining: ShutdownSignal,
    ) -> impl Future<Output = ()> + Send + 'static {
        serve(stream, visit, self, draining)
    }
}

async fn serve(stream: TcpStream, visit: Visit, front: Arc<Front>, mut draining: ShutdownSignal) {
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "answers may be delayed by Nagle's algorithm");
    }
    let opened = tokio::select! {
        opened = secured::open(stream, &front.api.options) => opened,
        () = draining.wait() => None,
    };
    match opened {
        Some(Opened::Plain(stream)) => answer(stream, visit, front, draining).await,
        Some(Opened::Encrypted(stream)) => Box::pin(answer(*stream, visit, front, draining)).await,
        None => {}
    }
}

/// Answers one request after the other.
async fn answer(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    visit: Visit,
    front: Arc<Front>,
    mut draining: ShutdownSignal,
) {
    let io = TokioIo::new(Stall::new(stream, front.api.options.write_timeout));
    let builder = builder(&front.api.options);
    let upgrade = Upgrade::default();
    let service = service_fn(|mut request| {
        let (front, visit, upgrade) = (&front, &visit, &upgrade);
        async move {
            Ok::<_, Infallible>(match upgrade.answer(front, &mut request) {
                Some(response) => response,
                None => front.answer(request, visit).await,
            })
        }
    });
    let mut connection = std::pin::pin!(builder.serve_connection(io, service).with_upgrades());
    let ended = tokio::select! {
        ended = eagerly(connection.as_mut()) => ended,
        () = draining.wait() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    match ended {
        Ok(()) => Box::pin(upgrade.talk(&front, draining)).await,
        Err(error) => tracing::debug!(%error, "a connection failed"),
    }
}

fn builder(options: &Options) -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(options.header_timeout)
        .max_buf_size(HEAD_BYTES_MAX);
    builder
}
