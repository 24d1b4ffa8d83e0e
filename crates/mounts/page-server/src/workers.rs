//! Runs the disk accesses of mounts, and stages the pages of their commits.

use sqlrep_core::WriteError;
use sqlrep_engine::job::awaited;
use sqlrep_engine::storage::Storage;
use sqlrep_env::{MemoryBudget, Pool};
use sqlrep_wal_sm::{PageChunk, StagedPages};
use std::sync::{Arc, OnceLock};

/// Number of workers for page reads and scratch files. They are separate from the workers of
/// sessions, whose statements can run for a minute.
const WORKERS: usize = 2;

/// Capacity of the workers' queue. A connection has at most one job.
const JOBS_MAX: usize = 8192;

pub(super) struct PageWorkers {
    storage: Storage,
    /// The memory for the pages of all commits that haven't been proposed yet.
    memory: Arc<MemoryBudget>,
    /// Started on first use, because most nodes have no mount.
    pool: OnceLock<Pool>,
}

impl PageWorkers {
    pub(super) fn new(storage: Storage) -> Self {
        let bytes = usize::try_from(storage.store().transaction_bytes_max()).unwrap_or(usize::MAX);
        Self {
            storage,
            memory: MemoryBudget::new(bytes),
            pool: OnceLock::new(),
        }
    }

    /// Runs a job that may wait for the disk.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, WriteError> {
        let start = || Pool::start(&*self.storage.env().executor, "pages", WORKERS, JOBS_MAX);
        let (run, receiver) = awaited(job);
        let queued = self.pool.get_or_init(start).send(run);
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
            let pages_max = self.storage.settings.get().sql.transaction_pages_max;
            StagedPages::new(self.storage.store().clone(), &self.memory, pages_max)
        });
        let Some(chunk) = staged.push(chunk)? else {
            return Ok(staged);
        };
        let spill = move || staged.push_to_file(chunk).map(|()| staged);
        self.run(spill).await?
    }
}
