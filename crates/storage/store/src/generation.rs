//! A generation: one database directory with its base file, and the newer versions in memory.
//!
//! ```text
//!   newest version      private to the writer
//!   …                   published, not committed
//!   committed           the applied state that a new reader pins
//!   anchor              newest applied state that may be checkpointed or sent
//!   base                the contents of main.db: the durable position
//! ```
//!
//! **Invariants.**
//!
//! 1. base <= anchor <= committed <= newest.
//! 2. A reader that finds no image of a page at or below its version reads the base file while
//!    holding the lock of the page's shard. Before a page of the base file is overwritten, its old
//!    image is added to the page's chain under the same lock. A page is therefore never read while
//!    it is being written.
//! 3. A page of the base file is used only after its hash was compared with `sums` (safety rule 7:
//!    page hashes).

use crate::chain::{Chain, Link, Location, Retention};
use crate::checkpoint::CheckpointStatus;
use crate::history::History;
use crate::memory::Memory;
use crate::pin_registry::Pins;
use crate::position::Record;
use crate::slots::Slots;
use crate::spilling::SpillCursors;
use crate::table::TableFile;
use crate::tenants::{TenantFiles, TenantObserver};
use crate::{
    Checksum, Delta, EntryEnd, Finish, Image, Metadata, PageCount, PageNumber, PageSize,
    StoreError, Table, Version, page_hash,
};
use sqlrep_disk::File;
use sqlrep_env::Lock;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Number of shards of the page map. Each has its own lock, so readers of different pages rarely
/// contend.
const SHARDS: u32 = 64;

/// Number of shards of a small tenant. Thousands of them can be waiting for a checkpoint.
const SHARDS_MIN: u32 = 4;

/// The files and in-memory state of one database. Pins keep a generation alive after it is
/// replaced.
pub(crate) struct Generation {
    pub(crate) number: u64,
    /// Identifies this generation among the users of `memory`.
    pub(crate) serial: u64,
    pub(crate) home: Home,
    pub(crate) page_size: PageSize,
    pub(crate) base: Arc<dyn File>,
    pub(crate) sums_file: Arc<dyn File>,
    pub(crate) memory: Arc<Memory>,
    /// Hash of each page of the base file, indexed by page number minus one.
    pub(crate) sums: RwLock<Vec<u64>>,
    pub(crate) shards: Vec<RwLock<BTreeMap<PageNumber, Chain>>>,
    pub(crate) spill_cursors: Lock<SpillCursors>,
    state: Lock<State>,
    pub(crate) pins: Pins,
}

/// Where a generation's durable state is recorded.
pub(crate) enum Home {
    Directory(Directory),
    Tenant(Arc<TenantFiles>),
}

/// The directory of a generation of the default database, which has the position of all databases.
pub(crate) struct Directory {
    /// The path, relative to the data directory.
    pub(crate) path: String,
    pub(crate) slots: Lock<Slots>,
    /// The checkpoint status. Only one checkpoint runs at a time, and an interrupted one is stored
    /// here to be resumed.
    pub(crate) checkpoint: Lock<CheckpointStatus>,
}

/// The version bookkeeping of a generation.
///
/// Invariant: `sizes` has an entry at or below every version that is in use.
pub(crate) struct State {
    pub(crate) newest: Version,
    /// The database size, keyed by the first version that has that size.
    pub(crate) sizes: BTreeMap<Version, PageCount>,
    /// Checksum of the newest version.
    pub(crate) checksum: Checksum,
    /// Uncommitted versions.
    pending: VecDeque<Pending>,
    /// The open version, into which transactions are merged. It is the newest version, or the next
    /// one if no transaction has been published into it yet.
    open: Option<Version>,
    pub(crate) committed: Arc<EntryEnd>,
    pub(crate) anchor: Arc<EntryEnd>,
    pub(crate) durable: Arc<EntryEnd>,
    pub(crate) table: Option<TableFile>,
    pub(crate) manifest: Option<TableFile>,
    pub(crate) tail: Option<TableFile>,
    pub(crate) history: History,
    /// Number of applied states since the durable position.
    pub(crate) entries: u64,
    /// The version that a checkpoint in progress is writing. Its images are not pruned.
    pub(crate) target: Option<Version>,
}

