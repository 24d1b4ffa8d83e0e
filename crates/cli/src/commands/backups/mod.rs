//! `sqlrep replicate`, `restore`, `backups` and `databases`: Litestream-compatible commands for
//! continuous backups. Litestream calls a backup a *replica*.
//!
//! As in Litestream, long flags may be written with a single dash.

mod arguments;
mod databases;
mod discovery;
mod duplicates;
mod follow;
mod followed;
mod health;
mod integrity;
mod key;
mod list;
mod machine;
mod metrics;
mod named;
mod overwrite;
mod replicate;
mod replications;
mod resolve;
mod restore;
mod rewind;
mod time;

pub(crate) use arguments::{
    BackupsArguments, ConfigArguments, DatabasesArguments, ReplicateArguments, RestoreArguments,
};
pub(crate) use databases::{run as databases, status};
pub(crate) use key::{KeyArgument, read_key};
pub(crate) use list::{key_table, run as backups};
pub(crate) use machine::{node_variables, variable};
pub(crate) use replicate::run as replicate;
pub(crate) use restore::run as restore;
pub(crate) use rewind::{RewindArguments, run as rewind};
pub(crate) use time::parse_time;

use crate::exit::Exit;
use crate::output::terminal;
use sqlrep_backup::BackupError;
use std::ffi::OsString;
use std::io;
use std::path::Path;

/// The commands whose long flags may have a single dash.
const COMMANDS: [&str; 6] = [
    "restore",
    "backups",
    "ltx",
    "databases",
    "replicate",
    "status",
];

/// Adds a second dash to long flags: `-timestamp` becomes `--timestamp`, but `-o` is unchanged.
pub(crate) fn normalize_dashes(words: Vec<OsString>) -> Vec<OsString> {
    let command = words.get(1).and_then(|word| word.to_str());
    if !command.is_some_and(|command| COMMANDS.contains(&command)) {
        return words;
    }
    let mut ended = false;
    let doubled = words.into_iter().map(|word| {
        ended |= word == "--";
        let name = word.to_str().and_then(|word| word.strip_prefix('-'));
        let is_long = name.is_some_and(|name| {
            name.len() > 1 && name.starts_with(|letter: char| letter.is_ascii_alphabetic())
        });
        if !is_long || ended {
            return word;
        }
        let mut doubled = OsString::from("-");
        doubled.push(word);
        doubled
    });
    doubled.collect()
}

/// Runs `work` on a new runtime. On failure, prints the error and returns the exit code.
fn block_on<T>(work: impl Future<Output = Result<T, BackupError>>) -> Result<T, Exit> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .max_blocking_threads(sqlrep_backup::limit_blocking_jobs())
        .enable_all()
        .build();
    match runtime {
        Ok(runtime) => runtime.block_on(work).map_err(|error| report_error(&error)),
        Err(error) => {
            terminal::error(error);
            Err(Exit::Failed)
        }
    }
}

/// Returns a `map_err` adapter for I/O errors on the file at `path`.
fn local_error(path: &Path) -> impl Fn(io::Error) -> BackupError {
    move |source| BackupError::Local {
        path: path.display().to_string(),
        source,
    }
}

/// Converts an error of the operating system that concerns no particular file.
fn os_error(error: io::Error) -> BackupError {
    BackupError::Unknown {
        what: error.to_string(),
    }
}

/// Prints an error and returns its exit code.
fn report_error(error: &BackupError) -> Exit {
    terminal::error(error);
    match error {
        BackupError::Settings { .. } => Exit::Usage,
        BackupError::Damaged { .. } | BackupError::Missing { .. } => Exit::Corrupt,
        _ => Exit::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_may_have_one_dash() {
        let doubled = |line: &str| {
            let words = line.split(' ').map(OsString::from).collect();
            let words = normalize_dashes(words)
                .into_iter()
                .map(|word| word.into_string().unwrap());
            words.collect::<Vec<_>>().join(" ")
        };
        for (given, meant) in [
            (
                "sqlrep restore -o x -txid 1 -config=c db",
                "sqlrep restore -o x --txid 1 --config=c db",
            ),
            (
                "sqlrep restore --force -- -odd",
                "sqlrep restore --force -- -odd",
            ),
            ("sqlrep ltx -level 0 db", "sqlrep ltx --level 0 db"),
            ("sqlrep shell -command x", "sqlrep shell -command x"),
        ] {
            assert_eq!(doubled(given), meant);
        }
    }
}
