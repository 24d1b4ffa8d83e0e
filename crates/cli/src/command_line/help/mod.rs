//! The parts of the help that aren't doc comments: the groups of commands, the examples, and the
//! short help of `sqlrep node`. `cargo xtask settings` turns the help into the command reference.

use clap::{Arg, Command};

/// One paragraph for each command, which begins with the command's name in brackets.
const EXAMPLES: &str = include_str!("examples.txt");

const GROUPS: [(&str, &[&str]); 8] = [
    ("Run nodes", &["cluster", "init", "node", "rqlited"]),
    (
        "Connect applications",
        &["exec", "run", "mount", "library", "health", "copy-binary"],
    ),
    (
        "Work with data",
        &["shell", "db", "backup", "load", "changes"],
    ),
    (
        "Use continuous backups",
        &["backups", "restore", "rewind", "replicate", "databases"],
    ),
    (
        "Monitor a cluster",
        &["status", "activity", "cancel", "statistics"],
    ),
    (
        "Administer a cluster",
        &["nodes", "settings", "users", "password"],
    ),
    ("Verify and repair", &["check", "recover"]),
    ("Other tools", &["bench", "completions", "version"]),
];

/// The flags in `sqlrep node -h`, with their short descriptions.
const NODE_FLAGS: [(&str, &str); 14] = [
    ("config", "TOML file with these settings"),
    ("data-dir", "Directory for this node's data; required"),
    ("node-id", "Name or number of this node"),
    ("mount", "Path at which applications open the database"),
    ("mount-reads", "Consistency of reads; lease is recommended"),
    (
        "mount-begin",
        "When BEGIN takes the write lock; immediate is recommended",
    ),
    ("http-addr", "Address for clients. Default: 127.0.0.1:4001"),
    (
        "raft-addr",
        "Address for other nodes. Default: 127.0.0.1:4002",
    ),
    ("auth", "JSON file with users and their permissions"),
    ("join", "Raft addresses of the nodes to join"),
    (
        "bootstrap-expect",
        "Form a new cluster of this number of nodes from --join",
    ),
    ("backup", "Destination of the continuous backup"),
    ("init-from", "Start a new cluster from a SQLite file"),
    (
        "restore-from",
        "Start a new cluster from a continuous backup",
    ),
];

/// The end of the program's own help.
const MANUAL: &str =
    "The manual begins at docs/README.md, in the source or in /usr/share/doc/sqlrep.
For an existing application, start with docs/applications/three-machines.md.";

/// Completes the help of the whole program.
pub(crate) fn complete(program: Command) -> Command {
    let header = *program.get_styles().get_header();
    let group = |(title, names): (&str, &[&str])| {
        let commands = names
            .iter()
            .filter_map(|name| program.find_subcommand(name));
        let lines: String = commands.map(summary).collect();
        format!("{header}{title}:{header:#}\n{lines}\n")
    };
    // clap has only one heading for all subcommands.
    let groups = GROUPS.map(group).concat();
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{groups}\
         {header}Options:{header:#}\n{{options}}{{after-help}}\n\n{MANUAL}"
    );
    add_examples(program.help_template(template), "sqlrep").mut_subcommand("node", shorten_node)
}

fn summary(command: &Command) -> String {
    let literal = command.get_styles().get_literal();
    let names = [command.get_name()]
        .into_iter()
        .chain(command.get_visible_aliases());
    let names = Vec::from_iter(names).join(", ");
    let about = command.get_about().cloned().unwrap_or_default();
    format!("  {literal}{names:<14}{literal:#}  {about}\n")
}

/// Returns the examples of the command at `path`, such as `sqlrep db list`.
fn examples(path: &str) -> Option<&'static str> {
    let heading = format!("[{}]\n", path.trim_start_matches("sqlrep "));
    EXAMPLES
        .split("\n\n")
        .find_map(|paragraph| paragraph.strip_prefix(&heading))
}

