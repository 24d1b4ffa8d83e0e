//! The interface for client protocols other than HTTP.
//!
//! A protocol implements [`sqlrep_service::ClientProtocol`] to serve a connection, and [`Protocol`]
//! to create that handler from a [`ProtocolContext`]. It is added to a server with one call of
//! [`ServerOptions::register`](crate::ServerOptions::register). The server binds its address,
//! advertises the address to the other members, gives the protocol its part of the memory limit,
//! and stops the protocol at the right point of a graceful shutdown.
//!
//! A protocol has its own crate, which depends only on the traits of `sqlrep_service` and can be
//! tested with their mock. `sqlrep_connection::Connection` provides an emulated SQLite connection.
//! The adapter of a built-in protocol belongs in this crate, as `dqlite.rs` does, and
//! `commands/node` in `sqlrep-cli` declares its address flags and registers it.

use sqlrep_access::{Tls, Users};
use sqlrep_service::{Admin, Database, Listener};
use std::fmt;
use std::sync::Arc;
use tokio::net::TcpListener;

/// A client protocol that a server can offer on a port of its own.
pub trait Protocol: fmt::Debug + Send + Sync {
    /// Returns the name of the protocol, which must be unique within a server. Other members look
    /// up this node's address by that name with [`Admin::advertised_address`].
    fn name(&self) -> &'static str;

    /// Returns whether the protocol authenticates and authorizes its clients with
    /// [`ProtocolContext::users`]. If not, a server that has users rejects the protocol, because
    /// its port would bypass their permissions.
    fn authenticates_users(&self) -> bool {
        false
    }

    /// Starts serving clients on `socket`, by passing it to [`Listener::start`].
    ///
    /// The server calls this method once the initial database is loaded. The call is made in the
    /// context of the runtime that serves clients, so `tokio::spawn` puts tasks on that runtime.
    /// The method must not block.
    fn start(&self, socket: TcpListener, context: ProtocolContext) -> Listener;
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
