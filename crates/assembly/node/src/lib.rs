//! An embeddable sqlrep node. It assembles the disk, Raft log, page store, Raft and a replication
//! mode, and implements the traits of `sqlrep_service`.
//!
//! This example runs three nodes in one process:
//!
//! ```
//! use sqlrep_node::{Node, NodeOptions};
//! use sqlrep_sql::Request;
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let data = tempfile::tempdir()?;
//! # let data = data.path();
//! let start = async |name, join: Option<&Node>| {
//!     let mut options = NodeOptions::new(data.join(name));
//!     options.join.extend(join.map(|node| node.raft_address().to_owned()));
//!     Box::pin(Node::start(options)).await
//! };
//! let first = start("1", None).await?;
//! let second = start("2", Some(&first)).await?;
//! let third = start("3", Some(&first)).await?;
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
//!
//! Only the names that the manual shows are stable. The rest of this crate is internal to sqlrep.
#![forbid(unsafe_code)]
#![allow(clippy::missing_errors_doc, reason = "the crate is internal")]

pub mod check;
mod cluster;
pub mod directory;
mod extensions;
mod files;
pub mod initial_data;
mod node;
mod options;
pub mod recovery;
pub mod rendezvous;
mod retention_options;
mod service;
mod stale_indexes;

pub use cluster::JoinState;
pub use node::{Ancestry, MountedDatabase, NamedMounts, Node};
pub use options::{Net, NodeOptions, OwnSockets, Platform, Profile};
pub use sqlrep_disk::SharedFile;
pub use sqlrep_engine::inline::mark_client_thread;
pub use sqlrep_engine::peer::JoinAuthorizer;
pub use sqlrep_engine::session::SESSIONS_MAX;
pub use sqlrep_engine::settings::{BACKUP_RETENTION, ClusterSettings, Difference, SERVICES};
pub use sqlrep_engine::{
    Failure, Mode, NodeError, QUERY_RUN_MAX, QUERY_WAIT_MAX, WRITE_WAIT_MAX, listen_remedy,
};
pub use sqlrep_host::duties::{ExposureError, Lineage, OpenPorts, Port, check_exposure};
pub use sqlrep_page_server::{
    BoardFile, CacheMemory, MountRecord, PageService, PageServiceOptions,
};
pub use sqlrep_state_machine::CheckpointPolicy;
pub use sqlrep_transport_tcp::LinkTls;
pub use sqlrep_uploader::{ContinuousBackup, LastNode};

/// The version of this release, as reported by `/status` and to other nodes.
pub const RELEASE: &str = concat!("v", env!("CARGO_PKG_VERSION"));
