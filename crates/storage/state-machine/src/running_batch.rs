//! The writes that the leader is executing in page mode, as other threads see them.
//!
//! A write keeps running after its client has gone, so only the writer can say what occupies it.

use sqlrep_core::Cancellation;
use sqlrep_env::{Lock, Moment};
use sqlrep_sql::Request;
use std::sync::{Arc, MutexGuard};

struct Batch {
    requests: Arc<Vec<Request>>,
    cancellations: Vec<Cancellation>,
    /// The index of the request that is running.
    current: usize,
    since: Moment,
}

/// The batch that the writer is running, if there is one.
#[derive(Default)]
pub struct RunningBatch {
    batch: Lock<Option<Batch>>,
    /// The name of the last request whose cancellation the writer has noticed.
    interrupted: Lock<Option<u64>>,
}

impl RunningBatch {
    fn lock(&self) -> MutexGuard<'_, Option<Batch>> {
        self.batch.lock()
    }

    /// Returns the name of the last request that a cancellation has stopped.
    #[must_use]
    pub fn last_interrupted(&self) -> Option<u64> {
        *self.interrupted.lock()
    }

    /// Records that the writer has begun to run `requests`.
    pub fn begin(
        &self,
        requests: Arc<Vec<Request>>,
        cancellations: Vec<Cancellation>,
        now: Moment,
    ) {
        *self.lock() = Some(Batch {
            requests,
            cancellations,
            current: 0,
            since: now,
        });
    }

    /// Records that the request at `index` is running.
    pub fn advance(&self, index: usize) {
        if let Some(batch) = &mut *self.lock() {
            batch.current = index;
        }
    }

    /// Records that the batch has ended.
    pub fn end(&self) {
        // The requests are freed after the lock is released.
        let _ended = self.lock().take();
    }

    /// Returns whether the running request has been canceled, and is therefore to be stopped.
    #[must_use]
    pub fn is_canceled(&self) -> bool {
        let batch = self.lock();
        let current = (batch.as_ref()).and_then(|batch| batch.cancellations.get(batch.current));
        let canceled = current.filter(|current| current.is_canceled());
        canceled
            .inspect(|canceled| *self.interrupted.lock() = Some(canceled.name()))
            .is_some()
    }

    /// Cancels the requests whose name is `wanted`, unless they have already run. Returns whether
    /// there was such a request.
    pub fn cancel(&self, wanted: impl Fn(u64) -> bool) -> bool {
        let batch = self.lock();
        let rest = (batch.iter()).flat_map(|batch| batch.cancellations.iter().skip(batch.current));
        let found = rest.filter(|one| wanted(one.name()));
        found.inspect(|one| one.cancel()).count() > 0
    }

    /// Calls `describe` with the running request, its name, and the start of its batch.
    pub fn describe<T>(&self, describe: impl FnOnce(&Request, u64, Moment) -> T) -> Option<T> {
        let (requests, index, name, since) = {
            let batch = self.lock();
            let batch = batch.as_ref()?;
            let name = batch.cancellations.get(batch.current)?.name();
            (batch.requests.clone(), batch.current, name, batch.since)
        };
        Some(describe(requests.get(index)?, name, since))
    }
}
