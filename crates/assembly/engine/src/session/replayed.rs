//! Locking write transactions in statement mode, which run on the leader (safety rule 41:
//! sessions).
//!
//! ```text
//!   immediate, or the first statement writes ─► queues for the writer ─► holds it until the end
//!       statement ─► runs on a private writer, once all earlier writes are applied
//!       commit    ─► the recorded statements become the next entry, and every node replays them
//!   the first statement reads ─► an optimistic transaction
//! ```
//!
//! The statements run exactly as in an optimistic transaction. The replay can't conflict, because
//! nothing else is written between the transaction's snapshot and its entry.

use super::context::SessionContext;
use super::lock::{LeadingPragmas, lock_writer, lost, session_error};
use super::optimistic::{OptimisticTransaction, replay_outcome};
use super::transaction::{RunResult, Transaction};
use crate::WRITE_WAIT_MAX;
use crate::machine::Machine;
use sqlrep_async_impl::async_impl;
use sqlrep_core::{IdempotencyKey, ReadBound, ReadLevel, Reserved};
use sqlrep_lexer::{Pragma, StatementKind, classify, statements};
use sqlrep_service::{Committed, End, SessionError, SessionOptions, WriterWait};
use sqlrep_sql::Request;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub(super) struct ReplayedTransaction {
    context: Arc<SessionContext>,
    options: SessionOptions,
    draft: OptimisticTransaction,
    state: State,
    pragmas: LeadingPragmas,
    holds_writer: Arc<AtomicBool>,
}

enum State {
    /// The session has run no statement yet.
    Deferred,
    /// The first statement only read, so the transaction never takes the writer.
    Optimistic,
    Locked(Box<Reserved<Machine>>),
}

impl ReplayedTransaction {
    /// Begins a transaction whose first statement determines whether it takes the writer.
    pub(super) fn deferred(context: Arc<SessionContext>, options: SessionOptions) -> Self {
        Self {
            draft: OptimisticTransaction::deferred(context.clone(), options.clone()),
            context,
            options,
            state: State::Deferred,
            pragmas: LeadingPragmas::default(),
            holds_writer: Arc::default(),
        }
    }

    /// Begins a transaction after waiting for the writer.
    pub(super) async fn immediate(
        context: Arc<SessionContext>,
        options: SessionOptions,
        wait: Option<WriterWait>,
    ) -> Result<Self, SessionError> {
        let writer = lock_writer(&context, &options, wait, None).await?;
        let mut begun = Self::deferred(context, options);
        begun.hold(writer);
        Ok(begun)
    }

    fn hold(&mut self, writer: Reserved<Machine>) {
        // With the writer, this node's applied state is the newest, so no read permit is needed.
        let options = SessionOptions {
            level: ReadLevel::None,
            bound: ReadBound::default(),
            ..self.options.clone()
        };
        self.draft = OptimisticTransaction::deferred(self.context.clone(), options);
        self.state = State::Locked(Box::new(writer));
        self.holds_writer.store(true, Ordering::Relaxed);
    }
}

/// Returns whether a statement can be seen to be read-only from its text. A mistake in either
/// direction affects only who waits, because every commit is validated by its replay.
fn only_reads(sql: &str) -> bool {
    let (kind, mut tokens) = classify(sql);
    let kind = match kind {
        StatementKind::With => StatementKind::after_with(tokens),
        StatementKind::Pragma => return !Pragma::parse(&mut tokens).is_assignment,
        kind => kind,
    };
    matches!(
        kind,
        StatementKind::Select | StatementKind::Values | StatementKind::Explain
    )
}

#[async_impl]
impl Transaction for ReplayedTransaction {
    async fn run(&mut self, mut request: Request) -> Result<RunResult, SessionError> {
        if matches!(self.state, State::Deferred) {
            if request.statements.is_empty() {
                let (reply, over) = Default::default();
                return Ok(RunResult { reply, over });
            }
            if let Some(result) = self.pragmas.hold(&mut request) {
                return Ok(result);
            }
            let texts = request.statements.iter();
            if texts.flat_map(|text| statements(&text.sql)).all(only_reads) {
                self.state = State::Optimistic;
            } else {
                let wait = self.pragmas.wait(&request);
                let writer = lock_writer(&self.context, &self.options, wait, None).await;
                self.hold(writer.map_err(session_error)?);
            }
        }
        if let State::Locked(writer) = &mut self.state {
            let applied = writer.wait_for_base().await;
            applied.map_err(|error| SessionError::Ended(lost(error)))?;
        }
        let pragmas = self.pragmas.prepend_to(&mut request);
        let mut result = self.draft.run(request).await?;
        LeadingPragmas::strip(&mut result.reply, pragmas);
        Ok(result)
    }

    async fn commit(&mut self, key: Option<IdempotencyKey>) -> Result<Committed, SessionError> {
        let State::Locked(writer) = &mut self.state else {
            return self.draft.commit(key).await;
        };
        // An empty request gets no entry, but its response still confirms the leadership.
        let request = self.draft.finish().await?.request.unwrap_or_default();
        let wrote = !request.statements.is_empty();
        let written = writer.commit_request(request, key.as_ref(), WRITE_WAIT_MAX);
        let committed = replay_outcome(&written.await.map_err(session_error)?)?;
        Ok(Committed { wrote, ..committed })
    }

    fn holds_writer(&self) -> Arc<AtomicBool> {
        self.holds_writer.clone()
    }

    async fn lost(&mut self) -> End {
        match &mut self.state {
            State::Locked(writer) => lost(writer.lost().await),
            State::Deferred | State::Optimistic => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_queries_and_pragma_reads_leave_the_writer_free() {
        for (sql, reads) in [
            ("select 1", true),
            ("WITH a AS (SELECT 1) SELECT * FROM a", true),
            ("EXPLAIN DELETE FROM t", true),
            ("PRAGMA table_info(t)", true),
            ("PRAGMA user_version = 1", false),
            ("WITH a AS (SELECT 1) DELETE FROM t", false),
            ("SAVEPOINT a", false),
            ("CREATE TABLE t (a)", false),
        ] {
            assert_eq!(only_reads(sql), reads, "{sql}");
        }
    }
}
