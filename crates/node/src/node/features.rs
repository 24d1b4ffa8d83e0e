//! Support for background tasks, such as uploads of the whole database. The application schedules
//! and runs them.

use super::authority::confirm_leadership;
use crate::Node;
use futures_util::future::BoxFuture;
use sqlrep_backup::BackupError;
use sqlrep_core::{ReadLevel, Term};
use sqlrep_service::{AutoBackupStatus, Task, TaskOutcome};

impl Node {
    /// Confirms with a majority that this node is the leader, and returns its term. On success the
    /// node has applied every write that was acknowledged before the call.
    ///
    /// # Errors
    ///
    /// Fails if this node isn't the leader, or if no majority responds within ten seconds.
    pub fn confirm_leadership(&self) -> BoxFuture<'_, Result<Term, BackupError>> {
        let member = &self.service.member;
        Box::pin(confirm_leadership(member, ReadLevel::Linearizable))
    }

    /// Publishes the state of scheduled uploads in this node's status.
    pub fn report_auto_backup(&self, status: AutoBackupStatus) {
        self.service.info.auto_backup.send_replace(Some(status));
    }

    /// Records a run of a background task in this node's status and metrics.
    pub fn report_task(&self, task: Task, outcome: TaskOutcome) {
        let (tasks, now) = (&self.service.info.tasks, self.env.clock.wall().0);
        tasks.send_modify(|tasks| tasks.entry(task).or_default().record(outcome, now));
    }
}
