//! Decides which statements of a transaction run inline on the caller's thread. Two thread switches
//! cost more than a typical statement, and all other writers wait during a locking transaction.
//!
//! A text runs inline once it has run within [`SHORT`]. Unlike a query, a write can't be
//! interrupted and retried, so a run that turns out to be slow blocks its thread until it ends. The
//! write therefore counts against the limit on inline queries, which keeps one thread free.

use crate::inline_read::{InlineReaders, ShortQueries};
use sqlrep_sql::{Outcome, Reply, Request, Statement};
use std::sync::Arc;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Maximum run time of a request that may run inline the next time.
const SHORT: Duration = Duration::from_micros(500);

/// The statements that may run inline in a transaction.
pub struct InlineWrites {
    short: ShortQueries,
    readers: Arc<InlineReaders>,
}

/// Identifies the SQL texts of a request.
#[derive(Clone, Copy, Debug)]
pub struct RequestText(u64);

impl RequestText {
    /// Hashes the texts of `request`.
    #[must_use]
    pub fn of(request: &Request) -> Self {
        let texts = request.statements.iter().map(Statement::significant_text);
        let hash = texts.fold(0, |hash, text| xxh3_64_with_seed(text.as_bytes(), hash));
        Self(hash.max(1))
    }
}

impl InlineWrites {
    pub(crate) const fn new(short: ShortQueries, readers: Arc<InlineReaders>) -> Self {
        Self { short, readers }
    }

    /// Returns whether the last request with this `text` was short.
    #[must_use]
    pub fn is_short(&self, text: RequestText) -> bool {
        self.short.has(text.0)
    }

    /// Calls `run` with `work` if that `is_short`, and fewer than `concurrency_max` statements are
    /// running inline.
    ///
    /// # Errors
    ///
    /// Returns the work if a worker must run it.
    pub fn run<W, T>(
        &self,
        work: W,
        is_short: bool,
        concurrency_max: usize,
        run: impl FnOnce(W) -> Result<T, W>,
    ) -> Result<T, W> {
        match is_short.then(|| self.readers.free_reader(concurrency_max)) {
            Some(Some(_slot)) => run(work),
            _ => Err(work),
        }
    }

    /// Records how long the request with this `text` took. A failed statement reports no time, so
    /// it counts as slow.
    pub fn learn(&self, text: RequestText, reply: &Reply) {
        let took = |outcome: &Outcome| match outcome {
            Outcome::Written(written) => Some(written.took),
            Outcome::Rows(rows) => Some(rows.took),
            Outcome::Failed(_) => None,
        };
        let took: Option<Duration> = reply.outcomes.iter().map(took).sum();
        self.short
            .set(text.0, took.is_some_and(|took| took <= SHORT));
    }
}

impl std::fmt::Debug for InlineWrites {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("InlineWrites").finish_non_exhaustive()
    }
}
