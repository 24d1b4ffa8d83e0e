//! The administrative interface of a node: status, health, membership, settings and backups.

use crate::{
    AutoBackupStatus, Backup, BackupOptions, BackupStatus, ByteStream, ChangeFeed, FileError,
    LoadOptions, Loaded, Task, TaskStatus,
};
use async_trait::async_trait;
use serde::Serialize;
use sqlrep_core::{ClusterId, Comparison, DirectoryId, EntryId, LogIndex, NodeId, Retry, Term};
use sqlrep_sql::Counters;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The Raft role of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Role {
    /// The leader of the cluster.
    Leader,
    /// A voter that follows the leader.
    Follower,
    /// A voter that is running for election.
    Candidate,
    /// A non-voting member: a read replica.
    Learner,
    /// The node has shut down.
    Shutdown,
}

/// The status of a cluster member, as seen by this node.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct NodeStatus {
    /// The member's node ID.
    pub id: NodeId,
    /// The `host:port` at which other members reach the member.
    pub raft_address: String,
    /// The `host:port` at which clients reach the member, or `None` if it could not be queried.
    pub http_address: Option<String>,
    /// The member's release, or `None` if it could not be queried.
    pub version: Option<String>,
    /// Whether the member is a voter.
    pub voter: bool,
    /// Whether the member responded.
    pub reachable: bool,
    /// Whether the member is the leader.
    pub leader: bool,
    /// The last log index known to be replicated to the member. Only the leader reports this.
    pub matched: Option<LogIndex>,
    /// The member's response time.
    pub took: Option<Duration>,
    /// The error, if the member did not respond.
    pub error: Option<String>,
}

/// The state of the Raft log, as shown by `/status`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct LogStatus {
    /// The last entry in the log.
    pub last: Option<EntryId>,
    /// The highest index that this node knows to be committed.
    pub committed: Option<LogIndex>,
    /// The last entry applied to this node's database.
    pub applied: Option<EntryId>,
    /// The last checkpointed entry. A restart replays the log after this entry.
    pub durable: Option<EntryId>,
    /// The last entry that was purged from the log.
    pub purged: Option<EntryId>,
    /// Number of committed entries that Raft has not yet passed to the state machine.
    pub unapplied: u64,
    /// Total size of the log files in bytes.
    pub bytes: u64,
}

/// The state of SQLite and the database.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct SqliteStatus {
    /// SQLite's version.
    pub version: String,
    /// The options that SQLite was compiled with.
    pub compile_options: Vec<String>,
    /// Page size in bytes.
    pub page_bytes: u32,
    /// Number of pages in the database.
    pub pages: u32,
    /// Path of the database file, which holds the state of the last checkpoint.
    pub path: String,
    /// Size of the database file in bytes.
    pub file_bytes: u64,
    /// Size in bytes of the log entries after the last checkpoint, which a restart must replay.
    pub log_bytes_behind: u64,
    /// Total number of reader connections, and number of busy reader connections.
    pub readers: (usize, usize),
    /// Pragma values of the reader connections, by name.
    pub reading_pragmas: BTreeMap<String, String>,
    /// Pragma values of the writer connection, by name.
    pub writing_pragmas: BTreeMap<String, String>,
    /// Size in bytes of the page versions held in memory.
    pub version_bytes: u64,
    /// Whole-database checksum at `LogStatus::applied`.
    pub checksum: u64,
}

/// A latency histogram with cumulative buckets, as in Prometheus.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Histogram {
    /// Upper bounds in seconds, ascending.
    pub bounds_seconds: Vec<f64>,
    /// Number of observations at or below each bound, followed by the total number.
    pub counts: Vec<u64>,
    /// Sum of all observations in seconds.
    pub sum_seconds: f64,
}

/// The TLS configuration for connections between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct NodeTls {
    /// Whether this node also accepts and opens unencrypted connections to nodes without TLS.
    pub plain_too: bool,
}

