//! Runs a state machine as a durable member of a Raft cluster.
//!
//! A [`Builder`] connects `sqlrep-core` to a data directory, a log and `sqlrep-transport-tcp`, and
//! returns a [`Host`]:
//!
//! | State | Start with | Then call | Example |
//! | --- | --- | --- | --- |
//! | Your own [`SimpleMachine`] | [`Builder::start`] | `write` and `read` | `key_value` |
//! | SQLite, with the feature `sql` | `Builder::start_sql` | `execute` and `query` | `sql_cluster` |
//!
//! The front pages of `sqlrep-core`, `sqlrep-wal-sm` and `sqlrep-statement-sm` show those programs.
//!
//! # Invariants
//!
//! 1. Only the holder of a directory's lock changes that directory, even if threads outlive it.
//! 2. An emptied directory gets new IDs, so the cluster never counts on what the old one promised.
//!    A member that has lost only its log or its identity doesn't start.
//! 3. A directory keeps its kind of state machine and its cluster. The handshake rejects nodes of
//!    another kind or cluster, including those of `sqlrep node`.
//! 4. SQL settings and execution rules change at the same log entry on all members.
//!
//! Named databases, interactive transactions, mounts and backups belong to the crate `sqlrep`.
#![forbid(unsafe_code)]

mod builder;
mod directory;
#[doc(hidden)]
pub mod duties;
mod error;
mod host;
mod key_expiry;
mod simple;
#[cfg(feature = "sql")]
mod sql;
mod standing;

pub use builder::Builder;
pub use error::HostError;
pub use host::Host;
pub use simple::{Replicated, SimpleMachine};
#[cfg(feature = "sql")]
pub use sql::{Sql, SqlMode};
pub use sqlrep_core::Retry;
