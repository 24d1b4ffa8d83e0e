//! The state that all page services of a node share.

use super::boards::Boards;
use super::holds::Holds;
use crate::service::NodeService;
use sqlrep_core::WriteError;
use sqlrep_env::{Env, MemoryBudget, Pool};
use sqlrep_store::Store;
use sqlrep_wal_sm::{PageChunk, StagedPages};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::oneshot;

/// Number of workers for page reads and scratch files. They are separate from the workers of
/// sessions, whose statements can run for a minute.
const WORKERS: usize = 2;

/// Capacity of the workers' queue. A connection has at most one job.
const JOBS_MAX: usize = 8192;

pub(crate) struct PagesState {
    pub(super) boards: Boards,
    /// The claims on the writer while this node is the leader.
    pub(super) holds: Arc<Holds>,
    /// The memory for the pages of all commits that haven't been proposed yet.
    memory: Arc<MemoryBudget>,
    /// Started on first use, because most nodes have no mount.
    workers: OnceLock<Pool>,
    /// Number of reads that are running on the threads of their connections.
    pub(super) inline_reads: AtomicUsize,
    /// A random number that distinguishes this process's generations from those before a restart.
    pub(super) boot: u64,
    /// One more than the last generation that a linearizable read has found to be current.
    pub(super) current_generation: AtomicU64,
    is_mounted: OnceLock<()>,
    pub(super) connections: AtomicU64,
    pub(super) commits: AtomicU64,
    pub(super) writer_timeouts: AtomicU64,
    /// The process ID of the local client that has the writer, or 0.
    pub(super) writer_process: AtomicU64,
}

impl PagesState {
    pub(crate) fn new(store: &Arc<Store>, env: &Env) -> Self {
        let memory_bytes = usize::try_from(store.transaction_bytes_max()).unwrap_or(usize::MAX);
        Self {
            boards: Boards::new(store.clone()),
            holds: Arc::default(),
            memory: MemoryBudget::new(memory_bytes),
            workers: OnceLock::new(),
            inline_reads: AtomicUsize::new(0),
            boot: env.entropy.next(),
            current_generation: AtomicU64::new(0),
            is_mounted: OnceLock::new(),
            connections: AtomicU64::new(0),
            commits: AtomicU64::new(0),
            writer_timeouts: AtomicU64::new(0),
            writer_process: AtomicU64::new(0),
        }
    }

    pub(super) fn mark_mounted(&self) {
        self.is_mounted.get_or_init(|| ());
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

impl NodeService {
    /// Runs a job that may wait for the disk.
    pub(super) async fn on_page_worker<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, WriteError> {
        let start = || Pool::start(&*self.env.executor, "pages", WORKERS, JOBS_MAX);
        let (sender, receiver) = oneshot::channel();
        // If the caller has stopped waiting, the result is dropped.
        let run = move || drop(sender.send(job()));
        let queued = self.pages.workers.get_or_init(start).send(run);
        queued.map_err(|_| WriteError::Overloaded)?;
        receiver.await.map_err(|_| WriteError::Stopped)
    }

    /// Adds `chunk` to the pages of a commit, or starts a commit with it.
    pub(super) async fn stage_pages(
        &self,
        staged: Option<StagedPages>,
        chunk: PageChunk,
    ) -> Result<StagedPages, WriteError> {
        let mut staged = staged.unwrap_or_else(|| {
            let pages_max = self.shared_settings.get().sql.transaction_pages_max;
            StagedPages::new(self.info.store.clone(), &self.pages.memory, pages_max)
        });
        let Some(chunk) = staged.push(chunk)? else {
            return Ok(staged);
        };
        let spill = move || staged.push_to_file(chunk).map(|()| staged);
        self.on_page_worker(spill).await?
    }
}
