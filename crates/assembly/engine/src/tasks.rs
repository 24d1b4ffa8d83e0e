//! The results of a node's background tasks, for its status and metrics.

use sqlrep_env::Clock;
use sqlrep_service::{Task, TaskOutcome, TaskStatus};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

/// The results of the tasks that the node or its application runs. All clones share them.
#[derive(Clone)]
pub struct Tasks {
    statuses: watch::Sender<BTreeMap<Task, TaskStatus>>,
    clock: Arc<dyn Clock>,
}

impl Tasks {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let statuses = watch::Sender::default();
        Self { statuses, clock }
    }

    /// Records one run of `task`.
    pub fn record(&self, task: Task, outcome: TaskOutcome) {
        let now = self.clock.wall().0;
        self.statuses
            .send_modify(|all| all.entry(task).or_default().record(outcome, now));
    }

    pub fn statuses(&self) -> BTreeMap<Task, TaskStatus> {
        self.statuses.borrow().clone()
    }
}
