//! What every protocol front speaks to: HTTP, libSQL's protocol, later dqlite's, the shell and embedders.
//! Knows outcomes and SQL; no mode, no Raft message, no status code.
//!
//! ```text
//!   front ──► Database::execute ──► this node's Raft core ──► the leader ──► log, quorum ──► reply
//!         ──► Database::query   ──► leave to read (level) ──► a reader connection of this node
//!         ──► Sessions          ──► the node that owns the session ──► one transaction, statement by statement
//!         ──► Admin             ──► status, members, leadership, whole databases in and out
//! ```
//!
//! All traits are object-safe. It doesn't run anything.
#![forbid(unsafe_code)]

mod admin;
mod backup;
mod database;
mod files;
mod listener;
mod metrics;
#[cfg(feature = "mock")]
pub mod mock;
mod session;

pub use admin::{
    Admin, AdminError, Health, Histogram, LogStatus, NO_BACKUP, NodeStatus, NodeTls, Role,
    SqliteStatus, Status, TWO_VOTERS,
};
pub use backup::{AutoBackupStatus, BackupStatus};
pub use database::{Answer, Database, Executed, QueryOptions, WriteOptions};
pub use files::{Backup, BackupFormat, BackupOptions, FileError, LoadOptions, Loaded, Pieces};
pub use listener::{ClientProtocol, Listener, ShutdownSignal};
pub use metrics::{METRICS, Measured, Metric, RENAMED_METRICS, metric_help};
pub use session::{
    CALLS_BYTES_MAX, CallNumber, CommitName, Committed, End, FoundCommit, NoSessionId,
    SESSION_IDLE, SESSION_MAX, SESSION_TOTAL, Session, SessionError, SessionId, SessionOptions,
    Sessions, WRITER_WAIT_MAX,
};
