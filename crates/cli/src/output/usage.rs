//! The presentation of help texts and usage errors.

use crate::exit::Exit;
use crate::output::{secrets, terminal};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, FromArgMatches};
use sqlrep_lexer::shorten_message;
use std::ffi::OsString;

/// Help texts are wrapped at this column, or earlier on a narrower terminal.
const HELP_COLUMNS_MAX: usize = 100;

/// Parses `words`, which start with the program name. If they are invalid or ask for help, prints
/// the message and returns the exit code.
pub(crate) fn parse<T: FromArgMatches>(
    command: Command,
    words: impl IntoIterator<Item = OsString>,
) -> Result<T, Exit> {
    let mut command = configure(command);
    let words = Vec::from_iter(words);
    let matches = command.try_get_matches_from_mut(&words);
    let mut matches = matches.map_err(|mut error| {
        if let Some(tip) = words.get(1).and_then(|name| tip(name.to_str()?, &error)) {
            error.remove(ContextKind::SuggestedSubcommand);
            error.insert(
                ContextKind::Suggested,
                ContextValue::StyledStrs(vec![tip.into()]),
            );
        }
        report(&error)
    })?;
    T::from_arg_matches_mut(&mut matches).map_err(|error| report(&error.format(&mut command)))
}

/// Returns advice for a command line that suggests a wrong idea of what `command` does.
fn tip(command: &str, error: &clap::Error) -> Option<&'static str> {
    let word = error
        .get(ContextKind::InvalidArg)
        .map(ToString::to_string)
        .unwrap_or_default();
    let is_surplus = error.kind() == ErrorKind::UnknownArgument && !word.starts_with('-');
    let subcommand = error
        .get(ContextKind::InvalidSubcommand)
        .map(ToString::to_string);
    let is_missing = error.kind() == ErrorKind::MissingRequiredArgument;
    Some(match command {
        "serve" | "server" | "start" => {
            "sqlrep node runs a node, and sqlrep cluster a trial cluster"
        }
        "sql" | "query" | "exec" => "to run SQL, use sqlrep shell -c SQL",
        "dump" => "to write a SQL script, use sqlrep export FILE.sql",
        "backup" | "export" if is_surplus => {
            "to back up a local SQLite file, use sqlrep replicate FILE URL"
        }
        "restore" if word == "--addr" => {
            "this writes a local file; sqlrep rewind and sqlrep load change a cluster"
        }
        "restore" if is_surplus => "name the output file with -o FILE",
        "shell" if is_surplus => {
            "pass SQL with -c, a node with --addr, and a named database with --database; open a \
             mount with sqlrep run sqlite3 FILE"
        }
        "nodes" if ["add", "join"].contains(&&*subcommand.unwrap_or_default()) => {
            "to add a node, start it with --join and a member's Raft address"
        }
        "password" if is_surplus => {
            "this reads a password, and prints its hash for the users file of --auth"
        }
        "node" if is_surplus => {
            "pass the directory with --data-dir, and a switch's value as in --databases=true"
        }
        "mount" | "fuse" if is_missing => {
            "this needs a node that runs with --mount MARKER; most programs can use sqlrep run"
        }
        _ => return None,
    })
}

/// Applies the help settings that all commands share.
pub(crate) fn configure(command: Command) -> Command {
    secrets::hide_environment(command).max_term_width(HELP_COLUMNS_MAX)
}

/// Prints a message from clap and returns the exit code. Help and version output count as success,
/// and anything else as a usage error.
fn report(error: &clap::Error) -> Exit {
    let message = error.to_string();
    let shown = safe_to_show(&message);
    if error.use_stderr() && shown != message && !is_help(error) {
        terminal::note(&shown);
        return Exit::Usage;
    }
    let printed = error.print();
    match (error.use_stderr(), printed) {
        (true, _) => Exit::Usage,
        (false, Ok(())) => Exit::Ok,
        (false, Err(_)) => Exit::Failed,
    }
}

/// Returns whether `error` is the help that a command prints if it lacks its arguments.
fn is_help(error: &clap::Error) -> bool {
    error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
}

/// Removes secrets and the middle of a huge value from a usage error.
fn safe_to_show(message: &str) -> String {
    shorten_message(secrets::redact(message)).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_usage_error_quotes_only_the_ends_of_a_huge_value() {
        let message = format!("invalid value '{}' for '--memory'", "9".repeat(50_000));
        let shown = safe_to_show(&message);
        assert!(shown.len() < 2000 && shown.ends_with("for '--memory'"));
    }
}
