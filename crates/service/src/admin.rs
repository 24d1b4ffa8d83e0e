//! Asking how a node is, and changing who belongs to the cluster.

use crate::{
    AutoBackupStatus, Backup, BackupOptions, BackupStatus, FileError, LoadOptions, Loaded, Pieces,
};
use async_trait::async_trait;
use serde::Serialize;
use sqlrep_core::{ClusterId, Comparison, DirectoryId, EntryId, LogIndex, NodeId, Retry, Term};
use std::collections::BTreeMap;
use std::time::Duration;

/// What a node is in Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Role {
    /// Leads.
    Leader,
    /// Follows.
    Follower,
    /// Stands for election.
    Candidate,
    /// Follows without a vote: a read replica.
    Learner,
    /// Stopped.
    Shutdown,
}

/// One member as this node sees it.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct NodeStatus {
    /// The node.
    pub id: NodeId,
    /// `host:port` for the other members.
    pub raft_address: String,
    /// `host:port` for clients; none if it couldn't be asked.
    pub http_address: Option<String>,
    /// Its release; none if it couldn't be asked.
    pub version: Option<String>,
    /// Whether it votes.
    pub voter: bool,
    /// Whether it answered.
    pub reachable: bool,
    /// Whether it leads.
    pub leader: bool,
    /// The last entry that the leader knows it to have; told by the leader's own status alone.
    pub matched: Option<LogIndex>,
    /// How long its answer took.
    pub took: Option<Duration>,
    /// Why it didn't answer.
    pub error: Option<String>,
}

/// The log as `/status` shows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct LogStatus {
    /// Last entry.
    pub last: Option<EntryId>,
    /// Last committed index that this node knows.
    pub committed: Option<LogIndex>,
    /// Last entry that this node's database contains.
    pub applied: Option<EntryId>,
    /// Entry that a restart begins from.
    pub durable: Option<EntryId>,
    /// Last deleted entry.
    pub purged: Option<EntryId>,
    /// Entries that are committed and that Raft hasn't handed to the database yet.
    pub unapplied: u64,
    /// Bytes of the log's files.
    pub bytes: u64,
}

/// SQLite and its database.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct SqliteStatus {
    /// SQLite's version.
    pub version: String,
    /// How it was built.
    pub compile_options: Vec<String>,
    /// Bytes of a page.
    pub page_bytes: u32,
    /// Pages of the database.
    pub pages: u32,
    /// The database file, as the last checkpoint left it.
    pub path: String,
    /// Bytes of that file.
    pub file_bytes: u64,
    /// Bytes of the log behind it: what a restart applies again.
    pub log_bytes_behind: u64,
    /// Connections that read, and how many of them are at work.
    pub readers: (usize, usize),
    /// What connections that read answer to pragmas, by name.
    pub reading_pragmas: BTreeMap<String, String>,
    /// Pragmas of the connection that writes.
    pub writing_pragmas: BTreeMap<String, String>,
    /// Bytes of page versions held in memory.
    pub version_bytes: u64,
    /// Whole-database checksum at `LogStatus::applied`.
    pub checksum: u64,
}

/// How long something took, as Prometheus counts it.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Histogram {
    /// Upper bounds in seconds, ascending.
    pub bounds_seconds: Vec<f64>,
    /// Observations at or below each bound; one more: all of them.
    pub counts: Vec<u64>,
    /// All observations together, in seconds.
    pub sum_seconds: f64,
}

/// How nodes encrypt what they tell each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct NodeTls {
    /// Nodes without TLS are served and called too.
    pub plain_too: bool,
}

