//! Determines the problems of this node from its status.

use super::key_table;
use sqlrep_core::{MemberStatus, Role};
use sqlrep_env::Lock;
use sqlrep_service::monitor::{Problem, ProblemKind as Kind, ProblemSource, RecentIncrease};
use sqlrep_service::{Admin, FeedStatus, Histogram, Status, TWO_VOTERS, Task};
use std::time::Duration;
use tokio::time::Instant;

/// Time without a response after which the leader reports a member.
const SILENT_AFTER: Duration = Duration::from_secs(5);

/// The lag from which a backup or the webhook is reported.
const LAG_MAX: Duration = Duration::from_secs(60);

/// Time without a verification after which a backup is reported.
const UNVERIFIED_AFTER: Duration = Duration::from_secs(48 * 3600);

/// Time after the start for which a failed restore is reported. It is never retried.
const RESTORE_REPORTED_FOR: Duration = Duration::from_secs(3600);

/// The metrics that count failures, and what an increase means.
const COUNTERS: [(&str, Kind, &str); 3] = [
    (
        "backup_lost_databases_total",
        Kind::BackupFilesLost,
        "backup files of named databases were deleted, so their current states are stored again; \
         remove any lifecycle rule that expires the destination's objects",
    ),
    (
        "checkpoint_failures_total",
        Kind::CheckpointFailed,
        "a checkpoint of the database file failed; the log has the cause",
    ),
    (
        "internal_errors_total",
        Kind::InternalError,
        "a statement failed with an internal error; the log has the details, please report them",
    ),
];

/// Returns whether a member has responded to this node, which is the leader.
pub(super) fn is_reachable(member: &MemberStatus) -> bool {
    member.acknowledged.is_some_and(|age| age < SILENT_AFTER)
}

/// The state that is needed to recognize recent failures.
pub(crate) struct Problems {
    /// The capacities of the write queue and the read queue.
    queues_max: [usize; 2],
    counters: [RecentIncrease; COUNTERS.len()],
    gaps: RecentIncrease,
    dropped: RecentIncrease,
    syncs: Lock<SyncWindow>,
    sources: Lock<Vec<ProblemSource>>,
}

impl Problems {
    pub(crate) fn new(writes_max: usize, reads_max: usize) -> Self {
        Self {
            queues_max: [writes_max, reads_max],
            counters: Default::default(),
            gaps: RecentIncrease::default(),
            dropped: RecentIncrease::default(),
            syncs: Lock::default(),
            sources: Lock::default(),
        }
    }

    pub(crate) fn watch(&self, source: ProblemSource) {
        self.sources.lock().push(source);
    }

    pub(super) fn of(&self, admin: &dyn Admin, raft: &sqlrep_core::Status) -> Vec<Problem> {
        let status = admin.status();
        let mut all = of_cluster(raft);
        all.extend(self.of_metrics(&status));
        let differences = admin.extensions().differences.into_iter();
        all.extend(differences.map(|difference| Kind::ExtensionsDiffer.with(difference)));
        all.extend(key_table::problem(raft, &status));
        all.extend(of_backup(&status));
        all.extend(admin.tasks().into_iter().filter_map(|(task, task_status)| {
            let kind = match task {
                Task::Backup => Kind::AutoBackupFailing,
                Task::Restore if status.uptime > RESTORE_REPORTED_FOR => return None,
                Task::Restore => Kind::AutoRestoreFailed,
                Task::Vacuum => Kind::AutoVacuumFailing,
                Task::Optimize => Kind::AutoOptimizeFailing,
                Task::MountCheck => Kind::MountLost,
                _ => Kind::BackupMaintenanceFailing,
            };
            Some(kind.with(format!("{} failed: {}", task.name(), task_status.failing?)))
        }));
        if let Some(feed) = admin.change_feed() {
            all.extend(self.of_feed(feed.status()));
        }
        let sources = self.sources.lock();
        all.extend(sources.iter().flat_map(|source| source()));
        all
    }

