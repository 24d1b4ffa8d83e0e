//! `sqlrep recover`: which entry of the log ended the last start, and the decision to pass over it; or a survivor that goes on alone.
//!
//! | exit | |
//! | --- | --- |
//! | 0 | told, or decided |
//! | 3 | not one of ours, a node runs on it, or there is no such entry |

use crate::exit::Exit;
use crate::terminal::{self, harmless};
use clap::Args;
use jiff::Timestamp;
use sqlrep_core::LogIndex;
use sqlrep_node::recovery::{Survivor, Suspect, named, pass_over, survive};
use std::fmt::Write;
use std::path::PathBuf;

/// Statements that are shown, and letters of each.
const SHOWN: usize = 5;
const LETTERS_MAX: usize = 200;

/// Flags of `sqlrep recover`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RecoverArguments {
    /// Data directory of a node that doesn't run
    #[arg(value_name = "DIR")]
    pub(crate) directory: PathBuf,

    /// Skip this entry from the next start on. To be run for every node, before any is started. Default: only show it
    #[arg(long, value_name = "ENTRY")]
    pub(crate) pass_over: Option<u64>,

    /// Go on without the other nodes, whose majority is lost for good: what this one has is the database then
    #[arg(long, conflicts_with = "pass_over")]
    pub(crate) new_cluster: bool,
}

pub(crate) fn run(arguments: &RecoverArguments) -> Exit {
    let directory = &arguments.directory;
    let done = match arguments.pass_over {
        None if arguments.new_cluster => survive(directory).map(|survivor| alone(&survivor)),
        Some(index) => pass_over(directory, LogIndex(index)).map(|suspect| decided(&suspect)),
        None => named(directory).map(|suspect| told(suspect.as_ref())),
    };
    let printed = match done {
        Ok(text) => terminal::out(&text).map_err(|error| (Exit::Failed, error.to_string())),
        Err(error) => Err((Exit::DirectoryRefused, error.to_string())),
    };
    match printed {
        Ok(()) => Exit::Ok,
        Err((exit, error)) => {
            terminal::error(error);
            exit
        }
    }
}

fn alone(survivor: &Survivor) -> String {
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
        Some(at) => format!("entry {last}; the newest request in it is of {at}"),
        None => format!("entry {last}; there is no request in it"),
    };
    format!(
        "node {node} goes on alone: its cluster {before} is cluster {now} now.\n\
         It has everything up to {until}. What was acknowledged later is lost.\n\
         Start it by the line that started it. Start the other nodes with empty data directories: they join it.\n\
         With their old data they are refused.\n"
    )
}

fn told(suspect: Option<&Suspect>) -> String {
    let Some(suspect) = suspect else {
        return "no start of this node ended while it applied its log\n".to_owned();
    };
    let index = suspect.id.index;
    format!(
        "the last start ended while it applied entry {index} of term {}:\n{}\
         If every start ends there, stop all nodes, say on each of them\n  \
         sqlrep recover --pass-over {index} DIR\nand start them again. Nothing of the entry is done then.\n",
        suspect.id.term,
        statements(suspect)
    )
}

fn decided(suspect: &Suspect) -> String {
    format!(
        "entry {} of term {} is passed over from the next start on:\n{}Say the same on all other nodes before you start any.\n",
        suspect.id.index,
        suspect.id.term,
        statements(suspect)
    )
}

fn statements(suspect: &Suspect) -> String {
    let all = || suspect.requests.iter().flat_map(|one| &one.statements);
    let mut text = String::new();
    for statement in all().take(SHOWN) {
        let sql: String = statement.sql.chars().take(LETTERS_MAX).collect();
        let end = if sql.len() < statement.sql.len() {
            "…"
        } else {
            ""
        };
        writeln!(text, "  {}{end}", harmless(&sql)).expect("a String takes any text");
    }
    let more = all().count().saturating_sub(SHOWN);
    if more > 0 {
        writeln!(text, "  and {more} more").expect("a String takes any text");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_core::{EntryId, Term};
    use sqlrep_sql::Request;

    #[test]
    fn an_entry_is_told_by_its_first_statements() {
        let long = "x".repeat(LETTERS_MAX + 1);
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
        let text = told(Some(&suspect));
        assert!(text.contains("entry 4711 of term 3"), "{text}");
        assert!(text.contains("--pass-over 4711"), "{text}");
        assert!(text.contains("x…\n") && !text.contains('\x1b'), "{text}");
        let many = Suspect {
            requests: vec![Request::execute("SELECT 1"); SHOWN + 2],
            ..suspect
        };
        assert!(decided(&many).contains("  and 2 more\n"));
        assert!(told(None).starts_with("no start"));
    }
}
