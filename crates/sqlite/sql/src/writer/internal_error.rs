//! Internal errors: a panic, or an SQLite error that is neither an SQL error nor a disk failure.
//!
//! A log entry runs on every node, and again after each restart. If an internal error stopped the
//! node, the same entry would stop every other node and every restart. The error therefore becomes
//! the statement's outcome. The statement has no effect, and the connection is reopened to discard
//! any inconsistent state.
//!
//! The replication layer must check whether the other nodes got the same result
//! ([`Writer::take_internal_error`]).
//!
//! A schema that can't be opened ends a request in the same way, and so does a stale index, after
//! which SQLite may not have undone the statement. They have the same effect on every node, so
//! their errors name the cause, and need no such check.

use super::{Writer, WriterState};
use crate::panics::catch_panic;
use crate::reply::INTERNAL_ERROR;
use crate::{SqlError, SqlFailure, schema, stale_index};
use rusqlite::ffi;
use sqlrep_vfs::Connection;

impl Writer {
    /// Returns the internal error that occurred since the last call, if any. The error may not have
    /// occurred on other nodes, so this node's state may have diverged from theirs.
    #[must_use]
    pub fn take_internal_error(&mut self) -> Option<String> {
        self.internal_error.take()
    }

    /// Runs `act` and returns a panic as [`SqlFailure::Panicked`].
    pub(super) fn catch_panic<T>(
        &mut self,
        act: impl FnOnce(&mut WriterState, &Connection) -> Result<T, SqlFailure>,
    ) -> Result<T, SqlFailure> {
        self.check_open()?;
        let Self {
            connection, state, ..
        } = self;
        // `reopen` discards any state that a panic leaves inconsistent.
        connection
            .meter()
            .count(|| catch_panic(|| act(state, connection)))
    }

    /// Whether `failure` is an internal error, as opposed to a disk failure or a cancellation.
    pub(super) fn is_internal_error(&self, failure: &SqlFailure) -> bool {
        match failure {
            SqlFailure::Sqlite { code, .. } => {
                code & 0xff != ffi::SQLITE_INTERRUPT && !self.state.budget.is_stopped()
            }
            SqlFailure::Panicked { .. } | SqlFailure::Schema { .. } => true,
            _ => false,
        }
    }

    /// Replaces the failed connection. The returned error does not include a node-local cause, so
    /// that it is identical on every node.
    pub(super) fn reopen(&mut self, failure: &SqlFailure) -> Result<SqlError, SqlFailure> {
        // A new connection would find the same problem again.
        if self.state.schema_problem.is_none() {
            self.replace_connection()?;
        }
        if let SqlFailure::Schema { .. } = failure {
            return Ok(schema::request_error(failure, self.state.rules));
        }
        if let Some(error) = self.explain_stale_index(failure)? {
            return Ok(error);
        }
        self.internal_error = Some(failure.to_string());
        Ok(SqlError {
            code: ffi::SQLITE_INTERNAL,
            message: INTERNAL_ERROR.to_owned(),
        })
    }

    fn explain_stale_index(
        &mut self,
        failure: &SqlFailure,
    ) -> Result<Option<SqlError>, SqlFailure> {
        if !self.state.repairs_indexes() {
            return Ok(None);
        }
        let explained = self.catch_panic(|state, connection| {
            stale_index::explain(connection.sqlite(), failure)
                .map_err(|error| state.local_failure(connection, error))
        });
        match explained {
            // The caller reports the first internal error.
            Err(second) if self.is_internal_error(&second) => Ok(None),
            explained => explained,
        }
    }

    /// Replaces the connection with a new connection, and keeps the entry's remaining limits.
    pub(super) fn replace_connection(&mut self) -> Result<(), SqlFailure> {
        let (connection, state) = self.parameters.open()?;
        if let Some(check) = &self.parameters.cancel_check {
            state.budget.set_cancel_check(check.clone());
        }
        let closed = std::mem::replace(&mut self.connection, connection);
        let former = std::mem::replace(&mut self.state, state);
        self.published
            .set(closed.take_published().or(self.published.get()));
        let pages = closed.take_pages_committed();
        self.state.memory_bytes_max = former.memory_bytes_max;
        self.set_rules(former.rules);
        self.state.effect = former.effect;
        self.state.entry_reply_bytes = former.entry_reply_bytes;
        self.state.entry_steps = former.entry_steps;
        self.state.entry_pages = former.entry_pages.saturating_sub(pages);
        Ok(())
    }
}