/// An uncommitted version.
struct Pending {
    version: Version,
    checksum: Checksum,
    /// The pages that this version changed, without duplicates.
    pages: Vec<PageNumber>,
}

/// A transaction that is being published, either as a new version or into the open version.
pub(crate) struct Publication {
    version: Version,
    /// Database size before the transaction.
    old_count: PageCount,
    /// Database size after the transaction.
    count: PageCount,
    /// Checksum of the database, including the pages added so far.
    checksum: Checksum,
    keep: Retention,
    /// The pages that received their first image in this version.
    pages: Vec<PageNumber>,
}

/// The open files of a generation.
pub(crate) struct Files {
    pub(crate) base: Arc<dyn File>,
    pub(crate) sums_file: Arc<dyn File>,
    pub(crate) home: Home,
}

impl Generation {
    /// Creates a generation whose base file is in the state that `record` describes.
    pub(crate) fn new(
        memory: &Arc<Memory>,
        record: &Record,
        files: Files,
        sums: Vec<u64>,
    ) -> Arc<Self> {
        let end = Arc::new(EntryEnd {
            position: record.position,
            version: Version(0),
            pages: record.pages,
            checksum: record.checksum,
            side: record.side.clone(),
            anchor: true,
        });
        let mut history = History::starting_at(record.position.map(|at| at.index), record.checksum);
        let mut shards = SHARDS;
        if let Home::Tenant(_) = files.home {
            shards = (record.pages.0 / SHARDS).clamp(SHARDS_MIN, SHARDS);
            history.shorten();
        }
        let state = State {
            newest: Version(0),
            sizes: BTreeMap::from([(Version(0), record.pages)]),
            checksum: record.checksum,
            pending: VecDeque::new(),
            open: None,
            committed: end.clone(),
            anchor: end.clone(),
            durable: end,
            table: record.table,
            manifest: record.manifest,
            tail: record.tail,
            history,
            entries: 0,
            target: None,
        };
        memory.register(|serial| Self {
            number: record.generation,
            serial,
            home: files.home,
            page_size: record.page_size,
            base: files.base,
            sums_file: files.sums_file,
            memory: memory.clone(),
            sums: RwLock::new(sums),
            shards: (0..shards).map(|_| RwLock::default()).collect(),
            spill_cursors: Lock::default(),
            state: Lock::new(state),
            pins: Pins::default(),
        })
    }

    /// Returns the directory of a generation of the default database.
    pub(crate) fn directory(&self) -> &Directory {
        match &self.home {
            Home::Directory(directory) => directory,
            Home::Tenant(_) => unreachable!("only the default database has a directory"),
        }
    }

