//! A replicated SQLite database inside your application.
//!
//! A [`Node`] is one member of a cluster, and its [`Database`] runs SQL. Every node accepts reads
//! and writes, and a write returns after a majority of the nodes have synced it to disk.
//!
//! ```
#![doc = include_str!("../examples/replicated_counter.rs")]
//! ```
//!
//! A node has its own threads, so it works with any async runtime. It logs through `tracing`.
//!
//! The feature `server` adds `Builder::mount`, a path that rusqlite, sqlx and Diesel can open, as
//! well as continuous backups, the HTTP API and the drivers of libSQL and dqlite.
#![forbid(unsafe_code)]

mod backend;
mod builder;
mod database;
mod error;
mod files;
mod named;
pub mod net;
mod node;
mod node_thread;
mod restrictions;
mod row;
#[cfg(feature = "server")]
mod server;
mod session;
mod transaction;
mod transaction_task;
pub mod types;

pub use builder::{Builder, Mode};
pub use database::{Database, ReadLevel};
pub use error::{Error, Result};
pub use node::Node;
pub use row::{Row, RowIndex};
#[doc(inline)]
pub use sqlrep_sql::binding::{ParamList, Params, params_from_iter};
#[doc(inline)]
pub use sqlrep_sql::{named_params, params};
pub use transaction::Transaction;

/// A boxed future, whose code is compiled here instead of in every application that awaits it.
type Pending<'a, T> = std::pin::Pin<Box<dyn Future<Output = Result<T>> + Send + 'a>>;
