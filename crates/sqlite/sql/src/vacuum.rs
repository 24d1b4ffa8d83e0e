//! Detects VACUUM, the only statement that cannot run in a transaction.
//!
//! SQLite does not call the authorizer for VACUUM, but it also does not call it for no-ops such as
//! `DROP TABLE IF EXISTS missing`. The first keyword distinguishes the two cases. No further
//! parsing is needed, because SQLite has already compiled the statement.

use crate::guard::Facts;
use crate::step;
use sqlrep_lexer::StatementKind;

pub(crate) fn is_vacuum(statement: &rusqlite::Statement<'_>, facts: &Facts) -> bool {
    let quiet = !facts.authorizer_called && !step::reads(statement);
    let named = |sql: String| StatementKind::of(&sql) == StatementKind::Vacuum;
    // `expanded_sql` fails only if the parameters make the text too long, and VACUUM has none.
    quiet && statement.expanded_sql().is_some_and(named)
}