    /// Returns the files of a generation of a tenant.
    pub(crate) fn tenant(&self) -> Option<&Arc<TenantFiles>> {
        match &self.home {
            Home::Directory(_) => None,
            Home::Tenant(files) => Some(files),
        }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn shard(&self, page: PageNumber) -> &RwLock<BTreeMap<PageNumber, Chain>> {
        &self.shards[page.get() as usize % self.shards.len()]
    }

    fn read_shard(&self, page: PageNumber) -> RwLockReadGuard<'_, BTreeMap<PageNumber, Chain>> {
        self.shard(page)
            .read()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn write_shard(
        &self,
        page: PageNumber,
    ) -> RwLockWriteGuard<'_, BTreeMap<PageNumber, Chain>> {
        self.shard(page)
            .write()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the recorded hash of a page of the base file.
    pub(crate) fn base_hash(&self, page: PageNumber) -> Option<u64> {
        let sums = self.sums.read().unwrap_or_else(PoisonError::into_inner);
        sums.get(page.index()).copied()
    }

    /// Reads a page of the base file and verifies its hash. The caller must hold the lock of the
    /// page's shard (invariant 2).
    pub(crate) fn read_base(&self, page: PageNumber) -> Result<Image, StoreError> {
        let mut image = vec![0; self.page_size.bytes() as usize];
        self.read_base_into(page, &mut image)?;
        Ok(image.into())
    }

    /// Like `read_base`, but reads into `image`. If the page is damaged, `image` is zeroed.
    fn read_base_into(&self, page: PageNumber, image: &mut [u8]) -> Result<(), StoreError> {
        self.base
            .read_exact_at(page.offset(self.page_size), image)?;
        if self.base_hash(page) == Some(page_hash(page, image)) {
            return Ok(());
        }
        image.fill(0);
        Err(StoreError::DamagedPage {
            file: match &self.home {
                Home::Directory(directory) => format!("{}/main.db", directory.path),
                Home::Tenant(files) => files.name.path("db"),
            },
            page,
        })
    }

    /// Copies part of `page` as of version `at`.
    pub(crate) fn read(
        &self,
        page: PageNumber,
        at: Version,
        offset: usize,
        into: &mut [u8],
    ) -> Result<(), StoreError> {
        let part = offset..offset + into.len();
        assert!(
            part.end <= self.page_size.bytes() as usize,
            "a read must not extend beyond its page"
        );
        if page == self.page_size.lock_page() {
            into.fill(0);
            return Ok(());
        }
        let shard = self.read_shard(page);
        let image = match shard.get(&page).and_then(|chain| chain.at(at)) {
            Some(Link {
                location: Location::Memory(image),
                ..
            }) => {
                into.copy_from_slice(&image[part]);
                return Ok(());
            }
            Some(link) => link.image(page, &self.memory.spill)?,
            None if part.len() == self.page_size.bytes() as usize => {
                return self.read_base_into(page, into);
            }
            None => self.read_base(page)?,
        };
        into.copy_from_slice(&image[part]);
        Ok(())
    }

    /// Returns the image of `page` as of version `at`.
    pub(crate) fn image(&self, page: PageNumber, at: Version) -> Result<Image, StoreError> {
        let shard = self.read_shard(page);
        match shard.get(&page).and_then(|chain| chain.at(at)) {
            Some(link) => link.image(page, &self.memory.spill),
            None => self.read_base(page),
        }
    }

    /// Returns the hash of `page` as of version `at`. The page must be within that version's size.
    pub(crate) fn hash(&self, page: PageNumber, at: Version) -> u64 {
        self.known_hash(page, at)
            .expect("a page within a version's size has an image")
    }

    /// Like `hash`, but returns `None` if the page was pruned along with its version.
    pub(crate) fn known_hash(&self, page: PageNumber, at: Version) -> Option<u64> {
        let shard = self.read_shard(page);
        let seen = shard.get(&page).and_then(|chain| chain.at(at));
        seen.map(|link| link.hash).or_else(|| self.base_hash(page))
    }

    /// Like `known_hash`, for consecutive pages, with 0 for an unknown hash. It locks each shard
    /// only once.
    pub(crate) fn known_hashes(&self, first: PageNumber, count: usize, at: Version) -> Vec<u64> {
        let mut hashes = vec![0; count];
        let step = self.shards.len();
        for (start, page) in numbers(first.get(), u32::MAX)
            .take(count.min(step))
            .enumerate()
        {
            let shard = self.read_shard(page);
            let sums = self.sums.read().unwrap_or_else(PoisonError::into_inner);
            for offset in (start..count).step_by(step) {
                hashes[offset] = sums.get(first.index() + offset).copied().unwrap_or(0);
            }
            drop(sums);
            for (page, chain) in shard.range(page..) {
                let Some(hash) = hashes.get_mut(page.index() - first.index()) else {
                    break;
                };
                *hash = chain.at(at).map_or(*hash, |link| link.hash);
            }
        }
        hashes
    }

    fn newest_hash(&self, page: PageNumber) -> u64 {
        self.hash(page, Version(u64::MAX))
    }

    /// Opens a version above the newest, into which later small transactions are merged.
    pub(crate) fn open_version(&self) {
        let mut state = self.state();
        state.open = Some(Version(state.newest.0 + 1));
    }

    /// Closes the open version, so that it no longer changes.
    pub(crate) fn close_version(&self) {
        self.state().open = None;
    }

    /// Returns the size of the newest version if that version is open.
    pub(crate) fn open_count(&self) -> Option<PageCount> {
        let state = self.state();
        let is_open = state.open == Some(state.newest);
        is_open.then(|| size_at(&state.sizes, state.newest))
    }

    /// Starts publishing a transaction as a new version or, if `joins` is true, into the newest
    /// version. Nothing reads the added pages before [`end_publication`](Self::end_publication).
    pub(crate) fn begin_publication(&self, count: PageCount, joins: bool) -> Publication {
        let state = self.state();
        Publication {
            version: Version(state.newest.0 + u64::from(!joins)),
            old_count: size_at(&state.sizes, state.newest),
            count,
            checksum: state.checksum,
            keep: self.keep(&state),
            pages: Vec::new(),
        }
    }

    /// Completes a publication and makes it visible to the writer.
    pub(crate) fn end_publication(&self, publication: Publication) -> Version {
        let Publication {
            version,
            count,
            checksum,
            pages,
            ..
        } = publication;
        let mut state = self.state();
        let joins = state.newest == version;
        state.newest = version;
        state.sizes.insert(version, count);
        state.checksum = checksum;
        if joins {
            let open = state.pending.back_mut();
            let open = open.expect("the open newest version is uncommitted");
            open.checksum = checksum;
            open.pages.extend(pages);
        } else {
            state.open = state.open.map(|_| version);
            state.pending.push_back(Pending {
                version,
                checksum,
                pages,
            });
        }
        version
    }

    /// Adds `pages`, which must be in ascending order, and skips those beyond the new size. Calls
    /// `reclaim_memory` after each page.
    ///
    /// New pages that the transaction didn't write are filled with zeros; otherwise their contents
    /// could differ between nodes.
    pub(crate) fn put_all<E>(
        &self,
        publication: &mut Publication,
        pages: impl Iterator<Item = Result<(PageNumber, Image), E>>,
        mut reclaim_memory: impl FnMut() -> Result<(), E>,
    ) -> Result<(), E> {
        let lock_page = self.page_size.lock_page();
        let stored = |from: u32, to: u32| numbers(from, to).filter(move |page| *page != lock_page);
        let (old_count, count) = (publication.old_count, publication.count);
        for dropped in stored(count.0 + 1, old_count.0) {
            publication.checksum.toggle(self.newest_hash(dropped));
        }
        let zeros = Image::from(vec![0; self.page_size.bytes() as usize]);
        let mut grown = stored(old_count.0 + 1, count.0).peekable();
        for page in pages {
            let (page, image) = page?;
            while let Some(unwritten) = grown.next_if(|grown| *grown < page) {
                self.put(publication, unwritten, zeros.clone());
                reclaim_memory()?;
            }
            grown.next_if_eq(&page);
            if count.contains(page) {
                self.put(publication, page, image);
                reclaim_memory()?;
            }
        }
        for unwritten in grown {
            self.put(publication, unwritten, zeros.clone());
            reclaim_memory()?;
        }
        Ok(())
    }

    fn put(&self, publication: &mut Publication, page: PageNumber, image: Image) {
        let lock_page = self.page_size.lock_page();
        assert!(page != lock_page, "the lock page is never written");
        let length = self.page_size.bytes() as usize;
        assert!(
            image.len() == length,
            "an image must be exactly one page long"
        );
        if publication.old_count.contains(page) {
            publication.checksum.toggle(self.newest_hash(page));
        }
        let hash = page_hash(page, &image);
        publication.checksum.toggle(hash);
        let link = Link {
            version: publication.version,
            shield: false,
            hash,
            location: Location::of(image),
        };
        if self.insert(page, link, &publication.keep) {
            publication.pages.push(page);
        }
    }

    /// Removes the pages of a failed publication.
    pub(crate) fn roll_back(&self, publication: &Publication) {
        self.drop_images_above(Version(publication.version.0 - 1));
    }

    fn drop_images_above(&self, keep: Version) {
        for shard in &self.shards {
            let mut removed = Vec::new();
            shard
                .write()
                .unwrap_or_else(PoisonError::into_inner)
                .retain(|_, chain| {
                    removed.extend(chain.abort(keep));
                    !chain.is_empty()
                });
            self.drop_links(removed);
        }
    }

    /// Adds the newest image of a page. Returns whether it is the page's first image in that
    /// version.
    fn insert(&self, page: PageNumber, link: Link, keep: &Retention) -> bool {
        let added = link.memory_bytes();
        self.memory.bytes.fetch_add(added, Ordering::Relaxed);
        let mut shard = self.write_shard(page);
        let chain = shard.entry(page).or_default();
        if let Some(replaced) = chain.push(link) {
            drop(shard);
            self.drop_links([replaced]);
            return false;
        }
        let removed = chain.prune(page, keep);
        drop(shard);
        let page_bytes = self.page_size.bytes().into();
        self.memory
            .dirty_bytes
            .fetch_add(page_bytes, Ordering::Relaxed);
        self.drop_links(removed);
        true
    }

    /// Commits all versions up to `finish.version` as an applied state (safety rule 4: entry
    /// boundaries). The state becomes the anchor only if it is marked as one and `may_anchor`.
    pub(crate) fn finish(
        &self,
        finish: Finish,
        may_anchor: bool,
        observer: Option<(sqlrep_env::DatabaseId, &dyn TenantObserver)>,
    ) -> Result<Arc<EntryEnd>, StoreError> {
        let bytes = finish.side.bytes();
        let limit_bytes = crate::position::METADATA_BYTES_MAX;
        if bytes > limit_bytes {
            return Err(StoreError::SideTooLarge { bytes, limit_bytes });
        }
        let mut state = self.state();
        let last = state.committed.clone();
        assert!(
            Some(finish.position) > last.position,
            "entry {} is finished twice",
            finish.position
        );
        assert!(
            last.version <= finish.version && finish.version <= state.newest,
            "version {} isn't between {} and {}",
            finish.version.0,
            last.version.0,
            state.newest.0
        );
        assert!(
            state.open != Some(finish.version),
            "an open version must not be committed"
        );
        let (mut checksum, mut changed) = (last.checksum, Vec::new());
        let is_finished = |pending: &mut Pending| pending.version <= finish.version;
        while let Some(pending) = state.pending.pop_front_if(is_finished) {
            checksum = pending.checksum;
            changed.extend(pending.pages);
        }
        let end = Arc::new(EntryEnd {
            position: Some(finish.position),
            version: finish.version,
            pages: size_at(&state.sizes, finish.version),
            checksum,
            side: finish.side,
            anchor: finish.anchor,
        });
        if let Some((id, observer)) = observer.filter(|_| !changed.is_empty()) {
            observer.changed(id, &last, &end, &changed);
        }
        state.committed = end.clone();
        if finish.anchor && may_anchor {
            state.anchor = end.clone();
        }
        state.entries += 1;
        state.history.push(finish.position.index, checksum, changed);
        Ok(end)
    }

    /// Discards every version above `keep`, or above the committed version if that is newer.
    pub(crate) fn abort_above(&self, keep: Version) {
        let mut state = self.state();
        let keep = keep.max(state.committed.version).min(state.newest);
        self.drop_images_above(keep);
        state.sizes.split_off(&Version(keep.0 + 1));
        state.pending.retain(|pending| pending.version <= keep);
        let kept = state.pending.back().map(|pending| pending.checksum);
        state.checksum = kept.unwrap_or(state.committed.checksum);
        state.newest = keep;
        state.open = None;
    }

    /// Returns the changes of the versions above `from`, which must be the committed version or a
    /// later one.
    pub(crate) fn delta(&self, from: Version) -> Delta {
        let state = self.state();
        let (mut base, mut pages) = (state.committed.checksum, BTreeSet::new());
        for pending in &state.pending {
            if pending.version <= from {
                base = pending.checksum;
            } else {
                pages.extend(&pending.pages);
            }
        }
        let count = size_at(&state.sizes, state.newest);
        Delta {
            base,
            base_count: size_at(&state.sizes, from),
            version: state.newest,
            post: state.checksum,
            count,
            pages: pages
                .into_iter()
                .filter(|page| count.contains(*page))
                .collect(),
        }
    }

    /// Returns the hash of `page` as of version `at`, which must have an image in the page's chain.
    pub(crate) fn hash_above_base(&self, page: PageNumber, at: Version) -> u64 {
        let shard = self.read_shard(page);
        let link = shard.get(&page).and_then(|chain| chain.at(at));
        link.expect("a checkpointed page has an image in its chain")
            .hash
    }

    /// Encodes the hashes of a range of pages for `main.sums`.
    pub(crate) fn sums_bytes(&self, pages: Range<usize>) -> Vec<u8> {
        let sums = self.sums.read().unwrap_or_else(PoisonError::into_inner);
        let bytes = sums[pages].iter().flat_map(|hash| hash.to_le_bytes());
        bytes.collect()
    }

    /// Returns the pages whose image at `at` is newer than version `base`, in ascending order.
    pub(crate) fn above_base(&self, at: &EntryEnd, base: Version) -> Vec<PageNumber> {
        let mut pages = Vec::new();
        for shard in &self.shards {
            let shard = shard.read().unwrap_or_else(PoisonError::into_inner);
            pages.extend(shard.iter().filter_map(|(page, chain)| {
                let link = chain.at(at.version)?;
                (link.version > base && at.pages.contains(*page)).then_some(*page)
            }));
        }
        pages.sort_unstable();
        pages
    }

    /// Reads every page as of `end`, which must be pinned, and returns those that are damaged.
    pub(crate) fn damaged_pages(&self, end: &EntryEnd) -> Result<Vec<PageNumber>, StoreError> {
        let (mut damaged, lock_page) = (Vec::new(), self.page_size.lock_page());
        for page in numbers(1, end.pages.0).filter(|page| *page != lock_page) {
            match self.image(page, end.version) {
                Ok(_) => {}
                Err(StoreError::DamagedPage { page, .. }) => damaged.push(page),
                Err(error) => return Err(error),
            }
        }
        Ok(damaged)
    }

    /// Builds the `main.position` record for `end`.
    pub(crate) fn record(
        &self,
        end: &EntryEnd,
        [table, tail, manifest]: [Option<TableFile>; 3],
    ) -> Record {
        Record {
            generation: self.number,
            position: end.position,
            page_size: self.page_size,
            pages: end.pages,
            checksum: end.checksum,
            side: Metadata {
                core: end.side.core.clone(),
                mode: end.side.mode.clone(),
                table: Table::default(),
            },
            table,
            manifest,
            tail,
        }
    }
}

pub(crate) fn size_at(sizes: &BTreeMap<Version, PageCount>, version: Version) -> PageCount {
    let newest = sizes.range(..=version).next_back();
    *newest
        .expect("the size map covers the oldest version in use")
        .1
}

/// Returns the page numbers from `from` to `to` inclusive, or none if `to` is less than `from`.
pub(crate) fn numbers(from: u32, to: u32) -> impl Iterator<Item = PageNumber> {
    (from..=to).map(|number| PageNumber::new(number).expect("page numbers start at 1"))
}
