//! The values of `last_insert_rowid()`, `changes()` and `total_changes()` on the writer (safety
//! rule 38: counters). They start at zero, or at the values that the request carries.

use super::{StatementCall, WriterState};
use crate::{ConnectionCounters, Outcome, Reply, Request, Rules, SqlFailure, schema};
use sqlrep_vfs::{Connection, VfsError};

/// The origin of the writer's counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CounterSource {
    /// The counters started at zero.
    Zero,
    /// The running request carries its connection's counters.
    Request,
    /// The running call of a session carries its connection's counters.
    Call,
}

/// Setting the counters runs a statement, which is the first to need a schema that was reloaded.
fn counters_failure(operation: &'static str, source: VfsError) -> SqlFailure {
    schema::attribute(SqlFailure::Connection { operation, source })
}

impl WriterState {
    /// Returns the counters that `request` carries, if the rules support them.
    pub(super) fn carried_by(&self, request: &Request) -> Option<ConnectionCounters> {
        request.counters().filter(|_| self.rules >= Rules::V6)
    }

    /// Sets the counters at the start of a request.
    pub(super) fn start_counters(
        &mut self,
        connection: &Connection,
        carried: Option<ConnectionCounters>,
    ) -> Result<(), SqlFailure> {
        let (source, result) = match carried {
            Some(counters) => (CounterSource::Request, connection.set_counters(counters)),
            None => (CounterSource::Zero, connection.reset_counters()),
        };
        self.counter_source = source;
        result.map_err(|source| counters_failure("begin a request", source))
    }

    pub(super) fn set_counters(
        &self,
        connection: &Connection,
        counters: ConnectionCounters,
    ) -> Result<(), SqlFailure> {
        self.guard.enter_internal();
        let result = connection.set_counters(counters);
        result.map_err(|source| counters_failure("set the counters", source))
    }

    /// Appends the counters to the reply of a request that carried them.
    pub(super) fn report_counters(&self, connection: &Connection, reply: &mut Reply) {
        // The caller recognizes a request that was not started by its single outcome.
        if self.counter_source != CounterSource::Zero && !reply.has_not_started_error() {
            let counters = connection.counters();
            reply.outcomes.push(Outcome::from_counters(counters));
        }
    }

    /// Returns `changes()` if the statement that has just run has set it. `total` is the value of
    /// [`Connection::total_changes`] before the statement.
    pub(super) fn counted_changes(&self, call: &StatementCall<'_, '_>, total: u64) -> Option<i64> {
        // DROP TABLE counts only if it deletes the rows first, to enforce foreign keys.
        let counts = call.facts.changes_rows
            && (!call.facts.changes_schema || call.connection.total_changes() != total);
        (counts && self.rules >= Rules::V6).then(|| call.connection.changes().cast_signed())
    }

    /// Corrects the counters after the server has ended the transaction of an autocommit statement
    /// that changed `changes` rows.
    ///
    /// SQLite commits before it sets `changes()`. The statements that a full-text index runs during
    /// the commit therefore don't affect the value, and a statement whose commit fails counts zero.
    pub(super) fn correct_counters(
        &self,
        connection: &Connection,
        changes: i64,
        committed: bool,
    ) -> Result<(), SqlFailure> {
        let found = connection.counters();
        let undone = if committed { 0 } else { changes };
        let correct = ConnectionCounters {
            changes: Some(changes - undone),
            total_changes: found.total_changes.map(|total| total.wrapping_sub(undone)),
            ..found
        };
        match correct == found {
            true => Ok(()),
            false => self.set_counters(connection, correct),
        }
    }
}
