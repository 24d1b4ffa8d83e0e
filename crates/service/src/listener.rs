//! The TCP accept loop that all client protocols share.
//!
//! One task accepts connections and spawns a task for each of them. A connection that exceeds a
//! limit receives the protocol's rejection message and is closed without being read.
//!
//! Invariant: after [`Listener::stop`] returns, no connection task is running.

use sqlrep_disk::descriptors;
use std::borrow::Cow;
use std::io::Write;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinError, JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

/// Delay after a failed `accept`. The usual cause is a lack of file descriptors, so an immediate
/// retry would fail again.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// A client protocol that a [`Listener`] can serve.
pub trait ClientProtocol: Send + Sync + 'static {
    /// Name of the protocol, as used in log messages and for the nodes' advertised addresses.
    const NAME: &'static str;

    /// State that an admitted connection holds until it closes, such as its slot in a per-address
    /// limit. A protocol without per-address limits uses `()`.
    type Permit: Send;

    /// Returns the maximum number of concurrent connections.
    fn connections_max(&self) -> usize;

    /// Applies per-address limits to a new connection. Returns `None` to reject the connection.
    fn admit(&self, address: IpAddr) -> Option<Self::Permit>;

    /// Returns the message that is sent to a rejected connection. It must fit in an empty socket
    /// send buffer, because the accept loop doesn't wait for the client.
    fn rejection(&self) -> Cow<'static, [u8]>;

    /// Serves one connection until it closes. When `shutdown` fires, the connection should finish
    /// the request in flight and close.
    fn serve(
        self: Arc<Self>,
        stream: TcpStream,
        permit: Self::Permit,
        shutdown: ShutdownSignal,
    ) -> impl Future<Output = ()> + Send + 'static;
}

/// Notifies a connection that its listener is shutting down.
#[derive(Clone, Debug)]
pub struct ShutdownSignal(watch::Receiver<()>);

impl ShutdownSignal {
    /// Waits until the shutdown begins, or returns immediately if it has begun. Cancel safe.
    pub async fn wait(&mut self) {
        // No value is ever sent: the accept loop signals shutdown by dropping the sender.
        while self.0.changed().await.is_ok() {}
    }
}

/// A running accept loop. Dropping it closes all its connections immediately.
#[derive(Debug)]
pub struct Listener {
    protocol: &'static str,
    local_addr: SocketAddr,
    stop: oneshot::Sender<Duration>,
    task: JoinHandle<()>,
}

impl Listener {
    /// Starts serving `protocol` on a bound socket.
    ///
    /// # Panics
    ///
    /// Panics if called outside a tokio runtime.
    #[must_use]
    pub fn start<P: ClientProtocol>(socket: TcpListener, protocol: Arc<P>) -> Self {
        let local_addr = socket
            .local_addr()
            .expect("a bound socket has a local address");
        let (stop, stop_requested) = oneshot::channel();
        Self {
            protocol: P::NAME,
            local_addr,
            stop,
            task: tokio::spawn(accept_loop(socket, protocol, stop_requested)),
        }
    }

    /// Returns the address that the listener is bound to.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Stops accepting connections, waits up to `drain_max` for the open connections to finish,
    /// and then aborts the remaining ones.
    pub async fn stop(self, drain_max: Duration) {
        let protocol = self.protocol;
        if self.stop.send(drain_max).is_err() {
            tracing::warn!("the {protocol} server exited before shutdown was requested");
        }
        if let Err(error) = self.task.await {
            tracing::error!(%error, "the {protocol} server failed");
        }
    }
}

async fn accept_loop<P: ClientProtocol>(
    socket: TcpListener,
    protocol: Arc<P>,
    mut stop_requested: oneshot::Receiver<Duration>,
) {
    let mut connections = JoinSet::new();
    let (shutdown_sender, shutdown) = watch::channel(());
    let shutdown = ShutdownSignal(shutdown);
    let mut has_warned = false;
    let drain_max = loop {
        let accepted = tokio::select! {
            drain_max = &mut stop_requested => break drain_max.unwrap_or(Duration::ZERO),
            Some(result) = connections.join_next() => {
                log_task_failure(result);
                continue;
            }
            accepted = socket.accept() => accepted,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection");
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        // Finished tasks must not count toward the connection limit.
        while let Some(result) = connections.try_join_next() {
            log_task_failure(result);
        }
        let has_descriptor = descriptors::admits_client(&stream);
        if !has_descriptor && !std::mem::replace(&mut has_warned, true) {
            tracing::warn!(
                protocol = P::NAME,
                "rejecting connections near the limit on open files; raise it with `ulimit -n`"
            );
        }
        let is_below_limit = has_descriptor && connections.len() < protocol.connections_max();
        match is_below_limit.then(|| protocol.admit(peer.ip())).flatten() {
            Some(permit) => {
                connections.spawn(protocol.clone().serve(stream, permit, shutdown.clone()));
            }
            None => reject(stream, &protocol.rejection()),
        }
    };
    drop((socket, shutdown_sender));
    let drained = async { while connections.join_next().await.is_some() {} };
    if timeout(drain_max, drained).await.is_err() {
        tracing::info!(
            left = connections.len(),
            "graceful shutdown timed out; aborting the requests in flight"
        );
    }
    connections.shutdown().await;
}

fn log_task_failure(result: Result<(), JoinError>) {
    if let Err(error) = result {
        tracing::error!(%error, "connection task failed");
    }
}

/// Sends `message` without waiting. If that fails, the client only sees the connection close.
fn reject(stream: TcpStream, message: &[u8]) {
    // tokio wouldn't write before it has learned that the new socket is writable.
    let sent = stream
        .into_std()
        .and_then(|mut stream| stream.write_all(message));
    if sent.is_err() {
        tracing::debug!("connection limit reached; closed a connection without a response");
    }
}
