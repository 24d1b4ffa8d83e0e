//! Turns commits into the events of the change feed, by comparing the pages before and after each
//! commit (safety rule 47: change capture).
//!
//! Invariant: every published commit that changes a row or the schema yields exactly one item,
//! which is a gap if its changes can't be determined. Capturing never fails a commit.

use crate::EntryEvents;
use sqlrep_changes::{GapReason, Item};
use sqlrep_env::{Lock, UnixMillis};
use sqlrep_row_diff::{Page, Pages, ReadError, RowDiffError, RowDiffer, is_logically_equal};
use sqlrep_store::{Installer, PageCount, PageNumber, Store, StoreError, Version};
use sqlrep_vfs::{Commit, CommitObserver};
use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

/// Maximum size of one transaction's changes, as [`RowDiffer::diff_encoded`] counts it. In
/// statement mode, this limit and the next one must be the same on all nodes.
pub const TRANSACTION_EVENT_BYTES_MAX: usize = 64 << 20;

/// Maximum size of the changes of all transactions in one log entry.
pub const ENTRY_EVENT_BYTES_MAX: usize = 128 << 20;

/// Collects the events of the commits that make up one log entry.
#[derive(Default)]
pub struct ChangeCapture(Lock<Collector>);

/// What captures have learned about the layout of a database. Clones share it. It saves page reads
/// and never affects an event, so it may outlive commits that were aborted.
#[derive(Clone, Debug, Default)]
pub struct CaptureCache(Arc<Lock<RowDiffer>>);

/// The events of the commits since the last call of [`ChangeCapture::take`].
#[derive(Debug, Default)]
pub struct Captured {
    /// The events in commit order.
    pub items: Vec<Item>,
    /// The first failure that another node might not have had. Its commit is a gap in `items`.
    pub failure: Option<LocalFailure>,
}

/// A node-local reason why the changes of a commit are unknown.
#[derive(Debug)]
pub enum LocalFailure {
    /// A page could not be read.
    Store(StoreError),
    /// Any other failure, such as a lack of memory.
    Other,
}

struct Collector {
    cache: CaptureCache,
    captured: Captured,
    /// The event of a commit that has not been published yet, and its size.
    pending: Option<(Item, usize)>,
    transaction_bytes_max: usize,
    entry_bytes_max: usize,
    /// The limit on `memory`, including the transaction that is being compared.
    memory_max: Option<usize>,
    /// Total encoded length of the transactions in `captured`.
    memory: usize,
    /// Total size of the transactions in `captured`.
    bytes: usize,
    /// Whether the last commit was a gap. Only the first gap of a series is logged.
    is_failing: bool,
}

impl Default for Collector {
    fn default() -> Self {
        Self {
            cache: CaptureCache::default(),
            captured: Captured::default(),
            pending: None,
            transaction_bytes_max: TRANSACTION_EVENT_BYTES_MAX,
            entry_bytes_max: ENTRY_EVENT_BYTES_MAX,
            memory_max: None,
            memory: 0,
            bytes: 0,
            is_failing: false,
        }
    }
}

impl Collector {
    fn inspect(&mut self, before: &dyn Pages, after: &dyn Pages, written: &[u32]) {
        let bytes_left = self.entry_bytes_max.saturating_sub(self.bytes);
        let bytes_max = bytes_left.min(self.transaction_bytes_max);
        let mut differ = self.cache.0.lock();
        differ.set_memory_limit(self.memory_max.map(|max| max.saturating_sub(self.memory)));
        // Replicating and storing events takes twice as many copies as finding them.
        let room =
            (self.memory_max).map_or(usize::MAX, |max| (max / 2).saturating_sub(self.memory));
        let diff = || match differ.diff_encoded(before, after, written, bytes_max)? {
            Some(changes) if changes.bytes.len() > room => {
                Err(RowDiffError::TooLarge { bytes_max: room })
            }
            changes => Ok(changes),
        };
        let outcome = catch_unwind(AssertUnwindSafe(diff));
        if outcome.is_err() {
            differ.clear_caches();
        }
        drop(differ);
        let (reason, why) = match outcome {
            Ok(Ok(changes)) => {
                self.pending =
                    changes.map(|changes| (Item::Transaction(changes.bytes.into()), changes.size));
                self.is_failing = false;
                return;
            }
            Ok(Err(error)) => {
                let why = error.to_string();
                (self.classify(error), why)
            }
            Err(_) => (GapReason::CaptureFailed, "internal error".to_owned()),
        };
        if !std::mem::replace(&mut self.is_failing, true) {
            tracing::warn!(why, "failed to capture a transaction for the change feed");
        }
        self.pending = Some((Item::Gap(reason), 0));
    }