/// Everything a node tells about itself.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Status {
    /// The node.
    pub node: NodeId,
    /// Its data directory.
    pub directory: DirectoryId,
    /// Its cluster; zero before one is formed.
    pub cluster: ClusterId,
    /// `statement` or `page`.
    pub mode: String,
    /// `host:port` for the other members.
    pub raft_address: String,
    /// `host:port` for clients.
    pub http_address: String,
    /// TLS towards the other members; none: it travels in the clear.
    pub node_tls: Option<NodeTls>,
    /// The node's role in Raft.
    pub role: Role,
    /// Whether it votes.
    pub voter: bool,
    /// Raft's term.
    pub term: Term,
    /// Who leads, as far as this node knows.
    pub leader: Option<NodeStatus>,
    /// Time since the leader was last heard of; zero on the leader, none if never.
    pub last_contact: Option<Duration>,
    /// Members, by id.
    pub members: Vec<NodeStatus>,
    /// Why this node's state isn't trusted, so that it serves nothing until it is repaired; none if it is.
    pub out_of_service: Option<String>,
    /// Why this node's state may be wrong, while that is being judged.
    pub in_doubt: Option<String>,
    /// The log.
    pub log: LogStatus,
    /// The database.
    pub sqlite: SqliteStatus,
    /// Replicated cluster settings by name.
    pub settings: BTreeMap<String, String>,
    /// Counters and gauges by name, as `/metrics` shows them.
    pub metrics: BTreeMap<String, f64>,
    /// Latencies by name, as `/metrics` shows them.
    pub histograms: BTreeMap<String, Histogram>,
    /// Milliseconds since the Unix epoch at which the node started.
    pub started_unix_ms: u64,
    /// Time since then.
    pub uptime: Duration,
    /// The data directory's path.
    pub directory_path: String,
    /// The cluster's continuous backup; none without one.
    pub backup: Option<BackupStatus>,
}

/// Whether a node can serve, each point by itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Health {
    /// A leader is known.
    pub leader: bool,
    /// The leader answers; else why not.
    pub leader_contact: Result<(), String>,
    /// What was committed before the start is applied.
    pub store: bool,
    /// With `sync`: what the leader had committed is applied here; else why not.
    pub sync: Option<Result<(), String>>,
    /// A local `SELECT 1`; else why not.
    pub database: Result<(), String>,
}

/// What the operator of a cluster with two voters is told.
pub const TWO_VOTERS: &str = "there are two voters: if either is lost, writes stop; add a third node, or make one of the two a read replica with \
     sqlrep nodes demote";

/// What is told where a continuous backup is asked for and isn't there.
pub const NO_BACKUP: &str = "the cluster has no continuous backup: start its nodes with --backup";

/// Why an administrative call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// Nobody leads.
    #[error("leader not found")]
    NoLeader,
    /// No such member.
    #[error("node {0} not found in cluster")]
    UnknownNode(String),
    /// The node named leads already.
    #[error("cannot step down to the current Leader")]
    AlreadyLeader,
    /// It isn't known whether it was done.
    #[error("timeout after {0:?}")]
    Timeout(Duration),
    /// It can't be done, for this reason.
    #[error("{0}")]
    Refused(String),
}

impl AdminError {
    /// Whether the same call may be made again.
    #[must_use]
    pub const fn retry(&self) -> Retry {
        match self {
            Self::NoLeader => Retry::Safe,
            Self::Timeout(_) => Retry::Ambiguous,
            Self::UnknownNode(_) | Self::AlreadyLeader | Self::Refused(_) => Retry::Useless,
        }
    }
}

/// One node's administration.
#[async_trait]
pub trait Admin: Send + Sync {
    /// How this node is. Never waits for the network.
    fn status(&self) -> Status;

    /// What this node is. Cheap enough for each request.
    fn role(&self) -> Role;

    /// Its cluster; zero before one is formed. As cheap.
    fn cluster(&self) -> ClusterId;

    /// All members, each asked for its addresses and answering within `wait_max`.
    async fn nodes(&self, wait_max: Duration) -> Vec<NodeStatus>;

    /// Whether this node can serve. `sync` also waits until the leader's commit index is applied.
    async fn health(&self, sync: bool, wait_max: Duration) -> Health;

