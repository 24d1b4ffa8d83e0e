//! The encoding of control data, which accompanies a client's SQL and its results.
//!
//! Neither the stored formats nor the public structs [`Request`] and [`Reply`] can gain a field, so
//! control data is encoded in the existing fields. Only this module knows how. Other code uses the
//! typed accessors, and [`codec`] keeps a client's text from being read as control data.

pub(crate) mod codec;
mod counters;
mod function_write;
pub(crate) mod steps;
pub(crate) mod text_bytes;
pub(crate) mod timeout;
pub(crate) mod unenforced_drop;

use crate::{Outcome, Parameter, Reply, Request, Statement};

/// Flag that is set in the code of the last error if every outcome is an error but the request
/// still changed the database. SQLite's extended result codes use only the low 16 bits.
const PARTLY_APPLIED: i32 = 1 << 30;

impl Statement {
    /// Creates the `PRAGMA foreign_keys` that a client has sent after BEGIN. Since `Rules::V6` it
    /// doesn't change the setting, even if it precedes all other statements, but it still keeps
    /// DROP TABLE from deleting the rows of other tables.
    #[must_use]
    pub fn foreign_keys_in_transaction(on: bool) -> Self {
        codec::IGNORED_FOREIGN_KEYS[usize::from(on)].statement(Vec::new())
    }
}

/// Returns the value if `sql` is the text of [`Statement::foreign_keys_in_transaction`].
pub(crate) fn ignored_foreign_keys(sql: &str) -> Option<bool> {
    let matches = |on: &bool| codec::IGNORED_FOREIGN_KEYS[usize::from(*on)].internal == sql;
    [false, true].into_iter().find(matches)
}

/// Returns whether the last parameter has this name.
fn ends_with(parameters: &[Parameter], name: &str) -> bool {
    matches!(parameters.last(), Some(Parameter::Named(last, _)) if last == name)
}

/// Renames the last parameter if it has the name `from`.
fn rename_last(parameters: &mut [Parameter], from: &str, to: &str) {
    if let Some(Parameter::Named(name, _)) = parameters.last_mut()
        && name == from
    {
        to.clone_into(name);
    }
}

impl Request {
    /// Creates a request that changes no data, and asks for a reset point in statement mode.
    #[must_use]
    pub fn reset_point() -> Self {
        Self {
            statements: vec![codec::RESET_POINT.statement(Vec::new())],
            ..Self::default()
        }
    }

    /// Whether this is the request of [`reset_point`](Self::reset_point).
    #[must_use]
    pub fn is_reset_point(&self) -> bool {
        matches!(&self.statements[..], [only] if only.sql == codec::RESET_POINT.internal)
    }
}

impl Reply {
    pub(crate) fn mark_partly_applied(&mut self) {
        if let Some(Outcome::Failed(error)) = self.outcomes.last_mut() {
            error.code |= PARTLY_APPLIED;
        }
    }

    /// Clears the flag that [`Writer::run_marked`](crate::Writer::run_marked) sets, and returns
    /// whether it was set. Clients must not see the flag.
    pub fn take_partly_applied(&mut self) -> bool {
        let Some(Outcome::Failed(error)) = self.outcomes.last_mut() else {
            return false;
        };
        let marked = error.code & PARTLY_APPLIED != 0;
        error.code &= !PARTLY_APPLIED;
        marked
    }

    /// Clears that flag too, and returns whether the write failed without changing anything.
    /// `is_transaction` is [`Request::is_transaction`].
    pub fn take_failure(&mut self, is_transaction: bool) -> bool {
        let is_partly_applied = self.take_partly_applied();
        if is_transaction {
            let is_error = |outcome| matches!(outcome, &Outcome::Failed(_));
            self.outcomes.iter().any(is_error)
        } else {
            self.all_failed() && !is_partly_applied
        }
    }
}
