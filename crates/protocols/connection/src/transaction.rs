//! Statements in a transaction, which run in a cluster session that may live on any node.
//!
//! Invariant: after the cluster aborts a transaction, statements fail until the client ends it too,
//! with COMMIT, ROLLBACK or a new BEGIN. The exception is a rollback that the client's own
//! statement requested (`OR ROLLBACK`): as in SQLite, the connection then returns to autocommit
//! mode.

use crate::classify::Kind;
use crate::error::code;
use crate::outgoing::{Outgoing, request, take_single_result};
use crate::output::Output;
use crate::state::Transaction;
use crate::{Connection, ConnectionError};
use sqlrep_core::LogIndex;
use sqlrep_lexer::quote;
use sqlrep_service::{CallNumber, End, RunOptions, SessionError, SessionId};
use sqlrep_sql::{Outcome, Reply, Request, SqlError, Statement};

pub(crate) fn no_such_savepoint(name: &str) -> ConnectionError {
    ConnectionError::sqlite(code::ERROR, format!("no such savepoint: {name}"))
}

/// Returns the first error among `outcomes`.
pub(crate) fn first_error(outcomes: &[Outcome]) -> Option<&SqlError> {
    outcomes.iter().find_map(|outcome| match outcome {
        Outcome::Failed(error) => Some(error),
        _ => None,
    })
}

