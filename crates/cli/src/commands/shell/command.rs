//! Dot commands: lines that start with `.` and are handled by the shell itself.

use super::format::Format;
use super::import::Import;
use super::level::Level;
use super::words::Words;
use clap::ValueEnum;
use sqlrep_script::Encoding;
use std::path::PathBuf;

pub(super) const HELP: &str = "\
.backup FILE          Download the database; .sql in the name selects SQL, and .gz compression
.consistency [LEVEL]  Show or set the read consistency: none, weak, linearizable, strong, auto
.dump [TABLE …]       Print the database, or the given tables, as SQL
.extensions           List the extensions that the node has loaded from files
.headers on|off       Show or hide the column names in tables and CSV
.help                 Show this help
.import FILE TABLE    Import the rows of a CSV or TSV file into a table
                      Options: --csv, --colsep CHARACTER, --no-quotes, --encoding NAME,
                      --skip LINES, --no-header
.indexes [TABLE]      List the indexes of one table or all tables
.mode [FORMAT]        Show or set the output format: table, csv, tabs, json, line
.nodes                List the members of the cluster
.output [FILE]        Write results to a file, or to standard output again
.quit                 Exit the shell (or press Ctrl-D)
.read FILE            Run the statements and commands in a file
.restore FILE         Replace the database with a SQLite file, or load a SQL script
.schema [TABLE]       Show the CREATE statements of one table or all tables
.separator CHARACTER  Set the delimiter for CSV and .import, as .mode csv and .mode tabs do
.status               Show the status of the node
.tables               List the tables and views
.timer on|off         Show the time that each statement takes
End SQL statements with a semicolon. BEGIN [IMMEDIATE|READ] opens a transaction, and the prompt
changes to sqlrep*> until the transaction ends. Quote a name that contains spaces.
Tab completes a word, and Ctrl-C cancels a statement.
";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum DotCommand {
    Backup(PathBuf),
    /// Dumps these tables, or all tables if the list is empty.
    Dump(Vec<String>),
    Extensions,
    Import(Import),
    Restore(PathBuf),
    /// Sets the consistency level. `None` shows the current level.
    Consistency(Option<Level>),
    Headers(bool),
    Help,
    /// Lists the indexes of one table, or of all tables.
    Indexes(Option<String>),
    /// Redirects the results to a file. `None` selects standard output.
    Output(Option<PathBuf>),
    /// Sets the output format. `None` shows the current format.
    Mode(Option<Format>),
    Nodes,
    Quit,
    Read(PathBuf),
    /// Shows the CREATE statements of one table, or of all tables.
    Schema(Option<String>),
    Separator(char),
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
        let line = trim_semicolon(line.trim());
        let (name, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
        let words = Words::split(rest)?;
        match name {
            ".dump" => return Ok(Self::Dump(words.into_texts())),
            ".import" => return parse_import(words).map(Self::Import),
            _ => {}
        }
        let argument = words.into_name()?;
        let argument = argument.as_deref();
        match (name, argument) {
            (".backup", Some(file)) => Ok(Self::Backup(file.into())),
            (".restore", Some(file)) => Ok(Self::Restore(file.into())),
            (".backup" | ".restore", None) => Err(format!("{name} needs a file")),
            (".consistency", level) => choice(level).map(Self::Consistency),
            (".mode", format) => choice(format).map(Self::Mode),
            (".read", Some(file)) => Ok(Self::Read(file.into())),
            (".read", None) => Err(".read needs a file".to_owned()),
            (".schema", table) => Ok(Self::Schema(table.map(str::to_owned))),
            (".separator", text) => parse_delimiter(text).map(Self::Separator),
            (".indexes" | ".indices", table) => Ok(Self::Indexes(table.map(str::to_owned))),
            (".output", None | Some("stdout")) => Ok(Self::Output(None)),
            (".output", Some("off")) => Ok(Self::Output(Some("/dev/null".into()))),
            (".output", Some(file)) if file.starts_with('|') => {
                Err(".output writes only to files; use a pipe in your own shell".to_owned())
            }
            (".output", Some(file)) => Ok(Self::Output(Some(file.into()))),
            (".headers" | ".header", value) => switch(name, value).map(Self::Headers),
            (".timer", value) => switch(name, value).map(Self::Timer),
            (name, None) => Self::bare(name),
            (name, Some(_)) => match Self::bare(name) {
                Ok(_) => Err(format!("{name} takes no argument")),
                unknown => unknown,
            },
        }
    }

    fn bare(name: &str) -> Result<Self, String> {
        match name {
            ".extensions" => Ok(Self::Extensions),
            ".help" => Ok(Self::Help),
            ".nodes" => Ok(Self::Nodes),
            ".quit" | ".exit" => Ok(Self::Quit),
            ".status" => Ok(Self::Status),
            ".tables" => Ok(Self::Tables),
            other => Err(format!("unknown command {other}; .help lists the commands")),
        }
    }
}

