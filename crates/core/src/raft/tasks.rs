//! The background tasks of one member, which have seeded randomness and are aborted together.

use crate::PanicAlarm;
use crate::raft::scoped;
use futures_util::FutureExt;
use sqlrep_env::{Entropy, Lock};
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

/// A set of tasks. Clones share the set, and [`abort_all`](Self::abort_all) aborts every task in
/// it.
#[derive(Clone)]
pub(crate) struct Tasks {
    running: Arc<Lock<Option<JoinSet<()>>>>,
    /// The runtime on which the member was started. A caller's runtime may be blocked by clients.
    runtime: Handle,
    entropy: Arc<dyn Entropy>,
    pub(crate) alarm: PanicAlarm,
}

impl Tasks {
    pub(crate) fn new(entropy: Arc<dyn Entropy>, alarm: PanicAlarm) -> Self {
        Self {
            running: Arc::new(Lock::new(Some(JoinSet::new()))),
            runtime: Handle::current(),
            entropy,
            alarm,
        }
    }

    /// Spawns `task` on the member's runtime, with its own random generator. After `abort_all`, the
    /// task is dropped without running. If it panics, the member fails.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.start(self.alarm.watch(task.boxed()));
    }

    /// Like [`spawn`](Self::spawn), for the work of one request. A panic fails only that request.
    pub(crate) fn spawn_request(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.start(task.boxed());
    }

    fn start(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task = scoped(self.entropy.next(), task);
        let mut running = self.running.lock();
        if let Some(running) = running.as_mut() {
            while running.try_join_next().is_some() {}
            running.spawn_on(task, &self.runtime);
        }
    }

    /// Aborts every task at its next await point.
    pub(crate) fn abort_all(&self) {
        let running = self.running.lock().take();
        drop(running);
    }
}
