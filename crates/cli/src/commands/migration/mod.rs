//! `sqlrep db migrate`: runs a script, or a directory of scripts, once on each database.
//!
//! One request checks the database's progress, runs a script and records it. Repeating it is
//! therefore safe, and an interrupted client leaves no transaction open.

mod cascades;
mod copies;
mod database;
mod down;
mod foreign_keys;
mod gaps;
mod history;
mod layout;
mod names;
mod step;
mod steps;
#[cfg(test)]
mod tests;
mod text;
mod transaction;
mod version;
mod violations;

use crate::client::Client;
use crate::client::each::{Each, exit_code};
use crate::client::remote::DatabaseAddress;
use crate::exit::Exit;
use crate::output::terminal;
use clap::{Args, ValueEnum};
use database::{Remote, Retries};
use history::History;
use std::path::PathBuf;
use version::Versioned;

/// Flags of `sqlrep db migrate`.
#[derive(Args, Clone, Debug)]
pub(crate) struct MigrateArguments {
    /// Directory of numbered SQL scripts, or one script
    path: PathBuf,

    /// For a database that has tables but no record of migrations: the name or number of the last
    /// migration that it already has, or "none"
    #[arg(long, value_name = "MIGRATION", conflicts_with = "to_version")]
    baseline: Option<String>,

    /// Show which migrations would run, and change nothing
    #[arg(long)]
    dry_run: bool,

    /// Run each script with this setting and ignore its own PRAGMA foreign_keys, as SQLite does in
    /// a transaction. Default: chosen for each script, and off for one that rebuilds a table
    #[arg(long, value_name = "SETTING", ignore_case = true)]
    foreign_keys: Option<Switch>,

    /// For one script: the user_version that it leads to. A database that has reached it is skipped
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    to_version: Option<i32>,

    /// The user_version that the script needs. Default: the one before --to-version
    #[arg(long, value_name = "N", requires = "to_version")]
    from_version: Option<i32>,

    /// Print a line of JSON for each database. Default: text
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    node: DatabaseAddress,

    #[command(flatten)]
    each: Each,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Switch {
    On,
    Off,
}

enum Source {
    Script(Versioned),
    Directory(History),
}

pub(crate) fn run(arguments: &MigrateArguments) -> Result<Exit, Exit> {
    let source = read(arguments).map_err(|why| {
        terminal::error(format_args!("{}: {why}", arguments.path.display()));
        Exit::Usage
    })?;
    let retries = &Retries::new();
    let migrate = |client: &Client, name: Option<&str>| {
        let database = Remote {
            client,
            retries,
            name,
        };
        match &source {
            Source::Script(script) => script.run(&database, arguments.dry_run),
            Source::Directory(history) => history.run(&database, arguments.dry_run),
        }
    };
    let client = arguments.node.client()?.unlimited();
    if arguments.each.is_given() {
        let selection = arguments.each.select(client);
        return Ok(exit_code(selection.and_then(|all| {
            all.run_and_print(arguments.json, |client, name| migrate(client, Some(name)))
        })));
    }
    Ok(terminal::print_result(migrate(&client, None).map(
        |done| match arguments.json {
            true => format!("{}\n", done.json),
            false => format!("{}\n", done.text),
        },
    )))
}

fn read(arguments: &MigrateArguments) -> Result<Source, String> {
    let path = &arguments.path;
    let keys = arguments.foreign_keys.map(|it| it == Switch::On);
    let metadata = path.metadata().map_err(|error| error.to_string())?;
    match (
        metadata.is_dir(),
        arguments.to_version,
        arguments.from_version,
    ) {
        (true, None, None) => {
            History::read(path, arguments.baseline.as_deref(), keys).map(Source::Directory)
        }
        (true, ..) => Err("a directory takes neither --to-version nor --from-version".to_owned()),
        (false, None, _) => {
            Err("pass --to-version with one script, or name a directory".to_owned())
        }
        (false, Some(to), Some(from)) if from >= to => {
            Err("--from-version must be lower than --to-version".to_owned())
        }
        (false, Some(to), from) => {
            let file = text::read_file(path).map_err(|error| error.to_string())?;
            Versioned::read(&file, from.unwrap_or(to - 1), to, keys).map(Source::Script)
        }
    }
}
