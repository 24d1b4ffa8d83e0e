//! The schema changes that follow the rows of their transaction.
//!
//! A migration removes duplicates before it adds a UNIQUE constraint, and a copy must do the same.

use crate::{Column, SchemaChange, SchemaObject};
use sqlrep_lexer::tokens;
use std::collections::BTreeSet;

/// Returns, for each schema change, whether a consumer receives it after the transaction's rows.
///
/// `has_rows` returns whether the transaction has row changes for a table. It is called only for
/// a table that gains a UNIQUE constraint.
pub fn follows_rows(schema: &[SchemaChange], mut has_rows: impl FnMut(&str) -> bool) -> Vec<bool> {
    let (mut created, mut waiting) = (BTreeSet::new(), BTreeSet::new());
    let mut result = Vec::with_capacity(schema.len());
    for change in schema {
        result.push(match (&change.before, &change.after) {
            (_, None) => false,
            (None, Some(new)) if new.kind == "table" => {
                created.insert(&new.name);
                false
            }
            (Some(old), Some(new)) if new.kind == "table" => {
                let follows =
                    only_adds_uniqueness(old, new, &change.columns) && has_rows(&new.name);
                waiting.extend(follows.then(|| new.name.to_ascii_lowercase()));
                follows
            }
            // Indexes and triggers stay after their table.
            (None, Some(new)) if waiting.contains(&new.table.to_ascii_lowercase()) => true,
            (None, Some(new)) => {
                is_unique_index(new) && !created.contains(&new.table) && has_rows(&new.table)
            }
            (Some(_), Some(_)) => false,
        });
    }
    result
}

/// Returns whether `CREATE UNIQUE INDEX` creates the object.
#[must_use]
pub fn is_unique_index(object: &SchemaObject) -> bool {
    let second = tokens(&object.sql).nth(1);
    second.is_some_and(|word| word.eq_ignore_ascii_case("UNIQUE"))
}

/// Returns whether a table gains a UNIQUE or PRIMARY KEY constraint, and keeps its name, columns
/// and constraints. The earlier table then accepts all rows of the later table.
fn only_adds_uniqueness(old: &SchemaObject, new: &SchemaObject, columns: &[Column]) -> bool {
    let is_kept = |column: &Column| matches!(column, Column::Kept { name, from } if name == from);
    if old.name != new.name || columns.is_empty() || !columns.iter().all(is_kept) {
        return false;
    }
    let mut earlier = terms(&old.sql).into_iter().peekable();
    let mut adds_uniqueness = false;
    for term in terms(&new.sql) {
        if earlier.next_if_eq(&term).is_none() {
            adds_uniqueness |= term == "unique" || term == "primary";
        }
    }
    adds_uniqueness && earlier.next().is_none()
}

/// Splits a table's definition into lowercase words without quotes. An expression or a list of key
/// columns is one term, because an addition to it can weaken a constraint.
fn terms(sql: &str) -> Vec<String> {
    let (mut terms, mut depth) = (Vec::<String>::new(), 0);
    for token in tokens(sql) {
        let word = if token.starts_with('\'') {
            token.to_owned()
        } else {
            (token.trim_matches(['"', '`', '[', ']'])).to_ascii_lowercase()
        };
        match terms.last_mut() {
            Some(group) if depth > 1 => group.extend([" ", &word]),
            _ => terms.push(word),
        }
        depth += i32::from(token == "(") - i32::from(token == ")");
    }
    terms
}
