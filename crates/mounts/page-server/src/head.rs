//! The database after the undecided commits of a chain, as the next transaction has to see it.

use super::holds::PendingCommit;
use super::state::Mounts;
use bytes::Bytes;
use sqlrep_engine::inline::Inline;
use sqlrep_file_format::header::{PAGE_COUNT, VERSION_VALID_FOR};
use sqlrep_pages_wire::chain::Undecided;
use sqlrep_pages_wire::{CommitKey, IMAGE_BYTES_MAX, Pages, State};
use sqlrep_store::{PageCount, PageNumber, Pin, PinKind, page_hash};
use sqlrep_wal_sm::{PageChunk, is_routine_header};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// Size of a chain's commits at which no further transaction begins. They are sent in one call.
const CHAIN_BYTES_MAX: usize = 1 << 20;

/// The fields of the header between the two copies of the change counter.
const READABLE_FIELDS: Range<usize> = PAGE_COUNT..VERSION_VALID_FOR;

pub(super) struct Head {
    /// The durable state on which the chain began.
    pin: Arc<Pin>,
    checksum: u64,
    size: PageCount,
    /// The newest image of each page that the chain has written, and its hash.
    pages: BTreeMap<u32, (Bytes, u64)>,
    chain_bytes: usize,
    last: CommitKey,
    /// Whether no commit has changed a field of the header that a query can read.
    has_same_header: bool,
}

impl Head {
    /// Returns the database after the first commit of a chain, if another commit may follow it.
    pub(super) fn begin(commit: &PendingCommit, mounts: &Mounts) -> Option<Self> {
        let pin = Arc::new(mounts.storage.store().pin(PinKind::Sql));
        let durable = Self {
            checksum: pin.end().checksum.0,
            size: pin.end().pages,
            pin,
            pages: BTreeMap::new(),
            chain_bytes: 0,
            last: CommitKey(commit.terms.header.key),
            has_same_header: true,
        };
        let head = (durable.size.0 > 0).then(|| durable.after(commit, mounts))?;
        head.filter(Self::has_room)
    }

    /// Applies a commit that ran on this state. Returns `None` unless it may share a chain. A page
    /// that can't be read prevents that too, and the leader reports it.
    pub(super) fn after(mut self, commit: &PendingCommit, mounts: &Mounts) -> Option<Self> {
        let is_small = commit.pages.chunk_count() == 1 && !commit.pages.has_spilled();
        if !is_small || commit.terms.header.base_checksum != self.checksum {
            return None;
        }
        // Earlier pages and their hashes may have to be read from the disk.
        let _inline = Inline::enter()?;
        let PageChunk { numbers, images } = commit.pages.chunk(0).ok()?;
        let page_bytes = self.pin.page_size().bytes() as usize;
        let size = PageCount(commit.terms.header.size);
        let header = self.first_page()?;
        let is_routine = numbers.first() == Some(&1)
            && is_routine_header(&header, &images[..page_bytes], size)
            && (mounts.storage.store().exceeded_limit(self.size, size)).is_none()
            && commit.terms.is_admitted(&mounts.storage.settings.get());
        // The checksum below holds only if the database keeps its pages, and all new ones are here.
        let added = numbers.iter().copied().filter(|page| *page > self.size.0);
        if !is_routine || size.0 < self.size.0 || !added.eq(self.size.0 + 1..=size.0) {
            return None;
        }
        self.has_same_header &= header[READABLE_FIELDS] == images[READABLE_FIELDS];
        self.chain_bytes += images.len();
        for (number, image) in numbers.into_iter().zip(images.chunks(page_bytes)) {
            let page = PageNumber::new(number)?;
            let new = page_hash(page, image);
            let old = match self.pages.insert(number, (images.slice_ref(image), new)) {
                Some((_, old)) => old,
                None if self.size.contains(page) => self.pin.hash(page).ok()?,
                None => 0,
            };
            self.checksum ^= old ^ new;
        }
        (self.size, self.last) = (size, CommitKey(commit.terms.header.key));
        Some(self)
    }

    /// Returns whether another transaction may begin on this state.
    pub(super) fn has_room(&self) -> bool {
        let image_bytes = self.pages.len() * self.pin.page_size().bytes() as usize;
        image_bytes <= IMAGE_BYTES_MAX && self.chain_bytes < CHAIN_BYTES_MAX
    }

    fn first_page(&self) -> Option<Bytes> {
        if let Some((image, _)) = self.pages.get(&1) {
            return Some(image.clone());
        }
        let mut image = vec![0; self.pin.page_size().bytes() as usize];
        self.pin.read(PageNumber::new(1)?, 0, &mut image).ok()?;
        Some(image.into())
    }

    /// Describes this state as changes to `pinned`, unless the chain began on other pages.
    pub(super) fn describe(&self, pinned: &State) -> Option<Undecided> {
        if pinned.checksum != self.pin.end().checksum.0 {
            return None;
        }
        let mut pages = Pages::default();
        (pages.images).reserve(self.pages.len() * pinned.page_size as usize);
        for (number, (image, _)) in &self.pages {
            pages.push(*number, image);
        }
        let state = State {
            term: 0,
            checksum: self.checksum,
            pages: self.size.0,
            ..*pinned
        };
        Some(Undecided {
            state,
            predecessor: self.last,
            has_same_header: self.has_same_header,
            pages,
        })
    }
}