impl Transaction {
    /// Updates the list of open savepoints.
    fn track_savepoints(&mut self, kind: &Kind) -> Result<(), ConnectionError> {
        let newest = |name: &str| {
            let mut names = self.savepoints.iter();
            let found = names.rposition(|open| open.eq_ignore_ascii_case(name));
            found.ok_or_else(|| no_such_savepoint(name))
        };
        match kind {
            Kind::Savepoint(name) => self.savepoints.push(name.to_ascii_lowercase()),
            Kind::Release(name) => {
                let from = newest(name)?;
                self.savepoints.truncate(from);
            }
            Kind::RollbackTo(name) => {
                let from = newest(name)?;
                self.savepoints.truncate(from + 1);
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns whether `kind` releases the savepoint that began the transaction.
    fn is_committed_by(&self, kind: &Kind) -> bool {
        let Kind::Release(name) = kind else {
            return false;
        };
        let mut names = self.savepoints.iter();
        self.nested && names.rposition(|open| open.eq_ignore_ascii_case(name)) == Some(0)
    }
}

impl Connection<'_> {
    /// Returns the commit index if an earlier attempt of this request committed the open
    /// transaction.
    pub(crate) fn committed_earlier(&self) -> Option<LogIndex> {
        self.state.transaction.as_ref()?.committed
    }

    pub(crate) fn transaction(&mut self) -> Result<&mut Transaction, ConnectionError> {
        let none = || ConnectionError::sqlite(code::ERROR, "no transaction is active");
        self.state.transaction.as_mut().ok_or_else(none)
    }

    /// Runs a statement in the open transaction. Unless the statement `is_numbered`, a retried
    /// request runs it again.
    pub(crate) async fn run_in_transaction(
        &mut self,
        kind: &Kind,
        statement: Statement,
        is_numbered: bool,
    ) -> Result<Output, ConnectionError> {
        let open = self.transaction()?;
        if open.is_committed_by(kind) {
            return self.commit().await;
        }
        let is_local = open.session.is_none() || open.read_only || open.committed.is_some();
        let output = match kind.is_savepoint_operation() && is_local {
            true => Output::default(),
            false => self.run_statement(kind, statement, is_numbered).await?,
        };
        self.transaction()?.track_savepoints(kind)?;
        Ok(output)
    }

    async fn run_statement(
        &mut self,
        kind: &Kind,
        statement: Statement,
        is_numbered: bool,
    ) -> Result<Output, ConnectionError> {
        if self.state.is_deferred() {
            let writes = self.writes(kind, &statement).await
                && !self.state.temp_tables.is_only_target(&statement.sql);
            Box::pin(self.open_session(writes)).await?;
        }
        if self.may_write && kind.may_write() {
            self.find_earlier_commit(false).await?;
        }
        let changes_temp_tables = self.changes_temp_tables(kind, &statement.sql);
        let may_write = self.may_write;
        let open = self.transaction()?;
        open.temporary |= changes_temp_tables && !open.read_only;
        let (None, Some(session)) = (open.committed, open.session) else {
            let error = SessionError::Ended(End::Committed(open.committed)).into();
            self.state.counters.note_failure(&error);
            return Err(error);
        };
        open.wrote |= may_write && kind.may_write() && !open.read_only;
        let (read_only, is_implicit) = (open.read_only, open.is_implicit);
        if (!may_write || read_only) && self.writes(kind, &statement).await {
            // The session itself may accept writes, if it holds TEMP tables, if another user opened
            // it, or if this user has since lost the permission.
            return match may_write {
                true => Err(SessionError::ReadOnly.into()),
                // The read path rejects the statement with SQLite's error.
                false => self.run_autocommit(kind, statement).await,
            };
        }
        let leading = self.restore_state(session).await?;
        // The COMMIT checks the limits too, which is enough for a transaction of one statement.
        if changes_temp_tables && !is_implicit {
            return Box::pin(self.run_within_temp_limits(session, leading, kind, statement)).await;
        }
        let number = self.number().filter(|_| is_numbered);
        self.send(session, number, leading, kind, statement).await
    }

    /// Makes the checks that precede a write, after a function has written within a SELECT.
    async fn admit_function_write(&mut self, session: SessionId) -> Result<(), ConnectionError> {
        let open = self.transaction()?;
        open.wrote = true;
        if open.read_only || !self.accepts_writes() {
            self.connector.database.rollback(session).await?;
            return Err(ConnectionError::read_only());
        }
        // The transaction may be the implicit one of a SELECT that uses TEMP tables.
        match self.find_earlier_commit(true).await? {
            true => Err(SessionError::Ended(End::Committed(self.committed_earlier())).into()),
            false => Ok(()),
        }
    }

    /// Sends a statement to the session, after the auxiliary statements `leading`.
    pub(crate) async fn send(
        &mut self,
        session: SessionId,
        number: Option<CallNumber>,
        leading: Vec<Statement>,
        kind: &Kind,
        statement: Statement,
    ) -> Result<Output, ConnectionError> {
        let mut outgoing = Outgoing::new(leading);
        outgoing.add(&self.state, kind, statement);
        let mut request = request(outgoing.take_statements());
        // A session recognizes a request that consists only of settings, and holds it back.
        if !matches!(kind, Kind::Setting(_)) {
            request = self.state.counters.attach_to(request);
        }
        let mut reply = match self.call_with(session, number, request).await {
            Ok(reply) => reply,
            Err(error) => {
                if kind.may_write() {
                    self.state.counters.note_failure(&error);
                }
                return Err(error);
            }
        };
        let is_counted = self.state.counters.update(&mut reply, kind.may_write());
        if kind.only_reads() && reply.take_function_write() {
            Box::pin(self.admit_function_write(session)).await?;
        }
        let outcomes = reply.outcomes;
        if let Some(open) = &mut self.state.transaction {
            open.fresh &= outgoing.is_rejected(&outcomes);
        }
        if let Some(error) = first_error(&outcomes) {
            self.handle_statement_error(session, error).await;
        }
        let mut output = take_single_result(kind, outgoing.strip(outcomes))?;
        if is_counted {
            // The statement's own outcome knows only the rowids of this transaction.
            output.rowid = output.rowid.and(self.state.counters.0.last_insert_rowid);
        }
        Ok(output)
    }

    /// Restores the connection's state in a new session. This happens at the first statement rather
    /// than at BEGIN, because in SQLite a BEGIN doesn't read the database yet. Returns the
    /// statements that must still be sent, together with that first statement.
    async fn restore_state(
        &mut self,
        session: SessionId,
    ) -> Result<Vec<Statement>, ConnectionError> {
        let Some(open) = self.state.transaction.as_ref().filter(|open| open.fresh) else {
            return Ok(Vec::new());
        };
        let mut leading = self.leading_pragmas(true);
        leading.extend(
            open.foreign_keys
                .map(Statement::foreign_keys_in_transaction),
        );
        if !open.read_only {
            let savepoint = |name: &String| Statement::text(format!("SAVEPOINT {}", quote(name)));
            leading.extend(open.savepoints.iter().map(savepoint));
        }
        if !self.state.temp_tables.is_empty() && !open.has_temp_tables {
            Box::pin(self.restore_temp_tables(session, leading)).await?;
        } else if open.waits {
            return Ok(leading);
        } else if !leading.is_empty() {
            // A node of an earlier release may handle a retry, and it would take the first stored
            // outcome for the statement's. The statements therefore need a call of their own.
            let outcomes = self.call(session, None, leading).await?;
            if let Some(error) = first_error(&outcomes) {
                return Err(self
                    .abort(session, "failed to begin the transaction", error)
                    .await);
            }
        }
        self.transaction()?.fresh = false;
        Ok(Vec::new())
    }

    /// Rolls back a session in which an auxiliary statement failed, and returns the client's error.
    pub(crate) async fn abort(
        &self,
        session: SessionId,
        what: &str,
        error: &SqlError,
    ) -> ConnectionError {
        let ended = self.connector.database.rollback(session).await;
        tracing::debug!(%session, ?ended, what, "rolled back a transaction");
        ConnectionError::sqlite(error.code, format!("{what}: {}", error.client_message()))
    }

    /// Returns the reason why a session has ended, or `None` if it is still open.
    pub(crate) async fn end_reason(&self, session: SessionId) -> Option<SessionError> {
        let database = &self.connector.database;
        let has_ended = |error: &SessionError| {
            matches!(
                error,
                SessionError::Ended(_) | SessionError::NotFound | SessionError::Unreachable(_)
            )
        };
        let result = database
            .run(session, Request::default(), RunOptions::default())
            .await;
        result.err().filter(has_ended)
    }

    /// Runs statements in a session. Without a `number`, a retried request runs them again.
    pub(crate) async fn call(
        &self,
        session: SessionId,
        number: Option<CallNumber>,
        statements: Vec<Statement>,
    ) -> Result<Vec<Outcome>, ConnectionError> {
        let reply = self.call_with(session, number, request(statements)).await?;
        Ok(reply.outcomes)
    }

    async fn call_with(
        &self,
        session: SessionId,
        number: Option<CallNumber>,
        request: Request,
    ) -> Result<Reply, ConnectionError> {
        let caller = self.options.caller.clone();
        let options = RunOptions { number, caller };
        Ok(self
            .connector
            .database
            .run(session, request, options)
            .await?)
    }

    /// Returns to autocommit mode if a failed statement rolled back the transaction through
    /// `OR ROLLBACK`.
    async fn handle_statement_error(&mut self, session: SessionId, error: &SqlError) {
        // Any other error that ends the transaction is the server's decision, not the client's.
        if error.is_constraint_violation()
            && let Some(SessionError::Ended(End::Statement)) = self.end_reason(session).await
        {
            self.state.end_transaction();
        }
    }
}
