//! Tests that compare the tables in `docs/reference/settings.md` with the constants in the code.

use super::arguments::NodeArguments;
use clap::{Args, Command};
use sqlrep_core::Settings;
use sqlrep_http_api::{HEAD_BYTES_MAX, Options};
use sqlrep_node::{
    ClusterSettings, NodeOptions, QUERY_RUN_MAX, QUERY_WAIT_MAX, SESSIONS_MAX, WRITE_WAIT_MAX,
};
use sqlrep_service::{SESSION_IDLE, SESSION_TOTAL, WRITER_WAIT_MAX};
use sqlrep_sql::{READ_BYTES_MAX, READ_ROWS_MAX};
use std::collections::BTreeMap;
use std::time::Duration;

fn seconds(time: Duration) -> String {
    format!("{} s", time.as_secs())
}

/// Returns the default and the flag of each limit, by its name in the documentation.
#[rustfmt::skip]
fn limits() -> BTreeMap<&'static str, (String, &'static str)> {
    let (http, member) = (Options::default(), Settings::default());
    let links = sqlrep_transport_tcp::Options::default();
    let (cluster, node) = (ClusterSettings::default(), NodeOptions::new("x"));
    let limits: [(&str, &dyn ToString, &str); 46] = [
        ("client connections", &http.connections_max, "--connections"),
        ("size of the request headers", &HEAD_BYTES_MAX, ""),
        ("timeout for an idle connection or for the request headers",
            &seconds(http.header_timeout), ""),
        ("size of a request body", &http.body_bytes_max, "--memory"),
        ("timeout for receiving each 256 KiB of a request body", &seconds(http.body_timeout), ""),
        ("total size of the request bodies in flight", &http.bodies_bytes_max, "--memory"),
        ("statements and parameters in a request", &http.items_max, ""),
        ("total size of the unsent responses that exceed 64 KiB",
            &http.responses_bytes_max, "--memory"),
        ("total size of request bodies and responses together",
            &http.traffic_bytes_max, "--memory"),
        ("timeout for sending each 256 KiB of a response", &seconds(http.write_timeout), ""),
        ("writes queued on the leader", &member.queue_requests_max, "--queue"),
        ("total size of the writes queued on the leader", &member.queue_bytes_max, "--memory"),
        ("size of a write request", &cluster.request_bytes_max, "--request-limit"),
        ("timeout for a write without a `timeout` parameter", &seconds(WRITE_WAIT_MAX),
            "--write-timeout"),
        ("requests in one log entry", &member.gather_requests_max, ""),
        ("size at which a log entry is closed", &member.gather_bytes_max, ""),
        ("log entries in flight (not yet applied)", &member.in_flight_entries_max, ""),
        ("SQLite steps for one write", &cluster.sql.steps_max, "--step-budget"),
        ("pages changed by one transaction",
            &((2 << 30) / cluster.page_bytes), "--transaction-limit"),
        ("memory for changed pages", &node.version_bytes_max, "--version-memory"),
        ("memory for one transaction, including its journal and temporary files",
            &node.transaction_bytes_max, "--transaction-memory"),
        ("cache of the newest log entries", &node.log_cache_bytes_max, "--memory"),
        ("size of the spill file", &node.spill_bytes_max, "--spill-limit"),
        ("queries waiting for a reader connection", &node.read_queue_max, "--read-queue"),
        ("reader connections", &node.readers, "--readers"),
        ("timeout for reaching a query's consistency level, without a `timeout` parameter",
            &seconds(QUERY_WAIT_MAX), ""),
        ("maximum duration of a query, including the wait for a reader",
            &seconds(QUERY_RUN_MAX), ""),
        ("result rows of a query", &READ_ROWS_MAX, ""),
        ("size of a query's result", &READ_BYTES_MAX, ""),
        ("total size of the results of all running queries", &node.read_bytes_max, "--memory"),
        ("SQLite's memory for all queries and sessions", &node.sql_memory_bytes_max, "--memory"),
        ("SQLite's memory for a write", &node.sql_memory_bytes_max, "--memory"),
        ("reads waiting for one confirmation of leadership", &member.reads_waiting_max, ""),
        ("open sessions on a node", &SESSIONS_MAX, ""),
        ("idle timeout of a session without `idle_ms` (which allows up to an hour)",
            &seconds(SESSION_IDLE), ""),
        ("total timeout of a session without `total_ms` (which allows up to an hour)",
            &seconds(SESSION_TOTAL), ""),
        ("timeout for a session to get the write lock", &seconds(WRITER_WAIT_MAX), ""),
        ("statements in a session that writes (optimistic, or in statement mode)",
            &cluster.sql.statements_max, ""),
        ("total size of a session's statements (optimistic, or in statement mode)",
            &cluster.request_bytes_max, "--request-limit"),
        ("SQLite steps for a whole session that writes (in page mode, for each call)",
            &cluster.sql.steps_max, "--step-budget"),
        ("queued calls to one other node, and separately calls in flight",
            &member.client_calls_max, ""),
        ("total size of the calls to other nodes", &member.client_bytes_max, "--memory"),
        ("connections to and from other nodes", &links.links_max, ""),
        ("concurrent handshakes with other nodes", &links.handshakes_max, ""),
        ("timeout for a handshake with another node", &seconds(links.handshake_timeout), ""),
        ("timeout for a stalled write to another node", &seconds(links.write_stall_max), ""),
    ];
    limits.into_iter().map(|(name, default, flag)| (name, (default.to_string(), flag))).collect()
}

