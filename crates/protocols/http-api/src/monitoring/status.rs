//! `/status`: the node's status, with the field names that rqlite's clients expect. Fields specific
//! to sqlrep are under `sqlrep`. The endpoint works as soon as the node accepts connections, and
//! waits for another node only with the parameter `leader`.

use crate::Tls;
use crate::format::{date, duration};
use crate::monitoring::change_feed::FeedReport;
use crate::options::{API_VERSION, RELEASE};
use crate::request::Call;
use crate::response::{Response, json};
use crate::router::Router;
use serde_json::{Value, json};
use sqlrep_core::EntryId;
use sqlrep_service::{NodeStatus, Role, Status};
use std::collections::BTreeMap;

/// Go's zero time, which rqlite reports for an event that hasn't happened yet.
const ZERO_TIME: &str = "0001-01-01T00:00:00Z";

pub(crate) async fn handle(router: &Router, call: &Call<'_>) -> Response {
    let mut whole = full_status(router, &router.api.admin.status());
    if let Some(monitor) = router
        .api
        .admin
        .monitor()
        .filter(|_| call.params.has("leader"))
    {
        match monitor.leader_status().await {
            Ok(status) => whole["sqlrep"]["leader"] = json!(status),
            Err(error) => whole["sqlrep"]["leader_error"] = json!(error),
        }
    }
    let wanted = match call.params.get("key") {
        Some(path) => path
            .split('.')
            .try_fold(&whole, |value, key| value.get(key))
            .cloned()
            .unwrap_or_else(|| json!({})),
        None => whole,
    };
    let compact = serde_json::to_vec(&wanted).expect("a JSON value is always serializable");
    json(compact, call.pretty())
}

fn full_status(router: &Router, status: &Status) -> Value {
    let now_ms = status
        .started_unix_ms
        .saturating_add(u64::try_from(status.uptime.as_millis()).unwrap_or(u64::MAX));
    let options = &router.api.options;
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let on_or_off = |on: bool| if on { "true" } else { "false" };
    let commit = sqlrep_service::release::commit().unwrap_or("unknown");
    let mut whole = json!({
        "build": { "version": API_VERSION, "commit": commit, "branch": "unknown", "build_time": "unknown", "compiler": "rustc" },
        "cluster": { "addr": status.raft_address, "api_addr": status.http_address, "https": on_or_off(options.tls.is_some()) },
        "http": {
            "bind_addr": router.local_addr.to_string(),
            "auth": if options.users.is_some() { "enabled" } else { "disabled" },
            "cluster": { "local_node_addr": status.raft_address, "timeout": duration::text(router.api.options.members_timeout) },
            "queue": router.queue.status(),
            "tls": { "enabled": on_or_off(options.tls.is_some()) },
        },
        "node": {
            "start_time": date::rfc3339(status.started_unix_ms),
            "current_time": date::rfc3339(now_ms),
            "uptime": duration::text(status.uptime),
        },
        "os": {
            "pid": std::process::id(),
            "ppid": std::os::unix::process::parent_id(),
            "executable": std::env::current_exe().unwrap_or_default(),
        },
        "runtime": {
            "GOARCH": std::env::consts::ARCH,
            "GOOS": std::env::consts::OS,
            "GOMAXPROCS": processors,
            "num_cpu": processors,
        },
        "store": store(status),
        "sqlrep": sqlrep_section(status, options.tls.as_ref()),
    });
    let uploads = router.api.admin.auto_backup_status();
    if let Some(uploads) = &uploads {
        whole["auto_backups"] = json!({
            "upload_destination": uploads.destination,
            "last_upload_time": uploads.stored_unix_ms.map_or(ZERO_TIME.to_owned(), date::rfc3339),
        });
    }
    whole["sqlrep"]["auto_backup"] = json!(uploads);
    let tasks = router.api.admin.tasks().into_iter();
    let tasks = tasks.map(|(task, status)| (task.name(), json!(status)));
    whole["sqlrep"]["tasks"] = tasks.collect();
    let writer = router.api.admin.writer_holder().map(|holder| {
        json!({
            "client": holder.client,
            "held": duration::text(holder.held),
            "waiting": holder.waiting,
        })
    });
    whole["sqlrep"]["writer"] = json!(writer);
    whole["sqlrep"]["problems"] = json!(super::problems::own(router));
    FeedReport::of(router).add_to_status(&mut whole, status);
    add_extensions(&mut whole, router.api.admin.extensions());
    if let Some(origin) = &router.api.options.allow_origin {
        whole["http"]["allow_origin"] = json!(origin);
    }
    whole
}

