//! The state that all page services of the database share.

use super::holds::HoldService;
use super::reading::PageReader;
use super::workers::PageWorkers;
use crate::peer::Peers;
use crate::requests::Gate;
use crate::storage::Storage;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Time for which a new leader keeps the writer free. It covers a new connection with TLS at the
/// longest supported round-trip time.
const RECLAIM_TIME: Duration = Duration::from_millis(300);

/// The mounts of the database.
pub(crate) struct Mounts {
    pub(super) peers: Peers,
    pub(super) storage: Storage,
    pub(super) workers: Arc<PageWorkers>,
    pub(super) reader: PageReader,
    pub(crate) holds: HoldService,
    is_mounted: OnceLock<()>,
    pub(super) connections: AtomicU64,
    pub(super) commits: AtomicU64,
    pub(super) writer_timeouts: AtomicU64,
    /// The process ID of the local client that has the writer, or 0.
    pub(super) writer_process: AtomicU64,
}

impl Mounts {
    pub(crate) fn new(peers: Peers, storage: Storage, gate: Arc<Gate>) -> Self {
        let (member, workers) = (&peers.member, Arc::new(PageWorkers::new(storage.clone())));
        Self {
            reader: PageReader::new(member.clone(), &storage, gate, workers.clone()),
            holds: HoldService::new(member.clone(), storage.store().clone(), workers.clone()),
            peers,
            storage,
            workers,
            is_mounted: OnceLock::new(),
            connections: AtomicU64::new(0),
            commits: AtomicU64::new(0),
            writer_timeouts: AtomicU64::new(0),
            writer_process: AtomicU64::new(0),
        }
    }

    pub(super) fn mark_mounted(&self) {
        self.is_mounted.get_or_init(|| ());
        self.peers.member.allow_reclaims(RECLAIM_TIME);
    }

    /// Returns the metric values by name. A node without a mount has none.
    pub(crate) fn metrics(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let metrics = [
            ("mount_connections", &self.connections),
            ("mount_commits_total", &self.commits),
            ("mount_writer_timeouts_total", &self.writer_timeouts),
            ("mount_writer_process_id", &self.writer_process),
        ];
        let metrics = metrics.map(|(name, value)| (name, value.load(Ordering::Relaxed)));
        self.is_mounted
            .get()
            .into_iter()
            .flat_map(move |()| metrics)
    }
}