    /// Returns the reason for the gap that `error` causes, and records a node-local failure.
    fn classify(&mut self, error: RowDiffError) -> GapReason {
        let failure = match error {
            RowDiffError::TooLarge { .. } => return GapReason::TooLarge,
            RowDiffError::Read { source, .. } => match source.downcast() {
                Ok(error) => LocalFailure::Store(*error),
                Err(_) => LocalFailure::Other,
            },
            error if error.is_retryable() => LocalFailure::Other,
            _ => return GapReason::CaptureFailed,
        };
        self.captured.failure.get_or_insert(failure);
        GapReason::CaptureFailed
    }

    fn confirm(&mut self) {
        if let Some((item, size)) = self.pending.take() {
            self.bytes += size;
            if let Item::Transaction(bytes) = &item {
                self.memory += bytes.len();
            }
            self.captured.items.push(item);
        }
    }
}

impl ChangeCapture {
    /// Creates a capture that has no events yet, and uses `cache`.
    #[must_use]
    pub fn with_cache(cache: CaptureCache) -> Self {
        Self(Lock::new(Collector {
            cache,
            ..Collector::default()
        }))
    }

    /// Selects the events that later commits have under `rules`. In statement mode, nodes of
    /// different releases capture the same entry, and must agree on its events.
    pub fn set_rules(&self, rules: sqlrep_sql::Rules) {
        let collector = self.0.lock();
        let mut differ = collector.cache.0.lock();
        differ.set_legacy(rules <= sqlrep_sql::Rules::V7);
    }

    /// Captures a transaction that was published without SQLite as the newest version of `store`.
    /// `base` is the version before the transaction and its size, and `written` are the pages that
    /// the transaction wrote.
    pub fn capture_newest(&self, store: &Store, base: (Version, PageCount), written: &[u32]) {
        let (before, after) = (StorePages(store, base), StorePages(store, store.newest()));
        let mut collector = self.0.lock();
        collector.inspect(&before, &after, written);
        collector.confirm();
    }

    /// Limits the comparisons of an entry to the memory that a write may use, and their encoded
    /// events to half of it. In statement mode, the limit must come from the entry.
    pub fn set_memory_limit(&self, bytes_max: Option<u64>) {
        self.0.lock().memory_max = bytes_max.and_then(|bytes| bytes.try_into().ok());
    }

    /// Returns the events since the last call, and starts the next entry.
    #[must_use]
    pub fn take(&self) -> Captured {
        let mut collector = self.0.lock();
        (collector.bytes, collector.memory) = (0, 0);
        std::mem::take(&mut collector.captured)
    }
}

impl CommitObserver for ChangeCapture {
    fn inspect(&self, commit: &Commit<'_>) {
        let before = StorePages(commit.store(), commit.base());
        self.0
            .lock()
            .inspect(&before, &CommitPages(commit), &commit.written());
    }

    fn confirm(&self) {
        self.0.lock().confirm();
    }
}

/// Returns the events of a load that is about to replace the committed state of `store`. The
/// compaction of a large database is a load too, but it changes no rows.
pub(crate) fn load_events(store: &Store, loaded: &mut Installer, time: UnixMillis) -> EntryEvents {
    let committed = store.committed();
    let before = StorePages(store, (committed.version, committed.pages));
    let after = LoadedPages(store, RefCell::new(loaded));
    match catch_unwind(AssertUnwindSafe(|| is_logically_equal(&before, &after))) {
        Ok(Ok(true)) => EntryEvents::Known(time, Vec::new()),
        Ok(Err(error)) if error.is_retryable() => {
            tracing::warn!(%error, "failed to compare a loaded database for the change feed");
            EntryEvents::Unknown
        }
        _ => EntryEvents::Known(time, vec![Item::Replaced]),
    }
}