fn add_extensions(whole: &mut Value, status: sqlrep_service::ExtensionStatus) {
    let names: Vec<&str> = status.files.iter().map(|file| &*file.name).collect();
    whole["extensions"] = json!({ "dir": status.directory, "names": names });
    whole["store"]["sqlite3"]["extensions"] = json!(names);
    whole["sqlrep"]["extensions"] = json!({
        "built_in": status.built_in,
        "files": status.files,
        "differences": status.differences,
    });
    if let Value::Array(warnings) = &mut whole["sqlrep"]["warnings"] {
        warnings.extend(status.differences.into_iter().map(Value::from));
    }
}

/// Returns warnings about configurations that work but are not recommended.
fn warnings(status: &Status) -> Vec<&'static str> {
    let voters = status.members.iter().filter(|member| member.voter).count();
    if voters != 2 {
        return Vec::new();
    }
    vec![sqlrep_service::TWO_VOTERS]
}

/// Returns each member's replicated log index by id. The map is empty unless this node is the
/// leader.
fn positions(status: &Status) -> BTreeMap<String, u64> {
    let position = |member: &NodeStatus| Some((member.id.to_string(), member.matched?.into()));
    status.members.iter().filter_map(position).collect()
}

fn index(entry: Option<EntryId>) -> u64 {
    entry.map_or(0, |entry| entry.index.into())
}

fn term(entry: Option<EntryId>) -> u64 {
    entry.map_or(0, |entry| entry.term.into())
}

fn raft(status: &Status) -> Value {
    let log = &status.log;
    let state = match status.role {
        Role::Leader => "Leader",
        Role::Follower | Role::Learner => "Follower",
        Role::Candidate => "Candidate",
        Role::Shutdown => "Shutdown",
    };
    let contact = match status.last_contact {
        None => "never".to_owned(),
        Some(time) if time.is_zero() => "0".to_owned(),
        Some(time) => duration::text(time),
    };
    let voters = status.members.iter().filter(|member| member.voter).count();
    json!({
        "state": state,
        "voter": status.voter,
        "term": u64::from(status.term),
        "commit_index": log.committed.map_or(0, u64::from),
        "applied_index": index(log.applied),
        "fsm_pending": log.unapplied,
        "last_log_index": index(log.last),
        "last_log_term": term(log.last),
        "last_snapshot_index": index(log.durable),
        "last_snapshot_term": term(log.durable),
        "last_contact": contact,
        "latest_configuration": configuration(status),
        "num_peers": voters.saturating_sub(usize::from(status.voter)),
        "log_size": log.bytes,
        "log_size_friendly": human_size(log.bytes),
    })
}

/// Formats the members as rqlite does, in Go's notation for a slice of structs.
fn configuration(status: &Status) -> String {
    let member = |member: &NodeStatus| {
        let (suffrage, id, address) = (suffrage(member.voter), member.id, &member.raft_address);
        format!("{{Suffrage:{suffrage} ID:{id} Address:{address}}}")
    };
    let members: Vec<String> = status.members.iter().map(member).collect();
    format!("[{}]", members.join(" "))
}

fn suffrage(voter: bool) -> &'static str {
    if voter { "Voter" } else { "Nonvoter" }
}

/// Returns the last checkpoint, named by term and index like an rqlite snapshot. The list is empty
/// before the first checkpoint.
fn snapshots(status: &Status) -> Vec<String> {
    let durable = status.log.durable.iter();
    durable
        .map(|at| format!("{}-{}", at.term, at.index))
        .collect()
}

/// Formats a size for humans, such as `82 B`, `4.0 kB` or `33 MB`. The value is truncated, with one
/// decimal if it is below 10.
fn human_size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    let (mut divisor, mut unit) = (1, 0);
    while bytes / divisor >= 1000 {
        (divisor, unit) = (divisor * 1000, unit + 1);
    }
    let whole = bytes / divisor;
    match whole {
        ..10 if unit > 0 => format!(
            "{whole}.{} {}",
            bytes % divisor / (divisor / 10),
            UNITS[unit]
        ),
        _ => format!("{whole} {}", UNITS[unit]),
    }
}

