//! libSQL's protocol, Hrana 1 to 3 in JSON, over [`sqlrep_service::Database`], so that libSQL's drivers work unchanged
//! (<https://github.com/tursodatabase/libsql/tree/main/docs>).
//!
//! ```text
//!   body, or message ─► ask: what the client wants ─► Stream: one connection of SQLite's, as the client sees it
//!                                           │ no transaction open: Database::query, Database::execute
//!                                           │ a whole transaction in one batch: one request, all or nothing
//!                                           │ BEGIN … COMMIT over several calls: Sessions, on whatever node it lives
//!   the same ◄─ render ◄────────────────────────┘
//! ```
//!
//! # What always holds
//!
//! 1. What a stream has between two requests of HTTP travels in its baton: no node keeps anything for it but an open transaction. So a
//!    stream without one never expires, and any node goes on with it.
//! 2. A transaction that ended without its client fails every further statement until the client ends it too. Nothing slips out of it.
//! 3. A request that comes again under its baton, to any node, writes nothing twice.
//! 4. TEMP tables of a client that stays connected stay with it, though each transaction has its own (`temporary`).
//! 5. Bytes of a client never panic, and take memory only within [`Limits`].
//!
//! What a stream does isn't libSQL's alone: [`Connection`] is one for other protocols.
//!
//! It doesn't know sockets, HTTP's headers, users, or the mode.
#![forbid(unsafe_code)]

mod ask;
mod batch;
mod baton;
mod codes;
mod connection;
mod describe;
mod error;
mod http;
mod offload;
mod parameters;
mod render;
mod repeat;
mod result;
mod run;
mod socket;
mod stream;
mod talk;
mod temporary;
#[cfg(test)]
mod tests;
mod text;
mod transaction;
mod whole;

pub use connection::{Connection, Counted, Ran, parameters, statements};
pub use error::HranaError;
pub use http::{Answer, PATHS};
pub use offload::{OFFLOAD_BYTES_MIN, offload};
pub use result::Column;
pub use socket::{Door, accept_key, subprotocol};

use sqlrep_env::Entropy;
use sqlrep_service::{Admin, Database};
use std::sync::Arc;

/// What one client may take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Statements, values and conditions of one request together, since each takes more memory than it takes in a body.
    pub items_max: usize,
    /// Bytes of all rows that one request answers with.
    pub rows_bytes_max: usize,
    /// Bytes of a WebSocket's message.
    pub message_bytes_max: usize,
    /// Texts that a stream keeps (`store_sql`).
    pub texts_max: usize,
    /// Bytes of them together: over HTTP they travel with each request. TEMP tables of a client that stays connected may take as many.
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

/// What a client may do; that it may read is known before it comes here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rights {
    /// Whether it may write.
    pub write: bool,
}

/// The protocol of one node.
pub struct Hrana {
    database: Arc<dyn Database>,
    admin: Arc<dyn Admin>,
    entropy: Arc<dyn Entropy>,
    limits: Limits,
}

impl Hrana {
    /// Over a database; `entropy` names streams.
    #[must_use]
    pub fn new(
        database: Arc<dyn Database>,
        admin: Arc<dyn Admin>,
        entropy: Arc<dyn Entropy>,
        limits: Limits,
    ) -> Self {
        Self {
            database,
            admin,
            entropy,
            limits,
        }
    }
}

impl std::fmt::Debug for Hrana {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Hrana").finish_non_exhaustive()
    }
}
