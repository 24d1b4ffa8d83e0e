//! The `sqlrep` command: flags, environment and file into settings; text for people; exit codes. It holds no logic of
//! the database.
//!
//! | command | does |
//! | --- | --- |
//! | `sqlrep node` | runs one node |
//! | `sqlrep cluster` | runs a cluster on this machine, to try things |
//! | `sqlrep rqlited` | runs one node by rqlited's command line |
//! | `sqlrep shell` | speaks SQL to a node |
//! | `sqlrep status` | tells how a node and its cluster are |
//! | `sqlrep nodes` | lists the members of a cluster, and changes them |
//! | `sqlrep settings` | tells a cluster's settings, and changes its limits |
//! | `sqlrep password` | hashes a password for the file of users |
//! | `sqlrep backup`, `sqlrep load` | a whole database out of a cluster, and into one |
//! | `sqlrep replicate` | copies a database that another program writes, continuously |
//! | `sqlrep restore`, `sqlrep backups` | a database out of a replica that Litestream or sqlrep wrote |
//! | `sqlrep check` | checks a data directory offline, or whether all replicas are equal |
//! | `sqlrep bench` | measures a part of sqlrep on this machine |
//!
//! Results go to standard output, messages and logs to standard error. How a process ends is told by its
//! [`Exit`] code:
//!
//! | code | meaning |
//! | --- | --- |
//! | 0 | done, or stopped on request |
//! | 1 | failed while running |
//! | 2 | wrong flag, environment variable or configuration file |
//! | 3 | data directory refused |
//! | 4 | address can't be listened on |
//! | 5 | write or fsync failed |
//! | 6 | corruption found |
//! | 7 | Raft stopped |
#![forbid(unsafe_code)]

mod address;
mod arguments;
mod bench;
mod check;
mod client;
mod cluster;
mod exit;
mod files;
mod https;
mod logging;
mod node;
mod nodes;
mod password;
mod recover;
mod remote;
mod replicas;
mod rqlited;
mod secrets;
mod settings;
mod shell;
mod signals;
mod status;
mod terminal;
mod text;
mod units;
mod usage;

pub use exit::Exit;

use arguments::{Command, Program};
use clap::CommandFactory;
use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

/// Runs the command that `args`, the program's name first, ask for.
pub fn run(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    run_command(args).into()
}

fn run_command(args: impl IntoIterator<Item = OsString>) -> Exit {
    let args: Vec<OsString> = args.into_iter().collect();
    let program = args.first().map(Path::new).and_then(Path::file_name);
    if program.is_some_and(|name| name == "rqlited") {
        let words = args.iter().skip(1);
        let words: Vec<String> = words.map(|word| word.to_string_lossy().into()).collect();
        return rqlited::run(&words);
    }
    let program: Program = match usage::parse(Program::command(), replicas::with_dashes(args)) {
        Ok(program) => program,
        Err(exit) => return exit,
    };
    match program.command {
        Command::Node(command) => node::run(&command),
        Command::Rqlited { words } => rqlited::run(&words),
        Command::Cluster(arguments) => cluster::run(&arguments),
        Command::Shell(arguments) => shell::run(&arguments),
        Command::Status(arguments) => status::run(&arguments),
        Command::Nodes(arguments) => nodes::run(&arguments),
        Command::Settings(arguments) => settings::run(&arguments),
        Command::Password => password::run(),
        Command::Backup(arguments) => files::backup(&arguments),
        Command::Load(arguments) => files::load(&arguments),
        Command::Replicate(arguments) => replicas::replicate(&arguments),
        Command::Restore(arguments) => replicas::restore(&arguments),
        Command::Backups(arguments) => replicas::backups(&arguments),
        Command::Databases(arguments) => replicas::databases(&arguments),
        Command::Check(arguments) => check::run(&arguments),
        Command::Recover(arguments) => recover::run(&arguments),
        Command::Bench(arguments) => bench::run(&arguments),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ends(args: &[&str]) -> Exit {
        run_command(args.iter().map(OsString::from))
    }

    #[test]
    fn help_is_a_result_and_wrong_usage_is_not() {
        assert_eq!(ends(&["sqlrep", "--version"]), Exit::Ok);
        assert_eq!(ends(&["sqlrep", "node", "--help"]), Exit::Ok);
        assert_eq!(ends(&["sqlrep"]), Exit::Usage);
        assert_eq!(ends(&["sqlrep", "knots"]), Exit::Usage);
        assert_eq!(
            ends(&["sqlrep", "node", "--data-dir=x", "--mode=paper"]),
            Exit::Usage
        );
    }

    fn for_each_command(command: &clap::Command, visit: &mut impl FnMut(&clap::Command)) {
        visit(command);
        for subcommand in command.get_subcommands() {
            for_each_command(subcommand, visit);
        }
    }

    #[test]
    fn all_help_fits_in_100_columns() {
        let mut program = usage::configure(Program::command());
        program.build();
        for_each_command(&program, &mut |command| {
            let mut command = command.clone();
            let help = format!("{}{}", command.render_long_help(), command.render_help());
            for line in help.lines() {
                assert!(line.chars().count() <= 100, "{line}");
            }
        });
    }

    #[test]
    fn the_duration_and_size_flags_of_all_commands_take_units() {
        for_each_command(&Program::command(), &mut |command| {
            for argument in command.get_arguments() {
                let values: &[_] = match argument.get_value_names() {
                    Some([name]) if name == "DURATION" => &["1m30s", "1.5s"],
                    Some([name]) if name == "SIZE" => &["256MiB", "268435456"],
                    _ => continue,
                };
                let parser =
                    clap::Arg::new("value").value_parser(argument.get_value_parser().clone());
                for value in values {
                    let probe = clap::Command::new("probe").arg(parser.clone());
                    let parsed = probe.try_get_matches_from(["probe", value]);
                    assert!(parsed.is_ok(), "{}={value}", argument.get_id());
                }
            }
        });
    }
}
