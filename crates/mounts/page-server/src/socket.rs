//! The options and the state of one socket.

use super::boards::{BoardFile, BoardId};
use super::line::Line;
use super::listing::MountRecord;
use super::shared_cache::CacheMemory;
use super::state::Mounts;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot, watch};

/// The options of a [`PageService`](super::PageService).
#[derive(Clone)]
#[non_exhaustive]
pub struct PageServiceOptions {
    /// Whether clients can only read. Default: false.
    pub read_only: bool,
    /// Maximum time for which one transaction may hold the cluster's writer. It can still commit
    /// later if nothing else has been written. Default: 30 s.
    pub writer_timeout: Duration,
    /// Up to this total time, `writer_timeout` counts from a transaction's last report of work.
    pub working_timeout: Duration,
    /// Maximum number of open connections. Default: 4096.
    pub connections_max: usize,
    /// An empty file that clients map as their board. Without a board, every read transaction
    /// begins with a request to the node.
    pub board: Option<Arc<dyn BoardFile>>,
    /// Whether linearizable reads use a read lease.
    pub leases: bool,
    /// Whether a transaction may begin before the previous commit on this node is durable.
    /// Default: true.
    pub chains: bool,
    /// The memory that clients map as their shared cache. All sockets of a node must use the same.
    pub cache: Option<Arc<dyn CacheMemory>>,
    /// The mount's entry in the node's status.
    pub record: Option<Arc<MountRecord>>,
}

impl Default for PageServiceOptions {
    fn default() -> Self {
        Self {
            read_only: false,
            writer_timeout: Duration::from_secs(30),
            working_timeout: Duration::ZERO,
            connections_max: 4096,
            board: None,
            leases: false,
            chains: true,
            cache: None,
            record: None,
        }
    }
}

/// The state that the connections of one socket share.
pub(super) struct Mount {
    pub(super) mounts: Arc<Mounts>,
    pub(super) options: PageServiceOptions,
    pub(super) board: Option<BoardId>,
    /// The writers that accept undecided commits, unless chains are off.
    pub(super) line: Option<Arc<Line>>,
    pub(super) connections: Semaphore,
    pub(super) stopping: Weak<watch::Sender<bool>>,
    /// Dropping it ends the task that watches a named database.
    pub(super) _in_use: oneshot::Sender<()>,
}
