//! A replicated SQLite database inside your application.
//!
//! A [`Node`] is one member of a cluster, and its [`Database`] runs SQL. Every node accepts reads
//! and writes, and a write returns after a majority of the nodes have synced it to disk.
//!
//! ```
#![doc = include_str!("../examples/replicated_counter.rs")]
//! ```
//!
//! A node has its own threads, so it works with any async runtime. With the feature `server`, it
//! can also serve the HTTP API and the drivers of libSQL and dqlite. It logs through `tracing`.
#![forbid(unsafe_code)]

mod backend;
mod builder;
mod database;
mod error;
mod named;
pub mod net;
mod node;
mod node_thread;
mod params;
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
pub use params::{ParamList, Params, params_from_iter};
pub use row::{Row, RowIndex};
pub use transaction::Transaction;

/// A boxed future, whose code is compiled here instead of in every application that awaits it.
type Pending<'a, T> = std::pin::Pin<Box<dyn Future<Output = Result<T>> + Send + 'a>>;
