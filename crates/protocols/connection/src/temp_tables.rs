//! TEMP tables, views and triggers.
//!
//! The cluster keeps TEMP objects only within a transaction. To make them last longer, the
//! connection dumps them before each COMMIT, and recreates them before the first statement of the
//! next transaction.
//!
//! ```text
//!   statement ─► runs in a savepoint ─► over the limits: rolled back, and fails
//!   COMMIT    ─► dump the TEMP schema and rows ─► replay in the next transaction
//!   ROLLBACK  ─► keep the previous dump
//! ```
//!
//! An autocommit statement that may use TEMP objects runs in a transaction of its own. Unless it
//! writes to the database, the node caches the objects for the next such statement, which then
//! needn't recreate them.

use crate::classify::Kind;
use crate::error::code;
use crate::output::Output;
use crate::temp_dump::{self, Object, ROWS_MAX, SCHEMA, TempTables};
use crate::transaction::first_error;
use crate::{Connection, ConnectionError};
use sqlrep_core::WriteError;
use sqlrep_service::{CallNumber, SessionError, SessionId};
use sqlrep_sql::{Outcome, Statement, Value, makes_temporary};

/// Maximum number of attempts for an autocommit statement whose transaction conflicts.
const ATTEMPTS: usize = 8;

/// The savepoint that reverts a statement if the TEMP objects exceed their limits.
const SAVEPOINT: &str = "sqlrep_temp_limits";

