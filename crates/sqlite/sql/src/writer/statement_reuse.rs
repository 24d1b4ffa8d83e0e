//! Reuses the compiled statement when the same SQL text runs several times in a row, as in bulk
//! loads. This avoids a cache lookup per statement.
//!
//! Invariant: while a statement is held for reuse, nothing is compiled and the cache is not
//! cleared, so the statement is the one that the cache would have returned.

use super::WriterState;
use crate::classify_error::Halt;
use crate::guard::Facts;
use rusqlite::CachedStatement;
use sqlrep_vfs::Connection;

/// The compiled statement of the previous SQL text.
pub(super) struct ReusedStatement<'c, 'r> {
    sql: &'r str,
    pub(super) facts: Facts,
    pub(super) statement: CachedStatement<'c>,
}

impl WriterState {
    /// Sets `reused` to the compiled statement for `sql`, or to `None` if `sql` is not cached.
    pub(super) fn find_reusable<'c, 'r>(
        &mut self,
        connection: &'c Connection,
        sql: &'r str,
        reused: &mut Option<ReusedStatement<'c, 'r>>,
    ) -> Result<(), Halt> {
        if reused.as_ref().is_some_and(|reused| reused.sql == sql) {
            return Ok(());
        }
        *reused = None;
        self.trim_statements(connection);
        let Some(facts) = self.cached_facts.get(sql).cloned() else {
            return Ok(());
        };
        self.guard.compile();
        let statement = self.within_memory(connection, |state| {
            let statement = connection.sqlite().prepare_cached(sql);
            statement.map_err(|error| state.classify(connection, error))
        })?;
        *reused = Some(ReusedStatement {
            sql,
            facts,
            statement,
        });
        Ok(())
    }
}
