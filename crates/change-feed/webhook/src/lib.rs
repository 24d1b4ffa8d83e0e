//! Delivers the change feed to an HTTP endpoint in rqlite's format.
//!
//! ```text
//!   ChangeFeed::read ─► one element per log entry ─► body ─► POST, repeated until it succeeds
//!   ChangeFeed::record_delivered ◄── periodically ── the cursor of the last accepted body
//! ```
//!
//! # Invariants
//!
//! 1. Only the leader sends, with one request in flight at a time.
//! 2. The recorded cursor passes an event only after the endpoint has accepted either the event or
//!    a gap that covers it. The next leader can therefore repeat events, but can't skip any.
//! 3. The credentials in the endpoint's URL appear in no log line, error or status, and are sent
//!    only to the endpoint's origin.
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![forbid(unsafe_code)]

mod body;
mod client;
mod config;
mod delivery;
mod element;
mod endpoint;
mod error;
mod events;
mod filter;
mod outbox;
mod progress;
mod stdout;

pub use config::Webhook;
pub use delivery::Delivery;
pub use error::WebhookError;
