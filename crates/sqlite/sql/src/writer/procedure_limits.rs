//! The limits of the statements that sqlrep itself runs within a request.

use crate::budget::Budget;
use crate::guard::Guard;
use rusqlite::{Connection, Statement, ffi};
use sqlrep_alter::Host;

/// The restrictions on the statements of one procedure.
pub(super) struct Limits<'a> {
    pub(super) guard: &'a Guard,
    pub(super) budget: &'a mut Budget,
    pub(super) within_budget: bool,
    pub(super) verifies_indexes: bool,
    pub(super) repairs_indexes: bool,
}

impl Host for Limits<'_> {
    fn compile<'c>(
        &mut self,
        sqlite: &'c Connection,
        sql: &str,
    ) -> rusqlite::Result<Statement<'c>> {
        self.guard.compile();
        let compiled = sqlite.prepare(sql);
        self.guard.enter_internal();
        compiled
    }

    fn verifies_indexes(&self) -> bool {
        self.verifies_indexes
    }

    fn repairs_indexes(&self) -> bool {
        self.repairs_indexes
    }

    fn begin_scan(&mut self, statement: &Statement<'_>) {
        // A CHECK constraint can call a function that compiles statements.
        self.guard.run(false);
        self.budget.begin(statement);
    }

    fn end_scan(&mut self, statement: &Statement<'_>) -> rusqlite::Result<()> {
        self.guard.enter_internal();
        self.within_budget &= self.budget.end(statement);
        let interrupt =
            rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_INTERRUPT), None);
        self.within_budget.then_some(()).ok_or(interrupt)
    }
}

impl Limits<'_> {
    /// Runs a statement that returns no rows, and charges its steps.
    pub(super) fn run(&mut self, statement: &mut Statement<'_>) -> rusqlite::Result<()> {
        self.begin_scan(statement);
        let result = statement.raw_execute();
        let ended = self.end_scan(statement);
        result.and(ended)
    }
}
