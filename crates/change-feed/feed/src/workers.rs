//! The threads on which the feed accesses the disk and decodes large events. They start when they
//! are first needed.

use sqlrep_engine::job::awaited;
use sqlrep_env::{Actor, Executor, Lock, Pool, QueueFull};
use std::sync::Arc;
use tokio::sync::oneshot;

/// Number of reader threads. With two, one large entry doesn't delay every consumer.
const READERS: usize = 2;

/// Maximum number of queued jobs of each kind. A consumer or member has at most one.
const JOBS_MAX: usize = 4096;

type Job = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct State {
    readers: Option<Pool>,
    writer: Option<Actor<()>>,
    is_closed: bool,
}

pub(super) struct Workers {
    executor: Arc<dyn Executor>,
    state: Lock<State>,
}

impl Workers {
    pub(super) fn new(executor: Arc<dyn Executor>) -> Self {
        let state = Lock::default();
        Self { executor, state }
    }

    /// Runs a job that doesn't write.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, String> {
        let start = || Pool::start(&*self.executor, "changes-read", READERS, JOBS_MAX);
        let send = |state: &mut State, job: Job| state.readers.get_or_insert_with(start).send(job);
        self.run(job, send).await
    }

    /// Runs a job that writes. Such jobs run one at a time, in order.
    pub(super) async fn write<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, String> {
        let start = || Actor::start(&*self.executor, "changes-write", JOBS_MAX, ());
        let send = |state: &mut State, job: Job| {
            let writer = state.writer.get_or_insert_with(start);
            writer.send(|()| job())
        };
        self.run(job, send).await
    }

    /// Queues `job` with `send`. The job is skipped if the caller has gone by the time it starts.
    async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
        send: impl FnOnce(&mut State, Job) -> Result<(), QueueFull>,
    ) -> Result<T, String> {
        let stopping = || "the node is stopping".to_owned();
        let (job, result) = awaited(job);
        let sent = match &mut *self.state.lock() {
            state if state.is_closed => return Err(stopping()),
            state => send(state, Box::new(job)),
        };
        sent.map_err(|QueueFull| "too many requests are waiting for the change log".to_owned())?;
        result.await.map_err(|_| stopping())
    }

    /// Rejects new jobs, and waits for the queued writes.
    pub(super) async fn close(&self) {
        let closed = State {
            is_closed: true,
            ..State::default()
        };
        let State { writer, .. } = std::mem::replace(&mut *self.state.lock(), closed);
        if let Some(writer) = writer {
            let (sender, done) = oneshot::channel();
            writer.close(move || {
                sender.send(()).ok();
            });
            done.await.ok();
        }
    }
}
