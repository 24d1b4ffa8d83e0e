//! Limits the memory of a write request, starting with [`Rules::V5`] (safety rule 45: statement
//! memory).
//!
//! The limit applies while a client's statement is compiled, bound and executed. SQLite's
//! allocations depend on the connection's caches. The caches are identical on all nodes, because
//! the connection is reopened at every reset point (safety rule 33: reset points).

use super::{Writer, WriterState};
use crate::classify_error::Halt;
use crate::{Rules, memory};
use sqlrep_vfs::Connection;

/// Maximum total length of the SQL texts in a writer's statement cache.
const CACHED_BYTES_MAX: usize = 2 << 20;

impl Writer {
    /// Limits the memory that SQLite may allocate for one request or open transaction. Initially
    /// there is no limit.
    ///
    /// Call this before [`begin_entry`](Self::begin_entry). If other nodes execute the same entry,
    /// they must all use the same limit.
    pub fn set_memory_limit(&mut self, bytes_max: u64) {
        self.state.memory_bytes_max = bytes_max;
        self.state.apply_memory_limit(&self.connection);
    }

    /// Returns the memory that SQLite holds for this connection.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.connection.meter().held().try_into().unwrap_or(0)
    }
}

impl WriterState {
    /// Returns the memory limit under the current rules.
    pub(super) fn memory_limit(&self) -> u64 {
        match self.rules >= Rules::V5 {
            true => self.memory_bytes_max,
            false => u64::MAX,
        }
    }

    pub(super) fn apply_memory_limit(&self, connection: &Connection) {
        connection.meter().set_request_limit(self.memory_limit());
    }

    /// Returns the size limit for a request's result rows, and the name of the setting that
    /// determines it. Every node holds the rows outside SQLite, so the memory limit bounds them
    /// too.
    pub(super) fn reply_limit(&self) -> (u64, &'static str) {
        let (configured, half) = (self.settings.reply_bytes_max, self.memory_limit() / 2);
        match configured <= half {
            true => (configured, "reply_bytes_max"),
            false => (half, "half of write_memory_bytes_max"),
        }
    }

    /// Runs one phase of a client's statement under the memory limit.
    pub(super) fn within_memory<T>(
        &mut self,
        connection: &Connection,
        act: impl FnOnce(&mut Self) -> Result<T, Halt>,
    ) -> Result<T, Halt> {
        self.run_limited(connection, false, act)
    }

    /// Like `within_memory`. If `commits` is set, the phase commits by itself, as VACUUM does. A
    /// successful result then stands even if an allocation was rejected and SQLite continued
    /// without it.
    pub(super) fn run_limited<T>(
        &mut self,
        connection: &Connection,
        commits: bool,
        act: impl FnOnce(&mut Self) -> Result<T, Halt>,
    ) -> Result<T, Halt> {
        match connection.meter().enforce(|| act(self)) {
            (result, None) => result,
            (Ok(value), Some(_)) if commits => Ok(value),
            (result, Some(reason)) => {
                self.flags.rejected_by_server = true;
                Err(memory::exceeded(result, reason))
            }
        }
    }

    /// Clears the statement cache if the compiled statements or their texts take too much memory.
    /// No cached statement may be in use.
    pub(super) fn trim_statements(&mut self, connection: &Connection) {
        if self.rules >= Rules::V5
            && (connection.trim_statement_cache() || self.cached_bytes > CACHED_BYTES_MAX)
        {
            self.clear_cache(connection);
        }
    }
}
