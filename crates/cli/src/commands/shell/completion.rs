//! Completes dot commands, keywords and the names in the schema when the user presses Tab.

use super::command::HELP;
use crate::client::Client;
use rustyline::completion::{Completer, FilenameCompleter};
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::validate::Validator;
use rustyline::{Context, Helper};
use serde_json::{Value, json};
use sqlrep_lexer::quote;
use std::collections::BTreeSet;

/// The keywords that are long or frequent enough to be worth completing.
const KEYWORDS: &str = "ALTER ANALYZE AUTOINCREMENT BEGIN BETWEEN CASCADE CHECK COLLATE COLUMN \
    COMMIT CONFLICT CONSTRAINT CREATE CURRENT_TIMESTAMP DEFAULT DELETE DISTINCT DROP EXCEPT EXISTS \
    EXPLAIN FOREIGN FROM GROUP HAVING IMMEDIATE INDEX INSERT INTEGER INTERSECT INTO JOIN LEFT \
    LIMIT NULL OFFSET ORDER PLAN PRAGMA PRIMARY QUERY RECURSIVE REFERENCES RELEASE RENAME REPLACE \
    RETURNING ROLLBACK SAVEPOINT SELECT STRICT TABLE TRIGGER UNION UNIQUE UPDATE VACUUM VALUES \
    VIEW VIRTUAL WHERE WITH";

const NAMES: [&str; 2] = [
    "SELECT name FROM sqlite_schema WHERE name NOT GLOB 'sqlite_*'",
    "SELECT DISTINCT c.name FROM sqlite_schema s, pragma_table_info(s.name) c WHERE s.rootpage > 0",
];

const TAKE_A_FILE: [&str; 5] = [".backup", ".import", ".output", ".read", ".restore"];

pub(super) struct Completion(pub(super) Client);

impl Completion {
    /// Reads the names each time, because other clients change the schema too. If that fails, only
    /// keywords are completed, and the next statement shows the error.
    fn names(&self) -> Vec<String> {
        let body = self.0.change("/db/query?level=none", &json!(NAMES));
        let body = body.unwrap_or_default();
        let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
        let rows = list(&body["results"])
            .into_iter()
            .flat_map(|it| list(&it["values"]));
        rows.filter_map(|row| row[0].as_str().map(str::to_owned))
            .collect()
    }
}

fn is_word(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_'
}

/// Returns where the last word of `line` begins, and the texts that can replace it.
fn complete(line: &str, names: impl FnOnce() -> Vec<String>) -> (usize, Vec<String>) {
    let is_command = line.starts_with('.');
    if is_command && !line.contains(' ') {
        let commands = HELP.lines().filter_map(|line| line.split(' ').next());
        let found = commands.filter(|command| command.starts_with(line));
        return (0, found.map(str::to_owned).collect());
    }
    let start = line.trim_end_matches(is_word).len();
    let typed = &line[start..];
    if typed.is_empty() && !is_command {
        return (start, Vec::new());
    }
    let lower = typed.to_lowercase();
    let matches = |word: &str| word.to_lowercase().starts_with(&lower);
    let keywords = KEYWORDS.split(' ').filter(|it| !is_command && matches(it));
    let keywords = keywords.map(|keyword| match typed == lower {
        true => keyword.to_lowercase(),
        false => keyword.to_owned(),
    });
    let mut names = names();
    names.retain(|name| matches(name) && !name.contains(char::is_control));
    let is_quoted = line[..start].ends_with(['"', '`', '[']);
    let names = names.into_iter().map(|name| {
        let is_keyword = KEYWORDS.split(' ').any(|it| it.eq_ignore_ascii_case(&name));
        match is_quoted || (name.chars().all(is_word) && !is_keyword) {
            true => name,
            false => quote(&name),
        }
    });
    let all: BTreeSet<String> = keywords.chain(names).collect();
    (start, all.into_iter().collect())
}

impl Completer for Completion {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        position: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        let command = line[..position].split_once(' ').map(|(first, _)| first);
        if command.is_some_and(|command| TAKE_A_FILE.contains(&command)) {
            let (start, paths) = FilenameCompleter::new().complete_path(line, position)?;
            return Ok((start, paths.into_iter().map(|it| it.replacement).collect()));
        }
        Ok(complete(&line[..position], || self.names()))
    }
}

impl Hinter for Completion {
    type Hint = String;
}

impl Highlighter for Completion {}
impl Validator for Completion {}
impl Helper for Completion {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_keywords_and_names_are_completed() {
        let names = || {
            ["Orders", "order lines", "ord\u{1b}[2J", "été"]
                .map(str::to_owned)
                .into()
        };
        for (line, start, expected) in [
            (".ta", 0, &[".tables"][..]),
            ("sel", 0, &["select"]),
            (
                "SELECT * FROM OR",
                14,
                &["\"order lines\"", "ORDER", "Orders"],
            ),
            ("SELECT t.ét", 9, &["été"]),
            (".schema orde", 8, &["\"order lines\"", "Orders"]),
            ("SELECT ", 7, &[]),
        ] {
            let found = complete(line, names);
            assert!(found.0 == start && found.1 == expected, "{line}: {found:?}");
        }
    }
}
