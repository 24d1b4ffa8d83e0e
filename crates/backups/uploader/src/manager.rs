//! The state of the backup thread.

use super::named_tracker::NamedTracker;
use super::options::ContinuousBackup;
use super::retention::RetentionChanges;
use super::status::BackupState;
use super::tracker::Tracker;
use sqlrep_backup::{Compactor, Job, Levels, Owner, Store};
use sqlrep_engine::machine::Member;
use sqlrep_engine::settings::{Retention, SharedSettings};
use sqlrep_engine::tasks::Tasks;
use sqlrep_env::Env;
use sqlrep_service::{Task, TaskOutcome};
use std::sync::Arc;

/// Tracks the cluster's changes, and uploads them while this node is the leader.
#[derive(Clone)]
pub struct BackupManager {
    pub member: Member,
    pub backup: ContinuousBackup,
    /// Owners whose backup the operator allows this cluster to replace.
    pub takeover: Vec<Owner>,
    pub retention: RetentionChanges,
    pub tracker: Arc<Tracker>,
    pub named_tracker: Arc<NamedTracker>,
    pub settings: SharedSettings,
    pub shared: Arc<BackupState>,
    /// The node's background tasks, which include the maintenance of the backup.
    pub tasks: Tasks,
    pub env: Env,
}

impl BackupManager {
    pub(super) fn is_trusted(&self) -> bool {
        let status = self.member.status();
        status.out_of_service.is_none() && status.in_doubt.is_none() && !status.lacks_results
    }

    pub(super) fn now_ms(&self) -> i64 {
        i64::try_from(self.env.clock.wall().0).unwrap_or(i64::MAX)
    }

    /// Returns the last entry that this node has applied to the catalog and all databases.
    pub(super) fn applied_index(&self) -> u64 {
        self.member
            .applied()
            .borrow()
            .map_or(0, |last| last.index.0)
    }

    /// Returns this node's schedule, with the cluster's current retention.
    pub(super) fn levels(&self) -> Levels {
        let retention = self.settings.get().backup_retention;
        let period = retention.and_then(Retention::period);
        Levels {
            keep: period.unwrap_or(self.backup.levels.keep),
            delete: period.is_some(),
            ..self.backup.levels.clone()
        }
    }

    /// Creates a compactor for `store` whose jobs are reported as background tasks.
    pub(super) fn compactor(&self, store: Arc<dyn Store>) -> Compactor {
        let report = self.reporter();
        Compactor::new(store, self.levels()).with_observer(move |job, error| {
            let task = match job {
                Job::Snapshot => Task::BackupSnapshot,
                Job::Compaction => Task::BackupCompaction,
                Job::Retention => Task::BackupRetention,
            };
            let failed = error.map(|error| TaskOutcome::Failed(error.to_string()));
            report(task, failed.unwrap_or(TaskOutcome::Succeeded));
        })
    }

    /// Returns a function that records a run of a task in the node's status and metrics.
    pub(super) fn reporter(&self) -> impl Fn(Task, TaskOutcome) + Send + Sync + use<> {
        let tasks = self.tasks.clone();
        move |task, outcome| tasks.record(task, outcome)
    }
}
