//! A transaction that stays open on a writer across calls, until the client ends it.
//!
//! ```text
//!   begin (BEGIN IMMEDIATE) ─► run ─► … ─┬─► commit: publishes a new version
//!                                        └─► roll_back, or `OR ROLLBACK`: no effect
//! ```
//!
//! As in SQLite, a failed statement leaves the transaction open. The transaction ends if SQLite
//! rolls it back, or if a write statement exceeds a server limit, because SQLite cannot undo that
//! statement alone.
//!
//! The writer is either the leader's, whose commits are replicated, or the private writer of a
//! [`Draft`](super::Draft). Nothing else may run on the writer while the transaction is open.

use super::replay::TextResult;
use super::{CounterSource, Counters, ExecutionContext, Writer, WriterState};
use crate::budget::Stop;
use crate::classify_error::{Halt, reject};
use crate::{Outcome, Reply, Request, Shape, SqlError, SqlFailure, Statement, outline};
use rusqlite::ffi;
use sqlrep_env::UnixMillis;
use sqlrep_vfs::Connection;

/// The result of running statements in an open transaction.
#[derive(Clone, Debug, PartialEq)]
pub struct TransactionReply {
    /// One outcome for each SQL text that contains a statement.
    pub reply: Reply,
    /// Whether the transaction is still open. If not, it has been rolled back.
    pub open: bool,
}

/// An open transaction. The caller passes the same writer to each call.
#[derive(Debug)]
pub struct OpenTransaction {
    /// The counters for the transaction's replies, which start at zero (safety rule 38: counters).
    counters: Counters,
    open: bool,
}

impl OpenTransaction {
    /// Begins a transaction on the latest version. `stop` cancels only this transaction.
    ///
    /// # Errors
    ///
    /// Returns node-local failures, and [`SqlFailure::Schema`], after which the writer remains
    /// usable.
    pub fn begin(writer: &mut Writer, stop: Stop) -> Result<Self, SqlFailure> {
        let begun = Self::try_begin(writer, stop);
        if let Err(failure @ SqlFailure::Schema { .. }) = &begun {
            writer.reopen(failure)?;
        }
        begun
    }

    fn try_begin(writer: &mut Writer, stop: Stop) -> Result<Self, SqlFailure> {
        writer.discard_extension_state()?;
        writer.check_open()?;
        let context = ExecutionContext {
            now: UnixMillis(0),
            seed: 0,
        };
        let Writer {
            connection, state, ..
        } = writer;
        let request = Request {
            transaction: true,
            ..Request::default()
        };
        state.clean(connection)?;
        state.set_context(connection, &request, context)?;
        state.open(connection)?;
        state.budget.set_transaction_stop(Some(stop));
        Ok(Self {
            counters: Counters::default(),
            open: true,
        })
    }

    /// Runs the statements of `request`, each with a new context from `next_context`. Every
    /// statement with result columns returns rows. The reply size limit and the step budget apply
    /// to each call.
    ///
    /// # Errors
    ///
    /// Fails on a node-local failure or after cancellation. The caller must then roll back.
    pub fn run(
        &mut self,
        writer: &mut Writer,
        request: &Request,
        next_context: impl FnMut() -> ExecutionContext,
    ) -> Result<TransactionReply, SqlFailure> {
        if let Err(halt) = crate::check_count(request, writer.state.settings.statements_max) {
            let outcomes = vec![crate::into_outcome(halt)?];
            let (reply, open) = (Reply { outcomes }, self.open);
            return Ok(TransactionReply { reply, open });
        }
        writer.state.budget.refill();
        writer.state.spent = false;
        self.run_texts(writer, request, next_context, |_, _, _| ())
    }

    /// Like [`run`](Self::run), but uses the remaining step budget. Calls `record` for each SQL
    /// text that becomes part of the transaction.
    pub(super) fn run_texts(
        &mut self,
        writer: &mut Writer,
        request: &Request,
        mut next_context: impl FnMut() -> ExecutionContext,
        mut record: impl FnMut(&Statement, ExecutionContext, &TextResult),
    ) -> Result<TransactionReply, SqlFailure> {
        let carried = writer.state.carried_by(request);
        writer.state.counter_source = match carried {
            Some(_) => CounterSource::Call,
            None => CounterSource::Zero,
        };
        // Usually only the first call brings new counters. They are set and recorded like a text.
        let is_new = carried.is_some_and(|carried| carried != writer.connection.counters());
        let setter = request.statements.last().filter(|_| is_new);
        let mut statements = request.sql_statements();
        let request = Request {
            transaction: true,
            shape: Shape::Request,
            qualify_columns: request.qualify_columns,
            ..Request::default()
        };
        writer.state.result_budget = writer.state.full_result_budget();
        writer.state.began = writer.state.clock.now();
        let (mut reply, mut function_wrote) = (Reply::default(), false);
        if let Err(halt) = writer.state.check_call(statements) {
            reply.outcomes.push(crate::into_outcome(halt)?);
            statements = &[];
        }
        for statement in setter.into_iter().chain(statements) {
            if !self.open {
                break;
            }
            let context = next_context();
            let text = self.run_text(writer, &request, statement, context);
            let text = text.inspect_err(|_| self.open = false)?;
            if self.open && !text.flags.rejected_by_server {
                record(statement, context, &text);
            }
            function_wrote = text.flags.function_wrote;
            reply.outcomes.extend(text.outcome);
        }
        if let [earlier @ .., _] = statements
            && matches!(reply.outcomes.last(), Some(Outcome::Failed(_)))
            && outline::only_sets_connection_pragmas(earlier)
        {
            writer.state.report_as_rejected_request(&mut reply.outcomes);
        }
        if function_wrote && self.open && carried.is_some() {
            reply.report_function_write();
        }
        writer.state.report_counters(&writer.connection, &mut reply);
        let open = self.open;
        Ok(TransactionReply { reply, open })
    }

