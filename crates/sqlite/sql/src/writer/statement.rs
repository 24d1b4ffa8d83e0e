//! Executes one compiled statement on the writer, and checks it against the step budget, the result
//! limit and the determinism rules.

use super::{CounterSource, Counters, SchemaChange, StatementCall, WriterState, written};
use crate::classify_error::{Halt, reject};
use crate::step::{self, Exceeded, StepError};
use crate::vacuum::is_vacuum;
use crate::{Outcome, Rules, Shape, SqlFailure};
use rusqlite::{ErrorCode, ffi};
use sqlrep_vfs::Connection;

impl WriterState {
    /// Runs one statement. It gets its own transaction unless the request is transactional or
    /// shares a transaction.
    pub(super) fn run_statement(
        &mut self,
        statement: &mut rusqlite::Statement<'_>,
        call: &mut StatementCall<'_, '_>,
    ) -> Result<Outcome, Halt> {
        // The rows that a procedure changes don't count as the client's changes.
        let is_procedure = call.facts.procedure.is_some();
        let saved = is_procedure.then(|| call.connection.counters());
        let result = self.run_and_count(statement, call);
        if let Some(saved) = saved.filter(|_| !matches!(result, Err(Halt::Failed(_)))) {
            self.set_counters(call.connection, saved)?;
        }
        result
    }

    fn run_and_count(
        &mut self,
        statement: &mut rusqlite::Statement<'_>,
        call: &mut StatementCall<'_, '_>,
    ) -> Result<Outcome, Halt> {
        let connection = call.connection;
        let reads = call.facts.reads(statement);
        if call.request.shape == Shape::Query && !reads {
            return Err(crate::write_in_query_error());
        }
        let touches = !reads || call.facts.savepoint.is_some();
        self.flags.may_write |= touches;
        self.flags.may_write_main |= !reads && !call.facts.changes_only_temporary();
        self.flags.irreproducible = call.facts.is_node_local();
        if let Some(outcome) = self.execute_in_server(call)? {
            return Ok(outcome);
        }
        self.within_memory(connection, |_| call.arguments.bind(statement))?;
        self.temporary |= call.facts.temporary;
        self.schema_change = self.schema_change.max(SchemaChange::of(call.facts));
        self.guard.enter_internal();
        let affected = self.prepare_drop(call)?;
        let is_within = self.shares || call.request.transaction;
        let own_transaction = !is_within && !is_vacuum(statement, call.facts);
        if own_transaction {
            self.check_request(connection)?;
            self.drops.clear();
            self.run_internal(connection, "BEGIN IMMEDIATE")
                .map_err(|error| self.local_failure(connection, error))?;
        }
        let total = connection.total_changes();
        let nested_writes = connection.nested_writes();
        let result = self.step_statement(statement, call, total);
        let has_nested_write = connection.nested_writes() != nested_writes;
        if has_nested_write {
            // A function of an extension may have created a virtual table.
            self.virtual_tables = None;
            self.schema_change = SchemaChange::Main;
        }
        let function_wrote = reads && has_nested_write;
        self.flags.function_wrote |= function_wrote;
        self.flags.may_write |= function_wrote;
        self.flags.may_write_main |= function_wrote;
        let result = result.and_then(|result| {
            if is_within || own_transaction {
                self.check_nested(call, function_wrote)
                    .inspect_err(|_| self.flags.rejected_by_server = true)?;
            }
            self.drops.add(affected);
            Ok(result)
        });
        let changes = self.counted_changes(call, total);
        if changes.is_some() {
            connection.end_change();
        }
        if !own_transaction {
            return result.map(|(outcome, after)| {
                *call.counters = after;
                outcome
            });
        }
        let result = result.and_then(|result| self.commit(connection).map(|()| result));
        let (result, committed) = match result {
            Ok((outcome, after)) => {
                *call.counters = after;
                self.note_commit(call, reads && !function_wrote, total);
                (Ok(outcome), true)
            }
            Err(halt @ Halt::Failed(_)) => return Err(halt),
            Err(mut halt) => {
                let committed = self.end_failed(connection, total, &mut halt)?;
                (Err(halt), committed)
            }
        };
        if let Some(changes) = changes {
            self.correct_counters(connection, changes, committed)?;
        }
        result
    }

    /// Ends the transaction of a failed statement as SQLite would in autocommit mode, and returns
    /// whether it was committed. `OR FAIL` keeps the rows before the failing row, and the changes
    /// that triggers made for that row. With ABORT, SQLite has already undone the statement, so the
    /// commit changes nothing. If a deferred constraint rejects the commit, that replaces `halt`.
    fn end_failed(
        &mut self,
        connection: &Connection,
        total: u64,
        halt: &mut Halt,
    ) -> Result<bool, SqlFailure> {
        let keeps = matches!(halt, Halt::Rejected(error) if error.code & 0xff == ffi::SQLITE_CONSTRAINT)
            && connection.total_changes() != total
            && !self.wrote_largest_rowid();
        if keeps && !connection.sqlite().is_autocommit() {
            match self.commit(connection) {
                Ok(()) => {
                    self.note_commit_after_error(connection);
                    return Ok(true);
                }
                Err(Halt::Failed(failure)) => return Err(failure),
                Err(Halt::Rejected(error))
                    if error.code == ffi::SQLITE_CONSTRAINT_FOREIGNKEY
                        && self.rules >= Rules::V8 =>
                {
                    *halt = Halt::Rejected(error);
                }
                Err(Halt::Rejected(_)) => {}
            }
        }
        let undone = self.roll_back(connection).map(|()| false);
        undone.map_err(|error| self.local_failure(connection, error))
    }

