//! The metrics that `/metrics` exports, with their help texts. A test checks that
//! `docs/reference/metrics.md` lists the same metrics.

use crate::Histogram;

/// The current value of one time series.
#[derive(Clone, Debug, PartialEq)]
pub struct Metric {
    /// Metric name, without the `sqlrep_` prefix.
    pub name: String,
    /// Label key and value that distinguish this series from others with the same name.
    pub label: Option<(&'static str, &'static str)>,
    /// Current value.
    pub value: MetricValue,
}

impl Metric {
    /// Returns the metric's help text. See [`metric_help`].
    #[must_use]
    pub fn help(&self) -> Option<String> {
        metric_help(&self.name)
    }
}

/// The value of a metric.
#[derive(Clone, Debug, PartialEq)]
pub enum MetricValue {
    /// A gauge: a value that can go up and down.
    Gauge(f64),
    /// A counter, which starts at zero when the node starts.
    Total(f64),
    /// A histogram of durations.
    Times(Histogram),
}

/// The name of each metric, without the `sqlrep_` prefix, and its help text.
#[rustfmt::skip]
pub const METRICS: &[(&str, &str)] = &[
    ("raft_state", "1 for this node's Raft role, 0 for the other roles"),
    ("raft_term", "Current Raft term"),
    ("raft_voter", "1 if this node is a voter"),
    ("raft_members", "Number of cluster members, including read replicas"),
    ("raft_last_log_index", "Index of the last entry in this node's log"),
    ("raft_commit_index", "Index of the last entry known to be committed"),
    ("raft_applied_index", "Index of the last entry applied to the database"),
    ("raft_durable_index", "Index of the last entry checkpointed to the database file; a restart replays later entries"),
    ("raft_purged_index", "Index of the last entry deleted from the log"),
    ("raft_log_bytes", "Size of the Raft log files in bytes"),
    ("raft_last_contact_seconds", "Time since the last contact with the leader; 0 on the leader"),
    ("database_pages", "Number of pages in the default database"),
    ("database_page_bytes", "Database page size in bytes"),
    ("database_version_bytes", "Memory used by pages that have not been checkpointed to the database file"),
    ("memory_bytes", "Resident memory of this node's process"),
    ("uptime_seconds", "Time since this node started"),
    ("write_seconds", "Latency of client writes on this node, including forwarded writes"),
    ("query_seconds", "Latency of client queries on this node"),
    ("log_sync_seconds", "Time to write and sync one batch of log entries; every write waits for a sync"),
    ("checkpoint_seconds", "Duration of checkpoints from start to finish"),
    ("state_machine_channel_entries", "Committed entries waiting to be applied"),
    ("state_machine_channel_max", "Maximum number of committed entries that can wait to be applied"),
    ("proposer_waiting_requests", "Writes waiting to be proposed"),
    ("proposer_in_flight_entries", "Entries that have been proposed but not yet applied"),
    ("proposed_entries_total", "Entries proposed by this node as the leader"),
    ("proposed_requests_total", "Writes in the entries proposed by this node"),
    ("batch_requests_max", "Largest number of writes batched into one entry"),
    ("read_index_rounds_total", "Read-index rounds that confirmed the leader for linearizable reads"),
    ("lease_rounds_total", "Requests to Raft to confirm the leader lease"),
    ("readers_waiting_requests", "Queries waiting for a read connection"),
    ("readers_busy", "Read connections that are running a query"),
    ("sessions_open", "Interactive transactions open on this node"),
    ("sessions_opened_total", "Interactive transactions opened on this node"),
    ("sessions_ended_*_total", "Interactive transactions that ended, by reason"),
    ("store_version_bytes", "Memory used by page versions, limited by --version-memory"),
    ("store_spill_bytes", "Bytes of page versions spilled to disk, limited by --spill-limit"),
    ("store_pins", "Database versions pinned by readers, sessions and snapshots"),
    ("store_pages", "Number of pages in the newest version of the default database"),
    ("checkpoint_due_bytes", "Bytes that the next checkpoint will write"),
    ("checkpoint_due_entries", "Log entries that the next checkpoint will cover"),
    ("checkpoints_total", "Checkpoints completed"),
    ("checkpoint_failures_total", "Failed checkpoint attempts; a failed checkpoint is retried"),
    ("checkpoint_pages_total", "Pages written by checkpoints"),
    ("checkpoint_bytes_written_total", "Bytes written to all files by checkpoints"),
    ("checksum_mismatches_total", "Log entries whose checksum did not match this node's database"),
    ("internal_errors_total", "Statements that failed with an internal server error and had no effect"),
    ("divergence_checks_total", "Comparisons of this node's database checksum with those of the other nodes"),
    ("state_repairs_total", "Repairs that replaced this node's database with a copy from the leader"),
    ("snapshot_sent_bytes_total", "Bytes of snapshots and repairs sent to other nodes"),
    ("snapshot_skipped_pages_total", "Snapshot pages that were skipped because the receiver already had them"),
    ("snapshot_resumes_total", "Snapshot transfers that resumed on a new connection"),
    ("out_of_service", "1 while this node rejects all requests because its database is quarantined"),
    ("suspected", "1 while this node is checking whether its database has diverged from the other nodes"),
    ("disk_full", "1 while there is no disk space for new log entries"),
    ("extension_differences", "Members whose loaded extensions differ from those of this node"),
    ("log_syncs_total", "Number of times that the log was synced to disk"),
    ("log_written_bytes_total", "Bytes written to the log"),
    ("log_entries_total", "Entries written to the log"),
    ("log_sync_last_seconds", "Duration of the most recent log sync"),
    ("replayed_entries", "Log entries replayed at the last startup"),
    ("replayed_bytes", "Bytes of the log replayed at the last startup"),
    ("load_pages", "Total pages of the database being loaded through this node; 0 if no load is in progress"),
    ("load_replicated_pages", "Pages of the database being loaded that have been replicated so far"),
    ("links", "Open connections to other nodes"),
    ("links_in_bytes_total", "Bytes received from other nodes"),
    ("links_out_bytes_total", "Bytes sent to other nodes"),
    ("mirror_applied_index", "Index of the last entry applied to the --mirror file"),
    ("mirror_failing", "1 while writes to the --mirror file are failing; the node logs the cause"),
    ("mount_connections", "Open connections of applications to this node's mounts"),
    ("mount_commits_total", "Transactions that applications have committed through this node's mounts"),
    ("mount_writer_timeouts_total", "Transactions that lost the writer at --mount-writer-timeout"),
    ("mount_writer_process_id", "Process ID of the application on this node that holds the writer; 0 if there is none"),
    ("change_feed_enabled", "1 while the cluster captures changes for the change feed"),
    ("change_feed_bytes", "Size of the events that this node stores, in bytes"),
    ("change_feed_bytes_max", "Limit on the size of the stored events, from --change-feed-size"),
    ("change_feed_complete_after_index", "Log index after which this node has every event"),
    ("change_feed_newest_index", "Log index of the newest event"),
    ("change_feed_failing", "1 while this node fails to store events or to fetch missing events; /status shows the cause"),
    ("change_feed_gaps_total", "Gaps that this node has reported to streams and to the webhook"),
    ("change_feed_streams", "Open streams of /v1/changes on this node"),
    ("webhook_delivered_index", "Log index up to which the webhook (--cdc-config) has received the events"),
    ("webhook_lag_seconds", "Age of the oldest event that the webhook has not received; 0 on followers"),
    ("webhook_failing", "1 if the last request to the webhook failed; /status shows the cause"),
    ("webhook_successes_total", "Requests that the webhook accepted"),
    ("webhook_failures_total", "Failed requests to the webhook"),
    ("webhook_dropped_bodies_total", "Request bodies that were dropped after their last attempt"),
    ("webhook_sent_bytes_total", "Bytes of the request bodies that the webhook accepted"),
    ("backup_index", "Log index up to which the continuous backup (--backup) is complete"),
    ("backup_age_seconds", "Time since the last upload to the continuous backup"),
    ("backup_behind_seconds", "Age of the oldest write on this node that the backup lacks; 0 if it is up to date"),
    ("backup_proof_age_seconds", "Time since the backup was last read back and verified"),
    ("backup_failing", "1 while uploads to the continuous backup are failing; the node logs the cause"),
    ("backup_*_failing", "1 if the last snapshot, compaction or retention run of the continuous backup on this node failed; /status shows the cause"),
    ("backup_*_failures_total", "Failed snapshot, compaction or retention runs"),
    ("backup_*_successes_total", "Completed snapshot, compaction or retention runs"),
    ("auto_*_failing", "1 if the last run of a background task (backup, restore, vacuum or optimize) on this node failed; /status shows the cause"),
    ("auto_*_failures_total", "Failed runs of a background task"),
    ("auto_*_successes_total", "Completed runs of a background task"),
    ("queue_waiting_requests", "Queued write requests that this node has accepted but not yet executed"),
    ("queue_failures_total", "Queued statements and requests that failed; the node logs their errors"),
    ("mount_chained_commits_total", "Commits that began before the previous commit was durable"),
    ("mount_commit_seconds", "Latency of the successful commits through this node's mounts"),
    ("mount_lock_wait_seconds", "Time for which transactions on this node's mounts waited for the write lock, including those that gave up"),
    ("mount_check_failing", "1 while a mount has lost a file or its database, or its marker belongs to another cluster; /status shows the cause"),
    ("mount_check_failures_total", "Failed checks of this node's mounts"),
    ("mount_check_successes_total", "Successful checks of this node's mounts"),
    ("mount_lease_misses_total", "Reads with --mount-reads=lease that needed a round trip, because the node had no lease"),
    ("problem", "1 for each kind of problem that this node has, 0 for the other kinds; /status shows the cause"),
    ("raft_reachable_voters", "Voters that respond to this node, including itself; only on the leader"),
    ("http_certificate_expiry_seconds", "Time until the certificate of --http-cert expires; negative afterwards"),
    ("node_certificate_expiry_seconds", "Time until the certificate of --node-cert expires; negative afterwards"),
    ("slow_queries_total", "Requests that took at least --slow-query-time"),
    ("logging_dropped_lines_total", "Lines of diagnostic output that were dropped, because standard error was blocked or failed"),
    ("backup_lost_databases_total", "Named databases whose backup files were missing from a listing of the destination"),
    ("databases", "Live databases, including the default one"),
    ("databases_deleted", "Deleted databases that the nodes still keep"),
    ("databases_bytes", "Total size of all live and deleted databases"),
    ("disk_free_bytes", "Space that the node can still use on its data directory's file system"),
    ("disk_used_bytes", "Space in use on the data directory's file system"),
    ("log_unsynced_bytes", "Size of the log entries that wait for their sync, in bytes"),
    ("key_table_bytes", "Size of the stored idempotency keys in bytes, as their limits count it"),
];

