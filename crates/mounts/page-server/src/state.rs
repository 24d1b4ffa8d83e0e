//! The state that the page services of one database share, and the state that those of all
//! databases share.

use super::boards::Boards;
use super::fence::Fence;
use super::holds::HoldService;
use super::leases::Leases;
use super::listing::Listing;
use super::placement::Placement;
use super::reading::PageReader;
use super::resends::Resends;
use super::supervisors::Supervisors;
use super::unreplicated::Unreplicated;
use super::workers::PageWorkers;
use futures_util::future::{BoxFuture, join_all};
use sqlrep_core::{EntryId, NodeId};
use sqlrep_disk::Disk;
use sqlrep_engine::lazy_worker::LazyWorker;
use sqlrep_engine::peer::Peers;
use sqlrep_engine::requests::InitialDataGate;
use sqlrep_engine::storage::Storage;
use sqlrep_env::{Latency, LatencyCounts, Lock};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, OnceLock, Weak};
use tokio::time::{Instant, sleep_until, timeout_at};

/// The mounts of one database.
pub struct Mounts {
    pub(super) peers: Peers,
    pub(super) storage: Storage,
    pub(super) reader: PageReader,
    pub(super) resends: Resends,
    pub node: Arc<NodeMounts>,
}

/// What the mounts of a node have in common.
pub struct NodeMounts {
    gate: Arc<InitialDataGate>,
    disk: Arc<dyn Disk>,
    pub(super) workers: Arc<PageWorkers>,
    pub holds: HoldService,
    pub leases: Leases,
    placement: Placement,
    pub supervisors: Supervisors,
    pub unreplicated: Unreplicated,
    pub listing: Listing,
    /// The databases that are mounted. All sockets of a database must see the same commits.
    databases: Lock<Vec<Weak<Mounts>>>,
    /// The boards of the databases that are mounted with leases.
    leased: Lock<Vec<Weak<Boards>>>,
    board_worker: Arc<LazyWorker>,
    /// The time of the first mount.
    mounted: OnceLock<Instant>,
    /// Each transaction that has had the writer keeps a clone.
    pub(super) writers: Arc<()>,
    pub(super) connections: AtomicU64,
    pub(super) commits: AtomicU64,
    pub(super) commit_times: Latency,
    pub(super) lock_waits: Latency,
    /// Number of commits that began before their predecessors were durable.
    pub(super) chained_commits: AtomicU64,
    /// Number of reads that needed a round trip although their mount uses leases.
    lease_misses: Arc<AtomicU64>,
    pub(super) writer_timeouts: AtomicU64,
    /// The process ID of the local client that last obtained a writer and still has it, or 0.
    pub(super) writer_process: AtomicU64,
}

fn lock<T>(list: &Lock<Vec<Weak<T>>>) -> MutexGuard<'_, Vec<Weak<T>>> {
    let mut list = list.lock();
    list.retain(|one| one.strong_count() > 0);
    list
}

impl NodeMounts {
    pub fn new(
        peers: &Peers,
        storage: &Storage,
        gate: Arc<InitialDataGate>,
        disk: Arc<dyn Disk>,
    ) -> Arc<Self> {
        let workers = Arc::new(PageWorkers::new(storage.clone()));
        let fence = Arc::new(Fence::default());
        Arc::new(Self {
            leases: Leases::new(peers.clone(), storage, fence.clone()),
            supervisors: Supervisors::new(peers.clone(), storage.clone(), gate.clone()),
            placement: Placement::new(peers.clone(), storage.settings.clone()),
            unreplicated: Unreplicated::default(),
            listing: Listing::default(),
            gate,
            disk,
            holds: HoldService::new(workers.clone(), storage.settings.clone(), fence),
            workers,
            databases: Lock::default(),
            leased: Lock::default(),
            board_worker: Arc::new(LazyWorker::new("boards", storage.env().executor.clone())),
            mounted: OnceLock::new(),
            writers: Arc::default(),
            connections: AtomicU64::new(0),
            commits: AtomicU64::new(0),
            commit_times: Latency::default(),
            lock_waits: Latency::default(),
            chained_commits: AtomicU64::new(0),
            lease_misses: Arc::default(),
            writer_timeouts: AtomicU64::new(0),
            writer_process: AtomicU64::new(0),
        })
    }

