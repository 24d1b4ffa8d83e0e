//! An embeddable sqlrep node. It assembles the disk, Raft log, page store, Raft and a replication
//! mode, and implements the traits of `sqlrep_service`.
//!
//! This example runs three nodes in one process:
//!
//! ```
//! use sqlrep_node::{Mode, Node};
//! use sqlrep_sql::Request;
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let data = tempfile::tempdir()?;
//! # let data = data.path();
//! let node = |name| Node::builder(data.join(name)).mode(Mode::Statement);
//! let first = node("1").start().await?;
//! let second = node("2").join([first.raft_address()]).start().await?;
//! let third = node("3").join([first.raft_address()]).start().await?;
//! second.entered().await?;
//! third.entered().await?;
//! second.execute(Request::execute("CREATE TABLE t (x)")).await?;
//! third.execute(Request::execute("INSERT INTO t VALUES (1)")).await?;
//! # for node in [third, second, first] { Box::pin(node.stop()).await; }
//! # Ok(()) }
//! ```
//!
//! Embedders must pin openraft, bincode and libm to the same versions as this workspace, and link a
//! single `libsqlite3-sys`, which needs no special build flags. At startup, the node checks the
//! SQLite build and reports any missing feature. `'localtime'` in replicated SQL follows a cluster
//! setting, while the application's own SQLite connections keep the host's time zone.
//!
//! This crate does not parse flags, serve HTTP, handle signals or configure logging.
#![forbid(unsafe_code)]

mod admin;
mod advertised;
mod ancestry;
mod authorize;
mod backup;
mod builder;
mod changes;
pub mod check;
mod checkpoint;
mod deprecated;
pub mod directory;
mod error;
mod extensions;
mod files;
mod identity;
#[doc(hidden)]
pub mod initial_data;
mod leave;
mod locked_disk;
mod machine;
mod membership_watcher;
mod mirror;
mod node;
mod open;
mod options;
mod pages;
mod peer;
mod probe;
pub mod recovery;
pub mod rendezvous;
mod replace;
mod rules;
mod service;
mod session;
mod settings;
mod settings_change;
mod shared_settings;
mod sql_memory;
mod start;
mod stored_settings;
mod writes;

#[doc(hidden)]
pub use ancestry::Ancestry;
#[doc(hidden)]
pub use backup::LastNode;
pub use backup::{ContinuousBackup, Lineage};
pub use builder::NodeBuilder;
#[allow(deprecated, reason = "the old names stay exported")]
pub use deprecated::{Entering, Surroundings};
pub use error::{Failure, NodeError};
pub use node::{JoinState, Node};
#[doc(hidden)]
pub use options::JoinAuthorizer as Door;
pub use options::{JoinAuthorizer, Mode, Net, NodeOptions, Platform, Profile};
pub use pages::{BoardFile, PageService, PageServiceOptions};
pub use service::{QUERY_RUN_MAX, QUERY_WAIT_MAX, WRITE_WAIT_MAX, mark_client_thread};
pub use session::SESSIONS_MAX;
pub use settings::{ClusterSettings, Difference};
pub use sqlrep_replica::CheckpointPolicy;
pub use sqlrep_transport_tcp::LinkTls;

/// The version of this release, as reported by `/status` and to other nodes.
pub const RELEASE: &str = concat!("v", env!("CARGO_PKG_VERSION"));