impl Connection<'_> {
    /// Fails if the TEMP objects are unavailable. A statement would otherwise use a table of the
    /// main database that has the same name.
    pub(crate) fn check_temp_tables(&self) -> Result<(), ConnectionError> {
        if self.state.temp_tables_lost {
            return Err(ConnectionError::TempTablesLost);
        }
        if !self.may_write && !self.state.temp_tables.is_empty() {
            let text = "the connection has TEMP tables, which require the execute permission";
            return Err(ConnectionError::sqlite(code::READONLY, text));
        }
        Ok(())
    }

    /// Returns whether a statement may read, change or create TEMP objects.
    pub(crate) fn uses_temp_tables(&self, kind: &Kind, sql: &str) -> bool {
        let tables = &self.state.temp_tables;
        // The dump doesn't describe objects that the open transaction has created.
        let is_outdated = self.state.transaction.as_ref().is_some_and(|t| t.temporary);
        let uses = match kind {
            Kind::Other => !tables.is_empty() || is_outdated || makes_temporary(sql),
            Kind::Change(_) => is_outdated || tables.has_triggers() || tables.is_named_in(sql),
            Kind::Select | Kind::Explain => tables.is_named_in(sql),
            Kind::Pragma { sets: false } => !tables.is_empty(),
            _ => false,
        };
        uses && self.may_write
    }

    /// Returns whether a statement may change or create TEMP objects.
    pub(crate) fn changes_temp_tables(&self, kind: &Kind, sql: &str) -> bool {
        matches!(kind, Kind::Change(_) | Kind::Other) && self.uses_temp_tables(kind, sql)
    }

    /// Recreates the TEMP objects in a new session, and runs `leading`, which restores the rest of
    /// the connection's state.
    pub(crate) async fn restore_temp_tables(
        &mut self,
        session: SessionId,
        mut leading: Vec<Statement>,
    ) -> Result<(), ConnectionError> {
        // `foreign_keys` must be set first, and no savepoint may cover the TEMP objects.
        let mut statements = self.leading_pragmas(true);
        leading.drain(..statements.len());
        let defers = self.state.pragmas.defer_foreign_keys;
        statements.extend(self.state.temp_tables.statements(defers));
        let triggers = self.state.temp_tables.triggers();
        let trigger_range = statements.len()..statements.len() + triggers.len();
        statements.extend(triggers.chain(leading));
        let number = self.reserve_number();
        let outcomes = self.call(session, number, statements).await?;
        for (at, outcome) in outcomes.iter().enumerate() {
            // As in SQLite, a trigger is ignored if another connection has dropped its table.
            if let Outcome::Failed(error) = outcome
                && !(trigger_range.contains(&at) && error.message.starts_with("no such table"))
            {
                let what = "failed to recreate the connection's TEMP tables";
                return Err(self.abort(session, what, error).await);
            }
        }
        Ok(())
    }

    /// Runs a statement that may change TEMP objects, and reverts it if they exceed their limits.
    pub(crate) async fn run_within_temp_limits(
        &mut self,
        session: SessionId,
        mut leading: Vec<Statement>,
        kind: &Kind,
        statement: Statement,
    ) -> Result<Output, ConnectionError> {
        let [run, schema, sizes] = [(); 3].map(|()| self.reserve_number());
        leading.push(Statement::text(format!("SAVEPOINT {SAVEPOINT}")));
        let result = self.send(session, run, leading, kind, statement).await;
        // A failed statement can keep some of its changes, as with `OR FAIL`.
        if self.is_autocommit() || !matches!(result, Ok(_) | Err(ConnectionError::Sql(_))) {
            return result;
        }
        let checked = self.check_temp_limits(session, schema, sizes).await;
        let mut end = vec![Statement::text(format!("RELEASE {SAVEPOINT}"))];
        if checked.is_err() {
            end.insert(0, Statement::text(format!("ROLLBACK TO {SAVEPOINT}")));
        }
        let ended = self.call(session, self.number(), end).await;
        // If the statement failed, the session may have ended or may lack the savepoint.
        let output = result?;
        if let Some(error) = first_error(&ended?) {
            let what = "failed to check the size of the TEMP tables";
            return Err(self.abort(session, what, error).await);
        }
        checked.map(|_| output)
    }

    /// Returns the TEMP objects, unless they exceed their limits.
    async fn check_temp_limits(
        &self,
        session: SessionId,
        schema: Option<CallNumber>,
        sizes: Option<CallNumber>,
    ) -> Result<Vec<Object>, ConnectionError> {
        let query = vec![Statement::text(SCHEMA)];
        let rows = self.query_all(session, schema, query).await?.pop();
        let objects = temp_dump::objects(rows.unwrap_or_default());
        let queries = objects.iter().filter_map(Object::size_query).collect();
        let sizes = self.query_all(session, sizes, queries).await?;
        let limit = self.connector.limits.temp_bytes_max;
        if temp_dump::is_within_limits(&objects, &sizes, limit) {
            return Ok(objects);
        }
        let text = format!(
            "TEMP tables are limited to {ROWS_MAX} rows each and {limit} bytes in total; the \
             statement had no effect"
        );
        Err(ConnectionError::sqlite(code::FULL, text))
    }

    /// Dumps the TEMP objects for the next transaction.
    pub(crate) async fn dump_temp_tables(
        &self,
        session: SessionId,
    ) -> Result<TempTables, ConnectionError> {
        if let Some(extended) = self.extend_dump(session).await {
            return Ok(extended);
        }
        // A statement whose response was lost may have run without this check.
        let objects = self.check_temp_limits(session, None, None).await?;
        let queries = objects.iter().filter_map(Object::dump_query).collect();
        let contents = self.query_all(session, None, queries).await?;
        Ok(TempTables::new(objects, contents))
    }

    /// Returns the previous dump with the rows of an INSERT, if nothing else has changed.
    async fn extend_dump(&self, session: SessionId) -> Option<TempTables> {
        let (before, changes) = (
            &self.state.temp_tables,
            self.state.transaction.as_ref()?.inserted?,
        );
        let results = self
            .query_all(session, None, before.append_queries(changes)?)
            .await;
        // A new dump reports any failure properly, such as a value that exceeds the limit.
        before.extended(results.ok()?, changes, self.connector.limits.temp_bytes_max)
    }

    /// Returns the rows of each query.
    async fn query_all(
        &self,
        session: SessionId,
        number: Option<CallNumber>,
        queries: Vec<Statement>,
    ) -> Result<Vec<Vec<Vec<Value>>>, ConnectionError> {
        if queries.is_empty() {
            return Ok(Vec::new());
        }
        let outcomes = self.call(session, number, queries).await?;
        let rows = outcomes.into_iter().map(|outcome| match outcome {
            Outcome::Rows(rows) => Ok(rows.values),
            Outcome::Written(_) => Ok(Vec::new()),
            Outcome::Failed(error) => Err(error.into()),
        });
        rows.collect()
    }

    /// Runs a statement in a transaction of its own, so that TEMP objects are available to it. If
    /// the client has a deferred transaction, that transaction is unaffected.
    pub(crate) async fn run_in_implicit_transaction(
        &mut self,
        kind: &Kind,
        statement: Statement,
    ) -> Result<Output, ConnectionError> {
        let (deferred, pragmas) = (self.state.transaction.take(), self.state.pragmas);
        let mut attempts = ATTEMPTS;
        loop {
            attempts -= 1;
            let previous = self.note_begin();
            let result = self.try_implicit_transaction(kind, statement.clone()).await;
            if !self.is_autocommit() {
                let ended = self.roll_back().await;
                tracing::debug!(?ended, "rolled back an implicit transaction");
            }
            (self.state.undone, self.state.pragmas) = (false, pragmas);
            if deferred.is_some() {
                self.restore_commit(previous);
            }
            if attempts == 0 || result != Err(ConnectionError::Write(WriteError::Conflict)) {
                self.state.transaction = deferred;
                return result;
            }
        }
    }

    async fn try_implicit_transaction(
        &mut self,
        kind: &Kind,
        statement: Statement,
    ) -> Result<Output, ConnectionError> {
        self.start_transaction(false, false);
        self.transaction()?.is_implicit = true;
        let writes = self.writes(kind, &statement).await
            && !self.state.temp_tables.is_only_target(&statement.sql);
        if !(writes && self.find_earlier_commit(true).await?) {
            match self.open_session(writes).await {
                // The node no longer has the TEMP objects, so they are recreated.
                Err(ConnectionError::Session(SessionError::NotFound)) if !writes => {
                    self.open_session(writes).await?;
                }
                opened => opened?,
            }
        }
        let total_before = self.state.counters.0.total_changes;
        match self.run_in_transaction(kind, statement, true).await {
            Ok(output) => {
                if matches!(kind, Kind::Change(change) if change.inserts) {
                    let totals = self.state.counters.0.total_changes.zip(total_before);
                    let changes = totals.and_then(|(after, before)| after.checked_sub(before));
                    self.transaction()?.inserted = changes.and_then(|it| it.try_into().ok());
                }
                let committed = self.commit_implicit(writes).await;
                if matches!(
                    (&committed, kind),
                    (Err(ConnectionError::Sql(_)), Kind::Change(_))
                ) {
                    self.state.counters.undo_last_change();
                }
                let at = committed?.at;
                Ok(Output { at, ..output })
            }
            // SQLite has already reverted the statement, except for the rows that `OR FAIL` keeps.
            Err(ConnectionError::Sql(error))
                if error.is_constraint_violation() && !self.is_autocommit() =>
            {
                self.commit_implicit(writes).await?;
                Err(error.into())
            }
            Err(error) => Err(error),
        }
    }

    /// Commits an implicit transaction, and notes where its TEMP objects may be cached.
    async fn commit_implicit(&mut self, writes: bool) -> Result<Output, ConnectionError> {
        let session = self.state.session();
        let output = self.commit().await?;
        if !writes && output.at.is_none() && !self.state.temp_tables.is_empty() {
            self.state.temp_tables.kept_by = session;
        }
        Ok(output)
    }
}
