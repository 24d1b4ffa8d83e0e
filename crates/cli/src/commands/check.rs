//! `sqlrep check`: verifies a data directory or compares the nodes of a cluster, and prints the
//! result as text or JSON.
//!
//! | Exit code | Directory | Cluster |
//! | --- | --- | --- |
//! | 0 | Intact | All nodes have identical data |
//! | 1 | A part couldn't be checked | Unknown, or no response |
//! | 3 | Not a data directory, or in use | |
//! | 6 | Damaged | The nodes have different data |

use crate::client::remote::NodeAddress;
use crate::client::{Client, ClientError};
use crate::exit::Exit;
use crate::output::terminal::{self, escape_control};
use crate::output::waiting;
use clap::Args;
use serde_json::{Value, json};
use sqlrep_node::NodeError;
use sqlrep_node::check::{Report, Verdict, check, check_with_extensions};
use std::fmt::Write;
use std::path::{Path, PathBuf};

/// Flags of `sqlrep check`.
#[derive(Args, Clone, Debug)]
pub(crate) struct CheckArguments {
    /// Data directory of a stopped node. It is not modified
    #[arg(value_name = "DIR", required_unless_present = "cluster")]
    pub(crate) directory: Option<PathBuf>,

    /// Compare the checksums of all nodes of a running cluster. A node that differs then verifies
    /// and repairs its data
    #[arg(long, conflicts_with = "directory")]
    pub(crate) cluster: bool,

    /// SQLite extensions that the database uses, as for `sqlrep node`. Default: none; the tables
    /// that need them are checked only by their page hashes
    #[arg(
        long,
        value_name = "PATH,…",
        value_delimiter = ',',
        conflicts_with = "cluster"
    )]
    pub(crate) extensions_path: Vec<PathBuf>,

    #[command(flatten)]
    pub(crate) node: NodeAddress,

    /// Print JSON. Default: one line for each part that is checked
    #[arg(long)]
    pub(crate) json: bool,
}

pub(crate) fn run(arguments: &CheckArguments) -> Exit {
    let done = match &arguments.directory {
        Some(directory) => waiting::show("checking", || {
            check_directory(directory, &arguments.extensions_path, arguments.json)
        }),
        None => match arguments.node.client() {
            Ok(client) => waiting::show("checking", || check_cluster(&client, arguments.json)),
            Err(exit) => return exit,
        },
    };
    let printed = done.and_then(|(exit, text)| match terminal::out(&text) {
        Ok(()) => Ok(exit),
        Err(error) => Err((Exit::Failed, error.to_string())),
    });
    printed.unwrap_or_else(|(exit, error)| {
        terminal::error(error);
        exit
    })
}

/// The exit code, together with either the output or the error message.
type CheckResult = Result<(Exit, String), (Exit, String)>;

fn check_directory(directory: &Path, extensions: &[PathBuf], as_json: bool) -> CheckResult {
    if directory.is_file() {
        let file = directory.display();
        let text = format!(
            "{file} is a file, not a node's data directory; check a SQLite file with PRAGMA \
             integrity_check, or a running cluster with --cluster"
        );
        return Err((Exit::DirectoryRejected, text));
    }
    let report = if extensions.is_empty() {
        check(directory)
    } else {
        let scratch = tempfile::tempdir().map_err(|error| {
            let text = format!("failed to create a temporary directory: {error}");
            (Exit::Failed, text)
        })?;
        check_with_extensions(directory, extensions, scratch.path())
    };
    let report = report.map_err(|error| match error {
        NodeError::Extension { .. } => (Exit::Failed, error.to_string()),
        _ => (Exit::DirectoryRejected, error.to_string()),
    })?;
    let (exit, verdict) = match report.verdict() {
        Verdict::Ok | Verdict::Note => (Exit::Ok, "sound"),
        Verdict::Damaged => (Exit::Corrupt, "damaged"),
        _ => (Exit::Failed, "unknown"),
    };
    let text = if as_json {
        let parts = serde_json::to_value(&report.parts);
        let parts = parts.map_err(|error| (Exit::Failed, error.to_string()))?;
        let advice = report.advice();
        let all = json!({ "verdict": verdict, "parts": parts, "advice": advice });
        format!("{all:#}\n")
    } else {
        lines(&report, verdict)
    };
    Ok((exit, text))
}

/// Formats one line for each part, followed by the overall result.
fn lines(report: &Report, verdict: &str) -> String {
    let mut text = String::new();
    let mut line = |part: &str, verdict: &str, what: &str| {
        writeln!(text, "{part:<17} {verdict:<8} {what}").expect("writing to a String can't fail");
    };
    for part in &report.parts {
        let verdict = match part.verdict {
            Verdict::Ok => "ok",
            Verdict::Note => "note",
            Verdict::Damaged => "damaged",
            _ => "unknown",
        };
        line(&part.part, verdict, &escape_control(&part.text));
    }
    line("directory", verdict, "");
    for advice in report.advice() {
        writeln!(text, "{:<17} {advice}", "to do").expect("writing to a String can't fail");
    }
    text.trim_end().to_owned() + "\n"
}

fn check_cluster(client: &Client, as_json: bool) -> CheckResult {
    let comparison = client.json("/v1/check");
    let comparison = comparison.map_err(|error: ClientError| (Exit::Failed, error.to_string()))?;
    let exit = match comparison.get("equal") {
        Some(Value::Bool(true)) => Exit::Ok,
        Some(Value::Bool(false)) => Exit::Corrupt,
        _ => Exit::Failed,
    };
    let text = if as_json {
        format!("{comparison:#}\n")
    } else {
        format_comparison(&comparison)
    };
    Ok((exit, text))
}

/// Formats the overall result, followed by one line for each node.
fn format_comparison(comparison: &Value) -> String {
    let index = match comparison.get("index").and_then(Value::as_u64) {
        Some(index) => format!("at entry {index}"),
        None => "before the first entry".to_owned(),
    };
    let verdict = match comparison.get("equal").and_then(Value::as_bool) {
        Some(true) => "all replicas are equal",
        Some(false) => {
            "replicas differ; each node that differs is now verifying its data (see `suspected` \
             in its status)"
        }
        None => "it isn't known whether all replicas are equal",
    };
    let mut text = format!("{index}: {verdict}\n");
    let nodes = comparison.get("nodes").and_then(Value::as_array);
    for node in nodes.into_iter().flatten() {
        let field = |name| node.get(name).and_then(Value::as_str);
        let state = match (
            field("checksum"),
            node.get("in_service").and_then(Value::as_bool),
        ) {
            (Some(checksum), _) => checksum,
            (None, Some(true)) => "has no checksum for this entry",
            (None, Some(false)) => "is out of service",
            (None, None) => "was not queried or did not respond",
        };
        let id = escape_control(field("id").unwrap_or("-"));
        writeln!(text, "node {id:<12} {}", escape_control(state))
            .expect("writing to a String can't fail");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comparison_has_one_line_per_node() {
        let comparison = json!({"index": 7, "equal": null, "nodes": [
            {"id": "1", "checksum": "00000000000000c5", "in_service": true},
            {"id": "2", "checksum": null, "in_service": null},
            {"id": "3", "checksum": null, "in_service": false},
        ]});
        let text = format_comparison(&comparison);
        assert!(text.starts_with("at entry 7: it isn't known"), "{text}");
        assert!(
            text.contains("node 1            00000000000000c5\n"),
            "{text}"
        );
        assert!(text.contains("did not respond") && text.ends_with("out of service\n"));
        assert_eq!(format_comparison(&json!({})).lines().count(), 1);
    }
}
