//! Whether a statement is VACUUM: the one that can't run in a transaction.
//!
//! The authorizer isn't asked about it, and neither about what has nothing to do (`DROP TABLE IF EXISTS nowhere`), so its
//! name tells. It doesn't parse: SQLite has compiled the text by then.

use crate::guard::Facts;
use crate::step;
use sqlrep_lexer::StatementKind;

pub(crate) fn is_vacuum(statement: &rusqlite::Statement<'_>, facts: &Facts) -> bool {
    let quiet = !facts.any && !step::reads(statement);
    let named = |sql: String| StatementKind::of(&sql) == StatementKind::Vacuum;
    // Without a text it is too long to be shown with its parameters, and VACUUM has none.
    quiet && statement.expanded_sql().is_some_and(named)
}