fn store(status: &Status) -> Value {
    let (leader_id, leader_addr) = match &status.leader {
        Some(leader) => (leader.id.to_string(), leader.raft_address.clone()),
        None => Default::default(),
    };
    let nodes: Vec<Value> = status
        .members
        .iter()
        .map(|member| json!({ "id": member.id.to_string(), "addr": member.raft_address, "suffrage": suffrage(member.voter) }))
        .collect();
    json!({
        "open": true,
        "ready": status.leader.is_some(),
        "node_id": status.node.to_string(),
        "addr": status.raft_address,
        "leader": { "node_id": leader_id, "addr": leader_addr },
        "raft": raft(status),
        "fsm_index": index(status.log.applied),
        "fsm_term": term(status.log.applied),
        "db_applied_index": index(status.log.applied),
        "nodes": nodes,
        "dir": status.directory_path,
        "snapshot_store": { "snapshots": snapshots(status) },
        "sqlite3": sqlite(status),
    })
}

fn sqlite(status: &Status) -> Value {
    let sqlite = &status.sqlite;
    let bytes = u64::from(sqlite.pages) * u64::from(sqlite.page_bytes);
    let on = status
        .settings
        .get("foreign_keys")
        .is_some_and(|text| text == "true" || text == "1");
    let pragmas = |of: &BTreeMap<String, String>| {
        let mut pragmas = json!(of);
        pragmas["foreign_keys"] = json!(if on { "1" } else { "0" });
        pragmas
    };
    let (connections, busy) = sqlite.readers;
    json!({
        "path": sqlite.path,
        "version": sqlite.version,
        "compile_options": sqlite.compile_options,
        "db_size": bytes,
        "db_size_friendly": human_size(bytes),
        "size": sqlite.file_bytes,
        "wal_size": sqlite.log_bytes_behind,
        "conn_pool_stats": {
            "ro": { "max_open_connections": connections, "in_use": busy, "idle": connections.saturating_sub(busy) },
            "rw": { "max_open_connections": 1 },
        },
        "mem_stats": { "page_count": sqlite.pages, "page_size": sqlite.page_bytes },
        "pragmas": { "ro": pragmas(&sqlite.reading_pragmas), "rw": pragmas(&sqlite.writing_pragmas) },
    })
}

fn sqlrep_section(status: &Status, tls: Option<&Tls>) -> Value {
    let full = status
        .metrics
        .get("disk_full")
        .is_some_and(|full| *full > 0.0);
    json!({
        "version": RELEASE,
        "mode": status.mode,
        "tls": {
            "http": tls_mode(tls.map(|tls| tls.plain_too)),
            "nodes": tls_mode(status.node_tls.map(|tls| tls.plain_too)),
        },
        "cluster": status.cluster.to_string(),
        "directory": status.directory.to_string(),
        "role": format!("{:?}", status.role),
        "durable_index": index(status.log.durable),
        "purged_index": index(status.log.purged),
        "out_of_service": status.out_of_service,
        "suspected": status.in_doubt,
        "disk_full": full.then_some("the disk is full: no log entries are accepted until space is freed"),
        "checksum": format!("{:016x}", status.sqlite.checksum),
        "page_bytes": status.sqlite.page_bytes,
        "pages": status.sqlite.pages,
        "version_bytes": status.sqlite.version_bytes,
        "positions": positions(status),
        "backup": status.backup,
        "warnings": warnings(status),
        "settings": status.settings,
        "metrics": status.metrics,
    })
}

/// Returns a port's TLS mode. `optional` means that plaintext connections are accepted too.
fn tls_mode(plain_too: Option<bool>) -> &'static str {
    match plain_too {
        None => "off",
        Some(false) => "on",
        Some(true) => "optional",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_formatted_for_humans() {
        for (bytes, text) in [
            (0, "0 B"),
            (999, "999 B"),
            (1000, "1.0 kB"),
            (4096, "4.0 kB"),
            (9_960, "9.9 kB"),
            (32_768, "32 kB"),
            (999_999, "999 kB"),
            (1_000_000, "1.0 MB"),
            (134_217_728, "134 MB"),
            (u64::MAX, "18 EB"),
        ] {
            assert_eq!(human_size(bytes), text, "{bytes}");
        }
    }
}
