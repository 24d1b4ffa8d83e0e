//! The [`Store`], which manages the live generation and its replacement.

mod durability;
mod tenancy;

use crate::checkpoint::SLICE_BYTES_MAX;
use crate::current::Current;
use crate::generation::{Generation, size_at};
use crate::memory::Memory;
use crate::open::open;
use crate::pin_registry::PinKind;
use crate::retired::Retired;
use crate::scratch::OpenFiles;
use crate::tenants::Tenants;
use crate::{
    Checksum, EntryEnd, Image, Metadata, PageCount, PageNumber, PageSize, Pin, Position,
    ScratchFile, StoreError, Version,
};
use sqlrep_disk::Disk;
use sqlrep_env::{DatabaseId, Lock};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

/// While a transaction is being published, memory is reclaimed each time it has added 1/16 of
/// `version_bytes_max`. Reclaiming scans all pages, so doing it per page would be too slow.
const RECLAIM_STEPS: u64 = 16;

/// Maximum number of pages that a transaction can change and still be merged into the open version.
/// A larger transaction gets its own version.
const MERGE_PAGES_MAX: usize = 256;

/// Options for opening a store.
#[derive(Clone)]
pub struct Options {
    /// The data directory.
    pub disk: Arc<dyn Disk>,
    /// The page size. An existing database must match it. If `None`, a new database uses
    /// [`PageSize::DEFAULT`].
    pub page_size: Option<PageSize>,
    /// Maximum size of the page images in memory. The default is 128 MiB; a lower limit causes more
    /// checkpoints and more spilling.
    pub version_bytes_max: u64,
    /// Maximum size of the spill file. The default is 4 GiB; a lower limit aborts long reads
    /// earlier.
    pub spill_bytes_max: u64,
    /// Maximum memory that a writing connection uses for one transaction: changed pages, rollback
    /// journal and temporary files together. The default is 32 MiB; the excess goes to scratch
    /// files.
    pub transaction_bytes_max: u64,
    /// Number of bytes that a checkpoint step writes before it syncs. A step always writes at least
    /// one page. The default and maximum is 1 MiB; a lower value delays the log less but makes
    /// checkpoints slower.
    pub checkpoint_slice_bytes: usize,
}

impl Options {
    /// Returns the default options for a data directory.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>) -> Self {
        Self {
            disk,
            page_size: None,
            version_bytes_max: 128 << 20,
            spill_bytes_max: 4 << 30,
            transaction_bytes_max: 32 << 20,
            checkpoint_slice_bytes: SLICE_BYTES_MAX,
        }
    }
}

/// The changes of a completed transaction.
#[derive(Clone, Debug, Default)]
pub struct Change {
    /// The changed pages, which must not include the lock page.
    pub pages: BTreeMap<PageNumber, Image>,
    /// The size of the database after the transaction.
    pub count: PageCount,
}

/// The difference between an earlier version and the newest version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delta {
    /// Checksum of the earlier version.
    pub base: Checksum,
    /// Size of the earlier version.
    pub base_count: PageCount,
    /// The newest version.
    pub version: Version,
    /// Checksum of the newest version.
    pub post: Checksum,
    /// Size of the newest version.
    pub count: PageCount,
    /// The pages of the newest version that were written or added since the earlier version, in
    /// ascending order and without the lock page.
    pub pages: Vec<PageNumber>,
}

/// The arguments of [`Store::finish`], which describe a new applied state.
#[derive(Clone, Debug)]
pub struct Finish {
    /// The log position of the entry. It must be after the last finished entry.
    pub position: Position,
    /// The last version that the entry created, or the committed version if it created none.
    pub version: Version,
    /// Replicated state other than the pages.
    pub side: Metadata,
    /// Whether this state may be checkpointed or sent as a snapshot.
    pub anchor: bool,
}

