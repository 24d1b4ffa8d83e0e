//! The [dqlite wire protocol](https://canonical.com/dqlite/docs/reference/wire-protocol) on top of
//! [`sqlrep_service::Database`], served on its own port. dqlite's clients, such as its Go
//! `database/sql` and Python DB-API drivers, work unchanged.
//!
//! ```text
//!   socket ─► server ─► connection ─► request ─► handler ─► Connection (statements)
//!                           ▲                       │  └──► members (leader, roles, dumps)
//!                           └────── response ◄──────┘
//! ```
//!
//! # Leader discovery
//!
//! Clients look for the leader and stay connected to it, and some rely on only one node claiming to
//! be the leader. The leader therefore serves statements, and the other nodes return its address.
//! Nodes query each other for their dqlite addresses on demand; the addresses aren't stored in the
//! log. If the leader was started without a dqlite port, the node that a client contacts acts as
//! the leader and forwards the client's statements.
//!
//! # Invariants
//!
//! 1. If the cluster aborts a transaction, all further statements fail until the client ends the
//!    transaction too.
//! 2. A rejected request and a request with an unknown outcome have different error codes (see
//!    `failure`).
//! 3. Client input never causes a panic, and memory use stays within the limits in [`Options`].
//! 4. A disconnect cancels the client's request and rolls back its transaction.
//!
//! The protocol has no authentication, so TLS client certificates are the only access control, and
//! a client reaches every database.
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![forbid(unsafe_code)]

mod address_cache;
mod connection;
mod databases;
mod deletion;
mod failure;
mod handler;
mod input;
mod members;
mod names;
mod pragmas;
mod prepared;
mod request;
mod response;
mod server;
#[cfg(test)]
mod tests;
mod wire;

pub use server::Server;
pub use sqlrep_access::Tls;

use sqlrep_connection::{Connector, Limits};
use sqlrep_env::{Entropy, MemoryBudget};
use sqlrep_service::catalog::Handles;
use sqlrep_service::{Admin, Database};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// TLS settings and limits of the dqlite server.
#[derive(Clone, Debug)]
pub struct Options {
    /// TLS configuration. The default, `None`, serves unencrypted connections.
    pub tls: Option<Tls>,
    /// Maximum number of concurrent connections. Further connections get an error and are closed.
    /// Each connection uses a file descriptor. Default: 4096.
    pub connections_max: usize,
    /// Maximum size of a message. Default: 64 MiB, the limit in dqlite's own clients.
    pub message_bytes_max: usize,
    /// Maximum size of the rows in one response. Default: 64 MiB.
    pub rows_bytes_max: usize,
    /// Maximum total size of all messages and rows in flight. Default: 192 MiB.
    pub traffic_bytes_max: usize,
    /// Maximum number of prepared statements per connection. Default: 4096.
    pub statements_max: usize,
    /// Maximum total size of a connection's prepared statements. Default: 16 MiB.
    pub statements_bytes_max: usize,
    /// Time within which the next 256 KiB of a message, or its remainder, must be transferred in
    /// either direction. Default: 30 s.
    pub stall_max: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            tls: None,
            connections_max: 4096,
            message_bytes_max: 64 << 20,
            rows_bytes_max: 64 << 20,
            traffic_bytes_max: 192 << 20,
            statements_max: 4096,
            statements_bytes_max: 16 << 20,
            stall_max: Duration::from_secs(30),
        }
    }
}

/// A node's handler for the dqlite protocol.
pub struct Dqlite {
    connector: Connector,
    handles: Handles,
    admin: Arc<dyn Admin>,
    /// The value set by the WEIGHT request, which cluster management tools use to choose leaders.
    weight: AtomicU64,
    /// The last known dqlite address of each member.
    addresses: address_cache::AddressCache,
    traffic: Arc<MemoryBudget>,
    options: Options,
}

impl Dqlite {
    /// Creates a handler for `database`. The protocol needs no randomness, so `_entropy` is unused.
    #[must_use]
    pub fn new(
        database: Arc<dyn Database>,
        admin: Arc<dyn Admin>,
        _entropy: Arc<dyn Entropy>,
        options: Options,
    ) -> Self {
        let mut limits = Limits::default();
        limits.rows_bytes_max = options.rows_bytes_max;
        Self {
            connector: Connector::new(database.clone(), admin.clone(), limits),
            handles: Handles::new(database, admin.clone()),
            admin,
            weight: AtomicU64::new(0),
            addresses: address_cache::AddressCache::default(),
            traffic: MemoryBudget::new(options.traffic_bytes_max),
            options,
        }
    }
}

impl std::fmt::Debug for Dqlite {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Dqlite").finish_non_exhaustive()
    }
}
