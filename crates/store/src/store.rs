//! The [`Store`], which manages the live generation and its replacement.

use crate::checkpoint::{SLICE_BYTES_MAX, base_pages};
use crate::current::Current;
use crate::generation::{Generation, size_at};
use crate::open::{generations, open, open_generation};
use crate::pin_registry::PinKind;
use crate::quarantine;
use crate::retired::Retired;
use crate::scratch::OpenFiles;
use crate::{
    Checkpoint, Checksum, EntryEnd, Image, InstallEnd, Installer, Metadata, PageCount, PageNumber,
    PageSize, Pin, Position, ScratchFile, StoreError, Version,
};
use sqlrep_disk::Disk;
use sqlrep_env::{Executor, InlineExecutor};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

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
    options: Options,
    /// The page size of every generation. It is stored outside the lock because the VFS needs it
    /// for each read and write.
    page_size: PageSize,
    live: RwLock<Arc<Generation>>,
    current: Mutex<Current>,
    retired: Mutex<Vec<Retired>>,
    hold: AtomicBool,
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
        let page_size = generation.page_size;
        let (live, current) = (RwLock::new(generation), Mutex::new(current));
        Ok(Arc::new(Self {
            options,
            page_size,
            live,
            current,
            retired: Mutex::default(),
            hold: AtomicBool::new(false),
            scratch_files: AtomicU64::new(0),
            open_scratch_files: OpenFiles::default(),
        }))
    }

    fn live(&self) -> Arc<Generation> {
        self.live
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    fn current(&self) -> MutexGuard<'_, Current> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn retired(&self) -> MutexGuard<'_, Vec<Retired>> {
        self.retired.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the page size.
    #[must_use]
    pub fn page_size(&self) -> PageSize {
        self.page_size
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
        self.reclaim_memory(live)?;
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
        let step_bytes = self.options.version_bytes_max / RECLAIM_STEPS;
        let mut put_bytes = 0;
        let reclaim_memory = || {
            put_bytes += page_bytes;
            if put_bytes < step_bytes {
                return Ok(());
            }
            put_bytes = 0;
            self.reclaim_memory(live)
        };
        let mut publication = live.begin_publication(count, false);
        let put = live.put_all(&mut publication, pages, reclaim_memory);
        match put.and_then(|()| self.reclaim_memory(live)) {
            Ok(()) => Ok(live.end_publication(publication)),
            Err(error) => {
                live.roll_back(&publication);
                Err(error)
            }
        }
    }

    /// Brings memory use below the limit (safety rule 11: pins and spilling). It first spills
    /// images, then revokes SQL readers, and as a last resort pauses proposals.
    fn reclaim_memory(&self, live: &Generation) -> Result<(), StoreError> {
        let limit = self.options.version_bytes_max;
        if live.memory_bytes.load(Ordering::Relaxed) <= limit {
            self.hold.store(false, Ordering::Relaxed);
            return Ok(());
        }
        let target = limit / 4 * 3;
        while !live.spill_down_to(target)? {
            if !live.pins.revoke_one(PinKind::Sql) {
                self.hold.store(true, Ordering::Relaxed);
                return Ok(());
            }
            live.prune_all();
        }
        self.hold.store(false, Ordering::Relaxed);
        Ok(())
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
        self.live().finish(finish)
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

    /// Returns the work that has accumulated since the last checkpoint.
    #[must_use]
    pub fn checkpoint_due(&self) -> CheckpointBacklog {
        let live = self.live();
        let entries = live.state().entries;
        CheckpointBacklog {
            image_bytes: live.dirty_bytes.load(Ordering::Relaxed),
            entries,
        }
    }

    /// Starts a checkpoint of the [anchor](Self::anchor) state, provided that this state is at or
    /// before `log_durable`. `None` means no limit.
    ///
    /// Returns `None` if there is nothing to checkpoint or a checkpoint is already in progress.
    #[must_use]
    pub fn begin_checkpoint(&self, log_durable: Option<Position>) -> Option<Checkpoint> {
        let live = self.live();
        let end = {
            let state = live.state();
            let newer = state.anchor.position > state.durable.position;
            let logged = log_durable.is_none_or(|limit| state.anchor.position <= Some(limit));
            (newer && logged).then(|| state.anchor.clone())
        };
        let slice_bytes = self.options.checkpoint_slice_bytes;
        Checkpoint::begin(live, self.options.disk.clone(), end, slice_bytes)
    }

    /// Starts receiving a complete database.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn begin_install(&self, end: InstallEnd) -> Result<Installer, StoreError> {
        self.begin_install_on(&InlineExecutor, end)
    }

    /// Like [`begin_install`](Self::begin_install), but a worker of `executor` syncs the received
    /// pages in the background.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn begin_install_on(
        &self,
        executor: &dyn Executor,
        end: InstallEnd,
    ) -> Result<Installer, StoreError> {
        let newest = generations(&*self.options.disk)?
            .last()
            .copied()
            .unwrap_or(0);
        let number = newest.max(self.live().number) + 1;
        let disk = self.options.disk.clone();
        Installer::begin(disk, number, self.page_size(), end, executor)
    }

    /// Atomically and durably makes a completely received database the live one. Existing pins
    /// continue to read the old database. No checkpoint may be in progress, and no writer may be
    /// open.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Received`] if the install is incomplete, or a disk error. The old
    /// database then stays live, unless the error requires the process to stop.
    pub fn install(&self, installer: Installer) -> Result<(), StoreError> {
        let number = installer
            .complete_generation()
            .ok_or_else(|| StoreError::Received {
                what: "the install was not completed".to_owned(),
            })?;
        let generation = open_generation(&self.options, number)?;
        // From this point `db/current` may refer to the new generation, even if the switch reports
        // an error. Keep its directory; the next open removes whichever generation isn't live.
        installer.keep_on_disk();
        self.current().switch(number)?;
        self.retired().push(Retired::of(&self.live()));
        *self.live.write().unwrap_or_else(PoisonError::into_inner) = generation;
        self.hold.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Performs one step of deleting a replaced database that no longer has readers. Returns
    /// `false` if there is no such database.
    ///
    /// # Errors
    ///
    /// Fails on a disk error. The rest of that database then remains until the next open.
    pub fn reclaim_step(&self) -> Result<bool, StoreError> {
        let unread = self
            .retired()
            .extract_if(.., |one| one.has_no_readers())
            .next();
        let Some(unread) = unread else {
            return Ok(false);
        };
        let left = unread.shrink(&*self.options.disk)?;
        self.retired().extend(left);
        Ok(true)
    }

    /// Reads every page of the base file and returns the pages that don't match their hash.
    /// Divergence checks and offline checks use this (safety rules 7 (page hashes) and 31
    /// (divergence)).
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn verify_pages(&self) -> Result<Vec<PageNumber>, StoreError> {
        let pin = self.pin_anchor(PinKind::Backup);
        let mut damaged = Vec::new();
        for page in base_pages(&pin.generation, pin.end.pages.0) {
            match pin.generation.image(page, pin.end.version) {
                Ok(_) => {}
                Err(StoreError::DamagedPage { page, .. }) => damaged.push(page),
                Err(error) => return Err(error),
            }
        }
        Ok(damaged)
    }

    /// Durably quarantines this database until another one is installed (safety rule 31:
    /// divergence).
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn distrust(&self, why: &str) -> Result<(), StoreError> {
        quarantine::mark(&*self.options.disk, &self.live().directory, why)
    }

    /// Returns the reason why this database is quarantined, or `None` if it isn't.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn distrusted(&self) -> Result<Option<String>, StoreError> {
        quarantine::reason(&*self.options.disk, &self.live().directory)
    }

    /// Returns whether memory is full and nothing more can be spilled. A checkpoint is then due,
    /// and a leader must not propose until it completes (safety rule 11: pins and spilling).
    #[must_use]
    pub fn is_memory_full(&self) -> bool {
        let bytes = self.live().memory_bytes.load(Ordering::Relaxed);
        // A checkpoint may have freed memory since the flag was set.
        self.hold.load(Ordering::Relaxed) && bytes > self.options.version_bytes_max
    }

    /// Returns the size of the page images in memory.
    #[must_use]
    pub fn version_bytes(&self) -> u64 {
        self.live().memory_bytes.load(Ordering::Relaxed)
    }

    /// Returns the memory limit above which images are spilled and readers are revoked (safety rule
    /// 11: pins and spilling).
    #[must_use]
    pub fn version_bytes_max(&self) -> u64 {
        self.options.version_bytes_max
    }

    /// Creates an empty scratch file in `tmp/` for the caller's exclusive use.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn scratch_file(&self) -> Result<ScratchFile, StoreError> {
        let number = self.scratch_files.fetch_add(1, Ordering::Relaxed);
        let path = format!("tmp/scratch-{number}");
        ScratchFile::create(self.options.disk.clone(), path, &self.open_scratch_files)
    }

    /// Returns the maximum memory that a writing connection may use for one transaction.
    #[must_use]
    pub fn transaction_bytes_max(&self) -> u64 {
        self.options.transaction_bytes_max
    }

    /// Returns statistics for monitoring.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let live = self.live();
        Stats {
            version_bytes: live.memory_bytes.load(Ordering::Relaxed),
            spill_bytes: live.spill.bytes(),
            pins: live.pins.count(),
            pages: live.state().committed.pages.0,
            generation: live.number,
            hold: self.is_memory_full(),
        }
    }
}
