//! The task that accepts incoming connections.
//!
//! Each handshake runs in its own task, with a timeout. While the maximum number of handshakes is
//! running, further connections wait in the kernel's backlog. All handshakes are cancelled when the
//! transport is closed or this task is dropped with its runtime.

use crate::handshake::{self, Failure};
use crate::hello::{Call, Verdict};
use crate::sockets::{Halves, Listener};
use crate::transport::{Arrival, Shared, closing, in_time, warn_of_engines};
use sqlrep_core::TransportError;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::task::JoinSet;

/// Delay after a failed accept. The usual cause is a lack of file descriptors or memory, so an
/// immediate retry would fail too.
const PAUSE: Duration = Duration::from_millis(100);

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
            () = closing(&mut closed) => return,
            Some(_ended) = handshakes.join_next() => {}
            accepted = listener.accept(), if handshakes.len() < shared.options.handshakes_max => match accepted {
                Ok((socket, from)) => {
                    handshakes.spawn(greet(socket, from, shared.clone(), arrivals.clone()));
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection on the Raft port; retrying");
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }
}

/// Performs the handshake of one incoming connection, and queues the link for `accept`.
async fn greet(
    socket: Halves,
    from: SocketAddr,
    shared: Arc<Shared>,
    arrivals: mpsc::Sender<Arrival>,
) {
    let limit = shared.options.handshake_timeout;
    match in_time(limit, Box::pin(answer(socket, from, &shared))).await {
        // If the receiver is gone, the link is dropped, which closes it.
        Ok(arrival) => drop(arrivals.send(arrival).await),
        Err(Failure::Io(error)) => {
            tracing::debug!(%from, %error, "connection closed during the handshake")
        }
        Err(Failure::Busy(why)) => {
            tracing::warn!(%from, %why, "rejected a connection to the Raft port: no capacity for another link")
        }
        // This is expected when a DNS name that is used to find peers also resolves to this node.
        Err(Failure::Itself) => tracing::debug!(%from, "this node connected to itself"),
        Err(failure) => {
            shared.count_refusal();
            tracing::warn!(%from, %failure, "rejected a connection to the Raft port");
        }
    }
}

async fn answer(socket: Halves, from: SocketAddr, shared: &Shared) -> Result<Arrival, Failure> {
    let (mut reading, mut writing) = socket;
    let us = shared.card();
    let (mut permit, mut itself) = (None, false);
    let judge = |call: &Call| {
        itself = shared.echo.hears(&us, call);
        shared.record_call(&us, call);
        match shared.judge_caller(&us, call) {
            Verdict::Accepted => take_room(shared, &mut permit),
            refused => refused,
        }
    };
    let called = handshake::answer(&mut reading, &mut writing, &us, judge).await;
    let call = match called {
        Err(_) if itself => return Err(Failure::Itself),
        called => called?,
    };
    shared.note(&call.caller);
    warn_of_engines(&us, &call.caller, call.lane);
    let permit = permit.expect("an accepted connection has a link permit");
    let tied = shared.tie((reading, writing), from.to_string(), call.lane, permit);
    let link = tied.map_err(|error: TransportError| Failure::Busy(error.to_string()))?;
    Ok((call.caller.node, call.lane, link))
}

fn take_room(shared: &Shared, permit: &mut Option<OwnedSemaphorePermit>) -> Verdict {
    match shared.room() {
        Ok(room) => {
            *permit = Some(room);
            Verdict::Accepted
        }
        Err(full) => Verdict::Busy(format!("node {} can't open another link: {full}", shared.card().node)),
    }
}