/// Returns the cells of each row of the first table after `before`.
fn documented(before: &str) -> Vec<Vec<&'static str>> {
    let page = concat!(
        include_str!("../../../../../docs/reference/limits.md"),
        include_str!("../../../../../docs/reference/settings.md")
    );
    let (_, after) = page
        .split_once(before)
        .expect("the page contains the text before the table");
    let table = after.lines().skip_while(|line| !line.starts_with("| "));
    let rows = table.take_while(|line| line.starts_with("| "));
    let cells = |line: &'static str| line.trim_matches('|').split('|').map(str::trim).collect();
    rows.skip(2).map(cells).collect()
}

#[test]
fn the_documented_limits_match_the_code() {
    let mut limits = limits();
    for row in documented("\n## Limits\n") {
        let [name, default, flag, outcome] = row[..] else {
            panic!("expected four cells: {row:?}");
        };
        let (known, known_flag) = limits.remove(name).expect(name);
        assert_eq!(
            (default, flag.trim_matches('`')),
            (known.as_str(), known_flag),
            "{name}"
        );
        assert!(!outcome.is_empty(), "{name}: the last column is empty");
    }
    assert!(
        limits.is_empty(),
        "docs/reference/limits.md lacks {limits:?}"
    );
}

/// Settings that have their own flag are documented in the generated table instead.
#[test]
fn the_documented_cluster_settings_match_the_code() {
    const DOCUMENTED_ELSEWHERE: [&str; 20] = [
        "page_bytes",
        "foreign_keys",
        "local_time",
        "request_bytes_max",
        "steps_max",
        "transaction_pages_max",
        "key_retention_entries",
        "key_table_bytes",
        "write_memory_bytes_max",
        "writers_wait",
        "driver_foreign_keys",
        "driver_drop_keeps_rows",
        "key_expiry_by_age",
        "pipelined_transactions",
        "change_feed",
        "voters",
        "databases",
        "default_aliases",
        "backup_retention",
        "services",
    ];
    let mut settings = ClusterSettings::default().describe();
    settings.retain(|name, _| !DOCUMENTED_ELSEWHERE.contains(&name.as_str()));
    for row in documented("\n`--setting` also accepts") {
        let default = settings.remove(row[0].trim_matches('`'));
        assert_eq!(default.as_deref(), Some(row[2]), "{row:?}");
    }
    assert!(
        settings.is_empty(),
        "docs/reference/settings.md lacks {settings:?}"
    );
}

#[test]
fn the_flag_of_each_limit_exists() {
    let command = NodeArguments::augment_args(Command::new("node"));
    let flags: Vec<&str> = command
        .get_arguments()
        .filter_map(|one| one.get_long())
        .collect();
    for (name, (_, flag)) in limits() {
        let known = flag.is_empty() || flags.contains(&flag.trim_start_matches('-'));
        assert!(known, "{name}: {flag}");
    }
}