/// The work that has accumulated since the last checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckpointBacklog {
    /// Total size of the published page images.
    pub image_bytes: u64,
    /// Number of applied states.
    pub entries: u64,
}

/// Statistics for monitoring.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Size of the page images in memory.
    pub version_bytes: u64,
    /// Size of the page images in the spill file.
    pub spill_bytes: u64,
    /// Number of active pins.
    pub pins: usize,
    /// Number of pages at the newest applied state.
    pub pages: u32,
    /// The live generation.
    pub generation: u64,
    /// Whether memory is full and nothing more can be spilled, so that proposals must wait for a
    /// checkpoint.
    pub hold: bool,
}

/// A versioned page store. See the crate documentation for an overview.
pub struct Store {
    shared: Arc<Shared>,
    id: DatabaseId,
    live: RwLock<Arc<Generation>>,
}

/// What the stores of one data directory have in common.
struct Shared {
    options: Options,
    /// The page size of every generation. It is stored outside any lock because the VFS needs it
    /// for each read and write.
    page_size: PageSize,
    memory: Arc<Memory>,
    tenants: Arc<Tenants>,
    current: Lock<Current>,
    /// The number of the default database's live generation.
    generation: AtomicU64,
    retired: Lock<Vec<Retired>>,
    /// Counter for the names of scratch files.
    scratch_files: AtomicU64,
    open_scratch_files: OpenFiles,
}

impl Store {
    /// Opens the store in a data directory, creating it if necessary and recovering from any crash.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, if a file is corrupt, or if the page size differs from the requested
    /// one.
    pub fn open(options: Options) -> Result<Arc<Self>, StoreError> {
        let (current, generation) = open(&options)?;
        let shared = Arc::new(Shared {
            page_size: generation.page_size,
            memory: generation.memory.clone(),
            tenants: Tenants::open(&options.disk, &generation)?,
            options,
            current: Lock::new(current),
            generation: AtomicU64::new(generation.number),
            retired: Lock::default(),
            scratch_files: AtomicU64::new(0),
            open_scratch_files: OpenFiles::default(),
        });
        Ok(Arc::new(Self {
            shared,
            id: DatabaseId::DEFAULT,
            live: RwLock::new(generation),
        }))
    }

    fn live(&self) -> Arc<Generation> {
        self.live
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Returns the page size.
    #[must_use]
    pub fn page_size(&self) -> PageSize {
        self.shared.page_size
    }

    /// Returns the number of the live generation. A reader connection that was opened on another
    /// generation must be reopened, because its page cache may be stale.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.live().number
    }

    /// Returns the newest version, which the writer sees, and its size.
    #[must_use]
    pub fn newest(&self) -> (Version, PageCount) {
        let live = self.live();
        let state = live.state();
        (state.newest, size_at(&state.sizes, state.newest))
    }

    /// Publishes a completed transaction as the newest version, visible only to the writer. New
    /// pages that the transaction didn't write are filled with zeros, and pages beyond the new size
    /// are ignored.
    ///
    /// # Errors
    ///
    /// Fails if memory is full and writing the spill file fails. The transaction is then rolled
    /// back.
    pub fn publish(&self, change: Change) -> Result<Version, StoreError> {
        self.publish_pages(change.count, change.pages.into_iter().map(Ok))
    }

    /// Like [`publish`](Self::publish), for a transaction that may be larger than memory. The pages
    /// are consumed one at a time, in ascending order, and are spilled as necessary.
    ///
    /// # Errors
    ///
    /// Fails if writing the spill file fails or `pages` yields an error. The transaction is then
    /// rolled back.
    pub fn publish_pages(
        &self,
        count: PageCount,
        pages: impl Iterator<Item = Result<(PageNumber, Image), StoreError>>,
    ) -> Result<Version, StoreError> {
        let live = self.live();
        if let Some(before) = live.open_count() {
            return self.merge_into_open_version(&live, (before, count), pages);
        }
        self.publish_new_version(&live, count, pages)
    }

