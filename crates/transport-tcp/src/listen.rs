//! The task that accepts incoming connections.
//!
//! Each handshake runs in its own task, with a timeout. While the maximum number of handshakes is
//! running, further connections wait in the kernel's backlog. All handshakes are cancelled when the
//! transport is closed or this task is dropped with its runtime.

use crate::handshake::{self, Failure};
use crate::hello::{Decision, Hello};
use crate::shared::{Arrival, Shared, wait_for_close, with_timeout};
use crate::sockets::{Halves, Listener};
use sqlrep_core::TransportError;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::task::JoinSet;

/// Delay after a failed accept. The usual cause is a lack of file descriptors or memory, so an
/// immediate retry would fail too.
pub(crate) const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Accepts connections until the transport is closed.
pub(crate) async fn run(
    listener: Box<dyn Listener>,
    shared: Arc<Shared>,
    arrivals: mpsc::Sender<Arrival>,
) {
    let mut closed = shared.closed.subscribe();
    let mut handshakes = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            () = wait_for_close(&mut closed) => return,
            Some(_ended) = handshakes.join_next() => {}
            accepted = listener.accept(), if handshakes.len() < shared.options.handshakes_max => match accepted {
                Ok((socket, from)) => {
                    handshakes.spawn(handle_connection(socket, from, shared.clone(), arrivals.clone()));
                }
                Err(error) => {
                    tracing::warn!(
                        %error,
                        "failed to accept a connection on the Raft port; retrying"
                    );
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }
}

/// Performs the handshake of one incoming connection, and queues the link for `accept`.
async fn handle_connection(
    socket: Halves,
    from: SocketAddr,
    shared: Arc<Shared>,
    arrivals: mpsc::Sender<Arrival>,
) {
    let limit = shared.options.handshake_timeout;
    match with_timeout(limit, Box::pin(accept_handshake(socket, from, &shared))).await {
        // If the receiver is gone, the link is dropped, which closes it.
        Ok(arrival) => drop(arrivals.send(arrival).await),
        Err(Failure::Io(error)) => {
            tracing::debug!(%from, %error, "connection closed during the handshake")
        }
        Err(Failure::Busy(why)) => {
            tracing::warn!(
                %from,
                %why,
                "rejected a connection to the Raft port: no capacity for another link"
            )
        }
        // This is expected when a DNS name that is used to find peers also resolves to this node.
        Err(Failure::Itself) => tracing::debug!(%from, "this node connected to itself"),
        Err(failure) => {
            shared.count_rejection();
            tracing::warn!(%from, %failure, "rejected a connection to the Raft port");
        }
    }
}

async fn accept_handshake(
    socket: Halves,
    from: SocketAddr,
    shared: &Shared,
) -> Result<Arrival, Failure> {
    let (mut reading, mut writing) = socket;
    let us = shared.node_info();
    let (mut permit, mut itself) = (None, false);
    let validator = |call: &Hello| {
        itself = shared.self_connect.detect(&us, call);
        shared.record_call(&us, call);
        match shared.validate_caller(&us, call) {
            Decision::Accepted => take_permit(shared, &mut permit),
            rejected => rejected,
        }
    };
    let called = handshake::accept_handshake(&mut reading, &mut writing, &us, validator).await;
    let call = match called {
        Err(_) if itself => return Err(Failure::Itself),
        called => called?,
    };
    shared.record_release(&call.caller);
    shared.state().record_origin(call.caller.node, from);
    let permit = permit.expect("an accepted connection has a link permit");
    let tied = shared.register_link((reading, writing), from.to_string(), call.lane, permit);
    let link = tied.map_err(|error: TransportError| Failure::Busy(error.to_string()))?;
    Ok((call.caller.node, call.lane, link))
}

fn take_permit(shared: &Shared, permit: &mut Option<OwnedSemaphorePermit>) -> Decision {
    match shared.acquire_permit() {
        Ok(acquired) => {
            *permit = Some(acquired);
            Decision::Accepted
        }
        Err(full) => Decision::Busy(format!(
            "node {} can't open another link: {full}",
            shared.node_info().node
        )),
    }
}