/// Returns the help text that `/metrics` shows for a metric, or `None` if the name is unknown.
#[must_use]
pub fn metric_help(name: &str) -> Option<String> {
    let matches_name = |known: &str| match known.split_once('*') {
        Some((start, end)) => name.starts_with(start) && name.ends_with(end),
        None => name == known,
    };
    let known = METRICS.iter().find(|(known, _)| matches_name(known));
    known.map(|(_, help)| (*help).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documentation_lists_the_same_metrics() {
        let page = include_str!("../../../../docs/reference/metrics.md");
        let row = |(name, help): (&str, &str)| format!("| `sqlrep_{name}` | {help} |");
        let rows: Vec<String> = METRICS.iter().copied().map(row).collect();
        assert!(
            page.ends_with(&(rows.join("\n") + "\n")),
            "{}",
            rows.join("\n")
        );
    }

    #[test]
    fn alerts_and_dashboard_use_existing_metrics() {
        let alerts = include_str!("../../../../deploy/alerts.yaml");
        let dashboard = include_str!("../../../../deploy/grafana.json");
        for (file, minimum) in [(alerts, 8), (dashboard, 12)] {
            let parts = file.split("sqlrep_").skip(1);
            let mut seen = 0;
            for part in parts {
                let end = part.find(|c: char| c != '_' && !c.is_ascii_alphanumeric());
                let name = &part[..end.unwrap_or(part.len())];
                let series = ["_bucket", "_count", "_sum"]
                    .iter()
                    .find_map(|end| name.strip_suffix(end))
                    .unwrap_or(name);
                assert!(
                    metric_help(series).is_some(),
                    "unknown metric sqlrep_{name}"
                );
                seen += 1;
            }
            assert!(seen >= minimum, "found only {seen} metric references");
        }
    }
}
