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

use crate::Rules;
use crate::guard::{Facts, Guard};
use crate::pragma::PragmaAction;
use rusqlite::fallible_iterator::FallibleIterator;
use rusqlite::{Batch, Connection, Statement};

/// Compiles the next statement of `batch`. Returns `None` at the end of the text. After an error,
/// `batch` must not be used again.
pub(crate) fn next<'c>(
    sqlite: &'c Connection,
    guard: &Guard,
    batch: &mut Batch<'c, '_>,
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
