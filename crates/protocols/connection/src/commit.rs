//! Ends transactions.
//!
//! The session stays in the connection's state until its COMMIT or ROLLBACK returns. If the
//! connection is dropped before that, it rolls the session back, which has no effect after a
//! COMMIT.

use crate::error::code;
use crate::output::Output;
use crate::transaction::first_error;
use crate::{Connection, ConnectionError};
use sqlrep_core::{Retry, WriteError};
use sqlrep_lexer::quote;
use sqlrep_service::{CommitKind, CommitOptions, Committed, End, SessionError, SessionId};
use sqlrep_sql::Statement;

impl Connection<'_> {
    /// Commits the transaction. The connection returns to autocommit mode whatever the outcome,
    /// except after an error that also leaves the transaction open in SQLite.
    pub(crate) async fn commit(&mut self) -> Result<Output, ConnectionError> {
        let Some(open) = &self.state.transaction else {
            let text = "cannot commit - no transaction is active";
            return Err(ConnectionError::sqlite(code::ERROR, text));
        };
        let (changed_temp_tables, committed) = (open.temporary, open.committed);
        let (None, Some(session)) = (committed, open.session) else {
            self.state.end_transaction();
            self.state.temp_tables_lost |= changed_temp_tables;
            committed.inspect(|index| self.observe_index(*index));
            return Ok(Output::committed(committed));
        };
        if !self.may_write {
            return self.end_without_permission(session).await;
        }
        let mut prepared = Ok(None);
        if changed_temp_tables {
            prepared = Box::pin(self.dump_temp_tables(session)).await.map(Some);
        }
        // Ignore other errors: if the session has ended, the commit below reports why.
        if let Err(error @ ConnectionError::Sql(_)) = prepared {
            let ended = self.roll_back().await;
            tracing::debug!(?ended, "failed to prepare a COMMIT; rolled back");
            self.state.undone = true;
            return Err(error);
        }
        let mut committed = self.commit_session(session).await;
        // The savepoints are released only now, because a COMMIT that violates a deferred
        // constraint must keep them.
        if matches!(&committed, Err(SessionError::Open(error)) if error.is_open_savepoint()) {
            // Ignore other errors: if the session has ended, the commit below reports why.
            if let Err(error @ ConnectionError::Sql(_)) = self.release_savepoints(session).await {
                return Err(error);
            }
            committed = self.commit_session(session).await;
        }
        let at = match committed {
            Ok(committed) => committed.wrote.then_some(committed.at),
            // An earlier COMMIT succeeded, but its response was lost.
            Err(SessionError::Ended(End::Committed(at))) => at,
            Err(SessionError::Write(WriteError::ReplyNotKept { at })) => Some(at.index),
            Err(SessionError::Open(error)) => return Err(error.into()),
            Err(error) => {
                self.state.end_transaction();
                self.state.undone = true;
                let is_unknown = error.retry() == Retry::Ambiguous;
                self.state.temp_tables_lost |= changed_temp_tables && is_unknown;
                return Err(error.into());
            }
        };
        self.state.end_transaction();
        at.inspect(|index| self.observe_index(*index));
        match prepared {
            Ok(Some(temp_tables)) => self.state.temp_tables = temp_tables,
            _ => self.state.temp_tables_lost |= changed_temp_tables,
        }
        Ok(Output::committed(at))
    }

    async fn commit_session(&self, session: SessionId) -> Result<Committed, SessionError> {
        let options = CommitOptions {
            kind: self
                .commit_name()
                .map_or(CommitKind::Once, CommitKind::Named),
            caller: self.options.caller.clone(),
        };
        self.connector.database.commit(session, options).await
    }

    /// Releases all open savepoints. SQLite's COMMIT does that implicitly, but a session requires
    /// it before the commit.
    async fn release_savepoints(&self, session: SessionId) -> Result<(), ConnectionError> {
        let open = self.state.transaction.as_ref();
        let names = open.map_or(&[][..], |open| &open.savepoints);
        let Some(first) = names.first() else {
            return Ok(());
        };
        // RELEASE ends the most recent savepoint of that name, and names can repeat.
        let count = names.iter().filter(|name| *name == first).count();
        let release = Statement::text(format!("RELEASE {}", quote(first)));
        let outcomes = self
            .call(session, self.number(), vec![release; count])
            .await?;
        first_error(&outcomes).map_or(Ok(()), |error| Err(error.clone().into()))
    }

    /// Ends the transaction of a client without write permission. The transaction is always rolled
    /// back, which is equivalent to a commit if it only read.
    async fn end_without_permission(
        &mut self,
        session: SessionId,
    ) -> Result<Output, ConnectionError> {
        let open = self.state.transaction.as_ref();
        let wrote = open.is_some_and(|open| open.wrote);
        let ended = self.end_reason(session).await;
        self.roll_back().await?;
        let error = match ended {
            // A retried COMMIT finds the transaction rolled back by its first attempt.
            None | Some(SessionError::Ended(End::RolledBack)) if !wrote => {
                return Ok(Output::default());
            }
            None => ConnectionError::sqlite(
                code::READONLY,
                "the transaction was rolled back: the user doesn't have the execute permission",
            ),
            Some(error) => error.into(),
        };
        self.state.undone = true;
        Err(error)
    }

    /// Rolls back the transaction. This also succeeds if the session has already ended or is
    /// unreachable, unless it was or may have been committed.
    pub(crate) async fn roll_back(&mut self) -> Result<(), ConnectionError> {
        let undone = std::mem::take(&mut self.state.undone);
        let Some(open) = &self.state.transaction else {
            let text = "cannot rollback - no transaction is active";
            let none = || ConnectionError::sqlite(code::ERROR, text);
            return undone.then_some(()).ok_or_else(none);
        };
        let (session, changed_temp_tables) = (open.session, open.temporary);
        let ended = match (open.committed, session) {
            (Some(at), _) => Err(SessionError::Ended(End::Committed(Some(at)))),
            (None, Some(session)) => self.connector.database.rollback(session).await,
            (None, None) => Ok(()),
        };
        self.state.end_transaction();
        match ended {
            Err(error @ SessionError::Ended(End::Committed(_) | End::Unknown(_))) => {
                self.state.temp_tables_lost |= changed_temp_tables;
                Err(error.into())
            }
            ended => {
                tracing::debug!(?session, ?ended, "rolled back a transaction");
                Ok(())
            }
        }
    }
}
