//! An rqlite-compatible HTTP API on top of [`sqlrep_service::Database`] and
//! [`Admin`](sqlrep_service::Admin). rqlite's clients work unchanged, and libSQL's drivers are
//! served on the same port.
//!
//! ```text
//!   socket ─► server ─► dispatch ─► routes ─► handler ─► Database, Admin ─► response
//! ```
//!
//! A module may use only modules on lower levels, which `cargo xtask tidy` checks.
//!
//! | level | module | purpose |
//! | ---: | --- | --- |
//! | 9 | `server`, `in_process` | connections, TLS and WebSocket upgrades; calls without sockets |
//! | 8 | `dispatch` | the checks that every request goes through |
//! | 7 | `routes` | the route table |
//! | 6 | `sql` | handlers that run SQL: queries, writes, queued writes, sessions and Hrana |
//! | 6 | `admin` | handlers for membership, settings, checkpoints, backup and load |
//! | 6 | `changes` | the change feed as a stream of server-sent events |
//! | 6 | `monitoring` | handlers for status, metrics, checksum comparison and the web console |
//! | 5 | `router` | the state that the handlers share |
//! | 4 | `access` | authentication, browser protection, and limits on clients and streams |
//! | 3 | `request` | query parameters, bodies and idempotency keys |
//! | 2 | `response` | status codes, error responses and the rendering of results |
//! | 2 | `queue` | the queue of writes that are acknowledged before they are executed |
//! | 1 | `body_memory` | the memory for request bodies, which databases share |
//! | 1 | `format` | JSON, dates and durations, formatted as in Go |
//! | 1 | `options` | the server's configuration |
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
//! data that outlives a request. `docs/migrating/rqlite.md` lists the differences from rqlite.
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![forbid(unsafe_code)]

mod access;
mod admin;
mod body_memory;
mod changes;
mod dispatch;
mod format;
mod in_process;
mod monitoring;
mod options;
mod queue;
mod request;
mod response;
mod router;
mod routes;
mod server;
mod sql;
#[cfg(test)]
mod tests;

pub use format::duration::parse as duration;
pub use in_process::InProcess;
pub use options::{AccessOptions, Api, CallerLimits, Options, QueueOptions};
pub use server::{HEAD_BYTES_MAX, Server};
pub use sqlrep_access::Tls;
