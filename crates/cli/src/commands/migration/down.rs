//! Finds a section that undoes a migration, which tools such as goose keep in the same file.
//!
//! Each tool marks it with its own comment. A comment between two statements is such a marker if it
//! has only the words of known markers, or if another comment begins alike, with "up" for "down".
//! After the first statement, so is a heading such as "Rollback: drop the table". Above that
//! statement, such a heading is a note on how to undo the script. A comment that merely mentions
//! undoing counts if the statements below it remove something.
//!
//! Within a statement, only a known marker of several words counts, because a single word may
//! describe a column.

use super::gaps::{BREAKPOINT, offset};
use sqlrep_lexer::{statements, tokens};
use std::collections::BTreeSet;

const UP: [&str; 2] = ["up", "ups"];
const DOWN: [&str; 2] = ["down", "downs"];
pub(super) const UNDOING: [&str; 5] = ["down", "downgrade", "undo", "revert", "rollback"];

/// The other words of known markers.
const FILLERS: [&str; 10] = [
    "migrate",
    "migration",
    "migrations",
    "goose",
    "micrate",
    "rambler",
    "sql",
    "script",
    "section",
    "here",
];

fn is_filler(word: &str) -> bool {
    FILLERS.contains(&word) || word.bytes().all(|byte| byte.is_ascii_digit())
}

struct Comment<'a> {
    text: &'a str,
    /// In lower case.
    words: Vec<String>,
    follows_statement: bool,
    /// Whether a statement begins or continues before the next comment.
    precedes_statement: bool,
    /// Whether the statements up to their next comment drop or delete something.
    precedes_removal: bool,
}

impl Comment<'_> {
    /// Returns the words before the first that is one of `direction`, unless that word is in the
    /// middle of a sentence.
    fn words_before(&self, direction: &[&str]) -> Option<&[String]> {
        let mut words = self.words.iter();
        let at = words.position(|word| direction.contains(&word.as_str()))?;
        (at <= 1 || words.all(|word| is_filler(word))).then(|| &self.words[..at])
    }

    fn words_without_fillers(&self) -> Vec<&str> {
        let words = self.words.iter().map(String::as_str);
        words.filter(|word| !is_filler(word)).collect()
    }

    fn is_known_marker(&self) -> bool {
        let words = Vec::from_iter(self.words.iter().map(String::as_str));
        matches!(
            words[..],
            ["migrate" | "goose", "down", ..] | ["create", "above", "drop", "below"]
        ) || matches!(
            self.words_without_fillers()[..],
            ["down" | "downs" | "undo" | "backward" | "teardown"] | ["down", "rollback"]
        )
    }

    fn is_down_heading(&self) -> bool {
        let words = self.words_without_fillers();
        let is_heading = matches!(
            words[..],
            ["down" | "downgrade" | "rollback", ..]
                | ["roll", "back", ..]
                | ["to", "roll", "back", ..]
                | ["to", "rollback" | "undo" | "revert", ..]
                | ["revert" | "reverse"]
        );
        let mentions_undoing = words.iter().any(|word| UNDOING.contains(word))
            || words.windows(2).any(|pair| pair == ["roll", "back"]);
        // Liquibase keeps the statement that undoes a change in the comment itself.
        let is_statement = self.text.trim_end().ends_with(';');
        (is_heading || (mentions_undoing && self.precedes_removal))
            && self.follows_statement
            && !is_statement
    }
}

/// Returns the marker of a down section that has statements.
pub(super) fn find(script: &str) -> Option<&str> {
    let comments = possible_markers(script);
    let ups = BTreeSet::from_iter(comments.iter().filter_map(|it| it.words_before(&UP)));
    let mut open: Option<&Comment<'_>> = None;
    for comment in &comments {
        let down = comment.words_before(&DOWN);
        let up = comment.words_before(&UP);
        let mirrors_up = down.is_some_and(|start| ups.contains(start));
        if comment.is_known_marker() || comment.is_down_heading() || mirrors_up {
            open = open.or(Some(comment));
        } else if up.is_some() && up == open.and_then(|marker| marker.words_before(&DOWN)) {
            open = None;
        }
        if let Some(marker) = open
            && comment.precedes_statement
        {
            return Some(marker.text);
        }
    }
    None
}

fn possible_markers(script: &str) -> Vec<Comment<'_>> {
    let statement_ends = statement_ends(script);
    let mut comments = Vec::new();
    // The position in `comments` of those that a removal would be attributed to.
    let mut headings = 0..0;
    let mut end = 0;
    let mut is_between = true;
    for token in tokens(script) {
        let gap = &script[end..offset(script, token)];
        let mut found = split(gap, end > 0);
        end = offset(script, token) + token.len();
        is_between |= gap.contains(BREAKPOINT);
        let is_terminator = token == ";" && (is_between || statement_ends.contains(&end));
        if !is_between && !is_terminator {
            found.retain(|comment| comment.words.len() > 1 && comment.is_known_marker());
        }
        if !found.is_empty() {
            headings = comments.len()..comments.len() + found.len();
        }
        comments.append(&mut found);

        let is_delete = is_between && token.eq_ignore_ascii_case("delete");
        if is_delete || token.eq_ignore_ascii_case("drop") {
            for heading in &mut comments[std::mem::take(&mut headings)] {
                heading.precedes_removal = true;
            }
        }
        if let Some(last) = comments.last_mut() {
            last.precedes_statement |= !is_terminator;
        }
        is_between = is_terminator;
    }
    comments
}

/// Returns the offset after each statement. A semicolon in the body of a trigger ends none.
fn statement_ends(script: &str) -> BTreeSet<usize> {
    let width = BREAKPOINT.len();
    let script = script.replace(BREAKPOINT, &format!("{:width$}", ";"));
    let ends = statements(&script).map(|statement| offset(&script, statement) + statement.len());
    ends.collect()
}

/// Returns the comments in the text between two tokens.
fn split(gap: &str, follows_statement: bool) -> Vec<Comment<'_>> {
    let mut comments = Vec::new();
    let mut rest = gap;
    while let Some(start) = rest.find(['-', '/']) {
        rest = &rest[start..];
        let terminator = if rest.starts_with('-') { "\n" } else { "*/" };
        let (text, after) = rest.split_once(terminator).unwrap_or((rest, ""));
        let words = text.split(|it: char| !it.is_alphanumeric());
        let words = words.filter(|word| !word.is_empty());
        comments.push(Comment {
            text,
            words: words.map(str::to_ascii_lowercase).collect(),
            follows_statement,
            precedes_statement: false,
            precedes_removal: false,
        });
        rest = after;
    }
    comments
}
