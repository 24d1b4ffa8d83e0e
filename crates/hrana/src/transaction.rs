//! Interactive transactions. Each maps to a cluster session, which may live on any node.
//!
//! Invariant: after the cluster aborts a transaction, statements fail until the client ends it too,
//! with COMMIT, ROLLBACK or a new BEGIN. The exception is a rollback that the client's own
//! statement requested (`OR ROLLBACK`): as in SQLite, the stream then returns to autocommit mode.

use crate::HranaError;
use crate::baton::Transaction;
use crate::classify::Kind;
use crate::execute::{
    ERROR, OutgoingStatements, foreign_keys_pragma, take_result, take_single_result,
};
use crate::result::StatementOutput;
use crate::stream::Stream;
use sqlrep_core::{LogIndex, WriteError};
use sqlrep_service::{CallNumber, End, SessionError, SessionId, SessionOptions};
use sqlrep_sql::{Begin, Outcome, Request, Shape, SqlError, Statement};
use std::time::Duration;

/// Idle timeout of a transaction. It is short because a page-mode writer blocks other writers.
pub(crate) const IDLE_MAX: Duration = Duration::from_secs(10);

/// Maximum duration of a transaction.
pub(crate) const TOTAL_MAX: Duration = Duration::from_secs(300);

const READONLY: i32 = 8;

/// Whether a statement of this kind can change the database.
const fn may_write(kind: &Kind) -> bool {
    !kind.only_reads()
        && !matches!(
            kind,
            Kind::Savepoint(_) | Kind::Release(_) | Kind::RollbackTo(_) | Kind::ForeignKeys(_)
        )
}

fn request(statements: Vec<Statement>) -> Request {
    Request {
        statements,
        shape: Shape::Request,
        ..Request::default()
    }
}