    #[allow(
        clippy::cast_possible_truncation,
        reason = "these metrics are small whole numbers"
    )]
    fn of_metrics(&self, status: &Status) -> Vec<Problem> {
        let metric = |name: &str| status.metrics.get(name).map_or(0, |value| *value as u64);
        let mut all = Vec::new();
        for ((name, kind, message), recent) in COUNTERS.iter().zip(&self.counters) {
            all.extend(recent.observe(metric(name)).then(|| kind.with(*message)));
        }
        all.extend(of_disk_space(
            metric("disk_used_bytes"),
            metric("disk_free_bytes"),
        ));
        let syncs = status.histograms.get("log_sync_seconds");
        let mut window = self.syncs.lock();
        if syncs.is_some_and(|syncs| window.is_slow(syncs)) {
            let message = "more than 1% of the recent syncs of the log took over 100 ms, which \
                delays writes and elections; use a faster disk, or --profile=wide on all nodes if \
                the leader keeps changing";
            all.push(Kind::SlowDisk.with(message));
        }
        let queues = [
            ("proposer_waiting_requests", "writes", "--queue"),
            ("readers_waiting_requests", "queries", "--read-queue"),
        ];
        for ((name, what, flag), max) in queues.into_iter().zip(self.queues_max) {
            let waiting = metric(name);
            all.extend((waiting > max as u64 * 3 / 4).then(|| {
                Kind::Overloaded.with(format!(
                    "{waiting} {what} are waiting, and {flag} allows {max}; see sqlrep activity"
                ))
            }));
        }
        if metric("mirror_failing") > 0 {
            let message = "writes to the --mirror file are failing; the log has the cause";
            all.push(Kind::MirrorFailing.with(message));
        }
        all
    }

    fn of_feed(&self, feed: FeedStatus) -> Vec<Problem> {
        let failing = |what: &str, why: String| format!("{what} is failing: {why}");
        let mut all = Vec::from_iter(
            (feed.failure).map(|why| Kind::ChangeFeedFailing.with(failing("the change feed", why))),
        );
        if self.gaps.observe(feed.gaps) {
            all.push(Kind::ChangeFeedGap.with("a consumer of the change feed has missed changes"));
        }
        let Some(webhook) = feed.webhook else {
            return all;
        };
        if webhook.lag > LAG_MAX {
            let message = format!("the webhook is {} s behind", webhook.lag.as_secs());
            all.push(Kind::WebhookBehind.with(message));
        }
        let failure = webhook.failure;
        all.extend(failure.map(|why| Kind::WebhookFailing.with(failing("the webhook", why))));
        if self.dropped.observe(webhook.bodies_dropped) {
            let message = "events were dropped after the last attempt to deliver them";
            all.push(Kind::WebhookDroppedEvents.with(message));
        }
        all
    }
}

fn of_disk_space(used: u64, free: u64) -> Option<Problem> {
    let total = used.saturating_add(free);
    // A small disk still needs room for new log segments, and a tenth of a large one is plenty.
    (total > 0 && free < (total / 10).clamp(256 << 20, 10 << 30)).then(|| {
        let mebibytes = free >> 20;
        Kind::DiskLow.with(format!(
            "the disk has {mebibytes} MiB left; writes fail once a majority of the voters has none"
        ))
    })
}

fn of_cluster(raft: &sqlrep_core::Status) -> Vec<Problem> {
    let mut all = Vec::new();
    if raft.is_stalled {
        all.push(Kind::DiskStalled.with(
            "the disk has completed no sync for several seconds, so this node stores no writes; \
             check the disk, or replace the node",
        ));
    } else if raft.leader.is_none() {
        all.push(Kind::NoLeader.with(match raft.removed {
            true => "this node was removed from its cluster",
            false if raft.is_outdated => sqlrep_core::OUTDATED_DIRECTORY,
            false => {
                "this node has no leader, so writes fail; a majority of the voters must be \
                      running and able to reach each other"
            }
        }));
    }
    if raft.role == Role::Leader {
        let others = raft.members.iter().filter(|(node, _)| **node != raft.node);
        for (node, member) in others.filter(|(_, member)| !is_reachable(member)) {
            let role = if member.voter {
                "voter"
            } else {
                "read replica"
            };
            all.push(Kind::MemberUnreachable.with(format!(
                "the {role} {node} at {} doesn't respond; unless it reports a stalled disk, start \
                 it, or remove it with sqlrep nodes remove",
                member.peer.raft
            )));
        }
        if raft.members.values().filter(|member| member.voter).count() == 2 {
            all.push(Kind::TwoVoters.with(TWO_VOTERS));
        }
    }
    all.extend(raft.out_of_service.iter().map(|why| {
        Kind::OutOfService.with(format!("out of service until it has been repaired: {why}"))
    }));
    all.extend(raft.in_doubt.iter().map(|why| {
        Kind::Suspected.with(format!("comparing its data with the other nodes: {why}"))
    }));
    all.extend((raft.upgrade_obstacle.iter()).map(|what| Kind::UpgradeIncomplete.with(what)));
    if raft.is_full {
        let message = "the disk is full: no log entries are accepted until space is freed";
        all.push(Kind::DiskFull.with(message));
    }
    all
}