fn page_number(page: u32) -> Result<PageNumber, ReadError> {
    PageNumber::new(page).ok_or_else(|| "page numbers start at 1".into())
}

/// A version of a store, which must be the committed version or a later one.
struct StorePages<'a>(&'a Store, (Version, PageCount));

impl Pages for StorePages<'_> {
    fn page_size(&self) -> u32 {
        self.0.page_size().bytes()
    }

    fn page_count(&self) -> u32 {
        let Self(_, (_, count)) = self;
        count.0
    }

    fn read(&self, page: u32) -> Result<Page<'_>, ReadError> {
        let Self(store, (version, _)) = self;
        let image = store.image_at(page_number(page)?, *version)?;
        Ok(Page::Shared(image))
    }
}

/// The database after a commit that has not been published yet.
struct CommitPages<'a>(&'a Commit<'a>);

impl Pages for CommitPages<'_> {
    fn page_size(&self) -> u32 {
        self.0.store().page_size().bytes()
    }

    fn page_count(&self) -> u32 {
        self.0.count().0
    }

    fn read(&self, page: u32) -> Result<Page<'_>, ReadError> {
        Ok(Page::Shared(self.0.image(page_number(page)?)?))
    }
}

/// A completely received database that has not been installed in the store yet.
struct LoadedPages<'a>(&'a Store, RefCell<&'a mut Installer>);

impl Pages for LoadedPages<'_> {
    fn page_size(&self) -> u32 {
        self.0.page_size().bytes()
    }

    fn page_count(&self) -> u32 {
        self.1.borrow().received_pages().0
    }

    fn read(&self, page: u32) -> Result<Page<'_>, ReadError> {
        let mut image = vec![0; self.page_size() as usize];
        let mut installer = self.1.borrow_mut();
        installer.read_back(page_number(page)?, &mut image)?;
        Ok(Page::Shared(image.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_disk::SimulatedDisk;
    use sqlrep_env::Env;
    use sqlrep_sql::{Counters, ExecutionContext, Request, SqlSettings, Writer};
    use sqlrep_store::Options;

    #[test]
    fn a_transaction_above_a_limit_is_a_gap_and_still_commits() {
        let store = Store::open(Options::new(Arc::new(SimulatedDisk::new(1)))).unwrap();
        let mut writer = Writer::open(&store, &Env::inline(1), &SqlSettings::default()).unwrap();
        let capture = Arc::new(ChangeCapture(Lock::new(Collector {
            transaction_bytes_max: 10_000,
            entry_bytes_max: 15_000,
            ..Collector::default()
        })));
        writer.set_commit_observer(Some(capture.clone()));
        let context = ExecutionContext {
            now: UnixMillis(1),
            seed: 1,
        };
        let mut counters = Counters::default();
        let mut run = |sql: &str| {
            let request = Request::execute(sql);
            writer.run(&request, context, &mut counters).unwrap();
            counters.last_insert_id
        };
        run("CREATE TABLE t(a)");
        assert_eq!(capture.take().items.len(), 1);
        let mut gaps_of_entry = |sizes: &[u32]| {
            let insert = |size| run(&format!("INSERT INTO t VALUES (zeroblob({size}))"));
            let rowid = sizes.iter().map(insert).max();
            let Captured { items, failure } = capture.take();
            assert!(failure.is_none());
            let is_gap = |item| item == Item::Gap(GapReason::TooLarge);
            (items.into_iter().map(is_gap).collect::<Vec<_>>(), rowid)
        };
        assert_eq!(
            gaps_of_entry(&[11_000, 9_000, 9_000, 10]),
            (vec![true, false, true, false], Some(4))
        );
        assert_eq!(gaps_of_entry(&[9_000]), (vec![false], Some(5)));
        capture.set_memory_limit(Some(10_000));
        for _ in 0..2 {
            let (gaps, _) = gaps_of_entry(&[6_000, 3_000, 3_000, 10]);
            assert_eq!(gaps, [true, false, true, false]);
        }
    }
}
