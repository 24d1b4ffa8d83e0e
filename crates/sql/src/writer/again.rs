//! A text that comes again right behind itself, as in bulk loads: its compiled statement stays at hand.
//!
//! Invariant: nothing is compiled or forgotten while one is held, so that it is what the cache would have given.

use super::Run;
use crate::guard::Facts;
use crate::verdict::Halt;
use rusqlite::CachedStatement;
use sqlrep_vfs::Connection;

/// The statement of the text before.
pub(super) struct Again<'c, 'r> {
    sql: &'r str,
    pub(super) facts: Facts,
    pub(super) statement: CachedStatement<'c>,
}

impl Run {
    /// Sees to it that `again` is the compiled form of `sql`, if that is kept.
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