impl Stream<'_> {
    /// Begins a transaction. `nested` means that a SAVEPOINT begins it, and that releasing the
    /// savepoint commits it.
    pub(super) async fn begin(&mut self, begin: Begin, nested: bool) -> Result<(), HranaError> {
        if let Some(transaction) = &self.state.transaction
            && (transaction.committed.is_some()
                || self.end_reason(transaction.session).await.is_none())
        {
            return Err(HranaError::sqlite(
                ERROR,
                "cannot start a transaction within a transaction",
            ));
        }
        self.state.transaction = None;
        let opened = self.open(begin, nested).await;
        self.begin_failed = opened.is_err();
        opened
    }

    async fn open(&mut self, begin: Begin, nested: bool) -> Result<(), HranaError> {
        let begin = if self.rights.write {
            begin
        } else {
            Begin::Read
        };
        let options = SessionOptions {
            begin,
            level: self.level(),
            bound: self.bound(),
            idle_max: IDLE_MAX,
            total_max: TOTAL_MAX,
        };
        // As in SQLite, an immediate transaction waits for the write lock and then can't conflict.
        // Other transactions are optimistic and block no writer.
        let database = &self.hrana.database;
        let session = match begin {
            Begin::Immediate => database.open(options).await?,
            Begin::Deferred | Begin::Read => database.open_private(options).await?,
        };
        self.note_begin();
        self.state.transaction = Some(Transaction {
            session,
            savepoints: Vec::new(),
            nested,
            fresh: begin != Begin::Read,
            temporary: false,
            wrote: false,
            committed: None,
        });
        Ok(())
    }

    /// Returns the commit index if an earlier attempt of this request committed the open
    /// transaction.
    fn committed_earlier(&self) -> Option<LogIndex> {
        self.state.transaction.as_ref()?.committed
    }

    /// Restores the connection's foreign key setting and TEMP tables in a new session. This happens
    /// before the first statement rather than at BEGIN, because in SQLite a BEGIN doesn't read the
    /// database yet.
    async fn restore_connection_state(&mut self, session: SessionId) -> Result<(), HranaError> {
        if !self.state.transaction.as_ref().is_some_and(|one| one.fresh) {
            return Ok(());
        }
        let mut first: Vec<Statement> = self
            .state
            .foreign_keys
            .map(foreign_keys_pragma)
            .into_iter()
            .collect();
        first.extend(self.state.temporary.statements());
        if !first.is_empty() {
            let outcomes = self.call(session, first).await?;
            let failed = outcomes.into_iter().find_map(|outcome| match outcome {
                Outcome::Failed(error) => Some(error),
                _ => None,
            });
            if let Some(error) = failed {
                return Err(self.abort_restore(session, &error).await);
            }
        }
        if let Some(transaction) = &mut self.state.transaction {
            transaction.fresh = false;
        }
        Ok(())
    }

    /// Rolls back a transaction whose connection state couldn't be restored, for example because a
    /// TEMP trigger's table was dropped. The next transaction starts without TEMP tables.
    async fn abort_restore(&mut self, session: SessionId, error: &SqlError) -> HranaError {
        let ended = self.hrana.database.rollback(session).await;
        tracing::debug!(%session, ?ended, "failed to restore the connection state in a new transaction");
        let lost = !std::mem::take(&mut self.state.temporary).is_empty();
        let what = if lost {
            "failed to recreate the connection's TEMP tables, so they were dropped"
        } else {
            "failed to begin the transaction"
        };
        HranaError::sqlite(error.code, &format!("{what}: {}", error.client_message()))
    }

    /// Returns the reason why a session has ended, or `None` if it is still open.
    async fn end_reason(&self, session: SessionId) -> Option<SessionError> {
        let result = self.hrana.database.run(session, Request::default()).await;
        let has_ended = |error: &SessionError| {
            matches!(
                error,
                SessionError::Ended(_) | SessionError::NotFound | SessionError::Unreachable(_)
            )
        };
        result.err().filter(has_ended)
    }

    /// Runs internal statements, which are safe to run again when a request is retried.
    pub(super) async fn call(
        &mut self,
        session: SessionId,
        statements: Vec<Statement>,
    ) -> Result<Vec<Outcome>, HranaError> {
        self.call_numbered(session, None, statements).await
    }

    async fn call_numbered(
        &mut self,
        session: SessionId,
        number: Option<CallNumber>,
        statements: Vec<Statement>,
    ) -> Result<Vec<Outcome>, HranaError> {
        let (database, request) = (self.hrana.database.clone(), request(statements));
        let reply = match number {
            Some(number) => database.run_once(session, number, request).await?,
            None => database.run(session, request).await?,
        };
        let failed = reply.outcomes.iter().find_map(|outcome| match outcome {
            Outcome::Failed(error) => Some(error.clone()),
            _ => None,
        });
        if let Some(error) = failed {
            self.handle_statement_error(session, &error).await;
        }
        Ok(reply.outcomes)
    }

    /// Returns to autocommit mode if a failed statement rolled back the transaction through
    /// `OR ROLLBACK`.
    async fn handle_statement_error(&mut self, session: SessionId, error: &SqlError) {
        // Any other error that ends the transaction is the server's decision, not the client's.
        let may_be_or_rollback = error.is_constraint_violation();
        if may_be_or_rollback
            && let Some(SessionError::Ended(End::Statement)) = self.end_reason(session).await
        {
            self.state.transaction = None;
        }
    }

    /// Returns the session of the open transaction.
    ///
    /// The session stays in `state` until its COMMIT or ROLLBACK returns. If the stream is dropped
    /// before that, it rolls the session back, which has no effect after a COMMIT.
    fn session(&self) -> Option<SessionId> {
        self.state.transaction.as_ref().map(|open| open.session)
    }

    /// Runs a statement in the open transaction.
    pub(super) async fn run_in_transaction(
        &mut self,
        kind: &Kind,
        statement: Statement,
    ) -> Result<StatementOutput, HranaError> {
        self.run_numbered(kind, statement, self.number()).await
    }

    /// Runs a statement in the open transaction. Without a `number`, a retried request runs the
    /// statement again.
    pub(super) async fn run_numbered(
        &mut self,
        kind: &Kind,
        statement: Statement,
        number: Option<CallNumber>,
    ) -> Result<StatementOutput, HranaError> {
        let Some(session) = self.session() else {
            return Err(HranaError::sqlite(ERROR, "no transaction is active"));
        };
        if self.rights.write
            && may_write(kind)
            && let Some(at) = self.name_commit().await?
            && let Some(transaction) = &mut self.state.transaction
        {
            transaction.committed = Some(at);
            let ended = self.hrana.database.rollback(session).await;
            tracing::debug!(%session, ?ended, "closed the session of a retried transaction that was already committed");
        }
        if let Some(at) = self.committed_earlier() {
            return match self.track_savepoints(kind) {
                true => self.commit().await,
                false => Err(SessionError::Ended(End::Committed(Some(at))).into()),
            };
        }
        if !self.rights.write && self.writes(&statement).await {
            // The session itself may accept writes, if another user opened it or this user has
            // since lost the permission. Use the read path, which rejects the statement with
            // SQLite's error.
            let kind = Kind::of(&statement.sql);
            return self.run_autocommit(&kind, statement).await;
        }
        self.restore_connection_state(session).await?;
        if let Some(transaction) = &mut self.state.transaction {
            transaction.wrote |= self.rights.write && may_write(kind);
        }
        self.note_temporary(kind, &statement.sql);
        let mut outgoing = OutgoingStatements::new(None);
        outgoing.add(kind, statement);
        let outcomes = self
            .call_numbered(session, number, outgoing.statements)
            .await?;
        let done = take_single_result(kind, outcomes.into_iter())?;
        match self.track_savepoints(kind) {
            true => self.commit().await,
            false => Ok(done),
        }
    }

    /// Whether `statement` writes, or doesn't compile.
    async fn writes(&self, statement: &Statement) -> bool {
        if !may_write(&Kind::of(&statement.sql)) {
            return false;
        }
        let request = request(vec![statement.clone()]);
        !self.hrana.database.is_read_only(&request).await
    }

    /// Ends the transaction of a client without write permission. The transaction is always rolled
    /// back, which is equivalent to a commit if it only read.
    async fn end_without_permission(
        &mut self,
        session: SessionId,
    ) -> Result<StatementOutput, HranaError> {
        let wrote = self
            .state
            .transaction
            .as_ref()
            .is_some_and(|open| open.wrote);
        let ended = self.end_reason(session).await;
        self.roll_back().await?;
        let error = match ended {
            // A retried COMMIT finds the transaction rolled back by its first attempt.
            None | Some(SessionError::Ended(End::RolledBack)) if !wrote => {
                return Ok(StatementOutput::default());
            }
            None => HranaError::sqlite(
                READONLY,
                "the transaction was rolled back: the user doesn't have the execute permission",
            ),
            Some(error) => error.into(),
        };
        self.state.undone = true;
        Err(error)
    }

    /// Updates the list of open savepoints. Returns whether the statement ends the transaction.
    fn track_savepoints(&mut self, kind: &Kind) -> bool {
        let Some(Transaction {
            savepoints, nested, ..
        }) = &mut self.state.transaction
        else {
            return false;
        };
        let newest = |name: &String| savepoints.iter().rposition(|one| one == name);
        match kind {
            Kind::Savepoint(name) => savepoints.push(name.clone()),
            Kind::Release(name) => {
                let from = newest(name).unwrap_or(savepoints.len());
                savepoints.truncate(from);
                return *nested && savepoints.is_empty();
            }
            Kind::RollbackTo(name) => {
                let from = newest(name).map_or(savepoints.len(), |at| at + 1);
                savepoints.truncate(from);
            }
            _ => {}
        }
        false
    }

    /// Releases all open savepoints. SQLite's COMMIT does that implicitly, but a session requires
    /// it before the commit.
    async fn release(&mut self) -> Result<(), HranaError> {
        let open = self.state.transaction.as_ref();
        let Some((session, first)) =
            open.and_then(|open| Some((open.session, open.savepoints.first()?)))
        else {
            return Ok(());
        };
        let release = format!("RELEASE \"{}\"", first.replace('"', "\"\""));
        let released = self
            .call_numbered(session, self.number(), vec![Statement::text(release)])
            .await?;
        take_result(&Kind::Other, &mut released.into_iter()).map(drop)
    }

    /// Commits the transaction. The stream returns to autocommit mode whatever the outcome, except
    /// after an error that also leaves the transaction open in SQLite.
    pub(super) async fn commit(&mut self) -> Result<StatementOutput, HranaError> {
        if let Some(at) = self.committed_earlier() {
            self.state.transaction = None;
            self.observe_index(at);
            return Ok(StatementOutput {
                at: Some(at),
                ..StatementOutput::default()
            });
        }
        // Ignore other errors: if the session has ended, the commit below reports why.
        if let Err(error @ HranaError::Sql(_)) = self.release().await {
            let ended = self.roll_back().await;
            tracing::debug!(
                ?ended,
                "failed to release savepoints before COMMIT; rolled back the transaction"
            );
            self.state.undone = true;
            return Err(error);
        }
        let Some(session) = self.session() else {
            return Err(HranaError::sqlite(
                ERROR,
                "cannot commit - no transaction is active",
            ));
        };
        if !self.rights.write {
            return self.end_without_permission(session).await;
        }
        let temporary = self.read_temporary(session).await;
        let committed = match self.commit_name() {
            Some(name) => self.hrana.database.commit_named(session, name).await,
            None => self.hrana.database.commit_once(session).await,
        };
        if let Err(SessionError::Open(error)) = committed {
            return Err(error.into());
        }
        self.state.transaction = None;
        let at = match committed {
            Ok(committed) => committed.wrote.then_some(committed.at),
            // An earlier COMMIT succeeded, but its response was lost.
            Err(SessionError::Ended(End::Committed(at))) => at,
            Err(SessionError::Write(WriteError::ReplyNotKept { at })) => Some(at.index),
            Err(error) => {
                self.state.undone = true;
                return Err(error.into());
            }
        };
        at.inspect(|index| self.observe_index(*index));
        if let Some(temporary) = temporary {
            self.state.temporary = temporary;
        }
        Ok(StatementOutput {
            at,
            ..StatementOutput::default()
        })
    }

    /// Rolls back the transaction. This also succeeds if the session has already ended or is
    /// unreachable, unless it was or may have been committed.
    pub(super) async fn roll_back(&mut self) -> Result<(), HranaError> {
        let undone = std::mem::take(&mut self.state.undone);
        let Some(session) = self.session() else {
            let none = HranaError::sqlite(ERROR, "cannot rollback - no transaction is active");
            return undone.then_some(()).ok_or(none);
        };
        let ended = match self.committed_earlier() {
            Some(at) => Err(SessionError::Ended(End::Committed(Some(at)))),
            None => self.hrana.database.rollback(session).await,
        };
        self.state.transaction = None;
        match ended {
            Err(error @ SessionError::Ended(End::Committed(_) | End::Unknown(_))) => {
                Err(error.into())
            }
            ended => {
                tracing::debug!(%session, ?ended, "rolled back a transaction");
                Ok(())
            }
        }
    }
}