    /// Opens a version above the newest. Until [`Store::close_version`] or an abort, published
    /// transactions are merged into it, so a page that several of them change keeps only its last
    /// image. A large transaction still gets its own version.
    ///
    /// This is intended for transactions that become visible together. An open version can't be
    /// finished, and its transactions can't be separated again: it can only be aborted as a whole.
    pub fn open_version(&self) {
        self.live().open_version();
    }

    /// Closes the open version, so that it no longer changes.
    pub fn close_version(&self) {
        self.live().close_version();
    }

    /// Merges a transaction into the open version. A merge can't be rolled back, so every step that
    /// can fail runs first.
    fn merge_into_open_version(
        &self,
        live: &Generation,
        (before, count): (PageCount, PageCount),
        mut pages: impl Iterator<Item = Result<(PageNumber, Image), StoreError>>,
    ) -> Result<Version, StoreError> {
        let few = pages.by_ref().take(MERGE_PAGES_MAX + 1);
        let few: Vec<_> = few.collect::<Result<_, _>>()?;
        let grown = count.0.saturating_sub(before.0) as usize;
        let many = few.len().max(grown) > MERGE_PAGES_MAX;
        let few = few.into_iter();
        if many {
            return self.publish_new_version(live, count, few.map(Ok).chain(pages));
        }
        live.memory.reclaim()?;
        let mut publication = live.begin_publication(count, true);
        let few = few.map(Ok::<_, Infallible>);
        let Ok(()) = live.put_all(&mut publication, few, || Ok(()));
        Ok(live.end_publication(publication))
    }

    fn publish_new_version(
        &self,
        live: &Generation,
        count: PageCount,
        pages: impl Iterator<Item = Result<(PageNumber, Image), StoreError>>,
    ) -> Result<Version, StoreError> {
        let page_bytes = u64::from(live.page_size.bytes());
        let step_bytes = self.shared.options.version_bytes_max / RECLAIM_STEPS;
        let mut put_bytes = 0;
        let reclaim_memory = || {
            put_bytes += page_bytes;
            if put_bytes < step_bytes {
                return Ok(());
            }
            put_bytes = 0;
            live.memory.reclaim()
        };
        let mut publication = live.begin_publication(count, false);
        let put = live.put_all(&mut publication, pages, reclaim_memory);
        match put.and_then(|()| live.memory.reclaim()) {
            Ok(()) => Ok(live.end_publication(publication)),
            Err(error) => {
                live.roll_back(&publication);
                Err(error)
            }
        }
    }

    /// Commits all versions up to `finish.version` as an applied state, which makes them visible to
    /// readers.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::SideTooLarge`], and changes nothing, if the metadata is too large.
    ///
    /// # Panics
    ///
    /// Panics if the entry isn't after the last finished entry, or if the version was never
    /// published.
    pub fn finish(&self, finish: Finish) -> Result<Arc<EntryEnd>, StoreError> {
        let (mut tenants, live) = (self.shared.tenants.state(), self.live());
        let Some(id) = self.tenant_id() else {
            return tenants.finish(&live, finish);
        };
        self.assert_current(&tenants, id);
        let observer = self.shared.tenants.observer.get();
        let end = live.finish(finish, false, observer.map(|it| (id, &**it)))?;
        tenants.record(id, Some(live));
        Ok(end)
    }

    /// Discards every uncommitted version. The writer's connection must be closed first.
    pub fn abort(&self) {
        self.abort_above(Version(0));
    }

    /// Discards every version above `keep`, or above the committed version if that is newer. The
    /// writer's connection must be closed first.
    pub fn abort_above(&self, keep: Version) {
        self.live().abort_above(keep);
    }

    /// Returns the difference between `from` and the newest version. `from` must be the committed
    /// version or a later one.
    #[must_use]
    pub fn delta(&self, from: Version) -> Delta {
        self.live().delta(from)
    }

