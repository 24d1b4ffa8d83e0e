//! `sqlrep status`: a summary of `/status` and `/nodes`.

use crate::client::remote::NodeAddress;
use crate::client::{Client, ClientError};
use crate::commands::activity::warn_about_missing;
use crate::commands::backups::{ConfigArguments, KeyArgument, variable};
use crate::exit::Exit;
use crate::output::json::text_at;
use crate::output::readable::Units;
use crate::output::terminal::{self, escape_control};
use clap::Args;
use serde_json::{Value, json};
use std::fmt::Write;
use std::panic::resume_unwind;
use std::path::PathBuf;

/// Flags of `sqlrep status`.
#[derive(Args, Clone, Debug)]
pub(crate) struct StatusArguments {
    /// Show the backup status of this SQLite file instead of a node's status. With only --config,
    /// all databases in that file are shown
    #[arg(value_name = "DB")]
    pub(crate) database: Option<PathBuf>,

    /// Litestream configuration file. Default: if DB is given, LITESTREAM_CONFIG or
    /// /etc/litestream.yml
    #[arg(long, visible_alias = "litestream-config", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,

    /// Don't expand environment variables in the configuration file
    #[arg(long)]
    pub(crate) no_expand_env: bool,

    #[command(flatten)]
    pub(crate) key: KeyArgument,

    #[command(flatten)]
    pub(crate) node: NodeAddress,

    /// Print the whole status as one JSON object. Default: a short summary
    #[arg(long)]
    pub(crate) json: bool,

    /// Exit with code 1 if any member has a problem, or can't be asked. Default: only list problems
    #[arg(long, conflicts_with_all = ["database", "config"])]
    pub(crate) check: bool,
}

/// Prints the status of a node, or of the backups in a Litestream configuration.
pub(crate) fn run(arguments: &StatusArguments) -> Exit {
    if arguments.config.is_some() || arguments.database.is_some() {
        // The variable alone doesn't select this mode, so the flag can't have it as its default.
        let variable = || variable("LITESTREAM_CONFIG").map(PathBuf::from);
        let config = ConfigArguments {
            config: arguments.config.clone().or_else(variable),
            no_expand_env: arguments.no_expand_env,
        };
        let database = arguments.database.as_deref();
        return crate::commands::backups::status(&config, &arguments.key, database, arguments.json);
    }
    let client = match arguments.node.client() {
        Ok(client) => client,
        Err(exit) => return exit,
    };
    let text = if arguments.json {
        format_json(&client)
    } else {
        summary(&client, Units::of_stdout())
    };
    match terminal::print_result(text) {
        Exit::Ok if arguments.check => {
            terminal::print_result(check(&client).map(|()| String::new()))
        }
        exit => exit,
    }
}

/// Fails unless all members report that they have no problem.
fn check(client: &Client) -> Result<(), String> {
    let all = client.json("/v1/problems");
    let all = all.map_err(|error| format!("failed to list the problems: {error}"))?;
    let items = |key: &str| all[key].as_array().into_iter().flatten();
    let name = |item, what: &str| format!("node {}: {what}", text_at(item, "/node"));
    let problems = items("problems").map(|it| name(it, &text_at(it, "/kind")));
    let mut found = Vec::from_iter(problems);
    // Several services can have the same kind of problem.
    found.dedup();
    found.extend(items("missing").map(|it| name(it, "no response")));
    match found.is_empty() {
        true => Ok(()),
        false => Err(format!("the check failed; {}", found.join(", "))),
    }
}

/// Formats the node's status and the member list as one JSON object.
fn format_json(client: &Client) -> Result<String, ClientError> {
    let status = client.json("/status?leader")?;
    let [problems, mounts] = problems_and_mounts(client, &status)?;
    let all = json!({
        "status": status,
        "nodes": members(client)?,
        "problems": problems,
        "mounts": mounts,
    });
    Ok(format!("{all:#}\n"))
}

/// Requests both lists at once, because each waits for a member that doesn't respond.
fn problems_and_mounts(client: &Client, status: &Value) -> Result<[Value; 2], ClientError> {
    std::thread::scope(|scope| {
        let mounts = scope.spawn(|| mounts(client));
        let problems = problems(client, status)?;
        let mounts = mounts.join().unwrap_or_else(|panic| resume_unwind(panic))?;
        Ok([problems, mounts])
    })
}

/// Returns the problems of all members, or null if the node runs a release without that list.
fn problems(client: &Client, status: &Value) -> Result<Value, ClientError> {
    if status.pointer("/sqlrep/problems").is_none() {
        return Ok(Value::Null);
    }
    let mut all = client.json("/v1/problems")?;
    warn_about_missing(&all, "the problems");
    Ok(all["problems"].take())
}

