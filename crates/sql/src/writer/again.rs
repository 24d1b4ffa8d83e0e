//! Reuses the compiled statement when the same SQL text runs several times in a row, as in bulk
//! loads. This avoids a cache lookup per statement.
//!
//! Invariant: while a statement is held for reuse, nothing is compiled and the cache is not
//! cleared, so the statement is the one that the cache would have returned.

use super::Run;
use crate::guard::Facts;
use crate::verdict::Halt;
use rusqlite::CachedStatement;
use sqlrep_vfs::Connection;

/// The compiled statement of the previous SQL text.
pub(super) struct Again<'c, 'r> {
    sql: &'r str,
    pub(super) facts: Facts,
    pub(super) statement: CachedStatement<'c>,
}

impl Run {
    /// Sets `reused` to the compiled statement for `sql`, or to `None` if `sql` is not cached.
    pub(super) fn find<'c, 'r>(
        &mut self,
        connection: &'c Connection,
        sql: &'r str,
        again: &mut Option<Again<'c, 'r>>,
    ) -> Result<(), Halt> {
        if again.as_ref().is_some_and(|again| again.sql == sql) {
            return Ok(());
        }
        *again = None;
        self.trim_statements(connection);
        let Some(facts) = self.known.get(sql).cloned() else {
            return Ok(());
        };
        self.guard.compile();
        let statement = self.within_memory(connection, |run| {
            let statement = connection.sqlite().prepare_cached(sql);
            statement.map_err(|error| run.judge(connection, error))
        })?;
        *again = Some(Again {
            sql,
            facts,
            statement,
        });
        Ok(())
    }
}