fn format_examples(command: &Command, path: &str) -> Option<String> {
    let header = command.get_styles().get_header();
    let lines = examples(path)?.trim_end().replace('\n', "\n  ");
    Some(format!("{header}Examples:{header:#}\n  {lines}"))
}

fn add_examples(mut command: Command, path: &str) -> Command {
    if let Some(examples) = format_examples(&command, path) {
        if let Some(notes) = command.get_after_help().cloned() {
            command = command.after_long_help(format!("{examples}\n\n{notes}"));
        }
        command = command.after_help(examples);
    }
    command.mut_subcommands(|subcommand| {
        let path = format!("{path} {}", subcommand.get_name());
        add_examples(subcommand, &path)
    })
}

fn shorten_node(node: Command) -> Command {
    let shorten = |flag: Arg| {
        let short = NODE_FLAGS
            .iter()
            .find(|(name, _)| flag.get_long() == Some(name));
        match short.zip(flag.get_long_help().or(flag.get_help()).cloned()) {
            Some(((_, short), long)) => flag.help(*short).long_help(long),
            None => flag.hide_short_help(true),
        }
    };
    let examples = node.get_after_help().cloned().unwrap_or_default();
    let note = "These are the most common flags. `sqlrep node --help` describes all of them.";
    node.mut_args(shorten)
        .after_help(format!("{}\n\n{note}", examples.ansi()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_line::arguments::Program;
    use clap::CommandFactory;
    use std::ffi::OsString;

    /// Splits a line as a shell does, up to a redirection.
    fn split(line: &str) -> Vec<OsString> {
        let parts = line
            .split(['<', '>'])
            .next()
            .unwrap()
            .split('\'')
            .enumerate();
        let words = parts.flat_map(|(index, part)| match index % 2 {
            0 => part.split_whitespace().collect(),
            _ => vec![part],
        });
        words.map(OsString::from).collect()
    }

    fn check_examples(program: &mut Command, command: &Command, path: &str) {
        let lines = examples(path)
            .unwrap_or_else(|| panic!("{path} has no examples"))
            .lines();
        let mut is_shown = false;
        for line in lines.filter(|line| !line.starts_with('#')) {
            assert!(line.len() <= 98, "the help would wrap {line}");
            let words = crate::normalize(program, split(line));
            match program.try_get_matches_from_mut(words) {
                Ok(matches) => {
                    let mut names = path.split(' ').skip(1);
                    is_shown |= names
                        .try_fold(&matches, |it, name| it.subcommand_matches(name))
                        .is_some();
                }
                Err(error) => assert!(!error.use_stderr(), "{line}: {error}"),
            }
        }
        assert!(is_shown, "no example runs {path}");
        for subcommand in command.get_subcommands().filter(|it| !it.is_hide_set()) {
            check_examples(
                program,
                subcommand,
                &format!("{path} {}", subcommand.get_name()),
            );
        }
    }

    #[test]
    fn every_command_has_examples_that_parse() {
        check_examples(&mut Program::command(), &Program::command(), "sqlrep");
    }

    #[test]
    fn every_command_is_in_one_group() {
        let program = Program::command();
        let visible = program.get_subcommands().filter(|it| !it.is_hide_set());
        let mut visible = Vec::from_iter(visible.map(Command::get_name));
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }

    #[test]
    fn the_short_help_of_a_node_is_short_and_the_long_one_complete() {
        let [short, long] = ["-h", "--help"].map(|flag| {
            let program =
                crate::output::usage::configure(complete(Program::command())).term_width(100);
            program
                .try_get_matches_from(["sqlrep", "node", flag])
                .unwrap_err()
                .to_string()
        });
        assert!(short.lines().count() <= 60, "{short}");
        for (name, _) in NODE_FLAGS {
            assert!(short.contains(&format!("--{name} <")), "{name}");
        }
        for text in [
            "--otlp-key",
            "created if it doesn't exist",
            "Examples:",
            "A DURATION",
        ] {
            assert!(long.contains(text), "{text}");
        }
    }
}
