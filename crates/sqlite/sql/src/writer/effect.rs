//! Tracks whether a request changed the database even though it reports only errors.
//!
//! Outside a transaction there are two such cases: a multi-statement text fails after some of its
//! statements were committed, or the FAIL conflict resolution keeps the changes made before the
//! error.

use super::{Counters, ExecutionContext, StatementCall, Writer, WriterState};
use crate::{Outcome, Reply, Request, Rules, SqlFailure, tokens};
use rusqlite::ffi;
use sqlrep_vfs::Connection;

/// The effect of the running request on the database. The variants are in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Effect {
    None,
    /// Triggers changed rows before a constraint failed. FAIL keeps those changes and ABORT rolls
    /// them back, and SQLite doesn't report which resolution it used.
    TriggersRan,
    Changed,
}

impl Writer {
    /// Like [`run`](Self::run), but sets a flag in the reply if all outcomes are errors and the
    /// request still changed the database. [`Reply::take_partly_applied`] reads and clears the
    /// flag.
    ///
    /// A request that fails without effect because other requests used up the entry's limit on
    /// result rows is reported as [not started](Reply::is_not_started).
    ///
    /// # Errors
    ///
    /// As [`run`](Self::run).
    pub fn run_marked(
        &mut self,
        request: &Request,
        context: ExecutionContext,
        counters: &mut Counters,
    ) -> Result<Reply, SqlFailure> {
        let mut reply = self.run(request, context, counters)?;
        // Idempotency records store replies, so all members must compute the same replies.
        if self.state.rules < Rules::V5 {
            return Ok(reply);
        }
        if self.failed_on_shared_reply_limit(&reply) {
            // Later requests of the entry must not overtake the retry.
            self.state.entry_steps = 0;
            return Ok(Reply::not_started());
        }
        if !reply.all_failed() {
            return Ok(reply);
        }
        let changed = match self.state.effect {
            Effect::None => false,
            Effect::TriggersRan => self.state.may_resolve_by_fail(&self.connection, request)?,
            Effect::Changed => true,
        };
        if changed {
            reply.mark_partly_applied();
        }
        Ok(reply)
    }

    /// Whether the request changed nothing, and its rows exceeded a limit that earlier requests of
    /// the entry had reduced.
    fn failed_on_shared_reply_limit(&self, reply: &Reply) -> bool {
        let too_big = |outcome: &Outcome| {
            matches!(outcome, Outcome::Failed(error)
                if error.code == ffi::SQLITE_TOOBIG && error.message.starts_with("the request answers"))
        };
        self.state.effect == Effect::None
            && self.state.result_bytes_given < self.state.reply_limit().0
            && self.internal_error.is_none()
            && reply.outcomes.iter().any(too_big)
    }
}

impl WriterState {
    /// Records a statement that succeeded in its own transaction. `total` is the value of
    /// `total_changes()` before the statement.
    pub(super) fn note_commit(&mut self, call: &StatementCall<'_, '_>, reads: bool, total: u64) {
        let only_rows = call.facts.changes_rows && !call.facts.changes_schema;
        let no_rows = only_rows && call.connection.total_changes() == total;
        if !reads && !no_rows && !call.facts.changes_only_temporary() {
            self.effect = Effect::Changed;
        }
    }

    /// Records a statement that violated a constraint after it, or its triggers, had changed rows.
    pub(super) fn note_commit_after_error(&mut self, connection: &Connection) {
        // SQLite resets `changes()` when it rolls a statement back.
        self.effect = self.effect.max(match connection.changes() {
            0 => Effect::TriggersRan,
            _ => Effect::Changed,
        });
    }

    /// Whether the request or the schema uses the FAIL conflict resolution anywhere.
    fn may_resolve_by_fail(
        &self,
        connection: &Connection,
        request: &Request,
    ) -> Result<bool, SqlFailure> {
        if request.statements.iter().any(|one| uses_fail(&one.sql)) {
            return Ok(true);
        }
        let search = || {
            let sql = "SELECT sql FROM sqlite_schema WHERE instr(lower(sql), 'fail')";
            let mut statement = connection.sqlite().prepare(sql)?;
            let mut rows = statement.query([])?;
            while let Some(row) = rows.next()? {
                if uses_fail(&String::from_utf8_lossy(row.get_ref(0)?.as_bytes()?)) {
                    return Ok(true);
                }
            }
            Ok(false)
        };
        search().map_err(|error| self.local_failure(connection, error))
    }
}

/// Whether `sql` contains `OR FAIL`, `ON CONFLICT FAIL` or `RAISE(FAIL`. With this conflict
/// resolution, a statement that fails keeps the changes that it made before the error.
#[must_use]
pub fn uses_fail(sql: &str) -> bool {
    let introduces = |token: &str| {
        let words = ["OR", "CONFLICT", "("];
        words.iter().any(|word| token.eq_ignore_ascii_case(word))
    };
    let mut pairs = tokens(sql).zip(tokens(sql).skip(1));
    pairs.any(|(first, second)| second.eq_ignore_ascii_case("FAIL") && introduces(first))
}
