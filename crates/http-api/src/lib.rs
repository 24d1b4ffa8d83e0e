//! An rqlite-compatible HTTP API on top of [`sqlrep_service::Database`] and
//! [`Admin`](sqlrep_service::Admin). rqlite's clients work unchanged, and libSQL's drivers are
//! served on the same port.
//!
//! ```text
//!   socket ─► server ─► router ─► routes ─► handler ─► Database, Admin ─► response
//! ```
//!
//! | module | purpose |
//! | --- | --- |
//! | `server` | connections, TLS, write timeouts and WebSocket upgrades |
//! | `router`, `routes` | the checks that every request goes through, and the route table |
//! | `access` | authentication, browser protection and per-address limits |
//! | `request` | query parameters, bodies and idempotency keys |
//! | `sql` | handlers that run SQL: queries, writes, queued writes, sessions and Hrana |
//! | `admin` | handlers for membership, settings, checkpoints, backup and load |
//! | `changes` | the change feed as a stream of server-sent events |
//! | `monitoring` | handlers for status, metrics, checksum comparison and the web console |
//! | `response` | status codes, error responses and the rendering of results |
//! | `format` | JSON, dates and durations, formatted as in Go |
//!
//! # Invariants
//!
//! 1. Only the `response` module maps errors to status codes. A write whose outcome is unknown gets
//!    200 with a top-level `error`, never a 5xx, because clients retry on 5xx.
//! 2. Client input never causes a panic. Memory use stays within the limits in [`Options`], both
//!    per request and across all clients.
//! 3. A slow client can't hold a connection forever: reading headers, reading bodies and writing
//!    responses all have timeouts.
//! 4. When a client disconnects, its request's future is dropped, which cancels the work that is
//!    still waiting.
//!
//! The crate is independent of the replication mode, and the write queue holds the only request
//! data that outlives a request. `docs/compatibility.md` lists and explains the differences from
//! rqlite.
#![forbid(unsafe_code)]

mod access;
mod admin;
mod changes;
mod deprecated;
mod format;
mod in_process;
mod monitoring;
mod options;
mod request;
mod response;
mod router;
mod routes;
mod server;
mod sql;
#[cfg(test)]
mod tests;

pub use access::client_limits::CallerLimits;
pub use format::duration::parse as duration;
pub use in_process::InProcess;
pub use options::{AccessOptions, Api, Options};
pub use server::{HEAD_BYTES_MAX, Server};
pub use sql::queue::QueueOptions;
pub use sqlrep_access::Tls;