    fn step_statement(
        &mut self,
        statement: &mut rusqlite::Statement<'_>,
        call: &mut StatementCall<'_, '_>,
        total: u64,
    ) -> Result<(Outcome, Counters), Halt> {
        let connection = call.connection;
        connection.begin_statement();
        self.rowid_monitor.begin();
        if let Some(procedure) = &call.facts.procedure {
            let outcome = self.run_procedure(procedure, statement, call)?;
            return Ok((outcome, *call.counters));
        }
        self.check_rebuild(statement, call)?;
        let vacuum = is_vacuum(statement, call.facts);
        let rows = self.run_limited(connection, vacuum, |state| {
            state.guard.run(vacuum);
            state.budget.begin(statement);
            let result = if returns_rows(call.request.shape, statement) {
                step::rows(
                    statement,
                    call.request.qualify_columns,
                    call.arguments.requests_text_bytes() && state.rules >= Rules::V8,
                    &mut state.result_budget,
                )
                .map(Some)
            } else {
                step::run(statement).map(|()| None)
            };
            let within_budget = state.budget.end(statement);
            state.guard.enter_internal();
            state.flags.rejected_by_server |= connection.take_partial_write();
            // SQLite doesn't undo what a function wrote before one of its statements was denied.
            state.flags.rejected_by_server |=
                state.extensions.is_some() && state.guard.has_denied();
            state.classify_result(connection, result, within_budget)
        })?;
        let checked = self.check_changes(call);
        let checked = checked.and_then(|()| self.check_new_schema(call));
        let checked = checked.and_then(|()| self.check_actions(call, total));
        if let Err(halt) = checked.and_then(|()| self.check_columns(rows.as_ref())) {
            self.flags.rejected_by_server = true;
            return Err(halt);
        }
        let counters = self.updated_counters(call);
        let mut shown = counters;
        if self.counter_source == CounterSource::Request {
            // A connection must not see the rowid of another client's INSERT.
            shown.last_insert_id = connection.last_insert_rowid();
        }
        let outcome = rows.map_or_else(|| written(shown), Outcome::Rows);
        let now = self.clock.now();
        let took = now.since(std::mem::replace(&mut self.began, now));
        Ok((crate::with_duration(outcome, took), counters))
    }

    /// Determines the result of a statement. A node-local failure takes precedence over the step
    /// budget, and the budget over SQLite's error, because each is deterministic only if none of
    /// the preceding conditions occurred.
    pub(super) fn classify_result<T>(
        &mut self,
        connection: &Connection,
        result: Result<T, StepError>,
        within_budget: bool,
    ) -> Result<T, Halt> {
        let result = result.map_err(|error| match error {
            StepError::Sqlite(error) if !within_budget && is_interrupt(&error) => {
                self.budget_exceeded()
            }
            StepError::Sqlite(error) => self.classify(connection, error),
            StepError::Exceeded(exceeded) => self.result_too_large(exceeded),
        });
        match result {
            Err(Halt::Failed(failure)) => Err(failure.into()),
            _ if !within_budget => Err(self.budget_exceeded()),
            result => result,
        }
    }

    fn budget_exceeded(&mut self) -> Halt {
        self.spent = true;
        self.flags.rejected_by_server = true;
        if self.budget.has_timed_out() && self.budget.is_canceled() {
            return reject(ffi::SQLITE_INTERRUPT, crate::reply::INTERRUPTED);
        }
        if self.budget.has_timed_out() {
            return reject(ffi::SQLITE_INTERRUPT, crate::control::timeout::MESSAGE);
        }
        let message = crate::control::steps::message(self.settings.steps_max);
        reject(ffi::SQLITE_INTERRUPT, message)
    }

    /// Returns the error for a result that exceeds the reply limit. The `effect` module matches the
    /// start of this message.
    fn result_too_large(&mut self, exceeded: Exceeded) -> Halt {
        debug_assert_eq!(exceeded, Exceeded::Bytes);
        self.flags.rejected_by_server = true;
        let (max, setting) = self.reply_limit();
        reject(
            ffi::SQLITE_TOOBIG,
            format!(
                "the request answers with more than {max} bytes ({setting}); ask for less, or send a query"
            ),
        )
    }

    fn updated_counters(&mut self, call: &StatementCall<'_, '_>) -> Counters {
        let connection = call.connection;
        let mut counters = *call.counters;
        if let Some(rowid) = connection.inserted_rowid() {
            counters.last_insert_id = rowid;
            self.counters_set.0 = true;
        } else if !self.replayed && self.rowid_monitor.largest_rowid() {
            // The VFS uses this rowid to mean "nothing inserted", so it cannot report it.
            counters.last_insert_id = i64::MAX;
            self.counters_set.0 = true;
        }
        if call.facts.changes_rows && !call.facts.changes_schema {
            counters.rows_affected = connection.changes();
            self.counters_set.1 = true;
        }
        counters
    }
}

fn returns_rows(shape: Shape, statement: &rusqlite::Statement<'_>) -> bool {
    match shape {
        Shape::Query => true,
        Shape::Request => statement.column_count() > 0,
        Shape::Execute => statement.column_count() > 0 && !step::reads(statement),
    }
}

fn is_interrupt(error: &rusqlite::Error) -> bool {
    error.sqlite_error_code() == Some(ErrorCode::OperationInterrupted)
}
