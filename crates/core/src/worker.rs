//! Helpers that let async code wait for a job on a blocking worker, or for a log's completion
//! callback.

use crate::{Done, StorageError};
use sqlrep_env::{Actor, Executor};
use std::sync::{Arc, Mutex, PoisonError};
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

/// A [`Worker`] whose value other threads may also use between two jobs.
pub(crate) struct SharedWorker<S: Default> {
    worker: Worker<Owner<S>>,
    value: Arc<Mutex<S>>,
}

/// The worker's reference to the value, which ensures that the value is dropped on the worker.
struct Owner<S: Default>(Arc<Mutex<S>>);

impl<S: Default> Owner<S> {
    fn run<T>(&self, job: impl FnOnce(&mut S) -> T) -> T {
        // A panic in an inline job leaves the value in an unknown state, so it is fatal too.
        job(&mut self.0.lock().expect("an inline job panicked"))
    }
}

impl<S: Default> Drop for Owner<S> {
    fn drop(&mut self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = S::default();
    }
}

impl<S: Default + Send + 'static> SharedWorker<S> {
    pub(crate) fn start(executor: &dyn Executor, name: &'static str) -> Self {
        let value = Arc::<Mutex<S>>::default();
        let worker = Worker::start(executor, name, Owner(value.clone()));
        Self { worker, value }
    }

    pub(crate) fn send(&self, job: impl FnOnce(&mut S) + Send + 'static) {
        self.worker.send(|owner| owner.run(job));
    }

    /// See [`Worker::submit`].
    pub(crate) fn submit<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut S) -> T + Send + 'static,
    ) -> oneshot::Receiver<T> {
        self.worker.submit(|owner| owner.run(job))
    }

    /// See [`Worker::call`].
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut S) -> T + Send + 'static,
    ) -> Result<T, WorkerStopped> {
        self.worker.call(|owner| owner.run(job)).await
    }

    /// Runs `job` on the calling thread, unless another job is running. It may overtake queued
    /// jobs.
    pub(crate) fn try_inline<T>(&self, job: impl FnOnce(&mut S) -> T) -> Option<T> {
        self.value.try_lock().ok().map(|mut value| job(&mut value))
    }

    /// See [`Worker::close`].
    pub(crate) fn close(&self, closed: impl FnOnce() + Send + 'static) {
        self.worker.close(closed);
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
