//! What an operator sees of a running cluster: its statements, their statistics and its problems.
//! Its serializable types are sent between nodes, so their
//! encoding must not change.

mod caller;
mod problem;

pub use caller::Caller;
pub use problem::{Problem, ProblemKind, RecentIncrease};

use crate::backup::AutoBackupStatus;
use crate::tasks::TaskStatus;
use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use sqlrep_core::NodeId;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The part of a cluster's state that only its leader knows. The names are keys of `/status`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderStatus {
    /// The last log index of each member, by name.
    pub positions: BTreeMap<String, u64>,
    /// The background tasks, by name.
    pub tasks: BTreeMap<String, TaskStatus>,
    /// The scheduled full backups, if they are configured.
    pub auto_backup: Option<AutoBackupStatus>,
    /// The programs that run as one instance, by name.
    pub singletons: BTreeMap<String, SingletonStatus>,
}

/// Where a singleton was last started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SingletonStatus {
    /// The name of the node on that machine.
    pub node: String,
    /// Whether its supervisor still has the lease.
    pub running: bool,
    /// The nodes of its standbys, starting with the next in line. It must be `None` in a message
    /// between nodes, whose encoding is older.
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    pub standbys: Option<Vec<String>>,
}

/// One mount of a node. The names are keys of `/v1/mounts`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountStatus {
    /// The path of the marker, or of the mounted directory.
    pub path: String,
    /// Its database, unless that is the default one or the mount is a directory.
    pub database: Option<String>,
    /// Number of open connections.
    pub connections: u64,
    /// The application that the mount was set up for, if any.
    pub application: Option<ApplicationStatus>,
}

/// The application of a mount.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplicationStatus {
    /// The name of its service.
    pub name: String,
    /// Its state on the mount's machine.
    pub state: ApplicationState,
}

/// The state of an application on one machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ApplicationState {
    /// Its supervisor runs the program.
    Running,
    /// Its supervisor stands by, or waits for the database.
    Waiting,
    /// It has no supervisor.
    Stopped,
}

/// Identifies a running statement or an open transaction in the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ActivityId(u64);

impl ActivityId {
    /// Keeps as much of a random number as an operator can be asked to copy.
    #[must_use]
    pub const fn new(number: u64) -> Self {
        Self(number & 0xffff_ffff_ffff)
    }
}

impl fmt::Display for ActivityId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:012x}", self.0)
    }
}

impl FromStr for ActivityId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_valid = text.len() == 12 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let number = u64::from_str_radix(text, 16).ok().filter(|_| is_valid);
        (number.map(Self)).ok_or("invalid ID: expected 12 hexadecimal digits, as in the list")
    }
}

/// Keeps a write in the list of activities while it waits in a protocol's own queue. Only the node
/// knows its type.
pub type Listing = std::sync::Arc<dyn std::any::Any + Send + Sync>;

/// The type of an [`Activity`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ActivityKind {
    /// A query outside a transaction.
    Query,
    /// A write outside a transaction.
    Write,
    /// An interactive transaction, which is open or is waiting to begin.
    Transaction,
    /// A transaction of an application on a mount, which holds the writer or is waiting for it.
    Mount,
}

/// A running statement or an open transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Activity {
    /// The ID with which to cancel it.
    pub id: ActivityId,
    /// The node that reports it.
    pub node: NodeId,
    /// Its type.
    pub kind: ActivityKind,
    /// The authenticated user.
    pub user: Option<String>,
    /// The client's protocol and address, or its process.
    pub client: String,
    /// Time since it began.
    pub age: Duration,
    /// Whether it is a transaction that is waiting for its client.
    pub is_idle: bool,
    /// Whether other writes have to wait for it.
    pub holds_writer: bool,
    /// Its running or most recent statement, without literals.
    pub sql: String,
    /// Its database, unless that is the default one or its client is unknown.
    pub database: Option<String>,
}

/// The result of an attempt to cancel an [`Activity`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CancelOutcome {
    /// The statement has stopped without effect, or the transaction was rolled back.
    Canceled,
    /// A transaction on a mount has lost the writer.
    Released,
    /// It ended by itself before the cancellation took effect.
    Finished,
    /// It is a write that continues, because it is being replicated.
    TooLate,
    /// It doesn't exist, or has ended.
    NotFound,
}

/// What the statistics are added up by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Grouping {
    /// Each statement, across all databases. The totals name no database.
    Statement,
    /// Each database. The texts are empty.
    Database,
}

/// The totals of all executions of one statement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatementTotals {
    /// Number of executions.
    pub calls: u64,
    /// Number of executions that failed.
    pub errors: u64,
    /// Number of rows that were returned or changed.
    pub rows: u64,
    /// The sum of the execution times.
    pub total: Duration,
    /// The longest execution time.
    pub max: Duration,
    /// The statement's database, unless that is the default one.
    pub database: Option<String>,
}

impl StatementTotals {
    /// Adds the executions in `other`.
    pub fn add(&mut self, other: &Self) {
        self.calls = self.calls.saturating_add(other.calls);
        self.errors = self.errors.saturating_add(other.errors);
        self.rows = self.rows.saturating_add(other.rows);
        self.total = self.total.saturating_add(other.total);
        self.max = self.max.max(other.max);
    }
}

/// The metrics that describe one node's load, by their names in `/metrics` without the prefix.
pub type Workload = BTreeMap<String, f64>;

/// What the members have reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gathered<T> {
    /// The combined reports.
    pub items: Vec<T>,
    /// The members whose reports are missing, each with the reason.
    pub missing: Vec<(NodeId, String)>,
}

/// Returns the current problems of a component outside the node.
pub type ProblemSource = Box<dyn Fn() -> Vec<Problem> + Send + Sync>;

/// Observes and cancels the work of the whole cluster.
#[async_trait]
pub trait Monitor: Send + Sync {
    /// Returns the running statements and open transactions, oldest first.
    async fn activity(&self) -> Gathered<Activity>;

    /// Cancels a statement or a transaction on any node, and waits briefly for the result. If it
    /// isn't found, the result lists the members that couldn't be asked.
    async fn cancel(&self, id: ActivityId) -> (CancelOutcome, Vec<(NodeId, String)>);

    /// Cancels the statements on this node whose [`Caller`] has this key.
    async fn cancel_by_key(&self, key: &str) -> CancelOutcome;

    /// Returns the totals of each statement, by descending time. With `reset`, they begin anew.
    async fn statistics(
        &self,
        by: Option<Grouping>,
        reset: bool,
    ) -> Gathered<(String, StatementTotals)>;

    /// Returns the problems of this node. Never waits for the network.
    fn own_problems(&self) -> Vec<Problem>;

    /// Returns the problems of all members.
    async fn problems(&self) -> Gathered<(NodeId, Problem)>;

    /// Returns the mounts of all members.
    async fn mounts(&self) -> Gathered<(NodeId, MountStatus)>;

    /// Returns the load of each member.
    async fn workload(&self) -> Gathered<(NodeId, Workload)>;

    /// Asks the leader for its state. The error is shown to an operator.
    async fn leader_status(&self) -> Result<LeaderStatus, String>;

    /// Adds the problems of `source` to those of this node.
    fn watch(&self, source: ProblemSource);
}
