//! The state of the backup thread.

use super::status::BackupState;
use super::tracker::Tracker;
use crate::ContinuousBackup;
use crate::machine::Member;
use crate::tasks::Tasks;
use sqlrep_backup::Owner;
use sqlrep_env::Env;
use sqlrep_service::{Task, TaskOutcome};
use std::sync::Arc;

/// Tracks the cluster's changes, and uploads them while this node is the leader.
pub(crate) struct BackupManager {
    pub(crate) member: Member,
    pub(crate) backup: ContinuousBackup,
    /// Owners whose backup the operator allows this cluster to replace.
    pub(crate) takeover: Vec<Owner>,
    pub(crate) tracker: Arc<Tracker>,
    pub(crate) shared: Arc<BackupState>,
    /// The node's background tasks, which include the maintenance of the backup.
    pub(crate) tasks: Tasks,
    pub(crate) env: Env,
}

impl BackupManager {
    /// Returns a function that records a run of a task in the node's status and metrics.
    pub(super) fn reporter(&self) -> impl Fn(Task, TaskOutcome) + Send + Sync + use<> {
        let tasks = self.tasks.clone();
        move |task, outcome| tasks.record(task, outcome)
    }
}
