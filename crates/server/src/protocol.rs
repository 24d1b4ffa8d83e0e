//! The interface for client protocols other than HTTP.
//!
//! A protocol is written against the traits of `sqlrep-service`, and is added to a server with one
//! call of [`ServerOptions::register`](crate::ServerOptions::register). The server binds its address,
//! advertises the address to the other members, gives the protocol its part of the memory limit, and
//! stops the protocol at the right point of a graceful shutdown.

use async_trait::async_trait;
use sqlrep_access::{Tls, Users};
use sqlrep_service::{Admin, Database};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;

/// A client protocol that a server can offer on a port of its own.
pub trait Protocol: fmt::Debug + Send + Sync {
    /// Returns the name of the protocol, which must be unique within a server. Other members look up
    /// this node's address by that name with [`Admin::advertised_address`].
    fn name(&self) -> &'static str;

    /// Returns whether the protocol authenticates and authorizes its clients with
    /// [`ProtocolContext::users`]. If not, a server that has users rejects the protocol, because its
    /// port would bypass their permissions.
    fn authenticates_users(&self) -> bool {
        false
    }

    /// Starts serving clients on `listener`.
    ///
    /// The server calls this once the initial database is loaded, in the context of the runtime that
    /// serves clients, so `tokio::spawn` puts tasks on that runtime. It must not block.
    fn start(&self, listener: TcpListener, context: ProtocolContext) -> Box<dyn ProtocolServer>;
}

/// A started [`Protocol`].
#[async_trait]
pub trait ProtocolServer: Send {
    /// Stops accepting connections, waits up to `drain_timeout` for requests in flight, and closes
    /// the remaining connections. No request may be running when this returns.
    async fn stop(self: Box<Self>, drain_timeout: Duration);
}

/// The node's interfaces, and the security settings and limits that a [`Protocol`] must apply.
#[derive(Clone)]
#[non_exhaustive]
pub struct ProtocolContext {
    /// Executes queries, writes and transactions.
    pub database: Arc<dyn Database>,
    /// Reports the node's status and changes the membership.
    pub admin: Arc<dyn Admin>,
    /// The TLS configuration for clients, shared with the HTTP API.
    pub tls: Option<Tls>,
    /// The users and their permissions, shared with the HTTP API.
    pub users: Option<Arc<Users>>,
    /// Maximum number of concurrent connections.
    pub connections_max: usize,
    /// Maximum total size of the requests and responses in flight. `None` if the server has no
    /// memory limit, in which case the protocol's own default applies.
    pub traffic_bytes_max: Option<usize>,
}

/// A protocol with the `host:port` that it listens on.
#[derive(Clone, Debug)]
pub(crate) struct Registration {
    pub(crate) protocol: Arc<dyn Protocol>,
    pub(crate) address: String,
}
