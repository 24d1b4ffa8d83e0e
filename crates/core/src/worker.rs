//! Helpers that let async code wait for a job on a blocking worker, or for a log's completion
//! callback.

use crate::{Done, StorageError};
use sqlrep_env::{Actor, Executor};
use tokio::sync::oneshot;

/// Capacity of a worker's queue. It is never reached, because a worker has only a few callers and
/// each waits for its job.
const JOBS_MAX: usize = 16;

/// The worker has stopped, because its member has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the node is stopping")]
pub(crate) struct WorkerStopped;

/// Owns a value and runs jobs on it sequentially. Clones share the worker.
pub(crate) struct Worker<S>(Actor<S>);

impl<S> Clone for Worker<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<S: Send + 'static> Worker<S> {
    pub(crate) fn start(executor: &dyn Executor, name: &'static str, state: S) -> Self {
        Self(Actor::start(executor, name, JOBS_MAX, state))
    }

    pub(crate) fn send(&self, job: impl FnOnce(&mut S) + Send + 'static) {
        let queued = self.0.send(job);
        assert_eq!(
            queued,
            Ok(()),
            "the job queue never fills, because each caller waits for its job"
        );
    }

    /// Queues `job` and returns a channel for its result. The channel closes without a value if the
    /// worker has stopped.
    pub(crate) fn submit<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut S) -> T + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (sender, receiver) = oneshot::channel();
        self.send(move |state| {
            // Sending fails only if the caller has stopped waiting.
            sender.send(job(state)).ok();
        });
        receiver
    }

    /// Runs `job` and waits for its result.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut S) -> T + Send + 'static,
    ) -> Result<T, WorkerStopped> {
        self.submit(job).await.map_err(|_| WorkerStopped)
    }

    /// Stops the worker after the queued jobs, and calls `closed` once the value has been dropped.
    pub(crate) fn close(&self, closed: impl FnOnce() + Send + 'static) {
        self.0.clone().close(closed);
    }
}

/// Passes a completion callback to `start` and waits for the result. Returns [`WorkerStopped`] if
/// the callback is dropped without being called.
pub(crate) async fn await_callback<T: Send + 'static>(
    start: impl FnOnce(Done<T>),
) -> Result<Result<T, StorageError>, WorkerStopped> {
    let (sender, receiver) = oneshot::channel();
    start(Box::new(move |result| {
        // Sending fails only if the caller has stopped waiting.
        sender.send(result).ok();
    }));
    receiver.await.map_err(|_| WorkerStopped)
}
