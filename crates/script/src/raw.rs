//! Preserves a dump's string literals that aren't valid UTF-8.
//!
//! SQLite doesn't validate text, and its shell dumps such a value as the original bytes. A Rust
//! string can't hold those bytes, so the decoder replaces each of them with a *marker*: a NUL
//! followed by two hex digits. Markers are unambiguous, because a script can't contain NUL.
//!
//! Anywhere but in a dump's row or in a comment, such bytes mean that the file has another
//! encoding, and storing them would garble its text.

use crate::ScriptError;
use crate::text::newlines;
use sqlrep_lexer::{tokens, unquote};
use std::borrow::Cow;
use std::fmt::Write;

const MARKER: char = '\0';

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

/// Rewrites a statement from [`Lines`](crate::Lines), so that each string literal that wasn't valid
/// UTF-8 in the file becomes a CAST of its bytes. Comments with such bytes are removed. `line` is
/// the line on which `sql` begins.
///
/// # Errors
///
/// [`ScriptError::Encoding`] if invalid bytes are in a name, or in a statement that doesn't have
/// the form in which the `sqlite3` shell dumps a row.
pub fn cast_invalid_text(sql: &str, line: u64) -> Result<Cow<'_, str>, ScriptError> {
    if !sql.contains(MARKER) {
        return Ok(Cow::Borrowed(sql));
    }
    let is_row = is_dumped_row(sql);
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
            Some(at) => {
                return Err(ScriptError::Encoding {
                    line: line + newlines(&sql[..start + at]),
                    encoding: "UTF-8",
                });
            }
        }
    }
    push_gap(&sql[copied..], &mut rewritten);
    Ok(Cow::Owned(rewritten))
}

fn offset(sql: &str, token: &str) -> usize {
    token.as_ptr().addr() - sql.as_ptr().addr()
}

/// Returns whether a statement is spelled exactly like `INSERT INTO name VALUES(`.
fn is_dumped_row(sql: &str) -> bool {
    let is_at = |token: &str, text: &str| sql[offset(sql, token)..].starts_with(text);
    let mut words = tokens(sql);
    let first = words.next();
    first.is_some_and(|word| is_at(word, "INSERT INTO ")) && words.any(|it| is_at(it, "VALUES("))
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