/// Returns the mounts of all members, or null if the node runs a release without that list.
fn mounts(client: &Client) -> Result<Value, ClientError> {
    Ok(client.json_if_known("/v1/mounts")?["mounts"].take())
}

fn mount_line(mount: &Value) -> String {
    let connections = match mount["connections"].as_u64() {
        Some(1) => "1 connection".to_owned(),
        count => format!("{} connections", count.unwrap_or(0)),
    };
    let name = text_at(mount, "/application/name");
    let application = match mount["application"]["state"].as_str() {
        Some("running") => format!(", {name} is running"),
        Some("waiting") => format!(", {name} is standing by"),
        Some(_) => format!(", {name} is stopped"),
        None => String::new(),
    };
    let (node, path) = (text_at(mount, "/node"), text_at(mount, "/path"));
    format!("mount      node {node}: {path}, {connections}{application}\n")
}

/// Formats the node's status, followed by the members that the node knows of.
pub(crate) fn summary(client: &Client, units: Units) -> Result<String, ClientError> {
    let status = client.json("/status?leader")?;
    let mut text = node_lines(&status, units);
    let [problems, mounts] = problems_and_mounts(client, &status)?;
    text.extend(mounts.as_array().into_iter().flatten().map(mount_line));
    for (name, it) in status["sqlrep"]["leader"]["singletons"]
        .as_object()
        .into_iter()
        .flatten()
    {
        let state = match it["running"] == true {
            true => "runs",
            false => "has no instance, and last ran",
        };
        let (name, node) = (escape_control(name), text_at(it, "/node"));
        writeln!(text, "singleton  {name} {state} on node {node}")
            .expect("writing to a String can't fail");
        for node in it["standbys"].as_array().into_iter().flatten() {
            writeln!(text, "standby    {name} on node {}", text_at(node, ""))
                .expect("writing to a String can't fail");
        }
    }
    for problem in problems.as_array().into_iter().flatten() {
        let (node, message) = (text_at(problem, "/node"), text_at(problem, "/message"));
        writeln!(text, "problem    node {node}: {message}")
            .expect("writing to a String can't fail");
    }
    text.push('\n');
    text.push_str(&nodes(client)?);
    Ok(text)
}

/// Formats the member list, with one line for each member.
pub(crate) fn nodes(client: &Client) -> Result<String, ClientError> {
    Ok(node_table(&members(client)?))
}

/// Formats the names of the node's loaded extensions, with one line for each file.
pub(crate) fn extensions(client: &Client) -> Result<String, ClientError> {
    let names = texts_at(&client.json("/status")?, "/extensions/names");
    Ok(names.into_iter().map(|name| name + "\n").collect())
}

/// Returns the items of the array at a JSON pointer as text.
fn texts_at(value: &Value, pointer: &str) -> Vec<String> {
    let items = value.pointer(pointer).and_then(Value::as_array).into_iter();
    items.flatten().map(|item| text_at(item, "")).collect()
}

pub(crate) fn members(client: &Client) -> Result<Value, ClientError> {
    client.json("/nodes?ver=2&nonvoters")
}

/// Returns what follows the size of the default database, if there are others.
#[allow(
    clippy::cast_possible_truncation,
    reason = "the metrics are whole numbers"
)]
fn all_databases(metrics: &Value, units: Units) -> Option<String> {
    let number = |name: &str| Some(metrics[name].as_f64()? as u64);
    let (live, deleted) = (number("databases")?, number("databases_deleted")?);
    let size = units.size(number("databases_bytes")?);
    match (live, deleted) {
        (1, 0) => None,
        (_, 0) => Some(format!(" in default, {size} in all {live} databases")),
        _ => Some(format!(
            " in default, {size} in {live} live and {deleted} deleted databases"
        )),
    }
}

