//! Replays a session's transaction at its position in the log (safety rule 41: sessions).
//!
//! Invariant: whether the transaction commits depends only on the database and the request, so
//! every node reaches the same decision. A transaction that does not commit has no effect.

use super::{Counters, TextFlags, WriterState};
use crate::classify_error::Halt;
use crate::step::ResultBudget;
use crate::{
    Digest, ExecutionContext, Outcome, Replay, Reply, Request, Rules, SqlError, SqlFailure,
    Statement,
};
use sqlrep_vfs::Connection;

/// The result of one SQL text in a session.
pub(super) struct TextResult {
    /// `None` if the text contained no statement.
    pub(super) outcome: Option<Outcome>,
    pub(super) flags: TextFlags,
}

impl TextResult {
    /// Returns the result of a text that hit an internal error.
    pub(super) fn failed(error: SqlError) -> Self {
        let flags = TextFlags {
            may_write: true,
            may_write_main: true,
            function_wrote: false,
            rejected_by_server: true,
            irreproducible: false,
        };
        Self {
            outcome: Some(Outcome::Failed(error)),
            flags,
        }
    }

    /// Returns the outcome that a replay must reproduce.
    pub(super) fn validated_outcome(&self) -> Option<&Outcome> {
        self.outcome.as_ref().filter(|_| !self.flags.irreproducible)
    }
}

impl WriterState {
    /// Replays a session's statements. An empty reply means that they produced the same results and
    /// were committed.
    pub(super) fn replay(
        &mut self,
        connection: &Connection,
        request: &Request,
        replay: &Replay,
        counters: &mut Counters,
    ) -> Result<Reply, SqlFailure> {
        self.open(connection)?;
        let mut own = Counters::default();
        let same = self.replay_matches(connection, request, replay, &mut own)?;
        // The rows of a replay are discarded, so they do not count toward the entry's reply limit.
        self.result_budget.bytes = self.result_bytes_given;
        if same && self.try_commit(connection)? {
            self.copy_counters(own, counters);
            return Ok(Reply::default());
        }
        self.roll_back(connection)
            .map_err(|error| self.local_failure(connection, error))?;
        // The rollback may have reverted the schema that cached statements were compiled for.
        self.clear_cache(connection);
        Ok(Reply::conflict())
    }

    /// Begins the transaction of a session.
    pub(super) fn open(&self, connection: &Connection) -> Result<(), SqlFailure> {
        self.run_internal(connection, "BEGIN IMMEDIATE")
            .map_err(|error| self.local_failure(connection, error))
    }

    fn replay_matches(
        &mut self,
        connection: &Connection,
        request: &Request,
        replay: &Replay,
        counters: &mut Counters,
    ) -> Result<bool, SqlFailure> {
        if replay.scenes.len() != request.statements.len() {
            return Ok(false);
        }
        let mut digest = Digest::default();
        for (statement, context) in request.statements.iter().zip(&replay.scenes) {
            self.result_budget = self.full_result_budget();
            let context = ExecutionContext::from(*context);
            let text = self.run_session_text(connection, request, statement, context, counters)?;
            // A text that the server rejected is never recorded, so a rejection here is a conflict.
            if text.flags.rejected_by_server || connection.sqlite().is_autocommit() {
                return Ok(false);
            }
            digest.add(text.validated_outcome());
        }
        Ok(digest.finish() == replay.digest)
    }

    /// Returns the full allowance for the result rows of one SQL text.
    pub(super) fn full_result_budget(&self) -> ResultBudget {
        ResultBudget {
            rows: u64::MAX,
            bytes: self.reply_limit().0,
            shared: None,
        }
    }

    /// Runs one SQL text in a session's open transaction. An SQL error becomes the text's outcome,
    /// and this function does not roll back.
    pub(super) fn run_session_text(
        &mut self,
        connection: &Connection,
        request: &Request,
        statement: &Statement,
        context: ExecutionContext,
        counters: &mut Counters,
    ) -> Result<TextResult, SqlFailure> {
        connection.set_time(Some(context.now));
        connection.set_random(Some(context.seed));
        self.flags = TextFlags::default();
        if let Some(carried) = statement.counters().filter(|_| self.rules >= Rules::V6) {
            self.set_counters(connection, carried)?;
        }
        let result = self.run_text(connection, statement, request, counters, &mut None);
        self.guard.enter_internal();
        let outcome = match result {
            Ok(outcome) => outcome,
            Err(halt) => Some(crate::into_outcome(halt)?),
        };
        let flags = self.flags;
        Ok(TextResult { outcome, flags })
    }

    fn try_commit(&mut self, connection: &Connection) -> Result<bool, SqlFailure> {
        let ended = self
            .savepoints
            .check()
            .and_then(|()| self.commit(connection));
        match ended {
            Ok(()) => Ok(true),
            Err(Halt::Rejected(_)) => Ok(false),
            Err(Halt::Failed(failure)) => Err(failure),
        }
    }
}
