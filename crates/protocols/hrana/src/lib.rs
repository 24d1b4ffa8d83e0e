//! libSQL's Hrana protocol, versions 1 to 3 with JSON encoding, on top of
//! [`sqlrep_service::Database`]. libSQL's drivers work unchanged. The protocol is specified at
//! <https://github.com/tursodatabase/libsql/tree/main/docs>.
//!
//! ```text
//!   HTTP body or WebSocket message ─► request ─► Stream ─► sqlrep_connection::Connection
//!   HTTP body or WebSocket message ◄─ render  ◄────┘
//! ```
//!
//! # Invariants
//!
//! 1. Between HTTP requests, a stream's state travels in its baton, and nodes store only its open
//!    transaction. A stream without a transaction therefore never expires, and any node can resume
//!    a stream.
//! 2. A request that is retried with the same baton, on any node, writes nothing twice.
//! 3. Client input never causes a panic, and memory use stays within [`Limits`].
//!
//! The crate is independent of sockets, HTTP headers, users and the replication mode.
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![forbid(unsafe_code)]

mod atomic_batch;
mod batch;
mod baton;
mod codes;
mod error;
mod http;
mod offload;
mod options;
mod parameters;
mod render;
mod request;
mod result;
mod stream;
#[cfg(test)]
mod tests;
mod websocket;
mod ws_session;

pub use error::HranaError;
pub use http::{HttpResponse, PATHS};
pub use offload::{OFFLOAD_BYTES_MIN, offload};
pub use options::RequestOptions;
pub use sqlrep_connection::statements;
pub use websocket::{Authenticator, accept_key, auth_error, subprotocol};

use sqlrep_connection::Connector;
use sqlrep_env::Entropy;
use sqlrep_service::{Admin, Database};
use std::sync::Arc;

/// Resource limits for one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of statements, values and conditions in one request. They take more memory
    /// once parsed than in the body.
    pub items_max: usize,
    /// Maximum total size of the rows in one response.
    pub rows_bytes_max: usize,
    /// Maximum size of a WebSocket message.
    pub message_bytes_max: usize,
    /// Maximum number of SQL texts that a stream can store with `store_sql`.
    pub texts_max: usize,
    /// Maximum total size of the stored SQL texts, which travel with every HTTP request. The same
    /// limit applies to the TEMP tables of a stream.
    pub texts_bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            items_max: 1 << 20,
            rows_bytes_max: 64 << 20,
            message_bytes_max: 16 << 20,
            texts_max: 256,
            texts_bytes_max: 1 << 20,
        }
    }
}

/// A client's permissions. The caller must already have verified that the client may read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rights {
    /// Whether the client may write.
    pub write: bool,
}

/// A node's handler for the Hrana protocol.
pub struct Hrana {
    connector: Connector,
    entropy: Arc<dyn Entropy>,
    limits: Limits,
}

impl Hrana {
    /// Creates a handler for `database`. `entropy` is used to generate stream ids.
    #[must_use]
    pub fn new(
        database: Arc<dyn Database>,
        admin: Arc<dyn Admin>,
        entropy: Arc<dyn Entropy>,
        limits: Limits,
    ) -> Self {
        let mut connection_limits = sqlrep_connection::Limits::default();
        connection_limits.rows_bytes_max = limits.rows_bytes_max;
        connection_limits.temp_bytes_max = limits.texts_bytes_max;
        Self {
            connector: Connector::new(database, admin, connection_limits),
            entropy,
            limits,
        }
    }

    /// Returns a handler for another database of the same node.
    #[must_use]
    pub fn for_database(&self, database: Arc<dyn Database>) -> Self {
        Self {
            connector: self.connector.for_database(database),
            entropy: self.entropy.clone(),
            limits: self.limits.clone(),
        }
    }
}

impl std::fmt::Debug for Hrana {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Hrana").finish_non_exhaustive()
    }
}
