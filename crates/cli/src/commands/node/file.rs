//! The configuration file, which is TOML with the names of the flags as keys. An unknown key is an
//! error, so that a misspelled setting never silently keeps its default.

use super::arguments::NodeArguments;
use crate::output::secrets;
use clap::error::ContextKind;
use clap::{Arg, Args, Command, ValueHint};
use sqlrep_access::read_text;
use std::path::Path;

/// Maximum size of a configuration file. It stops the read if a device or a database is given by
/// mistake.
pub(crate) const FILE_BYTES_MAX: u64 = 1 << 20;

/// Reads and parses the configuration file.
///
/// # Errors
///
/// Fails if the file can't be read or is invalid. The message names the line and the key.
pub(super) fn read(path: &Path) -> Result<NodeArguments, String> {
    let text = read_text(path, FILE_BYTES_MAX).map_err(|error| {
        format!("failed to read the configuration file: {error}; check --config")
    })?;
    let name = path.display();
    parse(&text).map_err(|error| format!("invalid configuration file {name}: {error}"))
}

/// Parses the file's text. Errors are formatted here, because the TOML parser's message quotes the
/// whole line, which may contain a password.
fn parse(text: &str) -> Result<NodeArguments, String> {
    let parsed = toml::from_str(text).map_err(|error: toml::de::Error| {
        let message = secrets::redact_values(&shorten(error.message()), strings(text).into_iter());
        let Some(before) = error.span().and_then(|span| text.get(..span.start)) else {
            return message;
        };
        let line = before.matches('\n').count() + 1;
        let start = before.rsplit('\n').next().unwrap_or_default();
        match start.split_once('=') {
            Some((key, _)) => format!("line {line}, {}: {message}", key.trim()),
            None => format!("line {line}: {message}"),
        }
    })?;
    check_paths(text).map(|()| parsed)
}

/// Replaces the list of all keys in the message for an unknown key with the most similar one.
fn shorten(message: &str) -> String {
    let rest = message.strip_prefix("unknown field `");
    let Some((key, _)) = rest.and_then(|rest| rest.split_once("`, expected")) else {
        return message.to_owned();
    };
    let flags = NodeArguments::augment_args(Command::new("node"));
    let error = flags
        .try_get_matches_from(["node", &format!("--{key}")])
        .err();
    let advice = match error
        .as_ref()
        .and_then(|it| it.get(ContextKind::SuggestedArg))
    {
        Some(flag) => format!("did you mean `{}`?", flag.to_string().trim_matches('-')),
        None => "the keys are the flags of sqlrep node --help".to_owned(),
    };
    format!("unknown field `{key}`; {advice}")
}

/// Rejects an empty path, as the command line does. It would mean the current directory.
fn check_paths(text: &str) -> Result<(), String> {
    let table: toml::Table = text.parse().unwrap_or_default();
    let flags = NodeArguments::augment_args(Command::new("node"));
    let paths = flags.get_arguments();
    let paths = paths.filter(|flag| flag.get_value_hint() == ValueHint::AnyPath);
    let is_empty = |key: &&str| table.get(*key).and_then(toml::Value::as_str) == Some("");
    match paths.filter_map(Arg::get_long).find(is_empty) {
        Some(key) => Err(format!("{key} is empty; specify a path or remove the key")),
        None => Ok(()),
    }
}

/// Returns the string values in the file. The list is empty if the TOML is invalid, because syntax
/// errors don't quote values.
fn strings(text: &str) -> Vec<String> {
    let table: toml::Table = text.parse().unwrap_or_default();
    let values = table.values().flat_map(|value| {
        let items = value.as_array().map(Vec::as_slice);
        items.unwrap_or(std::slice::from_ref(value))
    });
    values
        .filter_map(|value| value.as_str().map(str::to_owned))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn errors_name_the_invalid_key_or_value() {
        for (text, fragment) in [
            ("http-address = \"a:1\"", "unknown field `http-address`"),
            ("mode = \"paper\"", "unknown variant `paper`"),
            ("http-addr = \"a\"", "add a port"),
            ("node-id = -1", "choose a number from 0"),
            ("page-size = \"big\"", "invalid size"),
            ("setting = [\"steps\"]", "expected NAME=VALUE"),
            ("config = \"other\"", "unknown field `config`"),
            ("mode = ", "line 1"),
            ("data_dir = 'd'", "did you mean `data-dir`?"),
            ("zzz = 1", "sqlrep node --help"),
            ("data-dir = ''", "data-dir is empty"),
            ("auth = ''", "auth is empty"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(fragment), "{text}: {error}");
        }
    }

    #[test]
    fn errors_name_the_line_without_revealing_passwords() {
        for (line, fragment) in [
            ("bakup = 'URL'", "line 2: unknown field `bakup`"),
            ("backup = 'URL", "line 2, backup: "),
            ("backup = URL", "line 2, backup: "),
            ("page-size = 'URL'", "line 2, page-size: "),
            ("join = ['a:1', 'URL']", "line 2, join: "),
        ] {
            let line = line.replace("URL", "sftp://ann:hush@host/app");
            let error = parse(&format!("mode = 'page'\n{line}\n")).unwrap_err();
            assert!(
                error.contains(fragment) && !error.contains("hush"),
                "{error}"
            );
        }
    }

    #[test]
    fn a_complete_file_is_read() {
        let read = parse(
            "mode = 'statement'\nnode-id = 7\njoin = ['a:1', 'b:1']\nnon-voter = true\nsetting = ['x=1']\n",
        );
        let read = read.unwrap();
        assert_eq!(read.node_id.map(u64::from), Some(7));
        assert_eq!((read.join.len(), read.non_voter), (2, Some(true)));
        assert_eq!(read.setting[0].name, "x");
    }

    #[test]
    fn a_missing_or_endless_file_is_rejected() {
        let missing = read(Path::new("/nonexistent/sqlrep.toml")).unwrap_err();
        assert!(missing.contains("check --config"), "{missing}");
        let endless = read(Path::new("/dev/zero")).unwrap_err();
        assert!(endless.contains("1 MiB"), "{endless}");
    }

    proptest! {
        #[test]
        fn parsing_never_panics(text in "\\PC{0,80}|([a-z-]{1,12} = [0-9\"'a-z\\[\\]]{0,12}\n){0,4}") {
            parse(&text).ok();
        }
    }
}
