//! Compiles the statements of an SQL text in order, and collects what the authorizer observed about
//! each statement.
//!
//! EXPLAIN only describes a statement, so the restrictions on that statement do not apply. The
//! authorizer cannot tell whether SQLite is compiling an EXPLAIN. A denied statement is therefore
//! compiled a second time with everything allowed, and is accepted if it turns out to be an
//! EXPLAIN. The second compilation has no side effects: only pragmas take effect at compile time,
//! and the authorizer ignores them in that phase.
//!
//! If a pragma sets a value that the server ignores, the corresponding read pragma is compiled
//! instead, so that the client receives the value in effect.
//!
//! SQLite reports libSQL's ALTER COLUMN as a syntax error. The server then parses the statement
//! itself, and compiles a placeholder for it.

use crate::Rules;
use crate::guard::{Facts, Guard};
use crate::pragma::PragmaAction;
use crate::procedure::Procedure;
use rusqlite::fallible_iterator::FallibleIterator;
use rusqlite::{Batch, Connection, Statement};
use sqlrep_alter::AlterColumn;
use std::borrow::Cow;

/// Returns the text from which to create a [`Batch`]. Unless it ends with NUL, SQLite copies all of
/// its remainder for each statement. The copies count toward the memory limit, so the rules before
/// [`Rules::V11`] still make them.
pub(crate) fn terminate(sql: &str, rules: Rules) -> Cow<'_, str> {
    let has_several = || sql.trim_end().trim_end_matches(';').contains(';');
    match rules >= Rules::V11 && has_several() {
        true => [sql, "\0"].concat().into(),
        false => sql.into(),
    }
}

/// Compiles the next statement of `batch`, which was created from `sql`. Returns `None` at the end
/// of the text. After an error, `batch` must not be used again.
pub(crate) fn next<'c, 's>(
    sqlite: &'c Connection,
    guard: &Guard,
    batch: &mut Batch<'c, 's>,
    sql: &'s str,
    rules: Rules,
) -> rusqlite::Result<Option<(Statement<'c>, Facts)>> {
    guard.compile();
    let compiled = batch.next();
    if rules < Rules::V2 {
        return Ok(compiled?.map(|statement| (statement, guard.facts())));
    }
    let statement = match compiled {
        Err(error) if guard.has_denied() => {
            let explain = compile_as_explain(guard, batch);
            Some(explain.ok_or(error)?)
        }
        Err(error) if rules >= Rules::V6 => {
            let (alter, rest) = parse_alter_column(sql, &error).ok_or(error)?;
            *batch = Batch::new(sqlite, rest);
            return compile_placeholder(sqlite, guard, alter).map(Some);
        }
        compiled => compiled?,
    };
    let Some(statement) = statement else {
        return Ok(None);
    };
    if statement.is_explain() != 0 {
        return Ok(Some((statement, Facts::for_explain())));
    }
    let facts = guard.facts();
    let Some(PragmaAction::Ignore(Some(name))) = facts.action else {
        return Ok(Some((statement, facts)));
    };
    guard.compile();
    let read_pragma = sqlite.prepare(&format!("PRAGMA {name}"))?;
    Ok(Some((read_pragma, guard.facts())))
}

/// Parses the statement of `sql` at which SQLite failed with `error`.
fn parse_alter_column<'s>(sql: &'s str, error: &rusqlite::Error) -> Option<(AlterColumn, &'s str)> {
    // The error contains the part of the text that was still to be compiled.
    let rusqlite::Error::SqlInputError { sql: rest, .. } = error else {
        return None;
    };
    let rest = sql.get(sql.len().checked_sub(rest.len())?..)?;
    let statements = rest.strip_suffix('\0').unwrap_or(rest);
    let (alter, after) = AlterColumn::parse(statements)?;
    Some((alter, &rest[statements.len() - after.len()..]))
}

/// Compiles a statement that stands for `alter`. Like `alter`, it writes and has no parameters or
/// result columns. It is run only as an EXPLAIN.
fn compile_placeholder<'c>(
    sqlite: &'c Connection,
    guard: &Guard,
    alter: AlterColumn,
) -> rusqlite::Result<(Statement<'c>, Facts)> {
    const PLACEHOLDER: &str = "PRAGMA user_version = 0";
    guard.enter_internal();
    if alter.is_explain() {
        let statement = sqlite.prepare(&format!("EXPLAIN {PLACEHOLDER}"))?;
        return Ok((statement, Facts::for_explain()));
    }
    let is_temporary = alter.is_temporary(sqlite)?;
    let procedure = Procedure::AlterColumn(Box::new(alter));
    let facts = Facts::for_alter_column(procedure, is_temporary);
    Ok((sqlite.prepare(PLACEHOLDER)?, facts))
}

/// Recompiles a denied statement and returns it if it is an EXPLAIN.
fn compile_as_explain<'c>(guard: &Guard, batch: &mut Batch<'c, '_>) -> Option<Statement<'c>> {
    let denial = guard.take_denial();
    guard.describe();
    let compiled = batch.next().ok().flatten();
    let explain = compiled.filter(|statement| statement.is_explain() != 0);
    if explain.is_none() {
        guard.deny(denial);
    }
    explain
}