fn of_backup(status: &Status) -> Vec<Problem> {
    let Some(backup) = &status.backup else {
        return Vec::new();
    };
    let failing = backup.failing.iter();
    let mut all = Vec::from_iter(
        failing.map(|why| Kind::BackupFailing.with(format!("the backup is failing: {why}"))),
    );
    let behind = Duration::from_millis(backup.behind_ms);
    if behind > LAG_MAX {
        let message = format!("the backup is {} s behind", behind.as_secs());
        all.push(Kind::BackupBehind.with(message));
    }
    let age = status.metrics.get("backup_proof_age_seconds");
    if age.is_some_and(|age| *age > UNVERIFIED_AFTER.as_secs_f64()) {
        all.push(Kind::BackupUnverified.with("the backup hasn't been verified for two days"));
    }
    all
}

/// The numbers of all syncs and of the slow ones at the start of the last two periods.
#[derive(Default)]
struct SyncWindow {
    counts: [(u64, u64); 2],
    rotated: Option<Instant>,
}

impl SyncWindow {
    const PERIOD: Duration = Duration::from_secs(300);

    /// The number of slow syncs that a single stall doesn't reach.
    const SLOW_MIN: u64 = 10;

    fn is_slow(&mut self, syncs: &Histogram) -> bool {
        let all = syncs.counts.last().copied().unwrap_or(0);
        let mut buckets = syncs.bounds_seconds.iter().zip(&syncs.counts);
        let fast = buckets.find(|(bound, _)| **bound >= 0.1);
        let slow = all.saturating_sub(fast.map_or(all, |(_, count)| *count));
        if self.rotated.is_none_or(|at| at.elapsed() >= Self::PERIOD) {
            self.counts = [self.counts[1], (all, slow)];
            self.rotated = Some(Instant::now());
        }
        let (all_before, slow_before) = self.counts[0];
        let slow = slow.saturating_sub(slow_before);
        slow >= Self::SLOW_MIN && slow * 100 > all.saturating_sub(all_before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_reported_well_before_it_is_full() {
        for (used, enough) in [(100, 256), (18_000, 2000), (1_000_000, 10_240)] {
            assert_eq!(of_disk_space(used << 20, enough << 20), None);
            assert!(of_disk_space(used << 20, (enough - 1) << 20).is_some());
        }
        assert_eq!(of_disk_space(0, 0), None);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_syncs_and_counted_failures_are_reported_for_a_while() {
        let syncs = |fast, all| Histogram {
            bounds_seconds: vec![0.01, 0.1, 1.0],
            counts: vec![0, fast, all, all],
            sum_seconds: 0.0,
        };
        let (mut window, recent) = (SyncWindow::default(), RecentIncrease::default());
        assert!(!SyncWindow::default().is_slow(&syncs(0, 9)));
        assert!(!window.is_slow(&syncs(0, 0)) && !recent.observe(0));
        assert!(!window.is_slow(&syncs(2000, 2020)));
        assert!(window.is_slow(&syncs(2000, 2021)) && recent.observe(1));
        for is_reported in [(true, true), (false, true), (false, false)] {
            tokio::time::advance(SyncWindow::PERIOD).await;
            let found = (window.is_slow(&syncs(2000, 2021)), recent.observe(1));
            assert_eq!(found, is_reported);
        }
    }
}
