//! Keeps the secrets in URLs out of help texts and error messages.
//!
//! Errors quote the invalid value, and a URL with a password can be given to any flag by mistake.
//! Secrets are therefore removed where a message is printed, not where it is created.

use clap::Command;
use sqlrep_backup::redact_url;
use std::cmp::Reverse;

/// Makes `--help` show the names of environment variables without their values.
pub(crate) fn hide_environment(command: Command) -> Command {
    command
        .mut_args(|argument| argument.hide_env_values(true))
        .mut_subcommands(hide_environment)
}

/// Redacts any secrets in `message` that come from this process's arguments or environment.
pub(crate) fn redact(message: &str) -> String {
    let variables = std::env::vars_os().map(|(_, value)| value);
    let values = std::env::args_os().chain(variables);
    redact_values(message, values.filter_map(|value| value.into_string().ok()))
}

/// Redacts the secrets in `values` wherever `message` quotes one of these values.
pub(crate) fn redact_values(message: &str, values: impl Iterator<Item = String>) -> String {
    let mut urls: Vec<String> = values.flat_map(|value| quoted_forms(&value)).collect();
    // Replace the longest texts first. Otherwise a redacted part would keep the whole URL from
    // matching.
    urls.sort_by_key(|url| Reverse(url.len()));
    urls.iter().fold(message.to_owned(), |message, url| {
        message.replace(url, &redact_url(url))
    })
}

/// Returns the forms in which a message may quote `value`, if the value looks like a URL.
fn quoted_forms(value: &str) -> Vec<String> {
    let value = match value.split_once('=') {
        Some((flag, value)) if flag.starts_with('-') => value,
        _ => value,
    };
    // SQL can contain these characters too, but has no colon in its first word.
    let first_word = value.split_whitespace().next().unwrap_or_default();
    if !first_word.contains(':') || !value.contains(['@', '?', '/']) {
        return Vec::new();
    }
    // Flags can take lists, and messages quote addresses without their scheme and trailing slash.
    let items = value.split(',').chain([value]);
    items
        .flat_map(|url| [url, url.split_once("://").map_or(url, |(_, rest)| rest)])
        .map(|url| url.trim_end_matches('/'))
        .filter(|url| !url.is_empty())
        .flat_map(|url| [url.to_owned(), url.escape_debug().to_string()])
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_line::arguments::Program;
    use clap::Parser;

    #[test]
    fn usage_errors_quote_no_password() {
        for words in [
            &["node", "sftp://ann:hush@host/app"][..],
            &["node", "--mode=sftp://ann:hush hush@host/app"],
            &["node", "--join", "a:1,http://ann:hush@host:1"],
            &["node", "--http-addr", "ann:hush\"hush@host:1"],
            &["shell", "--addr", "https://ann:hush@host:4001/"],
            &["restore", "--txid=s3://bucket?secret-access-key=hush", "x"],
        ] {
            let line = ["sqlrep"].iter().chain(words);
            let message = Program::try_parse_from(line).unwrap_err().to_string();
            assert!(message.contains("hush"), "{message}");
            let shown = redact_values(&message, words.iter().map(|word| (*word).to_owned()));
            assert!(!shown.contains("hush") && shown.contains("***"), "{shown}");
        }
    }

    #[test]
    fn other_values_are_quoted_unchanged() {
        for value in [
            "SELECT :a, @b, ?",
            "http://host:4001/",
            "/srv/a?b",
            "a:1,b:2",
        ] {
            let values = [value.to_owned()].into_iter();
            assert_eq!(redact_values(value, values), value);
        }
    }
}