    /// Who leads, with its client address, if it can be learnt.
    async fn leader(&self, wait_max: Duration) -> Option<NodeStatus>;

    /// Where a member serves dqlite's clients; none if it doesn't.
    ///
    /// # Errors
    ///
    /// It can't be asked.
    async fn dqlite_address(
        &self,
        node: NodeId,
        wait_max: Duration,
    ) -> Result<Option<String>, AdminError> {
        let _ = (node, wait_max);
        Ok(None)
    }

    /// Every member's checksum at one entry, asked for a few times within `wait_max`. A member that differs judges itself
    /// from then on.
    async fn compare(&self, wait_max: Duration) -> Comparison;

    /// Removes a member; no error if it is none.
    ///
    /// # Errors
    ///
    /// [`AdminError`].
    async fn remove(&self, node: NodeId, wait_max: Duration) -> Result<(), AdminError>;

    /// Gives a member a vote, or makes a read replica of it.
    ///
    /// # Errors
    ///
    /// [`AdminError`].
    async fn set_vote(
        &self,
        node: NodeId,
        votes: bool,
        wait_max: Duration,
    ) -> Result<(), AdminError> {
        let _ = (node, votes, wait_max);
        Err(AdminError::Refused(
            "votes can't be changed here".to_owned(),
        ))
    }

    /// Hands leadership to `to`, or to the most caught-up voter.
    ///
    /// # Errors
    ///
    /// [`AdminError`].
    async fn step_down(&self, to: Option<NodeId>, wait_max: Duration) -> Result<(), AdminError>;

    /// Gives limits of the cluster other values, by name, and answers all of its settings.
    ///
    /// # Errors
    ///
    /// [`AdminError`]: a name that is none, a setting that a cluster keeps for life, a value that can't be.
    async fn change_settings(
        &self,
        values: BTreeMap<String, String>,
        wait_max: Duration,
    ) -> Result<BTreeMap<String, String>, AdminError> {
        let _ = (values, wait_max);
        Err(AdminError::Refused("no settings here".to_owned()))
    }

    /// Writes this node's state into its database file now. Whether there was anything to write.
    ///
    /// # Errors
    ///
    /// [`AdminError`].
    async fn checkpoint(&self) -> Result<bool, AdminError> {
        Err(AdminError::Refused("no checkpoints here".to_owned()))
    }

    /// Returns the state of scheduled uploads, or `None` if there are none.
    fn auto_backup_status(&self) -> Option<AutoBackupStatus> {
        None
    }

    /// The last log entry that the continuous backup has, as far as this node knows; none without one.
    fn backed_up_index(&self) -> Option<LogIndex> {
        None
    }

    /// Waits until the continuous backup has a log entry.
    ///
    /// # Errors
    ///
    /// There is no such backup, or it hasn't the entry within `wait_max`.
    async fn backed_up(&self, index: LogIndex, wait_max: Duration) -> Result<(), AdminError> {
        let _ = (index, wait_max);
        Err(AdminError::Refused(NO_BACKUP.to_owned()))
    }

    /// One committed state of the database as a file.
    ///
    /// # Errors
    ///
    /// [`FileError`]; what breaks later is told by the pieces.
    async fn backup(&self, options: BackupOptions) -> Result<Backup, FileError> {
        let _ = options;
        Err(FileError::Failed("no backups here".to_owned()))
    }

    /// Loads a SQLite file, which replaces the database, or SQL text, which is added to it; packed or not. All of it is there at once, on
    /// all nodes, or nothing.
    ///
    /// # Errors
    ///
    /// [`FileError`]; but for [`FileError::Unknown`] nothing has changed.
    async fn load(&self, file: Box<dyn Pieces>, options: LoadOptions) -> Result<Loaded, FileError> {
        let _ = (file, options);
        Err(FileError::Failed("nothing can be loaded here".to_owned()))
    }
}
