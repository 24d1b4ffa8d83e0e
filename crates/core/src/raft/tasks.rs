//! The background tasks of one member, which have seeded randomness and are aborted together.

use crate::raft::scoped;
use sqlrep_env::Entropy;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::task::JoinSet;

/// A set of tasks. Clones share the set, and [`abort_all`](Self::abort_all) aborts every task in
/// it.
#[derive(Clone)]
pub(crate) struct Tasks {
    running: Arc<Mutex<Option<JoinSet<()>>>>,
    entropy: Arc<dyn Entropy>,
}

impl Tasks {
    pub(crate) fn new(entropy: Arc<dyn Entropy>) -> Self {
        Self {
            running: Arc::new(Mutex::new(Some(JoinSet::new()))),
            entropy,
        }
    }

    /// Spawns `task` with its own random generator. After `abort_all`, the task is dropped without
    /// running.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task = Box::pin(scoped(self.entropy.next(), task));
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(running) = running.as_mut() {
            while running.try_join_next().is_some() {}
            running.spawn(task);
        }
    }

    /// Aborts every task at its next await point.
    pub(crate) fn abort_all(&self) {
        let running = self
            .running
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
        drop(running);
    }
}
