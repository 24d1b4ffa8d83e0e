//! Runs short queries inline on the caller's thread. Handing a query to a worker and back costs
//! more than a point read.
//!
//! Once a worker has run a statement within [`SHORT`], the same SQL text runs inline. If an inline
//! run takes longer, it is interrupted and the statement goes back to the workers. A slow disk
//! therefore moves queries to the workers.
//!
//! SQLite can be interrupted only between steps, and one step, such as `instr()` over a large
//! value, may take seconds. Callers that serve other requests on the same threads must therefore
//! limit how many queries run inline at once, so that a thread stays free.
//!
//! Nothing runs inline if the application has registered SQL functions, because their run time
//! cannot be bounded.

use crate::named_readers::{NamedReaders, with_reader};
use crate::{LocalReader, Replica, ReplicaError};
use sqlrep_env::{Clock, Lock, Moment};
use sqlrep_sql::{Outcome, ReadLimits, Reply, Request, SqlSettings};
use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

/// Maximum run time of an inline query.
const SHORT: Duration = Duration::from_micros(100);

/// Number of slots in the direct-mapped cache of short statements.
const TEXTS: usize = 1024;

thread_local! {
    /// The index of the connection that this thread used last. That connection's memory is likely
    /// to be in the CPU cache.
    static LAST: Cell<usize> = const { Cell::new(0) };
}

/// A cache of the statements that are known to run quickly.
pub(crate) struct ShortQueries {
    clock: Arc<dyn Clock>,
    /// Hashes of SQL texts. Zero marks an empty slot.
    texts: Box<[AtomicU64]>,
}

impl ShortQueries {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        let texts = (0..TEXTS).map(|_| AtomicU64::new(0));
        Self {
            clock,
            texts: texts.collect(),
        }
    }

    /// Returns the hash of the request's SQL text, or `None` unless it has exactly one statement.
    fn text(request: &Request) -> Option<u64> {
        match request.sql_statements() {
            [one] => Some(xxh3_64(one.sql.as_bytes()).max(1)),
            _ => None,
        }
    }

    fn slot(&self, text: u64) -> &AtomicU64 {
        let at = text % TEXTS as u64;
        &self.texts[usize::try_from(at).expect("the slot index is below 1024")]
    }

    /// Records whether the statement with the hash `text` is short.
    pub(crate) fn set(&self, text: u64, is_short: bool) {
        self.slot(text)
            .store(if is_short { text } else { 0 }, Ordering::Relaxed);
    }

    pub(crate) fn has(&self, text: u64) -> bool {
        self.slot(text).load(Ordering::Relaxed) == text
    }

    fn is_short(&self, since: Moment) -> bool {
        self.clock.now().since(since) <= SHORT
    }

    /// Calls `run` on a worker, and adds the request to the cache if it finishes quickly.
    pub(crate) fn learn<T>(&self, request: &Request, run: impl FnOnce() -> T) -> T {
        let Some(text) = Self::text(request) else {
            return run();
        };
        let since = self.clock.now();
        let done = run();
        if self.is_short(since) {
            self.set(text, true);
        }
        done
    }
}

/// The reader connections for inline queries.
pub(crate) struct InlineReaders {
    pub(crate) short: Arc<ShortQueries>,
    /// Each connection is opened on first use.
    readers: Vec<Lock<LocalReader>>,
}

impl InlineReaders {
    pub(crate) fn new(replica: &Replica, settings: &SqlSettings, readers: usize) -> Self {
        let readers = if replica.functions().is_empty() {
            readers
        } else {
            0
        };
        let reader = |_| Lock::new(replica.reader(settings));
        Self {
            short: Arc::new(ShortQueries::new(replica.env().clock.clone())),
            readers: (0..readers).map(reader).collect(),
        }
    }

    pub(crate) fn close(&self) {
        for reader in &self.readers {
            let mut reader = reader.lock();
            reader.close();
        }
    }

    /// Locks one of the first `concurrency_max` connections, if any of them is idle.
    pub(crate) fn free_reader(
        &self,
        concurrency_max: usize,
    ) -> Option<MutexGuard<'_, LocalReader>> {
        let readers = &self.readers[..self.readers.len().min(concurrency_max)];
        let mut indexes = std::iter::once(LAST.get()).chain(0..readers.len());
        indexes.find_map(|index| {
            let reader = readers.get(index)?.try_lock()?;
            LAST.set(index);
            Some(reader)
        })
    }

    /// Runs a request inline if it is known to be short. Returns `None` if a worker must run it.
    pub(crate) fn run(
        &self,
        named: Option<&NamedReaders>,
        request: &Request,
        limits: &ReadLimits,
        concurrency_max: usize,
    ) -> Option<Result<Reply, ReplicaError>> {
        let text = ShortQueries::text(request).filter(|text| self.short.has(*text))?;
        let mut reader = self.free_reader(concurrency_max)?;
        let since = self.short.clock.now();
        let end = since.after(SHORT);
        let limits = ReadLimits {
            run_until: Some(limits.run_until.map_or(end, |until| until.min(end))),
            ..limits.clone()
        };
        let result = with_reader(&mut reader, named, |reader| reader.run(request, &limits));
        if self.short.is_short(since) {
            return Some(result);
        }
        self.short.set(text, false);
        let was_interrupted =
            |reply: &Reply| matches!(reply.outcomes.first(), Some(Outcome::Failed(_)));
        Some(result).filter(|result| !result.as_ref().is_ok_and(was_interrupted))
    }
}
