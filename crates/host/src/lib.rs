//! Runs a state machine as a durable member of a Raft cluster.
//!
//! A [`Builder`] connects `sqlrep-core` to a data directory, a log and `sqlrep-transport-tcp`, and
//! returns a [`Host`]:
//!
//! | State | Start with | Then call | Example |
//! | --- | --- | --- | --- |
//! | Your own [`SimpleMachine`] | [`Builder::start`] | `write` and `read` | `key_value` |
//! | SQLite, with the feature `sql` | `Builder::start_sql` | `execute` and `query` | `sql_cluster` |
//! | Your own [`StateMachine`](sqlrep_core::StateMachine) | [`Builder::start_custom`] | `write` and `read` | `own_parts` |
//!
//! The front pages of `sqlrep-core`, `sqlrep-wal-sm` and `sqlrep-statement-sm` show the first two
//! programs. Each kind can use [your own transport](Builder::transport), and can
//! [recover](Builder::recover) from a lost majority.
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
//! Named databases, interactive transactions, mounts and continuous backups belong to the crate
//! `sqlrep`.
#![forbid(unsafe_code)]

mod builder;
mod custom;
mod directory;
#[doc(hidden)]
pub mod duties;
mod error;
mod host;
mod key_expiry;
mod recovery;
mod simple;
#[cfg(feature = "sql")]
mod sql;
mod standing;

pub use builder::Builder;
pub use custom::Custom;
pub use error::HostError;
pub use host::Host;
pub use simple::{Replicated, SimpleMachine};
#[cfg(feature = "sql")]
pub use sql::{Sql, SqlMode, request};
pub use sqlrep_core::{Retry, Settings};
#[cfg(feature = "sql")]
#[doc(inline)]
pub use sqlrep_sql::binding::{ParamList, Params, params_from_iter};
#[cfg(feature = "sql")]
pub use sqlrep_sql::{
    Outcome, Parameter, Reply, Request, Rows, SqlError, SqlSettings, Statement, Value,
};
#[cfg(feature = "sql")]
#[doc(inline)]
pub use sqlrep_sql::{named_params, params};
#[cfg(feature = "sql")]
pub use sqlrep_statement_sm::StatementMachine;
#[cfg(feature = "sql")]
pub use sqlrep_wal_sm::PageMachine;
