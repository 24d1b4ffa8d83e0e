//! The series of `/metrics`, each with what it means. A test compares `docs/monitoring.md` with them.

use crate::Histogram;

/// A series as a node has it now.
#[derive(Clone, Debug, PartialEq)]
pub struct Metric {
    /// Its name, without the prefix `sqlrep_`.
    pub name: String,
    /// What tells it from others of its name: a key and a value.
    pub label: Option<(&'static str, &'static str)>,
    /// What was measured.
    pub value: Measured,
}

impl Metric {
    /// What it means, as [`metric_help`] says.
    #[must_use]
    pub fn help(&self) -> Option<String> {
        metric_help(&self.name)
    }
}

/// What a series holds.
#[derive(Clone, Debug, PartialEq)]
pub enum Measured {
    /// A state of the moment.
    Gauge(f64),
    /// Counted since the node started.
    Total(f64),
    /// How long something took.
    Times(Histogram),
}

/// Series by name, without the prefix `sqlrep_`.
#[rustfmt::skip]
pub const METRICS: [(&str, &str); 76] = [
    ("raft_state", "1 for this node's role, 0 for the others"),
    ("raft_term", "Raft term"),
    ("raft_voter", "1 if this node votes"),
    ("raft_members", "Members of the cluster, read replicas included"),
    ("raft_last_log_index", "Last entry of this node's log"),
    ("raft_commit_index", "Last entry that is known to be committed"),
    ("raft_applied_index", "Last entry that is applied to the database"),
    ("raft_durable_index", "Last entry in the database file: a restart replays what follows it"),
    ("raft_purged_index", "Last entry that was deleted from the log"),
    ("raft_log_bytes", "Bytes of the log's files"),
    ("raft_last_contact_seconds", "Time since the leader was last heard; 0 on the leader"),
    ("database_pages", "Pages of the database"),
    ("database_page_bytes", "Bytes of a page"),
    ("database_version_bytes", "Memory taken by pages that are newer than the database file"),
    ("memory_bytes", "Memory that this node's process takes"),
    ("uptime_seconds", "Time since this node started"),
    ("write_seconds", "Time that clients' writes took on this node, forwarded ones included"),
    ("query_seconds", "Time that clients' queries took on this node"),
    ("log_sync_seconds", "Time to make a batch of the log durable; every write waits for one"),
    ("checkpoint_seconds", "Time that checkpoints took from their first step to the last"),
    ("state_machine_channel_entries", "Committed entries that wait to be applied"),
    ("state_machine_channel_max", "Committed entries that may wait to be applied"),
    ("proposer_waiting_requests", "Writes that wait for a place in the log"),
    ("proposer_in_flight_entries", "Proposed entries that aren't applied yet"),
    ("proposed_entries_total", "Entries proposed by this node as the leader"),
    ("proposed_requests_total", "Writes in the entries proposed by this node"),
    ("batch_requests_max", "Most writes in one entry"),
    ("read_index_rounds_total", "Rounds that confirmed a leader for waiting reads"),
    ("lease_rounds_total", "Rounds in which Raft was asked for the leader's lease"),
    ("readers_waiting_requests", "Queries that wait for a connection"),
    ("readers_busy", "Connections that run a query"),
    ("sessions_open", "Interactive transactions on this node"),
    ("sessions_opened_total", "Interactive transactions begun on this node"),
    ("sessions_ended_*_total", "Interactive transactions that ended, by reason"),
    ("store_version_bytes", "Memory taken by page versions, up to --version-memory"),
    ("store_spill_bytes", "Bytes of page versions that were moved to disk, up to --spill-limit"),
    ("store_pins", "Versions held by readers, sessions and snapshots"),
    ("store_pages", "Pages of the newest version"),
    ("checkpoint_due_bytes", "Bytes that the next checkpoint writes"),
    ("checkpoint_due_entries", "Entries that the next checkpoint makes durable"),
    ("checkpoints_total", "Checkpoints completed"),
    ("checkpoint_failures_total", "Checkpoints that failed and are tried again"),
    ("checkpoint_pages_total", "Pages written by checkpoints"),
    ("checkpoint_bytes_written_total", "Bytes written by checkpoints, to all files"),
    ("checksum_mismatches_total", "Entries whose recorded checksum differs from this node's database"),
    ("internal_errors_total", "Statements that failed by an error of the server's own; nothing of them was done"),
    ("divergence_checks_total", "Comparisons of this node's database with the other nodes'"),
    ("state_repairs_total", "Times that this node's database was replaced by the leader's"),
    ("snapshot_sent_bytes_total", "Bytes of snapshots and repairs sent to other nodes"),
    ("snapshot_skipped_pages_total", "Pages that weren't sent because the receiver had them"),
    ("snapshot_resumes_total", "Snapshots that went on over a new connection"),
    ("out_of_service", "1 while this node answers nothing, because its database can't be trusted"),
    ("suspected", "1 while this node's database is compared with the other nodes'"),
    ("disk_full", "1 while there is no space for new log entries"),
    ("log_bytes", "Bytes of the log's files"),
    ("log_syncs_total", "Syncs of the log"),
    ("log_written_bytes_total", "Bytes written to the log"),
    ("log_entries_total", "Entries written to the log"),
    ("log_sync_last_seconds", "Time that the last sync of the log took"),
    ("replayed_entries", "Entries that the last start applied from the log"),
    ("replayed_bytes", "Bytes of log that the last start applied"),
    ("load_pages", "Pages of the database that is being loaded through this node; 0 if none is"),
    ("load_replicated_pages", "Of these, pages that are in the log"),
    ("links", "Open connections with other nodes"),
    ("links_in_bytes_total", "Bytes received from other nodes"),
    ("links_out_bytes_total", "Bytes sent to other nodes"),
    ("mirror_applied_index", "Last entry that the file of --mirror shows"),
    ("mirror_failing", "1 while the file of --mirror can't be written; the log has why"),
    ("backup_index", "Last log entry that the backup of --backup has, with all before it"),
    ("backup_age_seconds", "Time since something was last stored in the backup"),
    ("backup_behind_seconds", "For how long the backup has lacked something that this node has applied; 0 if it has everything"),
    ("backup_proof_age_seconds", "Time since the backup was last read back and proved right"),
    ("backup_failing", "1 while nothing can be stored in the backup; the log has why"),
    ("auto_backup_failing", "1 on the leader while uploads of --auto-backup fail or are refused; /status has the cause"),
    ("queue_waiting_requests", "Requests with `queue` that this node has taken and not written yet"),
    ("queue_failures_total", "Statements and requests with `queue` that failed; the log names their errors"),
];

