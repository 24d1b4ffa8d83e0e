//! Preserves a dump's string literals that aren't valid UTF-8.
//!
//! SQLite doesn't validate text, and its shell dumps such a value as the original bytes. A Rust
//! string can't hold those bytes, so the decoder replaces each of them with a *marker*: a NUL
//! followed by two hex digits. Markers are unambiguous, because a script can't contain NUL.
//!
//! Anywhere but in a dump's row or in a comment, such bytes mean that the file has another
//! encoding, and storing them would garble its text. People write rows just as the shell does, so a
//! dump is recognized by its opening statements, and lasts until its transaction ends.

use crate::ScriptError;
use sqlrep_lexer::{tokens, unquote};
use std::borrow::Cow;
use std::fmt::Write;

const MARKER: char = '\0';

/// The first two statements of `.dump` and of `.recover`, exactly as `sqlite3` spells them.
const OPENINGS: [[&str; 2]; 2] = [
    ["PRAGMA foreign_keys=OFF;", "BEGIN TRANSACTION;"],
    ["BEGIN;", "PRAGMA writable_schema = on;"],
];

/// Appends the markers for invalid bytes.
pub(crate) fn mark(bytes: &[u8], into: &mut String) {
    for byte in bytes {
        into.push(MARKER);
        push_hex(&[*byte], into);
    }
}

fn push_hex(bytes: &[u8], into: &mut String) {
    for byte in bytes {
        write!(into, "{byte:02X}").expect("writing to a String can't fail");
    }
}

/// Follows the statements of a script, to find the rows in which invalid UTF-8 is data.
#[derive(Debug, Default)]
pub struct RawText {
    position: Position,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Position {
    #[default]
    OutsideDump,
    /// After the first statement of an opening, with the second one that must follow.
    Expecting(&'static str),
    InDump,
}

impl RawText {
    /// Rewrites the next statement from [`Lines`](crate::Lines), so that each string literal that
    /// wasn't valid UTF-8 in the file becomes a CAST of its bytes. Comments with such bytes are
    /// removed. `line` is the line on which `sql` begins.
    ///
    /// # Errors
    ///
    /// [`ScriptError::Encoding`] if invalid bytes are in a name, or in a statement that isn't a row
    /// of a dump from the `sqlite3` shell.
    pub fn cast<'a>(&mut self, sql: &'a str, line: u64) -> Result<Cow<'a, str>, ScriptError> {
        self.advance(sql);
        if !sql.contains(MARKER) {
            return Ok(Cow::Borrowed(sql));
        }
        let is_row = self.position == Position::InDump && is_dumped_row(sql);
        rewrite(sql, line, is_row).map(Cow::Owned)
    }

    /// Checks a line from [`Lines`](crate::Lines) that isn't SQL.
    ///
    /// # Errors
    ///
    /// [`ScriptError::Encoding`] if the line wasn't valid UTF-8.
    pub fn reject(text: &str, line: u64) -> Result<(), ScriptError> {
        match text.contains(MARKER) {
            true => Err(encoding_error(line)),
            false => Ok(()),
        }
    }

    fn advance(&mut self, sql: &str) {
        let Some(first) = tokens(sql).next() else {
            return;
        };
        let statement = &sql[offset(sql, first)..];
        let is_end = |word: &&str| first.eq_ignore_ascii_case(word);
        self.position = match self.position {
            Position::InDump if !["COMMIT", "END", "ROLLBACK"].iter().any(is_end) => return,
            Position::Expecting(second) if statement == second => Position::InDump,
            _ => match OPENINGS.iter().find(|[start, _]| *start == statement) {
                Some([_, second]) => Position::Expecting(second),
                None => Position::OutsideDump,
            },
        };
    }
}

const fn encoding_error(line: u64) -> ScriptError {
    ScriptError::Encoding {
        line,
        encoding: "UTF-8",
    }
}

fn rewrite(sql: &str, line: u64, is_row: bool) -> Result<String, ScriptError> {
    let (mut rewritten, mut copied) = (String::new(), 0);
    let push_gap = |gap: &str, rewritten: &mut String| match gap.contains(MARKER) {
        true => rewritten.push(' '),
        false => rewritten.push_str(gap),
    };
    for token in tokens(sql) {
        let start = offset(sql, token);
        push_gap(&sql[copied..start], &mut rewritten);
        copied = start + token.len();
        match token.find(MARKER) {
            None => rewritten.push_str(token),
            Some(_) if is_closed_literal(token) && is_row => push_cast(token, &mut rewritten),
            Some(at) => return Err(encoding_error(line + newlines(&sql[..start + at]))),
        }
    }
    push_gap(&sql[copied..], &mut rewritten);
    Ok(rewritten)
}

fn offset(sql: &str, token: &str) -> usize {
    token.as_ptr().addr() - sql.as_ptr().addr()
}

/// Returns whether a statement is spelled exactly like `INSERT INTO name VALUES(`, or like a row
/// from `.recover`.
fn is_dumped_row(sql: &str) -> bool {
    let is_at = |token: &str, text: &str| sql[offset(sql, token)..].starts_with(text);
    let mut words = tokens(sql);
    words.next().is_some_and(|first| {
        is_at(first, "INSERT OR IGNORE INTO '")
            || (is_at(first, "INSERT INTO ") && words.any(|it| is_at(it, "VALUES(")))
    })
}

fn is_closed_literal(token: &str) -> bool {
    token.starts_with('\'') && token.matches('\'').count().is_multiple_of(2)
}

fn push_cast(literal: &str, into: &mut String) {
    into.push_str(" CAST(X'");
    for (index, part) in unquote(literal).split(MARKER).enumerate() {
        let digits = if index == 0 { 0 } else { 2 };
        let (marked, text) = part.split_at_checked(digits).unwrap_or(("", part));
        into.push_str(marked);
        push_hex(text.as_bytes(), into);
    }
    into.push_str("' AS TEXT) ");
}

pub(crate) fn newlines(text: &str) -> u64 {
    text.bytes().map(|byte| u64::from(byte == b'\n')).sum()
}