    /// Returns the mounts of the database of `peers` and `storage`.
    pub fn of(self: &Arc<Self>, peers: &Peers, storage: &Storage) -> Arc<Mounts> {
        let mut databases = lock(&self.databases);
        let is_same = |it: &Arc<Mounts>| {
            it.peers.member.binding() == peers.member.binding() && it.peers.member.is_bound()
        };
        if let Some(mounts) = databases.iter().filter_map(Weak::upgrade).find(is_same) {
            return mounts;
        }
        let reader = PageReader::new(
            peers.member.clone(),
            storage,
            self.gate.clone(),
            self.workers.clone(),
            self.board_worker.clone(),
            self.lease_misses.clone(),
        );
        let mounts = Arc::new(Mounts {
            reader,
            resends: Resends::default(),
            peers: peers.clone(),
            storage: storage.clone(),
            node: self.clone(),
        });
        databases.push(Arc::downgrade(&mounts));
        mounts
    }

    /// Includes `boards` in [`raise_frontier`](Self::raise_frontier).
    pub(super) fn add_leased(&self, boards: &Arc<Boards>) {
        lock(&self.leased).push(Arc::downgrade(boards));
    }

    /// Stops linearizable reads from reusing a state that lacks `entry`. If any may do so, returns
    /// a future that ends once the boards are cleared, or else once the clients' pins have expired.
    pub(super) fn raise_frontier(&self, entry: EntryId) -> Option<BoxFuture<'static, ()>> {
        let mut outdated = Vec::new();
        let mut reused_until = None;
        for boards in lock(&self.leased).iter().filter_map(Weak::upgrade) {
            if let Some(until) = boards.raise_frontier(entry) {
                reused_until = reused_until.max(Some(until));
                outdated.push(boards);
            }
        }
        let reused_until = reused_until?;
        let withdrawals = join_all(outdated.into_iter().map(Boards::withdraw_outdated));
        Some(Box::pin(async move {
            let withdrawn = timeout_at(reused_until, withdrawals).await;
            if !withdrawn.is_ok_and(|all| all.into_iter().all(|is_done| is_done)) {
                sleep_until(reused_until).await;
            }
        }))
    }

    /// See [`sqlrep_core::PeerService::favorite`].
    pub fn favorite(&self, leader: Option<NodeId>, writes: u64) -> Option<(NodeId, u64)> {
        let local = self.commits.load(Ordering::Relaxed);
        (self.placement).check(leader, [writes, local], &self.holds.tally)
    }

    /// Returns whether this is the first mount.
    pub(super) fn mark_mounted(&self) -> bool {
        self.mounted.set(Instant::now()).is_ok()
    }

    pub(super) fn first_mounted(&self) -> Option<Instant> {
        self.mounted.get().copied()
    }

    /// Returns whether an open transaction on this node has had the writer.
    pub fn has_writer(&self) -> bool {
        Arc::strong_count(&self.writers) > 1
    }

    /// Returns the free space of the data directory, if it can be determined.
    pub async fn free_bytes(&self) -> Option<u64> {
        let disk = self.disk.clone();
        let free = self.workers.run(move || disk.free_bytes()).await.ok()?;
        free.inspect_err(|error| tracing::warn!(%error, "failed to determine the free disk space"))
            .ok()
    }

    /// Returns the histograms by name. A node without a mount has none.
    pub fn histograms(&self) -> Vec<(&'static str, LatencyCounts)> {
        if self.mounted.get().is_none() {
            return Vec::new();
        }
        vec![
            ("mount_commit_seconds", self.commit_times.read()),
            ("mount_lock_wait_seconds", self.lock_waits.read()),
        ]
    }

    /// Returns the metric values by name. A node without a mount has none.
    pub fn metrics(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let metrics = [
            ("mount_connections", &self.connections),
            ("mount_commits_total", &self.commits),
            ("mount_chained_commits_total", &self.chained_commits),
            ("mount_lease_misses_total", &*self.lease_misses),
            ("mount_writer_timeouts_total", &self.writer_timeouts),
            ("mount_writer_process_id", &self.writer_process),
        ];
        let metrics = metrics.map(|(name, value)| (name, value.load(Ordering::Relaxed)));
        self.mounted.get().into_iter().flat_map(move |_| metrics)
    }
}