    fn run_text(
        &mut self,
        writer: &mut Writer,
        request: &Request,
        statement: &Statement,
        context: ExecutionContext,
    ) -> Result<TextResult, SqlFailure> {
        let counters = &mut self.counters;
        let result = writer.catch_panic(|state, connection| {
            state.run_session_text(connection, request, statement, context, counters)
        });
        let text = match result {
            Ok(text) => text,
            Err(failure) if writer.is_internal_error(&failure) => {
                return Ok(TextResult::failed(self.reopen(writer, &failure)?));
            }
            Err(failure) => return Err(failure),
        };
        let connection = &writer.connection;
        let rejected_write = text.flags.rejected_by_server && text.flags.may_write;
        if connection.sqlite().is_autocommit() || rejected_write {
            self.abort(writer)?;
        }
        Ok(text)
    }

    /// Commits the transaction and updates the database's `counters`.
    ///
    /// After an SQL error, such as a deferred constraint violation, the transaction stays open if
    /// it would in SQLite. See [`is_open`](Self::is_open).
    ///
    /// # Errors
    ///
    /// Returns node-local failures, which end the transaction.
    pub fn commit(
        &mut self,
        writer: &mut Writer,
        counters: &mut Counters,
    ) -> Result<Result<(), SqlError>, SqlFailure> {
        let open = self.open;
        let committed = writer.catch_panic(|state, connection| {
            match state.commit_open_transaction(connection, open) {
                Err(Halt::Failed(failure)) => Err(failure),
                result => Ok(result),
            }
        });
        let committed = match committed {
            Err(failure) if writer.is_internal_error(&failure) => {
                return Ok(Err(self.reopen(writer, &failure)?));
            }
            committed => committed.unwrap_or_else(|failure| Err(failure.into())),
        };
        match committed {
            Ok(()) => {
                self.end(writer);
                writer.state.copy_counters(self.counters, counters);
                Ok(Ok(()))
            }
            Err(Halt::Rejected(error)) => {
                if writer.connection.sqlite().is_autocommit() {
                    self.abort(writer)?;
                }
                Ok(Err(error))
            }
            Err(Halt::Failed(failure)) => {
                self.end(writer);
                Err(failure)
            }
        }
    }

    /// Rolls the transaction back.
    ///
    /// # Errors
    ///
    /// Returns node-local failures.
    pub fn roll_back(mut self, writer: &mut Writer) -> Result<(), SqlFailure> {
        self.abort(writer)
    }

    fn abort(&mut self, writer: &mut Writer) -> Result<(), SqlFailure> {
        self.end(writer);
        let Writer {
            connection, state, ..
        } = writer;
        state
            .roll_back(connection)
            .map_err(|error| state.local_failure(connection, error))?;
        // The rollback may have reverted the schema that cached statements were compiled for.
        state.clear_cache(connection);
        Ok(())
    }

    /// Ends the transaction after an internal error, and replaces the writer's connection.
    fn reopen(
        &mut self,
        writer: &mut Writer,
        failure: &SqlFailure,
    ) -> Result<SqlError, SqlFailure> {
        self.end(writer);
        writer.reopen(failure)
    }

    pub(super) fn end(&mut self, writer: &Writer) {
        self.open = false;
        writer.state.guard.enter_internal();
        writer.state.budget.set_transaction_stop(None);
    }

    /// Whether the transaction can still be committed.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        self.open
    }
}

impl WriterState {
    fn commit_open_transaction(&self, connection: &Connection, open: bool) -> Result<(), Halt> {
        if !open {
            return Err(reject(
                ffi::SQLITE_ABORT,
                "the transaction was rolled back; begin another one",
            ));
        }
        // A deferred violation takes precedence, so that the client can still roll back to a
        // savepoint. SQLite reports that violation at COMMIT.
        if !connection.violates_deferred_keys() {
            self.savepoints.check()?;
        }
        self.commit(connection)
    }

    /// Copies the session's `last_insert_id` and `rows_affected` to the database's counters.
    pub(super) fn copy_counters(&self, own: Counters, counters: &mut Counters) {
        if self.counters_set.0 {
            counters.last_insert_id = own.last_insert_id;
        }
        if self.counters_set.1 {
            counters.rows_affected = own.rows_affected;
        }
    }
}
