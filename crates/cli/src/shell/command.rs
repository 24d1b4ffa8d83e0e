//! Dot commands: lines that start with `.` and are handled by the shell itself.

use super::format::Format;
use super::level::Level;
use clap::ValueEnum;
use std::path::PathBuf;

pub(super) const HELP: &str = "\
.backup FILE          Download the database; .sql in the name selects SQL, and .gz compression
.consistency [LEVEL]  Show or set the read consistency: none, weak, linearizable, strong, auto
.dump [TABLE …]       Print the database, or the given tables, as SQL
.help                 Show this help
.import FILE TABLE    Import the rows of a CSV or TSV file into a table
.mode [FORMAT]        Show or set the output format: table, csv, json, line
.nodes                List the members of the cluster
.quit                 Exit the shell (or press Ctrl-D)
.read FILE            Run the statements and commands in a file
.restore FILE         Replace the database with a SQLite file, or load a SQL script
.schema [TABLE]       Show the CREATE statements of one table or all tables
.status               Show the status of the node
.tables               List the tables and views
.timer on|off         Show the time that each statement takes
End SQL statements with a semicolon. BEGIN [IMMEDIATE|READ] opens a transaction, and the prompt
changes to sqlrep*> until the transaction ends.
";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum DotCommand {
    Backup(PathBuf),
    /// Dumps these tables, or all tables if the list is empty.
    Dump(Vec<String>),
    Import(PathBuf, String),
    Restore(PathBuf),
    /// Sets the consistency level. `None` shows the current level.
    Consistency(Option<Level>),
    Help,
    /// Sets the output format. `None` shows the current format.
    Mode(Option<Format>),
    Nodes,
    Quit,
    Read(PathBuf),
    /// Shows the CREATE statements of one table, or of all tables.
    Schema(Option<String>),
    Status,
    Tables,
    Timer(bool),
}

impl DotCommand {
    /// Parses a line that starts with a dot.
    ///
    /// # Errors
    ///
    /// Fails with a message that describes the valid input.
    pub(super) fn parse(line: &str) -> Result<Self, String> {
        let line = line.trim();
        let (name, argument) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
        let argument = Some(argument.trim()).filter(|argument| !argument.is_empty());
        match (name, argument) {
            (".backup", Some(file)) => Ok(Self::Backup(file.into())),
            (".restore", Some(file)) => Ok(Self::Restore(file.into())),
            (".backup" | ".restore", None) => Err(format!("{name} needs a file")),
            (".dump", tables) => {
                let tables = tables.unwrap_or_default().split_whitespace();
                Ok(Self::Dump(tables.map(str::to_owned).collect()))
            }
            (".import", files) => {
                let both = files.and_then(|files| files.rsplit_once(char::is_whitespace));
                let both =
                    both.map(|(file, table)| Self::Import(file.trim().into(), table.to_owned()));
                both.ok_or_else(|| ".import needs a file and a table".to_owned())
            }
            (".consistency", level) => choice(level).map(Self::Consistency),
            (".mode", format) => choice(format).map(Self::Mode),
            (".read", Some(file)) => Ok(Self::Read(file.into())),
            (".read", None) => Err(".read needs a file".to_owned()),
            (".schema", table) => Ok(Self::Schema(table.map(str::to_owned))),
            (".timer", Some("on")) => Ok(Self::Timer(true)),
            (".timer", Some("off")) => Ok(Self::Timer(false)),
            (".timer", _) => Err(".timer needs on or off".to_owned()),
            (name, None) => Self::bare(name),
            (name, Some(_)) => match Self::bare(name) {
                Ok(_) => Err(format!("{name} takes no argument")),
                unknown => unknown,
            },
        }
    }

    fn bare(name: &str) -> Result<Self, String> {
        match name {
            ".help" => Ok(Self::Help),
            ".nodes" => Ok(Self::Nodes),
            ".quit" | ".exit" => Ok(Self::Quit),
            ".status" => Ok(Self::Status),
            ".tables" => Ok(Self::Tables),
            other => Err(format!("unknown command {other}; .help lists the commands")),
        }
    }
}

fn choice<T: ValueEnum>(text: Option<&str>) -> Result<Option<T>, String> {
    let Some(text) = text else { return Ok(None) };
    let one = T::from_str(text, true).map_err(|_| {
        let names = T::value_variants().iter().filter_map(T::to_possible_value);
        let names: Vec<String> = names.map(|value| value.get_name().to_owned()).collect();
        format!("invalid value {text}: expected one of {}", names.join(", "))
    })?;
    Ok(Some(one))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn commands_are_parsed_with_their_arguments() {
        for (line, command) in [
            (".quit", DotCommand::Quit),
            (
                ".consistency Strong",
                DotCommand::Consistency(Some(Level::Strong)),
            ),
            (".consistency", DotCommand::Consistency(None)),
            (".mode csv ", DotCommand::Mode(Some(Format::Csv))),
            (".read a b.sql", DotCommand::Read("a b.sql".into())),
            (
                ".import a b.csv t",
                DotCommand::Import("a b.csv".into(), "t".to_owned()),
            ),
            (
                ".dump a b",
                DotCommand::Dump(vec!["a".to_owned(), "b".to_owned()]),
            ),
            (".schema t", DotCommand::Schema(Some("t".to_owned()))),
            (".timer on", DotCommand::Timer(true)),
        ] {
            assert_eq!(DotCommand::parse(line), Ok(command));
        }
    }

    #[test]
    fn errors_describe_the_valid_input() {
        for (line, fragment) in [
            (".tabels", ".help lists the commands"),
            (".mode html", "table, csv, json, line"),
            (".consistency high", "linearizable"),
            (".timer", "on or off"),
            (".read", "needs a file"),
            (".backup", "needs a file"),
            (".import a.csv", "a file and a table"),
            (".tables x", "takes no argument"),
            (".", ".help lists the commands"),
        ] {
            let error = DotCommand::parse(line).unwrap_err();
            assert!(error.contains(fragment), "{line}: {error}");
        }
    }

    #[test]
    fn every_command_in_the_help_exists() {
        for name in HELP.lines().filter_map(|line| line.strip_prefix('.')) {
            let name = name.split_whitespace().next().unwrap();
            let known = DotCommand::parse(&format!(".{name}"));
            let unknown = matches!(&known, Err(text) if text.contains("unknown command"));
            assert!(!unknown, "{name}");
        }
    }

    proptest! {
        #[test]
        fn parsing_never_panics(line in "\\.\\PC{0,20}") {
            DotCommand::parse(&line).ok();
        }
    }
}
