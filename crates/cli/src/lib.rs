//! The `sqlrep` binary: its commands, and the supervisor of the programs that it runs. The server
//! itself is in `sqlrep-server`.
//!
//! A module uses only those that follow it in this table.
//!
//! | Module | Contents |
//! | --- | --- |
//! | `command_line` | The list of commands, and the help |
//! | `commands` | The arguments and the work of each command |
//! | `supervisor` | Runs the program of `sqlrep mount` or of a singleton, or steers a service |
//! | `services` | The set-up of the applications' services |
//! | `systemd` | Units, and `systemctl` |
//! | `client` | Selects a node, logs in and sends requests |
//! | `output` | Results, messages, progress and logs |
//! | `flags` | Flags and types of values that several commands share |
//! | `exit` | The exit codes, which [`Exit`] lists |
//!
//! Results go to standard output, and messages and logs to standard error.
#![forbid(unsafe_code)]

mod client;
mod command_line;
mod commands;
mod exit;
mod flags;
mod output;
mod services;
#[cfg(test)]
mod source_commit;
#[cfg(target_os = "linux")]
mod supervisor;
mod systemd;

#[doc(hidden)]
pub use commands::node::set_page_release;
pub use exit::Exit;

use clap::{CommandFactory, FromArgMatches};
use command_line::arguments::{Command, Program};
use command_line::{flag_order, help};
use commands::{
    activity, backups, bench, changes, check, cluster, copy_binary, db, files, health, init,
    library, mount, node, nodes, package_files, password, recover, rqlited, service, settings,
    shell, status, users,
};
use output::{logging, usage};
use sqlrep_disk::descriptors;
use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

/// Runs the command line in `args`, which starts with the program name.
pub fn run(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let _flush = FlushLog;
    run_command(args).into()
}

/// Writes the rest of the log when it is dropped, and thus after a panic too.
struct FlushLog;

impl Drop for FlushLog {
    fn drop(&mut self) {
        logging::flush_before_exit();
    }
}

/// Rewrites the spellings that clap can't express.
fn normalize(program: &clap::Command, words: Vec<OsString>) -> Vec<OsString> {
    backups::normalize_dashes(flag_order::normalize(program, words))
}

/// Parses the command line, or prints the help or a usage error.
fn parse(args: Vec<OsString>) -> Result<Program, Exit> {
    let command = Program::command();
    let words = normalize(&command, args);
    // Preparing the help takes longer than most commands, so that is left to a second attempt.
    let matches = command.try_get_matches_from(&words);
    let parsed = matches.and_then(|mut matches| Program::from_arg_matches_mut(&mut matches));
    parsed.or_else(|_| usage::parse(help::complete(Program::command()), words))
}