/// The complete status of a node.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Status {
    /// The node ID.
    pub node: NodeId,
    /// The ID of the node's data directory.
    pub directory: DirectoryId,
    /// The cluster ID, or zero if no cluster has been formed yet.
    pub cluster: ClusterId,
    /// The replication mode: `statement` or `page`.
    pub mode: String,
    /// The `host:port` at which other members reach this node.
    pub raft_address: String,
    /// The `host:port` at which clients reach this node.
    pub http_address: String,
    /// The TLS configuration between nodes, or `None` if their traffic is unencrypted.
    pub node_tls: Option<NodeTls>,
    /// The node's role in Raft.
    pub role: Role,
    /// Whether this node is a voter.
    pub voter: bool,
    /// The current Raft term.
    pub term: Term,
    /// The leader, if this node knows it.
    pub leader: Option<NodeStatus>,
    /// Time since the last contact with the leader: zero on the leader, and `None` if there has
    /// been no contact.
    pub last_contact: Option<Duration>,
    /// The cluster members, ordered by ID.
    pub members: Vec<NodeStatus>,
    /// The reason why this node is quarantined, or `None` if it is not. A quarantined node serves
    /// no requests until it is repaired.
    pub out_of_service: Option<String>,
    /// The reason why this node is suspected of divergence, while that suspicion is being checked.
    pub in_doubt: Option<String>,
    /// The state of the Raft log.
    pub log: LogStatus,
    /// The state of the database.
    pub sqlite: SqliteStatus,
    /// Replicated cluster settings by name.
    pub settings: BTreeMap<String, String>,
    /// Counters and gauges by name, as `/metrics` shows them.
    pub metrics: BTreeMap<String, f64>,
    /// Latencies by name, as `/metrics` shows them.
    pub histograms: BTreeMap<String, Histogram>,
    /// The node's start time in milliseconds since the Unix epoch.
    pub started_unix_ms: u64,
    /// Time since the node started.
    pub uptime: Duration,
    /// The data directory's path.
    pub directory_path: String,
    /// The status of the cluster's continuous backup, or `None` if none is configured.
    pub backup: Option<BackupStatus>,
}

/// The results of the individual readiness checks of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Health {
    /// Whether a leader is known.
    pub leader: bool,
    /// The result of contacting the leader.
    pub leader_contact: Result<(), String>,
    /// Whether the node has applied all entries that were committed before it started.
    pub store: bool,
    /// The result of waiting for this node to apply the leader's commit index. `None` unless `sync`
    /// was requested.
    pub sync: Option<Result<(), String>>,
    /// The result of running `SELECT 1` locally.
    pub database: Result<(), String>,
}

/// The warning shown to the operator of a cluster with exactly two voters.
pub const TWO_VOTERS: &str = "the cluster has only two voters: if either is lost, writes stop; add a third node, or make \
     one of the two a read replica with sqlrep nodes demote";

/// The error message for a request that needs a continuous backup when none is configured.
pub const NO_BACKUP: &str = "the cluster has no continuous backup: start its nodes with --backup";

/// An error from an administrative operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// The cluster has no leader.
    #[error("leader not found")]
    NoLeader,
    /// The node is not a member of the cluster.
    #[error("node {0} not found in cluster")]
    UnknownNode(String),
    /// The target of a leadership transfer is already the leader.
    #[error("cannot step down to the current Leader")]
    AlreadyLeader,
    /// The operation timed out. It may or may not have taken effect.
    #[error("timeout after {0:?}")]
    Timeout(Duration),
    /// The operation was rejected for the given reason.
    #[error("{0}")]
    Rejected(String),
}

impl AdminError {
    /// Returns whether the operation can be retried.
    #[must_use]
    pub const fn retry(&self) -> Retry {
        match self {
            Self::NoLeader => Retry::Safe,
            Self::Timeout(_) => Retry::Ambiguous,
            Self::UnknownNode(_) | Self::AlreadyLeader | Self::Rejected(_) => Retry::Useless,
        }
    }
}

