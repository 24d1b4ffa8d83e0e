//! Keeps the connection of a finished [`Draft`] for another one. Opening a connection parses the
//! whole schema, which takes much longer than a typical transaction.
//!
//! The next transaction resets the pragmas and counters, as it does on the writer that all clients
//! share. What that doesn't cover is left to these invariants:
//!
//! 1. An idle connection pins no version, and caches no page that it has committed privately.
//! 2. It has the schema of a committed state, and is resumed only on the same generation and schema
//!    cookie, and with the same settings.
//! 3. It has TEMP objects only if its last transaction was committed, and it then reports them.

use super::{Base, Draft};
use crate::writer::{SchemaChange, Writer};
use crate::{SqlFailure, SqlSettings};
use sqlrep_store::Pin;
use sqlrep_vfs::Kind;
use std::sync::Arc;

/// The connection of a finished optimistic transaction.
#[derive(Debug)]
pub struct IdleDraft {
    writer: Writer,
    generation: u64,
    schema_cookie: i32,
}

impl Draft {
    /// Rolls back the transaction if it is open, and returns its connection if that can be reused.
    /// The connection no longer reserves memory from a pool.
    ///
    /// # Errors
    ///
    /// Returns node-local failures, which close the connection.
    pub fn suspend(mut self) -> Result<Option<IdleDraft>, SqlFailure> {
        if !self.is_reusable() {
            return Ok(None);
        }
        self.transaction.end(&self.writer);
        let Base { pin, schema_cookie } = self.base;
        let (mut writer, generation) = (self.writer, pin.generation());
        writer.catch_panic(|state, connection| {
            let rolled_back = state.roll_back(connection);
            rolled_back.map_err(|error| state.local_failure(connection, error))
        })?;
        if self.is_committed {
            // SQLite finds that the change counter has gone back, and clears its page cache.
            if !writer.rebase(Some(pin)) {
                return Ok(None);
            }
            writer.read_schema_cookie()?;
        }
        // TEMP tables that have outgrown SQLite's cache would keep a part of the pool, or a file.
        let held = writer.connection.transaction_bytes();
        if !writer.rebase(None) || held.memory > 0 || held.scratch_written > 0 {
            return Ok(None);
        }
        writer.connection.leave_pool();
        Ok(Some(IdleDraft {
            writer,
            generation,
            schema_cookie,
        }))
    }

    fn is_reusable(&self) -> bool {
        let (connection, state) = (&self.writer.connection, &self.writer.state);
        let change_max = match self.is_committed {
            true => SchemaChange::Temporary,
            false => SchemaChange::None,
        };
        let mut extensions = state.extensions.iter();
        // Any other end may have been a failure.
        (self.is_committed || self.is_open())
            && !self.stop.is_stopped()
            && state.schema_change <= change_max
            && self.base.pin.end().pages.0 > 0
            && extensions.all(|all| all.is_reusable(connection, &state.guard))
    }
}

impl IdleDraft {
    /// Returns whether the connection may have TEMP objects, which only their owner may resume. The
    /// record of that transaction lacks them, so it can't be replayed.
    #[must_use]
    pub fn has_temporary(&self) -> bool {
        self.writer.state.schema_change != SchemaChange::None
    }

    /// Returns the memory that SQLite holds for this connection.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.writer.memory_bytes()
    }

    /// Begins a transaction on `pin`, which must belong to the connection's store. Returns `None`
    /// if that needs a new connection.
    ///
    /// # Errors
    ///
    /// As [`Draft::begin`].
    pub fn resume(
        self,
        settings: &SqlSettings,
        pin: Arc<Pin>,
    ) -> Result<Option<Draft>, SqlFailure> {
        let mut writer = self.writer;
        let is_current = pin.generation() == self.generation
            && writer.state.settings == *settings
            && writer.rebase(Some(pin.clone()))
            && writer.read_schema_cookie()? == self.schema_cookie;
        if !is_current {
            return Ok(None);
        }
        // A new transaction would otherwise drop the TEMP objects.
        let temporary = std::mem::take(&mut writer.state.temporary);
        let mut draft = Draft::of(writer, pin)?;
        draft.writer.state.temporary = temporary;
        Ok(Some(draft))
    }
}

impl Writer {
    /// Moves a private writer to another version. Returns false if SQLite still holds a lock.
    fn rebase(&mut self, pin: Option<Arc<Pin>>) -> bool {
        // A writer without a version runs nothing, so it is never reopened.
        self.parameters.kind = pin.clone().map_or(Kind::Reader, Kind::Private);
        self.connection.rebase(pin)
    }

    /// Reads the cookie from the database header, without loading the schema.
    pub(super) fn read_schema_cookie(&mut self) -> Result<i32, SqlFailure> {
        self.catch_panic(|state, connection| {
            state.guard.enter_internal();
            let statement = connection.sqlite().prepare_cached("PRAGMA schema_version");
            let cookie = statement.and_then(|mut it| it.query_row([], |row| row.get(0)));
            cookie.map_err(|error| state.local_failure(connection, error))
        })
    }
}
