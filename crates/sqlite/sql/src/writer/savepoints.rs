//! The stack of open savepoints. As in SQLite, names are case-insensitive and may repeat, and a
//! name refers to the most recent match.

use crate::classify_error::{Halt, reject};
use crate::guard::SavepointStep;
use crate::reply::OPEN_SAVEPOINT;
use rusqlite::ffi;

#[derive(Default)]
pub(super) struct Savepoints(Vec<String>);

impl Savepoints {
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// Updates the stack after SQLite has run a statement.
    pub(super) fn track(&mut self, step: Option<&SavepointStep>) {
        match step {
            None => {}
            Some(SavepointStep::Begin(name)) => self.0.push(name.clone()),
            Some(SavepointStep::Release(name)) => self.0.truncate(self.newest(name)),
            Some(SavepointStep::RollBackTo(name)) => self.0.truncate(self.newest(name) + 1),
        }
    }

    fn newest(&self, name: &str) -> usize {
        let found = self
            .0
            .iter()
            .rposition(|one| one.eq_ignore_ascii_case(name));
        found.expect("SQLite accepted the name, so the savepoint is open")
    }

    /// Checks that no savepoint is open at the end of a transaction (safety rule 40: transaction
    /// control).
    pub(super) fn check(&self) -> Result<(), Halt> {
        match self.0.last() {
            None => Ok(()),
            Some(name) => Err(reject(
                ffi::SQLITE_ERROR,
                format!("savepoint {name} {OPEN_SAVEPOINT}"),
            )),
        }
    }
}