fn node_lines(status: &Value, units: Units) -> String {
    let bytes = status["store"]["sqlite3"]["db_size"].as_u64();
    let one = |pointer| text_at(status, pointer);
    let all = all_databases(&status["sqlrep"]["metrics"], units).unwrap_or_default();
    let lines = [
        ("node", one("/store/node_id")),
        ("release", one("/sqlrep/version")),
        ("commit", one("/build/commit")),
        ("role", one("/store/raft/state")),
        (
            "leader",
            format!(
                "{} at {}",
                one("/store/leader/node_id"),
                one("/store/leader/addr")
            ),
        ),
        ("term", one("/store/raft/term")),
        (
            "log",
            format!(
                "committed {}, applied {}",
                one("/store/raft/commit_index"),
                one("/store/db_applied_index")
            ),
        ),
        (
            "database",
            format!(
                "{}{all}, SQLite {}",
                bytes.map_or("- bytes".to_owned(), |bytes| units.size(bytes)),
                one("/store/sqlite3/version")
            ),
        ),
        ("directory", one("/store/dir")),
        ("uptime", units.duration(one("/node/uptime"))),
    ];
    let backup = backup_state(&status["sqlrep"]["backup"]).map(|state| ("backup", state));
    let names = texts_at(status, "/extensions/names").join(", ");
    let extensions = (!names.is_empty()).then_some(("extensions", names));
    lines
        .iter()
        .chain(&backup)
        .chain(&extensions)
        .fold(String::new(), |mut text, (name, value)| {
            writeln!(text, "{name:<10} {value}").expect("writing to a String can't fail");
            text
        })
}

fn backup_state(backup: &Value) -> Option<String> {
    let state = match backup["behind_ms"].as_u64()? {
        _ if !backup["failing"].is_null() => "failing".to_owned(),
        _ if backup["backed_up_index"].is_null() => "nothing stored yet".to_owned(),
        0 => "up to date".to_owned(),
        millis => format!("{} s behind", millis.div_ceil(1000)),
    };
    Some(format!("{}, {state}", text_at(backup, "/place")))
}

fn node_table(nodes: &Value) -> String {
    let list = nodes.get("nodes").and_then(Value::as_array);
    let cells = |node: &Value| {
        let on = |pointer, yes: &str, no: &str| match node.pointer(pointer) {
            Some(Value::Bool(true)) => yes.to_owned(),
            _ => no.to_owned(),
        };
        [
            text_at(node, "/id"),
            text_at(node, "/api_addr"),
            text_at(node, "/addr"),
            on("/voter", "voter", "read replica"),
            on("/reachable", "reachable", "unreachable"),
            on("/leader", "leader", "-"),
            text_at(node, "/version"),
        ]
    };
    let mut table = comfy_table::Table::new();
    table.load_style(comfy_table::presets::NOTHING).set_header([
        "node",
        "clients",
        "raft",
        "votes",
        "reachable",
        "leads",
        "version",
    ]);
    for node in list.into_iter().flatten() {
        table.add_row(cells(node));
    }
    format!("{}\n", table.trim_fmt())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_shows_the_main_fields() {
        let status = json!({
            "build": {"version": "v10.2.6"},
            "sqlrep": {"version": "0.1.0"},
            "store": {
                "node_id": "1", "leader": {"node_id": "2", "addr": "127.0.0.1:4004"},
                "raft": {"state": "Follower", "term": 3, "commit_index": 7},
                "db_applied_index": 6, "sqlite3": {"db_size": 4096, "version": "3.54.1"},
            },
            "node": {"uptime": "4s"},
        });
        let text = node_lines(&status, Units::Exact);
        assert!(text.contains("release    0.1.0\n"), "{text}");
        assert!(text.contains("role       Follower\n"), "{text}");
        assert!(text.contains("leader     2 at 127.0.0.1:4004\n"), "{text}");
        assert!(text.contains("committed 7, applied 6"), "{text}");
        assert!(text.contains("directory  -\n"), "{text}");
    }

    #[test]
    fn backup_is_up_to_date_only_if_it_has_stored_everything() {
        for (index, behind, failing, expected) in [
            (Some(1), 0, None, "up to date"),
            (Some(1), 1, None, "1 s behind"),
            (Some(1), 0, Some("denied"), "failing"),
            (None, 0, None, "nothing stored yet"),
        ] {
            let backup = json!({
                "place": "b", "backed_up_index": index, "behind_ms": behind, "failing": failing,
            });
            assert_eq!(backup_state(&backup), Some(format!("b, {expected}")));
        }
        assert_eq!(backup_state(&Value::Null), None);
    }

    #[test]
    fn the_member_table_has_one_line_per_member() {
        let nodes = json!({"nodes": [
            {"id": "1", "api_addr": "http://a:1", "addr": "a:2", "voter": true,
             "reachable": true, "leader": true},
            {"id": "2", "addr": "b:2", "voter": false, "reachable": false, "leader": false,
             "error": "\u{1b}["},
        ]});
        let text = node_table(&nodes);
        assert_eq!(text.lines().count(), 3, "{text}");
        assert!(
            text.contains("leader") && text.contains("unreachable"),
            "{text}"
        );
        assert!(node_table(&json!([])).lines().count() == 1);
    }
}
