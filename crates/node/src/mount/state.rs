//! The state that all page services of the database share.

use super::holds::HoldService;
use super::reading::PageReader;
use super::workers::PageWorkers;
use crate::peer::Peers;
use crate::requests::Gate;
use crate::storage::Storage;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// The mounts of the database.
pub(crate) struct Mounts {
    pub(super) peers: Peers,
    pub(super) storage: Storage,
    pub(super) workers: Arc<PageWorkers>,
    pub(super) reader: PageReader,
    pub(crate) holds: HoldService,
    is_mounted: OnceLock<()>,
    /// Each transaction that has had the writer keeps a clone.
    pub(super) writers: Arc<()>,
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
            writers: Arc::default(),
            connections: AtomicU64::new(0),
            commits: AtomicU64::new(0),
            writer_timeouts: AtomicU64::new(0),
            writer_process: AtomicU64::new(0),
        }
    }

    /// Returns whether this is the first mount.
    pub(super) fn mark_mounted(&self) -> bool {
        self.is_mounted.set(()).is_ok()
    }

    /// Returns whether an open transaction on this node has had the writer.
    pub(crate) fn has_writer(&self) -> bool {
        Arc::strong_count(&self.writers) > 1
    }

    /// Returns the metric values by name. A node without a mount has none.
    pub(crate) fn metrics(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let metrics = [
            ("mount_connections", &self.connections),
            ("mount_commits_total", &self.commits),
            ("mount_lease_misses_total", &self.reader.lease_misses),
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
