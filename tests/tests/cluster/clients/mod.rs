//! What clients see: the protocols, transactions and retries.

mod client_text;
#[cfg(not(target_os = "freebsd"))]
mod connections;
mod disconnects;
pub(crate) mod dqlite;
mod hrana;
mod idempotency;
pub(crate) mod invalid_input;
mod loadable;
mod migrations;
mod queued;
mod retry_timeouts;
mod sessions;
