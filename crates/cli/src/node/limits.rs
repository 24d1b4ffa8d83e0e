//! The limits as `docs/settings.md` tells them, held against the constants they come from.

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

/// Default and flag by name.
#[rustfmt::skip]
fn limits() -> BTreeMap<&'static str, (String, &'static str)> {
    let (http, member) = (Options::default(), Settings::default());
    let links = sqlrep_transport_tcp::Options::default();
    let (cluster, node) = (ClusterSettings::default(), NodeOptions::new("x"));
    let limits: [(&str, &dyn ToString, &str); 46] = [
        ("connections of clients", &http.connections_max, "--connections"),
        ("bytes of a request's head", &HEAD_BYTES_MAX, ""),
        ("idle, or slow with a head", &seconds(http.header_timeout), ""),
        ("bytes of a body", &http.body_bytes_max, "--memory"),
        ("time in which 256 KiB of a body come", &seconds(http.body_timeout), ""),
        ("bytes of all bodies under way", &http.bodies_bytes_max, "--memory"),
        ("statements and parameters of a request", &http.items_max, ""),
        ("bytes of all answers above 64 KiB that clients haven't taken", &http.answers_bytes_max, "--memory"),
        ("bytes of both together", &http.traffic_bytes_max, "--memory"),
        ("time in which a client takes 256 KiB of its answer", &seconds(http.write_timeout), ""),
        ("writes waiting on the leader", &member.queue_requests_max, "--queue"),
        ("bytes of writes waiting on the leader", &member.queue_bytes_max, "--memory"),
        ("bytes of a write", &cluster.request_bytes_max, "--request-limit"),
        ("time a write waits, unless it has a `timeout`", &seconds(WRITE_WAIT_MAX), ""),
        ("requests of an entry", &member.gather_requests_max, ""),
        ("bytes that end an entry", &member.gather_bytes_max, ""),
        ("entries not yet applied", &member.in_flight_entries_max, ""),
        ("steps of a write", &cluster.sql.steps_max, "--step-budget"),
        ("pages of a transaction", &cluster.sql.transaction_pages_max, "--transaction-limit"),
        ("bytes of changed pages in memory", &node.version_bytes_max, "--version-memory"),
        ("bytes of a transaction in memory, its journal and temporary files included", &node.transaction_bytes_max, "--transaction-memory"),
        ("bytes of the log's newest entries in memory", &node.log_cache_bytes_max, "--memory"),
        ("bytes of the spill file", &node.spill_bytes_max, "--spill-limit"),
        ("queries waiting for a connection that reads", &node.read_queue_max, "--read-queue"),
        ("connections that read", &node.readers, "--readers"),
        ("time a query waits for its level, unless it has a `timeout`", &seconds(QUERY_WAIT_MAX), ""),
        ("time a query runs and waits for a connection, at most", &seconds(QUERY_RUN_MAX), ""),
        ("rows of a query", &READ_ROWS_MAX, ""),
        ("bytes of a query's rows", &READ_BYTES_MAX, ""),
        ("bytes of the rows that all queries gather", &node.read_bytes_max, "--memory"),
        ("bytes of SQLite's memory for all queries and sessions", &node.sql_memory_bytes_max, "--memory"),
        ("bytes of SQLite's memory for a write", &node.sql_memory_bytes_max, "--memory"),
        ("reads waiting for one round of confirmation", &member.reads_waiting_max, ""),
        ("sessions open on a node", &SESSIONS_MAX, ""),
        ("time a session idles, unless it has an `idle_ms` (at most an hour)", &seconds(SESSION_IDLE), ""),
        ("time a session lasts until its COMMIT, unless it has a `total_ms` (at most an hour)", &seconds(SESSION_TOTAL), ""),
        ("time a session waits for the writer (page mode)", &seconds(WRITER_WAIT_MAX), ""),
        ("statements of a session that writes (statement mode)", &cluster.sql.statements_max, ""),
        ("bytes of a session's statements (statement mode)", &cluster.request_bytes_max, "--request-limit"),
        ("steps of a session that writes, together; in page mode of one call", &cluster.sql.steps_max, "--step-budget"),
        ("calls to one other node waiting, and as many unanswered", &member.client_calls_max, ""),
        ("bytes of calls to other nodes", &member.client_bytes_max, "--memory"),
        ("links between nodes", &links.links_max, ""),
        ("handshakes at once", &links.handshakes_max, ""),
        ("time for a handshake", &seconds(links.handshake_timeout), ""),
        ("time in which a node takes a byte", &seconds(links.write_stall_max), ""),
    ];
    limits.into_iter().map(|(name, default, flag)| (name, (default.to_string(), flag))).collect()
}

/// Cells of the rows of the table that follows a line.
fn documented(before: &str) -> Vec<Vec<&'static str>> {
    let page = include_str!("../../../../docs/settings.md");
    let (_, behind) = page.split_once(before).expect("the line");
    let table = behind.lines().skip_while(|line| !line.starts_with("| "));
    let rows = table.take_while(|line| line.starts_with("| "));
    let cells = |line: &'static str| line.trim_matches('|').split('|').map(str::trim).collect();
    rows.skip(2).map(cells).collect()
}

#[test]
fn the_table_of_limits_in_the_documentation_is_this_one() {
    let mut limits = limits();
    for row in documented("\n## Limits\n") {
        let [name, default, flag, outcome] = row[..] else {
            panic!("four cells: {row:?}");
        };
        let (known, its_flag) = limits.remove(name).expect(name);
        assert_eq!(
            (default, flag.trim_matches('`')),
            (known.as_str(), its_flag),
            "{name}"
        );
        assert!(!outcome.is_empty(), "{name}: what happens there?");
    }
    assert!(limits.is_empty(), "docs/settings.md lacks {limits:?}");
}

/// What has a flag of its own is in the table of flags.
#[test]
fn the_table_of_further_settings_in_the_documentation_is_this_one() {
    const WITH_A_FLAG: [&str; 8] = [
        "page_bytes",
        "foreign_keys",
        "local_time",
        "request_bytes_max",
        "steps_max",
        "transaction_pages_max",
        "key_retention_entries",
        "key_table_bytes",
    ];
    let mut settings = ClusterSettings::default().describe();
    settings.retain(|name, _| !WITH_A_FLAG.contains(&name.as_str()));
    for row in documented("\n`--setting` takes these") {
        let default = settings.remove(row[0].trim_matches('`'));
        assert_eq!(default.as_deref(), Some(row[2]), "{row:?}");
    }
    assert!(settings.is_empty(), "docs/settings.md lacks {settings:?}");
}

#[test]
fn each_flag_of_a_limit_exists() {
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
