//! The TCP accept loop that all client protocols share.
//!
//! One task accepts connections and spawns a task for each of them. A connection that exceeds a
//! limit receives the protocol's rejection message and is closed without being served. So is a
//! connection that doesn't pass the server's [`Gate`].
//!
//! Invariant: after [`Listener::stop`] returns, no connection task is running.

use crate::gate::Gate;
use sqlrep_core::PanicAlarm;
use sqlrep_disk::descriptors;
use std::borrow::Cow;
use std::io::Write;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinError, JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

/// Delay after a failed `accept`. The usual cause is a lack of file descriptors, so an immediate
/// retry would fail again.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Number of rejected connections whose requests are still being discarded.
const REJECTING_MAX: usize = 32;

/// How long a rejected client may continue to send its request.
const REJECTING_TIMEOUT: Duration = Duration::from_secs(5);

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

    /// Returns the message that gives a client the `reason` why the server denies it access. By
    /// default, the connection is closed without a message.
    fn denial(&self, _reason: &str) -> Cow<'static, [u8]> {
        Cow::Borrowed(&[])
    }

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
            task: tokio::spawn(PanicAlarm::current().watch(accept_loop(
                socket,
                protocol,
                Gate::current(),
                stop_requested,
            ))),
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
    gate: Gate,
    mut stop_requested: oneshot::Receiver<Duration>,
) {
    let (mut connections, mut rejecting) = (JoinSet::new(), JoinSet::new());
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
        while let Some(result) = (connections.try_join_next()).or_else(|| rejecting.try_join_next())
        {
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
                let serve = serve(
                    protocol.clone(),
                    gate.clone(),
                    stream,
                    permit,
                    shutdown.clone(),
                );
                connections.spawn(serve);
            }
            None if has_descriptor && rejecting.len() < REJECTING_MAX => {
                rejecting.spawn(reject(stream, protocol.rejection()));
            }
            None => reject_at_once(stream, &protocol.rejection()),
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
    rejecting.shutdown().await;
}

/// Serves a connection for as long as `gate` admits it.
async fn serve<P: ClientProtocol>(
    protocol: Arc<P>,
    gate: Gate,
    stream: TcpStream,
    permit: P::Permit,
    shutdown: ShutdownSignal,
) {
    let owner = gate.check_owner(&stream).await;
    if let Err(denial) = owner.and_then(|()| gate.check_users()) {
        denial.log(P::NAME);
        return reject(stream, protocol.denial(&denial.to_string())).await;
    }
    let served = std::pin::pin!(protocol.serve(stream, permit, shutdown));
    if let Err(denial) = gate.guard(served).await {
        denial.log(P::NAME);
    }
}

fn log_task_failure(result: Result<(), JoinError>) {
    if let Err(error) = result {
        tracing::error!(%error, "connection task failed");
    }
}

/// Sends `message`, and discards the request. Closing a socket with unread data resets the
/// connection, and the client may then not learn that its request had no effect.
async fn reject(mut stream: TcpStream, message: Cow<'static, [u8]>) {
    let rejected = timeout(REJECTING_TIMEOUT, async {
        stream.write_all(&message).await?;
        stream.shutdown().await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    });
    if !matches!(rejected.await, Ok(Ok(_))) {
        tracing::debug!("a rejected client may have missed the response");
    }
}

/// Sends `message` without waiting. If that fails, the client only sees the connection close.
fn reject_at_once(stream: TcpStream, message: &[u8]) {
    // tokio wouldn't write before it has learned that the new socket is writable.
    let sent = stream
        .into_std()
        .and_then(|mut stream| stream.write_all(message));
    if sent.is_err() {
        tracing::debug!("connection limit reached; closed a connection without a response");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt;

    /// A protocol that has no room for any connection.
    struct Full;

    impl ClientProtocol for Full {
        const NAME: &'static str = "full";
        type Permit = ();

        fn connections_max(&self) -> usize {
            0
        }

        fn admit(&self, _: IpAddr) -> Option<()> {
            Some(())
        }

        fn rejection(&self) -> Cow<'static, [u8]> {
            Cow::Borrowed(b"busy")
        }

        async fn serve(self: Arc<Self>, _: TcpStream, (): (), _: ShutdownSignal) {
            unreachable!("no connection is admitted");
        }
    }

    async fn start() -> Listener {
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Listener::start(socket, Arc::new(Full))
    }

    async fn rejected(listener: &Listener, request: &[u8]) -> TcpStream {
        let mut stream = TcpStream::connect(listener.local_addr()).await.unwrap();
        stream.write_all(request).await.unwrap();
        let mut response = Vec::new();
        stream.read_to_end(&mut response).await.unwrap();
        assert_eq!(response, b"busy");
        stream
    }

    #[tokio::test]
    async fn a_client_with_a_large_request_gets_the_rejection() {
        let listener = start().await;
        rejected(&listener, &vec![b'P'; 32 << 20]).await;
        listener.stop(Duration::ZERO).await;
    }

    #[tokio::test]
    async fn rejected_clients_that_stay_connected_do_not_block_others() {
        let listener = start().await;
        let mut open = Vec::new();
        for _ in 0..100 {
            open.push(rejected(&listener, b"").await);
        }
        listener.stop(Duration::MAX).await;
    }
}
