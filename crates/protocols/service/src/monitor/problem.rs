//! The list of failures that need an operator. The status, the metrics, the console and the command
//! line all show this list, and a test checks that each kind has an alert rule.

use serde::{Deserialize, Serialize};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// Defines [`ProblemKind`] from rows of the form `Variant = "name"`.
macro_rules! kinds {
    ($($variant:ident = $name:literal,)*) => {
        /// The type of a [`Problem`]. `docs/reference/metrics.md` describes each of them.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum ProblemKind {
            $(#[doc = $name] $variant,)*
        }

        impl ProblemKind {
            /// All kinds, the most urgent first.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Returns the name in the status and the metrics.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

kinds! {
    TwoClusters = "two_clusters",
    NoLeader = "no_leader",
    MemberUnreachable = "member_unreachable",
    OutOfService = "out_of_service",
    Suspected = "suspected",
    UpgradeIncomplete = "upgrade_incomplete",
    DiskStalled = "disk_stalled",
    DiskFull = "disk_full",
    DiskLow = "disk_low",
    CheckpointFailed = "checkpoint_failed",
    SlowDisk = "slow_disk",
    Overloaded = "overloaded",
    InternalError = "internal_error",
    TwoVoters = "two_voters",
    CertificateExpiring = "certificate_expiring",
    ReloadFailing = "reload_failing",
    StaleIndex = "stale_index",
    ExtensionsDiffer = "extensions_differ",
    UsersDiffer = "users_differ",
    BackupKeysDiffer = "backup_keys_differ",
    MountLost = "mount_lost",
    UnreplicatedFile = "unreplicated_file",
    MountUnused = "mount_unused",
    ApplicationStopped = "application_stopped",
    ApplicationFailing = "application_failing",
    PortUnreachable = "port_unreachable",
    TakeoverBlocked = "takeover_blocked",
    DatabaseNearLimit = "database_near_limit",
    KeyTableNearLimit = "key_table_near_limit",
    MirrorFailing = "mirror_failing",
    QueuedWriteFailed = "queued_write_failed",
    BackupFailing = "backup_failing",
    BackupBehind = "backup_behind",
    BackupFilesLost = "backup_files_lost",
    BackupNotShared = "backup_not_shared",
    BackupUnverified = "backup_unverified",
    BackupMaintenanceFailing = "backup_maintenance_failing",
    AutoBackupFailing = "auto_backup_failing",
    AutoRestoreFailed = "auto_restore_failed",
    AutoVacuumFailing = "auto_vacuum_failing",
    AutoOptimizeFailing = "auto_optimize_failing",
    ChangeFeedFailing = "change_feed_failing",
    ChangeFeedGap = "change_feed_gap",
    WebhookBehind = "webhook_behind",
    WebhookFailing = "webhook_failing",
    WebhookDroppedEvents = "webhook_dropped_events",
}

impl ProblemKind {
    /// Returns a problem of this kind.
    #[must_use]
    pub fn with(self, message: impl Into<String>) -> Problem {
        Problem {
            kind: self.name().to_owned(),
            message: message.into(),
        }
    }
}

/// A failure that needs an operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// The name of its [`ProblemKind`]. A member of a later release may report other names.
    pub kind: String,
    /// What has happened, and what to do about it.
    pub message: String,
}

/// Turns a counter of failures into a problem that lasts for a while after each increase.
#[derive(Default)]
pub struct RecentIncrease(Mutex<(u64, Option<Instant>)>);

impl RecentIncrease {
    /// Time for which an increase is reported, from when it is first observed.
    const REPORTED_FOR: Duration = Duration::from_secs(15 * 60);

    /// Records the counter's value, and returns whether it has increased recently.
    pub fn observe(&self, count: u64) -> bool {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if count > last.0 {
            *last = (count, Some(Instant::now()));
        }
        last.1.is_some_and(|at| at.elapsed() < Self::REPORTED_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_has_an_alert_rule_and_a_row_in_the_manual() {
        let alerts = include_str!("../../../../../deploy/alerts.yaml");
        let page = include_str!("../../../../../docs/reference/metrics.md");
        for kind in ProblemKind::ALL.iter().map(|kind| kind.name()) {
            let rule = format!("expr: sqlrep_problem{{kind=\"{kind}\"}} == 1\n");
            assert!(alerts.contains(&rule), "{kind} has no alert rule");
            assert!(page.contains(&format!("| `{kind}` |")), "{kind}");
        }
        // Only Prometheus can see that a node doesn't respond at all. The two limits for the
        // latency of mounts depend on the application, so operators must be able to edit them.
        assert_eq!(alerts.matches("expr:").count(), ProblemKind::ALL.len() + 3);
    }
}