fn run_command(args: impl IntoIterator<Item = OsString>) -> Exit {
    let args: Vec<OsString> = args.into_iter().collect();
    let program = args.first().map(Path::new).and_then(Path::file_name);
    if program.is_some_and(|name| name == "rqlited") {
        let words = args.iter().skip(1);
        let words: Vec<String> = words.map(|word| word.to_string_lossy().into()).collect();
        descriptors::raise_limit();
        return rqlited::run(&words, Program::command);
    }
    let program = match parse(args) {
        Ok(program) => program,
        Err(exit) => return exit,
    };
    // These commands start the application, which keeps the limit that it was given.
    if !matches!(program.command, Command::Run(_) | Command::Mount(_)) {
        descriptors::raise_limit();
    }
    match program.command {
        Command::Init(arguments) => init::run(&arguments),
        Command::Node(command) => node::run(&command, Program::command),
        Command::Rqlited { words } => rqlited::run(&words, Program::command),
        Command::Cluster(arguments) => cluster::run(&arguments),
        Command::Run(arguments) => library::run(&arguments),
        Command::Exec(arguments) => service::exec(&arguments),
        Command::Library(arguments) => library::library(&arguments),
        Command::Mount(arguments) => mount::run(&arguments),
        Command::Health(arguments) => health::run(&arguments),
        Command::CopyBinary { path } => copy_binary::run(&path),
        Command::Shell(arguments) => shell::run(&arguments),
        Command::Changes(arguments) => changes::run(&arguments),
        Command::Status(arguments) => status::run(&arguments),
        Command::Activity(arguments) => activity::list(&arguments),
        Command::Cancel(arguments) => activity::cancel(&arguments),
        Command::Statistics(arguments) => activity::statistics(&arguments),
        Command::Nodes(arguments) => nodes::run(&arguments),
        Command::Settings(arguments) => settings::run(&arguments),
        Command::Db(arguments) => db::run(&arguments),
        Command::Users(arguments) => users::run(&arguments),
        Command::Password => password::run(),
        Command::Backup(arguments) => files::backup(&arguments),
        Command::Load(arguments) => files::load(&arguments),
        Command::Replicate(arguments) => backups::replicate(&arguments),
        Command::Restore(arguments) => backups::restore(&arguments),
        Command::Rewind(arguments) => backups::rewind(&arguments),
        Command::Backups(arguments) => backups::backups(&arguments),
        Command::Databases(arguments) => backups::databases(&arguments),
        Command::Check(arguments) => check::run(&arguments),
        Command::Recover(arguments) => recover::run(&arguments),
        Command::Bench(arguments) => bench::run(&arguments),
        Command::Completions { shell } => package_files::completions(Program::command(), shell),
        Command::Version => {
            let line = format!("sqlrep {}\n", *output::version::VERSION);
            output::terminal::print_result(Ok::<_, String>(line))
        }
        Command::Companion(arguments) => service::companion(&arguments),
        Command::FuseHelper { local_dir } => mount::run_helper(&local_dir),
        Command::PackageFiles { share } => {
            package_files::run(usage::configure(help::complete(Program::command())), &share)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use clap::Parser;

    fn words(line: &str) -> Vec<OsString> {
        ["sqlrep"]
            .into_iter()
            .chain(line.split(' '))
            .map(OsString::from)
            .collect()
    }

    fn exit_of(args: &[&str]) -> Exit {
        run_command(args.iter().map(OsString::from))
    }

    #[test]
    fn help_succeeds_and_invalid_usage_fails() {
        assert_eq!(exit_of(&["sqlrep", "--version"]), Exit::Ok);
        assert_eq!(exit_of(&["sqlrep", "node", "--help"]), Exit::Ok);
        assert_eq!(exit_of(&["sqlrep"]), Exit::Usage);
        assert_eq!(exit_of(&["sqlrep", "knots"]), Exit::Usage);
        assert_eq!(
            exit_of(&["sqlrep", "node", "--data-dir=x", "--mode=paper"]),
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
        let mut program = usage::configure(help::complete(Program::command()));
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

    #[test]
    fn alternative_spellings_mean_the_same() {
        for (alternative, usual) in [
            (
                "--addr a:1 --insecure status -json",
                "status --addr a:1 --insecure --json",
            ),
            (
                "--user shell --database=d shell",
                "shell --user shell --database d",
            ),
            ("--database d restore b", "restore b --database d"),
            ("nodes remove 3 --addr=a:1", "nodes --addr a:1 remove 3"),
            (
                "--addr a:1 nodes remove --addr b:1 3",
                "nodes --addr a:1,b:1 remove 3",
            ),
            (
                "--user u db --profile list list",
                "db list --user u --profile list",
            ),
            ("export f", "backup f"),
            ("import f", "load f"),
            ("fuse a b", "mount a b"),
            (
                "restore b --output f --to TIME",
                "restore b -o f --timestamp TIME",
            ),
            ("rewind --timestamp TIME", "rewind --to TIME"),
            ("db fork a b --to TIME", "db fork a b --timestamp TIME"),
            ("init --http-addr a", "init --address a"),
            ("init --addr a", "init --address a"),
            ("shell --consistency none", "shell --level none"),
            ("backups b --compaction-level 1", "backups b --level 1"),
            ("status --litestream-config c", "status --config c"),
            ("replicate --litestream-config c", "replicate --config c"),
            ("recover d --skip 7", "recover d --pass-over 7"),
            ("settings foreign-keys=true", "settings foreign_keys=true"),
            (
                "settings request-limit=1KiB",
                "settings request_bytes_max=1024",
            ),
        ] {
            let [alternative, usual] = [alternative, usual]
                .map(|line| words(&line.replace("TIME", "2026-01-31T12:00:00Z")));
            let parse = |words| format!("{:?}", Program::try_parse_from(words).unwrap());
            assert_eq!(
                parse(normalize(&Program::command(), alternative)),
                parse(usual)
            );
        }
    }

    #[test]
    fn words_that_only_look_like_connection_flags_stay_in_place() {
        for line in [
            "run app status --user u",
            "rqlited d --user u",
            "--profile fast node",
            "nodes remove -- --insecure",
            "nodes remove 3 --user",
        ] {
            assert_eq!(normalize(&Program::command(), words(line)), words(line));
        }
    }
}
