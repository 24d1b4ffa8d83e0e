//! A worker for the small file operations of tasks that share their thread with Raft.

use sqlrep_env::{Actor, Executor};
use std::sync::{Arc, OnceLock};
use tokio::sync::oneshot;

/// Capacity of the queue, which fills only while a file system hangs.
const JOBS_MAX: usize = 256;

/// A worker that is started for its first job.
pub struct LazyWorker {
    name: &'static str,
    executor: Arc<dyn Executor>,
    actor: OnceLock<Actor<()>>,
}

impl LazyWorker {
    pub fn new(name: &'static str, executor: Arc<dyn Executor>) -> Self {
        Self {
            name,
            executor,
            actor: OnceLock::new(),
        }
    }

    /// Queues `job`, which runs even if nobody waits for it. The result is `None` if the queue is
    /// full.
    pub fn submit<T: Send + 'static, J: FnOnce() -> T + Send + 'static>(
        &self,
        job: J,
    ) -> impl Future<Output = Option<T>> + use<T, J> {
        let start = || Actor::start(&*self.executor, self.name, JOBS_MAX, ());
        let (sender, receiver) = oneshot::channel();
        let actor = self.actor.get_or_init(start);
        let queued = actor.send(move |()| drop(sender.send(job())));
        async move {
            queued.ok()?;
            receiver.await.ok()
        }
    }
}