/// Removes the semicolon that people add out of habit, unless it is a delimiter.
fn trim_semicolon(line: &str) -> &str {
    let words = Vec::from_iter(line.split_whitespace());
    match words[..] {
        [.., ".separator" | "--colsep", ";"] => line,
        _ => line.trim_end_matches(';'),
    }
}

fn parse_delimiter(text: Option<&str>) -> Result<char, String> {
    let delimiter = match text {
        Some("\\t") => Some('\t'),
        text => text.and_then(|text| text.parse().ok()),
    };
    let valid = delimiter.filter(|delimiter| !matches!(delimiter, '"' | '\r' | '\n'));
    valid.ok_or_else(|| "a delimiter is \\t, or one character other than \"".to_owned())
}

fn switch(name: &str, value: Option<&str>) -> Result<bool, String> {
    match value.map(str::to_ascii_lowercase).as_deref() {
        Some("on") => Ok(true),
        Some("off") => Ok(false),
        _ => Err(format!("{name} needs on or off")),
    }
}

fn parse_import(mut words: Words<'_>) -> Result<Import, String> {
    let mut import = Import::default();
    while let Some((option, position)) = words.take_option() {
        match option.trim_start_matches('-') {
            "csv" => import.delimiter = import.delimiter.or(Some(',')),
            "colsep" => import.delimiter = Some(parse_delimiter(words.take(position).as_deref())?),
            "encoding" => {
                let name = words.take(position).unwrap_or_default();
                let encoding = name.parse::<Encoding>();
                import.encoding = Some(encoding.map_err(|error| error.to_string())?);
            }
            "no-quotes" => import.no_quotes = true,
            "no-header" => import.no_header = true,
            "skip" => {
                let lines = words.take(position).and_then(|lines| lines.parse().ok());
                import.skip = lines.ok_or("--skip needs a number of lines")?;
            }
            _ => {
                let known = "--csv, --colsep, --no-quotes, --encoding, --skip or --no-header";
                return Err(format!("unknown option {option}: expected {known}"));
            }
        }
    }
    let (Some(table), Some(file)) = (words.take_last(), words.into_name()?) else {
        return Err(".import needs a file and a table".to_owned());
    };
    (import.file, import.table) = (file.into(), table);
    Ok(import)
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

    fn import(file: &str, table: &str) -> DotCommand {
        DotCommand::Import(Import {
            file: file.into(),
            table: table.to_owned(),
            ..Import::default()
        })
    }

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
            (".import a b.csv t", import("a b.csv", "t")),
            (r#".import "a b.csv" 'c d'"#, import("a b.csv", "c d")),
            (r#".import it's.csv "t";"#, import("it's.csv", "t")),
            (
                ".import --skip 2 --csv --no-header a t",
                DotCommand::Import(Import {
                    file: "a".into(),
                    table: "t".to_owned(),
                    skip: 2,
                    delimiter: Some(','),
                    no_header: true,
                    ..Import::default()
                }),
            ),
            (
                ".import --no-quotes --encoding latin1 a t --colsep ;",
                DotCommand::Import(Import {
                    file: "a".into(),
                    table: "t".to_owned(),
                    delimiter: Some(';'),
                    no_quotes: true,
                    encoding: Some("windows-1252".parse().unwrap()),
                    ..Import::default()
                }),
            ),
            (".separator ;", DotCommand::Separator(';')),
            (".separator ' ';", DotCommand::Separator(' ')),
            (r#".separator "\t""#, DotCommand::Separator('\t')),
            (
                r#".read "C:\new\a.sql""#,
                DotCommand::Read(r"C:\new\a.sql".into()),
            ),
            (
                r#".dump "a b" 'it''s' "c\"d" "e""f";"#,
                DotCommand::Dump(["a b", "it's", "c\"d", "e\"f"].map(str::to_owned).into()),
            ),
            (
                ".dump a b",
                DotCommand::Dump(vec!["a".to_owned(), "b".to_owned()]),
            ),
            (".schema t", DotCommand::Schema(Some("t".to_owned()))),
            (".timer on", DotCommand::Timer(true)),
            (".output off", DotCommand::Output(Some("/dev/null".into()))),
        ] {
            assert_eq!(DotCommand::parse(line), Ok(command));
        }
    }

    #[test]
    fn errors_describe_the_valid_input() {
        for (line, fragment) in [
            (".tabels", ".help lists the commands"),
            (".mode html", "table, csv, tabs, json, line"),
            (".separator ||", "one character"),
            (".import --encoding ansi a t", "unknown encoding"),
            (".consistency high", "linearizable"),
            (".timer", "on or off"),
            (".read", "needs a file"),
            (".backup", "needs a file"),
            (".import a.csv", "a file and a table"),
            (".import --skip a t", "number of lines"),
            (".import --ascii a t", "unknown option --ascii"),
            (".read 'a.sql", "closing '"),
            (".read 'a' b", "one name"),
            (".dump 'a'b", "space after"),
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
