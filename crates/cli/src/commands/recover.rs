//! `sqlrep recover`: shows or skips the log entry that crashed a node on its last start, or turns a
//! surviving node into a new cluster after quorum loss.
//!
//! | Exit code | Meaning |
//! | --- | --- |
//! | 0 | The entry was shown, or the change was recorded |
//! | 3 | The directory isn't a data directory or is in use, or the entry doesn't exist |

use crate::exit::Exit;
use crate::output::terminal::{self, escape_control};
use clap::Args;
use jiff::Timestamp;
use serde_json::{Value, json};
use sqlrep_core::LogIndex;
use sqlrep_node::recovery::{Survivor, Suspect, crashing_entry, force_new_cluster, skip_entry};
use std::fmt::Write;
use std::path::PathBuf;

/// Maximum number of statements that are shown, and maximum number of characters shown for each.
const STATEMENTS_MAX: usize = 5;
const CHARS_MAX: usize = 200;

/// Flags of `sqlrep recover`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RecoverArguments {
    /// Data directory of a stopped node
    #[arg(value_name = "DIR")]
    pub(crate) directory: PathBuf,

    /// Skip the log entry with this index on all future starts. Run this on every node before you
    /// start any of them. Default: only show the entry that caused the crash
    #[arg(long, visible_alias = "skip", value_name = "ENTRY")]
    pub(crate) pass_over: Option<u64>,

    /// After a permanent loss of quorum, form a new cluster from this node's data alone. Writes
    /// that this node has not synced are lost
    #[arg(long, conflicts_with = "pass_over")]
    pub(crate) new_cluster: bool,

    /// Print JSON. Default: text
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(arguments: &RecoverArguments) -> Exit {
    let directory = &arguments.directory;
    let done = match arguments.pass_over {
        None if arguments.new_cluster => force_new_cluster(directory)
            .map(|survivor| (describe_new_cluster(&survivor), survivor_json(&survivor))),
        Some(index) => skip_entry(directory, LogIndex(index))
            .map(|suspect| (describe_skip(&suspect), entry_json(Some(&suspect), true))),
        None => crashing_entry(directory)
            .map(|it| (describe_crash(it.as_ref()), entry_json(it.as_ref(), false))),
    };
    let done = done.map(|(text, json)| match arguments.json {
        true => format!("{json:#}\n"),
        false => text,
    });
    let printed = match done {
        Ok(text) => terminal::out(&text).map_err(|error| (Exit::Failed, error.to_string())),
        Err(error) => Err((Exit::DirectoryRejected, error.to_string())),
    };
    match printed {
        Ok(()) => Exit::Ok,
        Err((exit, error)) => {
            terminal::error(error);
            exit
        }
    }
}

fn survivor_json(survivor: &Survivor) -> Value {
    json!({
        "node": survivor.node.to_string(),
        "cluster": survivor.clusters[1].to_string(),
        "replaced_cluster": survivor.clusters[0].to_string(),
        "last_index": survivor.last.map(|last| last.index.0),
        "last_write_ms": survivor.written.map(|at| at.0),
    })
}

fn entry_json(suspect: Option<&Suspect>, is_skipped: bool) -> Value {
    let entry = suspect.map(|Suspect { id, requests }| {
        let statements = requests.iter().flat_map(|request| &request.statements);
        let statements = Vec::from_iter(statements.map(|statement| &*statement.sql));
        json!({ "index": id.index.0, "term": id.term.0, "statements": statements })
    });
    json!({ "entry": entry, "skipped": is_skipped })
}

fn describe_new_cluster(survivor: &Survivor) -> String {
    let Survivor {
        node,
        clusters: [before, now],
        last,
        written,
    } = survivor;
    let last = last.map_or(LogIndex(0), |last| last.index);
    let written = written.and_then(|at| i64::try_from(at.0).ok());
    let written = written.and_then(|at| Timestamp::from_millisecond(at).ok());
    let until = match written {
        Some(at) => format!("entry {last}; its newest request was made at {at}"),
        None => format!("entry {last}; its log contains no requests"),
    };
    format!(
        "node {node} is now the only member of cluster {now}, which replaces cluster {before}.\n\
         It has all writes up to {until}.\n\
         Writes that were acknowledged after that entry are lost.\n\
         Start this node with its usual command line. Then start the other nodes with empty data \
         directories,\n\
         and with this node's address in --join. Keep nodes with their old data stopped.\n"
    )
}

fn describe_crash(suspect: Option<&Suspect>) -> String {
    let Some(suspect) = suspect else {
        return "no start of this node has crashed while applying the log\n".to_owned();
    };
    let index = suspect.id.index;
    format!(
        "the last start crashed while applying entry {index} of term {}:\n{}\
         If every start crashes at this entry, stop all nodes, run\n  \
         sqlrep recover --pass-over {index} DIR\n\
         on each of them, and start them again. The entry then has no effect.\n",
        suspect.id.term,
        statements(suspect)
    )
}

fn describe_skip(suspect: &Suspect) -> String {
    format!(
        "entry {} of term {} will be skipped on all future starts:\n{}\
         Run the same command on all other nodes before you start any node.\n",
        suspect.id.index,
        suspect.id.term,
        statements(suspect)
    )
}

fn statements(suspect: &Suspect) -> String {
    let all = || suspect.requests.iter().flat_map(|one| &one.statements);
    let mut text = String::new();
    for statement in all().take(STATEMENTS_MAX) {
        let sql: String = statement.sql.chars().take(CHARS_MAX).collect();
        let end = if sql.len() < statement.sql.len() {
            "…"
        } else {
            ""
        };
        writeln!(text, "  {}{end}", escape_control(&sql)).expect("writing to a String can't fail");
    }
    let more = all().count().saturating_sub(STATEMENTS_MAX);
    if more > 0 {
        writeln!(text, "  and {more} more").expect("writing to a String can't fail");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_core::{EntryId, Term};
    use sqlrep_sql::Request;

    #[test]
    fn an_entry_is_described_by_its_first_statements() {
        let long = "x".repeat(CHARS_MAX + 1);
        let suspect = Suspect {
            id: EntryId {
                index: LogIndex(4711),
                term: Term(3),
            },
            requests: vec![
                Request::execute(long),
                Request::execute("SELECT '\x1b[31m'"),
            ],
        };
        let text = describe_crash(Some(&suspect));
        assert!(text.contains("entry 4711 of term 3"), "{text}");
        assert!(text.contains("--pass-over 4711"), "{text}");
        assert!(text.contains("x…\n") && !text.contains('\x1b'), "{text}");
        let entry = &entry_json(Some(&suspect), false)["entry"];
        assert_eq!(entry["index"], 4711);
        assert_eq!(entry["statements"][0], "x".repeat(CHARS_MAX + 1));
        let many = Suspect {
            requests: vec![Request::execute("SELECT 1"); STATEMENTS_MAX + 2],
            ..suspect
        };
        assert!(describe_skip(&many).contains("  and 2 more\n"));
        assert!(describe_crash(None).starts_with("no start"));
    }
}