/// Series that have a better name since, which comes second. Both are sent.
pub const RENAMED_METRICS: [(&str, &str); 5] = [
    ("gathered_requests_max", "batch_requests_max"),
    ("read_rounds_total", "read_index_rounds_total"),
    ("state_trials_total", "divergence_checks_total"),
    (
        "snapshot_spared_pages_total",
        "snapshot_skipped_pages_total",
    ),
    ("in_doubt", "suspected"),
];

/// What a series means, as `/metrics` says; none for one that isn't ours.
#[must_use]
pub fn metric_help(name: &str) -> Option<String> {
    if let Some((_, now)) = RENAMED_METRICS.iter().find(|(old, _)| *old == name) {
        return Some(format!("Deprecated: the same as sqlrep_{now}"));
    }
    let is_it = |known: &str| match known.split_once('*') {
        Some((start, end)) => name.starts_with(start) && name.ends_with(end),
        None => name == known,
    };
    let known = METRICS.iter().find(|(known, _)| is_it(known));
    known.map(|(_, help)| (*help).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_in_the_documentation_is_this_one() {
        let page = include_str!("../../../docs/monitoring.md");
        let row = |(name, help): &(&str, &str)| format!("| `sqlrep_{name}` | {help} |");
        let rows: Vec<String> = METRICS.iter().map(row).collect();
        assert!(
            page.ends_with(&(rows.join("\n") + "\n")),
            "{}",
            rows.join("\n")
        );
    }

    #[test]
    fn alerts_and_dashboard_ask_for_series_that_there_are() {
        let alerts = include_str!("../../../deploy/alerts.yaml");
        let dashboard = include_str!("../../../deploy/grafana.json");
        for (file, least) in [(alerts, 8), (dashboard, 12)] {
            let parts = file.split("sqlrep_").skip(1);
            let mut seen = 0;
            for part in parts {
                let end = part.find(|c: char| c != '_' && !c.is_ascii_alphanumeric());
                let name = &part[..end.unwrap_or(part.len())];
                let series = ["_bucket", "_count", "_sum"]
                    .iter()
                    .find_map(|end| name.strip_suffix(end))
                    .unwrap_or(name);
                assert!(metric_help(series).is_some(), "there is no sqlrep_{name}");
                seen += 1;
            }
            assert!(seen >= least, "only {seen}");
        }
    }
}
