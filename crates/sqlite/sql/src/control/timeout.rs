//! The time limit of a write request, which only page mode applies.
//!
//! The limit travels in a comment at the start of the request's first statement. Every release can
//! therefore decode and execute the request, and one that doesn't know the comment ignores it.

use super::codec::{TIMEOUT, TIMEOUT_END};
use crate::Request;
use std::time::Duration;

/// rqlite's error for a write that exceeds `db_timeout`.
pub(crate) const MESSAGE: &str = "execute timeout";

/// Removes the comment that carries a time limit from the start of `sql`.
pub(crate) fn strip(sql: &str) -> &str {
    let parts = sql
        .strip_prefix(TIMEOUT.internal)
        .and_then(|rest| rest.split_once(TIMEOUT_END));
    parts.map_or(sql, |(_, rest)| rest)
}

impl Request {
    /// Limits how long the request may execute as a write in page mode. The statement that exceeds
    /// the limit fails with `execute timeout` and has no effect, and no later statement runs.
    ///
    /// The limit is ignored in statement mode, where the effect of a log entry must not depend on a
    /// clock. It is also ignored by queries and in sessions.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        if let Some(first) = self.statements.first_mut() {
            let nanos = u64::try_from(timeout.as_nanos()).unwrap_or(u64::MAX);
            let comment = format!("{}{nanos}{TIMEOUT_END}", TIMEOUT.internal);
            first.sql.insert_str(0, &comment);
        }
        self
    }

    /// Reverts [`with_timeout`](Self::with_timeout).
    #[must_use]
    pub fn without_timeout(mut self) -> Self {
        if let Some(first) = self.statements.first_mut() {
            first.sql.drain(..first.sql.len() - strip(&first.sql).len());
        }
        self
    }

    /// Returns the limit that [`with_timeout`](Self::with_timeout) set.
    #[must_use]
    pub fn timeout(&self) -> Option<Duration> {
        let rest = self
            .statements
            .first()?
            .sql
            .strip_prefix(TIMEOUT.internal)?;
        let (nanos, _) = rest.split_once(TIMEOUT_END)?;
        nanos.parse().ok().map(Duration::from_nanos)
    }
}