/// Administrative operations on a node.
#[async_trait]
pub trait Admin: Send + Sync {
    /// Returns the status of this node. Never waits for the network.
    fn status(&self) -> Status;

    /// Returns the Raft role of this node. Cheap enough to call for every request.
    fn role(&self) -> Role;

    /// Returns the cluster ID, or zero if no cluster has been formed yet. Cheap enough to call for
    /// every request.
    fn cluster(&self) -> ClusterId;

    /// Returns the transaction that holds the writer, if this node is the leader and there is one.
    fn writer_holder(&self) -> Option<sqlrep_core::WriterHolder> {
        None
    }

    /// Returns the view of the cluster's statements and problems, if this implementation has one.
    fn monitor(&self) -> Option<&dyn crate::monitor::Monitor> {
        None
    }

    /// Returns the replicated users, if this implementation has them.
    fn users(&self) -> Option<Arc<dyn crate::users::UserStore>> {
        None
    }

    /// Returns the named databases of the cluster, or `None` if this implementation has none.
    fn catalog(&self) -> Option<&dyn crate::catalog::Catalog> {
        None
    }

    /// Returns the index of the last entry that this node has applied. Cheap enough to call for
    /// every request, unless the default implementation is used.
    fn applied_index(&self) -> Option<LogIndex> {
        self.status().log.applied.map(|entry| entry.index)
    }

    /// Queries every member for its addresses, waiting up to `wait_max`, and returns their status.
    async fn nodes(&self, wait_max: Duration) -> Vec<NodeStatus>;

    /// Checks whether this node is ready to serve requests. With `sync`, also waits until the node
    /// has applied the leader's commit index.
    async fn health(&self, sync: bool, wait_max: Duration) -> Health;

    /// Returns the leader and its client address, if they can be determined.
    async fn leader(&self, wait_max: Duration) -> Option<NodeStatus>;

    /// Returns the `host:port` at which `node` serves clients of `protocol`, or `None` if `node`
    /// does not serve that protocol.
    ///
    /// Protocol names are chosen by the crates that implement the protocols.
    ///
    /// # Errors
    ///
    /// Fails if `node` is not a member or does not respond within `wait_max`.
    async fn advertised_address(
        &self,
        node: NodeId,
        protocol: &str,
        wait_max: Duration,
    ) -> Result<Option<String>, AdminError>;

    /// Compares the database checksums of all members at the same log entry, making several
    /// attempts within `wait_max`. A member whose checksum differs then checks itself for
    /// divergence.
    async fn compare(&self, wait_max: Duration) -> Comparison;

    /// Removes a member from the cluster. Succeeds if `node` is not a member.
    ///
    /// # Errors
    ///
    /// See [`AdminError`].
    async fn remove(&self, node: NodeId, wait_max: Duration) -> Result<(), AdminError>;

    /// Promotes a member to a voter, or demotes it to a read replica.
    ///
    /// # Errors
    ///
    /// See [`AdminError`].
    async fn set_vote(
        &self,
        node: NodeId,
        votes: bool,
        wait_max: Duration,
    ) -> Result<(), AdminError> {
        let _ = (node, votes, wait_max);
        Err(AdminError::Rejected(
            "this node does not support promoting or demoting members".to_owned(),
        ))
    }

    /// Transfers leadership to `to`, or to the most up-to-date voter if `to` is `None`.
    ///
    /// # Errors
    ///
    /// See [`AdminError`].
    async fn step_down(&self, to: Option<NodeId>, wait_max: Duration) -> Result<(), AdminError>;

