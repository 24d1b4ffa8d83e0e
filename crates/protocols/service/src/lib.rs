//! The interface between a node and its client protocols: rqlite's HTTP API, libSQL's Hrana,
//! dqlite's wire protocol, and applications that embed a node.
//!
//! ```text
//!   protocol ─► Database::execute ─► local Raft core ─► leader ─► log, quorum ─► response
//!            ─► Database::query   ─► consistency check ─► a local read connection
//!            ─► Sessions          ─► the node that owns the session ─► one transaction
//!            ─► Admin             ─► status, membership, leadership, backup and load
//! ```
//!
//! These four traits are object-safe, and the `node` crate implements them. They deal in SQL
//! requests and outcomes, and are independent of the replication mode, Raft messages and protocol
//! status codes.
//!
//! The crate also provides [`Listener`], the TCP accept loop that the protocols share, and a mock
//! of the traits behind the `mock` feature.
//!
//! Only the names that the manual shows are stable. The rest of this crate is internal to sqlrep.
#![forbid(unsafe_code)]
#![allow(clippy::missing_errors_doc, reason = "the crate is internal")]

mod admin;
mod backup;
pub mod catalog;
mod changes;
mod database;
mod extensions;
mod files;
pub mod gate;
mod listener;
pub mod logging;
pub mod messages;
mod metrics;
#[cfg(feature = "mock")]
pub mod mock;
pub mod monitor;
pub mod release;
mod rewind;
mod session;
mod tasks;
pub mod users;
mod writer;

pub use admin::{
    Admin, AdminError, Health, Histogram, LogStatus, NO_BACKUP, NodeStatus, NodeTls, Role,
    SqliteStatus, Status, TWO_VOTERS,
};
pub use backup::{AutoBackupStatus, BackupStatus};
pub use changes::{ChangeBatch, ChangeFeed, FeedError, FeedStart, FeedStatus, WebhookStatus};
pub use database::{BatchedWrite, Database, QueryOptions, Response, WriteOptions};
pub use extensions::{ExtensionFile, ExtensionStatus};
pub use files::{Backup, BackupFormat, BackupOptions, ByteStream, FileError, LoadOptions, Loaded};
pub use listener::{ClientProtocol, Listener, ShutdownSignal};
pub use metrics::{METRICS, Metric, MetricValue, metric_help};
pub use rewind::{RewindOptions, RewindTarget, Rewound};
pub use session::{
    CALLS_BYTES_MAX, CallNumber, CommitKind, CommitName, CommitOptions, Committed, End,
    FoundCommit, InvalidSessionId, OpenOptions, RunOptions, SESSION_IDLE, SESSION_MAX,
    SESSION_TOTAL, Session, SessionError, SessionId, SessionKind, SessionOptions, Sessions,
    WRITER_WAIT_MAX,
};
pub use tasks::{Task, TaskOutcome, TaskStatus};
pub use writer::{ConnectionDefaults, WriterWait};