    /// Returns the image of `page` as of version `at`, which must be the committed version or a
    /// later one. The page must be within that version's size and must not be the lock page.
    ///
    /// # Errors
    ///
    /// Fails if the page is corrupt, or on a disk error.
    pub fn image_at(&self, page: PageNumber, at: Version) -> Result<Image, StoreError> {
        self.live().image(page, at)
    }

    /// Returns the hash of `page` as of version `at`, without reading the image. The requirements
    /// are those of [`image_at`](Self::image_at).
    #[must_use]
    pub fn hash_at(&self, page: PageNumber, at: Version) -> u64 {
        self.live().hash(page, at)
    }

    /// Returns the newest applied state.
    #[must_use]
    pub fn committed(&self) -> Arc<EntryEnd> {
        self.live().state().committed.clone()
    }

    /// Returns the newest applied state that may be checkpointed or sent.
    #[must_use]
    pub fn anchor(&self) -> Arc<EntryEnd> {
        self.live().state().anchor.clone()
    }

    /// Returns the applied state from which a restart would begin.
    #[must_use]
    pub fn durable(&self) -> Arc<EntryEnd> {
        self.live().state().durable.clone()
    }

    /// Returns the checksum at a log index, if it is among the last 4,096 applied states (safety
    /// rule 31: divergence).
    #[must_use]
    pub fn checksum_at(&self, index: u64) -> Option<Checksum> {
        self.live().state().history.checksum_at(index)
    }

    /// Copies part of a page as of the newest version, which is the writer's view.
    ///
    /// # Errors
    ///
    /// Fails if the page is corrupt, or on a disk error.
    pub fn read_newest(
        &self,
        page: PageNumber,
        offset: usize,
        into: &mut [u8],
    ) -> Result<(), StoreError> {
        self.live().read(page, Version(u64::MAX), offset, into)
    }

    /// Pins the newest applied state.
    #[must_use]
    pub fn pin(&self, kind: PinKind) -> Pin {
        Pin::new(self.live(), kind, |state| state.committed.clone())
    }

    /// Pins the newest applied state that may be sent.
    #[must_use]
    pub fn pin_anchor(&self, kind: PinKind) -> Pin {
        Pin::new(self.live(), kind, |state| state.anchor.clone())
    }

    /// Returns whether memory is full and nothing more can be spilled. A checkpoint is then due,
    /// and a leader must not propose until it completes (safety rule 11: pins and spilling).
    #[must_use]
    pub fn is_memory_full(&self) -> bool {
        self.shared.memory.is_full()
    }

    /// Returns the size of the page images in memory.
    #[must_use]
    pub fn version_bytes(&self) -> u64 {
        self.shared.memory.used()
    }

    /// Returns the memory limit above which images are spilled and readers are revoked (safety rule
    /// 11: pins and spilling).
    #[must_use]
    pub fn version_bytes_max(&self) -> u64 {
        self.shared.options.version_bytes_max
    }

    /// Creates an empty scratch file in `tmp/` for the caller's exclusive use.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn scratch_file(&self) -> Result<ScratchFile, StoreError> {
        let number = self.shared.scratch_files.fetch_add(1, Ordering::Relaxed);
        let path = format!("tmp/scratch-{number}");
        ScratchFile::create(
            self.shared.options.disk.clone(),
            path,
            &self.shared.open_scratch_files,
        )
    }

    /// Returns the maximum memory that a writing connection may use for one transaction.
    #[must_use]
    pub fn transaction_bytes_max(&self) -> u64 {
        self.shared.options.transaction_bytes_max
    }

    /// Returns statistics for monitoring.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let live = self.live();
        Stats {
            version_bytes: live.memory.used(),
            spill_bytes: live.memory.spill.bytes(),
            pins: live.pins.count(),
            pages: live.state().committed.pages.0,
            generation: live.number,
            hold: self.is_memory_full(),
        }
    }
}
