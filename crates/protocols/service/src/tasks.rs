//! The status of a server's background tasks.

use serde::{Deserialize, Serialize};

/// A background task that an operator can configure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Task {
    /// Scheduled full backups.
    Backup,
    /// The download of the full backup from which a new cluster is initialized.
    Restore,
    /// Scheduled VACUUM.
    Vacuum,
    /// Scheduled `PRAGMA optimize`.
    Optimize,
    /// The periodic snapshots of the continuous backup.
    BackupSnapshot,
    /// The compaction of the continuous backup's files.
    BackupCompaction,
    /// The deletion of the continuous backup's expired files.
    BackupRetention,
    /// The periodic check that applications reach the cluster through the mounts.
    MountCheck,
}

impl Task {
    /// Returns the task's key in `/status`, which is also the prefix of its metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Backup => "auto_backup",
            Self::Restore => "auto_restore",
            Self::Vacuum => "auto_vacuum",
            Self::Optimize => "auto_optimize",
            Self::BackupSnapshot => "backup_snapshot",
            Self::BackupCompaction => "backup_compaction",
            Self::BackupRetention => "backup_retention",
            Self::MountCheck => "mount_check",
        }
    }
}

/// The result of one run of a task.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TaskOutcome {
    /// The task didn't run, because it isn't due yet or this node isn't the leader.
    Idle,
    /// The task found nothing to do.
    Skipped,
    /// The task completed.
    Succeeded,
    /// The task failed with this error.
    Failed(String),
}

/// The results of a task on this node since the node started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TaskStatus {
    /// Number of runs that completed.
    pub successes: u64,
    /// Number of runs that failed.
    pub failures: u64,
    /// Number of runs that found nothing to do.
    pub skipped: u64,
    /// The time of the last success, in milliseconds since the Unix epoch.
    pub succeeded_unix_ms: Option<u64>,
    /// The error of the last run, if that run failed.
    pub failing: Option<String>,
}

impl TaskStatus {
    /// Records a run that ended at `now_unix_ms`.
    pub fn record(&mut self, outcome: TaskOutcome, now_unix_ms: u64) {
        self.failing = None;
        match outcome {
            TaskOutcome::Idle => {}
            TaskOutcome::Skipped => self.skipped += 1,
            TaskOutcome::Succeeded => {
                self.successes += 1;
                self.succeeded_unix_ms = Some(now_unix_ms);
            }
            TaskOutcome::Failed(error) => {
                self.failures += 1;
                self.failing = Some(error);
            }
        }
    }
}
