//! Groups the consecutive writes of a script's transaction into one request. Each request costs a
//! round trip, during which the transaction blocks all other writers.
//!
//! Invariant: a batch has the same effect as its statements one by one. They print nothing, each
//! runs only if the previous one has succeeded, and the batch never waits for more input.

use super::parts::{Located, Parts};
use super::statements::Part;
use sqlrep_lexer::classify;
use std::io::Read;

/// Maximum number of statements. A node keeps the results of many more for a retry.
const STATEMENTS_MAX: usize = 500;

/// Maximum total size of the statements.
const BYTES_MAX: usize = 64 << 10;

/// Words that keep a write out of a batch. A dump goes on after it fails to clear
/// `sqlite_sequence`.
const SEPARATE: [&str; 3] = ["RETURNING", "sqlite_sequence", "\"sqlite_sequence\""];

/// At least two writes.
pub(super) struct WriteBatch {
    pub(super) statements: Vec<String>,
    /// The line in which each statement ends.
    pub(super) last_lines: Vec<u64>,
}

impl WriteBatch {
    /// Takes a batch from a script, if one begins with `first`.
    pub(super) fn take(first: &Located, rest: &mut Parts<impl Read>) -> Option<Self> {
        let sql = as_write(&first.part)?;
        let mut bytes = sql.len();
        let mut batch = Self {
            statements: vec![sql.to_owned()],
            last_lines: vec![first.last_line],
        };
        while batch.statements.len() < STATEMENTS_MAX {
            let fits = |part: &Part| as_write(part).is_some_and(|it| bytes + it.len() <= BYTES_MAX);
            let Some(Located {
                part: Part::Statement(sql),
                last_line,
            }) = rest.next_buffered_if(fits)
            else {
                break;
            };
            bytes += sql.len();
            batch.statements.push(sql);
            batch.last_lines.push(last_line);
        }
        (batch.statements.len() > 1).then_some(batch)
    }
}

/// Returns the text of a statement that can be part of a batch.
fn as_write(part: &Part) -> Option<&str> {
    let Part::Statement(sql) = part else {
        return None;
    };
    let (kind, mut tokens) = classify(sql);
    let is_separate = |token: &str| SEPARATE.iter().any(|word| token.eq_ignore_ascii_case(word));
    (kind.changes_rows() && !tokens.any(is_separate)).then_some(sql)
}
