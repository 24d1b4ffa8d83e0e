//! Keeps clients away from a port whose lack of authentication would bypass another protection.
//!
//! - A mount is protected by file permissions, which a loopback port would bypass. Such a port
//!   admits only the connections of certain local users.
//! - A cluster's replicated users are bypassed by a node that doesn't check them. Such a node
//!   serves nobody.
//!
//! The users can appear at any time. In particular, a restore commits them before its data, while
//! requests are already waiting for that data. [`Gate::guard`] therefore checks again whenever the
//! work is about to continue.

use crate::users::UserStore;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use tokio::net::TcpStream;

tokio::task_local! {
    static CURRENT: Gate;
}

/// The reason why a client isn't served. A retry is useless.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    /// The client's socket belongs to the user with this ID.
    #[error(
        "this node has a mount, so a port without authentication admits only root and the node's \
         own user, not user {0}; start the node with --auth and --node-secret, or with \
         --allow-unauthenticated"
    )]
    OtherUser(u32),
    /// No process on this machine has the other end of the connection.
    #[error("this node has a mount, and the client's connection belongs to no local user")]
    NoOwner,
    /// The operating system failed to report the owner of the client's socket.
    #[error(
        "this node has a mount, and failed to identify the client's user: {0}; start the node with \
         --auth and --node-secret, or with --allow-unauthenticated"
    )]
    Unidentified(String),
    /// The cluster has replicated users, which this node doesn't check.
    #[error("the cluster has users, so this node serves only probes; start it with --auth")]
    ClusterHasUsers,
}

impl Denial {
    /// Logs the denial, for a protocol whose clients may not learn the reason.
    pub fn log(&self, protocol: &str) {
        match self {
            // A probe of the port has already closed its socket.
            Self::NoOwner => tracing::debug!(protocol, "rejected a connection: {self}"),
            _ => tracing::warn!(protocol, "rejected a connection: {self}"),
        }
    }
}

/// Decides by the owner of its socket whether a client is admitted. It may block.
pub type OwnerCheck = fn(server: SocketAddr, client: SocketAddr) -> Result<(), Denial>;

/// The restrictions of one port. The default admits everyone.
#[derive(Clone, Default)]
pub struct Gate {
    /// The check of each connection's owner, if only some local users are admitted.
    pub owner_check: Option<OwnerCheck>,
    /// The replicated users, if the node doesn't check them.
    pub unchecked_users: Option<Arc<dyn UserStore>>,
}

impl Gate {
    /// Makes this the gate of each [`Listener`](crate::Listener) that `start` starts, so that no
    /// protocol can omit it.
    pub fn enter<T>(self, start: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(self, start)
    }

    pub(crate) fn current() -> Self {
        CURRENT.try_with(Self::clone).unwrap_or_default()
    }

    /// Checks the owner of a connection that has just been accepted.
    pub async fn check_owner(&self, stream: &TcpStream) -> Result<(), Denial> {
        let Some(check) = self.owner_check else {
            return Ok(());
        };
        let (Ok(server), Ok(client)) = (stream.local_addr(), stream.peer_addr()) else {
            return Err(Denial::NoOwner);
        };
        let checked = tokio::task::spawn_blocking(move || check(server, client)).await;
        checked.map_err(|error| Denial::Unidentified(error.to_string()))?
    }

    /// Fails if the cluster has users that this node doesn't check.
    pub fn check_users(&self) -> Result<(), Denial> {
        match &self.unchecked_users {
            Some(users) if users.digest() != 0 => Err(Denial::ClusterHasUsers),
            _ => Ok(()),
        }
    }

    /// Runs `work`, but never continues it once [`check_users`](Self::check_users) fails. Its
    /// outcome is then unknown.
    pub async fn guard<F: Future + Unpin>(&self, mut work: F) -> Result<F::Output, Denial> {
        poll_fn(|context| match self.check_users() {
            Ok(()) => Pin::new(&mut work).poll(context).map(Ok),
            Err(denial) => Poll::Ready(Err(denial)),
        })
        .await
    }
}
