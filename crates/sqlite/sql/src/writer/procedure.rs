//! Executes a [`Procedure`] within the limits of its request.
//!
//! The statements that visit rows are charged to the step budget. They are recompiled each time,
//! so their step counts are the same on every node.

use super::procedure_limits::Limits;
use super::statistics::{self, Optimization};
use super::{StatementCall, WriterState, written};
use crate::classify_error::Halt;
use crate::procedure::Procedure;
use crate::step::StepError;
use crate::{Outcome, Rows, Rules, Shape};
use rusqlite::Statement;
use sqlrep_alter::rebuild::Rebuild;

impl WriterState {
    /// Runs `procedure`, for which SQLite compiled `statement`. A transaction is open.
    pub(super) fn run_procedure(
        &mut self,
        procedure: &Procedure,
        statement: &mut Statement<'_>,
        call: &StatementCall<'_, '_>,
    ) -> Result<Outcome, Halt> {
        let sqlite = call.connection.sqlite();
        let rows = match procedure {
            Procedure::AlterColumn(alter) => self
                .run_within_limits(call, |limits| alter.apply(sqlite, limits))
                .map(|()| None),
            Procedure::Analyze => self
                .run_within_limits(call, |limits| {
                    statistics::analyze(sqlite, statement, limits)
                })
                .map(|()| None),
            Procedure::Optimize(mask) => self.optimize(Optimization::new(*mask), call),
        }?;
        let rows = rows.filter(|_| call.request.shape != Shape::Execute);
        let outcome = rows.map_or_else(|| written(*call.counters), Outcome::Rows);
        let now = self.clock.now();
        let took = now.since(std::mem::replace(&mut self.began, now));
        Ok(crate::with_duration(outcome, took))
    }

    fn verifies_indexes(&self) -> bool {
        !self.replayed || self.rules >= Rules::V8
    }

    pub(super) fn repairs_indexes(&self) -> bool {
        !self.replayed || self.rules >= Rules::V11
    }

    /// Rejects a VACUUM or REINDEX that would break an index for an application.
    pub(super) fn check_rebuild(
        &mut self,
        statement: &Statement<'_>,
        call: &StatementCall<'_, '_>,
    ) -> Result<(), Halt> {
        // SQLite doesn't call the authorizer for VACUUM.
        if !self.verifies_indexes() || call.facts.authorizer_called && !call.facts.changes_schema {
            return Ok(());
        }
        let Some(rebuild) = statement.expanded_sql().as_deref().and_then(Rebuild::of) else {
            return Ok(());
        };
        self.run_within_limits(call, |limits| {
            rebuild.check(call.connection.sqlite(), limits)
        })
    }

    fn optimize(
        &mut self,
        optimization: Optimization,
        call: &StatementCall<'_, '_>,
    ) -> Result<Option<Rows>, Halt> {
        let (connection, sqlite) = (call.connection, call.connection.sqlite());
        // The connection's setting is changed outside the memory limit, so that it is always reset.
        let set_limit = |state: &Self, rows: u32| {
            let set = sqlite.execute_batch(&format!("PRAGMA analysis_limit={rows}"));
            set.map_err(|error| state.local_failure(connection, error))
        };
        set_limit(self, optimization.analysis_limit())?;
        let result = self.run_within_limits(call, |limits| optimization.run(sqlite, limits));
        let reset = set_limit(self, 0);
        let rows = result?;
        reset?;
        Ok(rows)
    }

    fn run_within_limits<T>(
        &mut self,
        call: &StatementCall<'_, '_>,
        act: impl FnOnce(&mut Limits<'_>) -> rusqlite::Result<T>,
    ) -> Result<T, Halt> {
        let connection = call.connection;
        self.within_memory(connection, |state| {
            let mut limits = Limits {
                verifies_indexes: state.verifies_indexes(),
                repairs_indexes: state.repairs_indexes(),
                guard: &state.guard,
                budget: &mut state.budget,
                within_budget: true,
            };
            let result = act(&mut limits).map_err(StepError::Sqlite);
            let within_budget = limits.within_budget;
            state.classify_result(connection, result, within_budget)
        })
    }
}