    /// Changes the named cluster settings and returns all of them.
    ///
    /// # Errors
    ///
    /// Fails if a name is unknown, a setting cannot be changed after the cluster is created, or a
    /// value is invalid. See [`AdminError`] for other failures.
    async fn change_settings(
        &self,
        values: BTreeMap<String, String>,
        wait_max: Duration,
    ) -> Result<BTreeMap<String, String>, AdminError> {
        let _ = (values, wait_max);
        Err(AdminError::Rejected(
            "this node does not support changing settings".to_owned(),
        ))
    }

    /// Checkpoints this node's state, including the last write, into its database file immediately.
    /// Returns whether there was anything to write.
    ///
    /// # Errors
    ///
    /// See [`AdminError`].
    async fn checkpoint(&self) -> Result<bool, AdminError> {
        Err(AdminError::Rejected(
            "this node does not support checkpoints".to_owned(),
        ))
    }

    /// Returns the status of scheduled backups, or `None` if none are configured.
    fn auto_backup_status(&self) -> Option<AutoBackupStatus> {
        None
    }

    /// Returns the status of each background task that is configured.
    fn tasks(&self) -> BTreeMap<Task, TaskStatus> {
        BTreeMap::new()
    }

    /// Returns this node's SQLite extensions, and how they differ from those of the other members.
    fn extensions(&self) -> crate::ExtensionStatus {
        crate::ExtensionStatus::default()
    }

    /// Returns the last log index that this node knows to be in the continuous backup, or `None` if
    /// there is no continuous backup.
    fn backed_up_index(&self) -> Option<LogIndex> {
        None
    }

    /// Waits until the continuous backup contains the log entry at `index`.
    ///
    /// # Errors
    ///
    /// Fails if there is no continuous backup, or if the entry is not backed up within `wait_max`.
    async fn backed_up(&self, index: LogIndex, wait_max: Duration) -> Result<(), AdminError> {
        let _ = (index, wait_max);
        Err(AdminError::Rejected(NO_BACKUP.to_owned()))
    }

    /// Returns a consistent copy of the committed database as a file.
    ///
    /// # Errors
    ///
    /// See [`FileError`]. Errors that occur after streaming has begun are reported by the stream.
    async fn backup(&self, options: BackupOptions) -> Result<Backup, FileError> {
        let _ = options;
        Err(FileError::Failed(
            "this node does not support backups".to_owned(),
        ))
    }

    /// Loads a SQLite file, which replaces the database, or SQL text, which is executed against it.
    /// The input may be compressed. The load is atomic on all nodes.
    ///
    /// # Errors
    ///
    /// See [`FileError`]. The database is unchanged after any error other than
    /// [`FileError::Unknown`].
    async fn load(
        &self,
        file: Box<dyn ByteStream>,
        options: LoadOptions,
    ) -> Result<Loaded, FileError> {
        let _ = (file, options);
        Err(FileError::Failed(
            "this node does not support loading a database".to_owned(),
        ))
    }

    /// Like [`load`](Self::load), but also returns the counters after the last statement of SQL
    /// text.
    ///
    /// # Errors
    ///
    /// As for [`load`](Self::load).
    async fn load_with_counters(
        &self,
        file: Box<dyn ByteStream>,
        options: LoadOptions,
    ) -> Result<(Loaded, Counters), FileError> {
        Ok((self.load(file, options).await?, Counters::default()))
    }

    /// Replaces the database with an earlier state from the continuous backup.
    async fn rewind(&self, options: crate::RewindOptions) -> Result<crate::Rewound, FileError> {
        let _ = options;
        Err(FileError::Input(NO_BACKUP.to_owned()))
    }

    /// Describes each module, function and collation that the schema needs and this node lacks.
    ///
    /// # Errors
    ///
    /// [`FileError::Failed`] if the schema cannot be read.
    async fn missing_parts(&self) -> Result<Vec<String>, FileError> {
        Ok(Vec::new())
    }

    /// Returns the change feed, or `None` if this implementation has none.
    fn change_feed(&self) -> Option<Arc<dyn ChangeFeed>> {
        None
    }
}
