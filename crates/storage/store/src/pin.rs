//! [`Pin`], through which readers access the pages of one applied state.

use crate::generation::{Generation, numbers};
use crate::pin_registry::{PinHandle, PinKind};
use crate::{Checksum, EntryEnd, PageNumber, PageSize, StoreError};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A read snapshot of one applied state. Dropping the pin releases its page versions.
pub struct Pin {
    pub(crate) generation: Arc<Generation>,
    pub(crate) end: Arc<EntryEnd>,
    handle: PinHandle,
}

impl Pin {
    pub(crate) fn new(
        generation: Arc<Generation>,
        kind: PinKind,
        which: impl FnOnce(&crate::generation::State) -> Arc<EntryEnd>,
    ) -> Self {
        let (end, handle) = {
            // Register the pin under the lock that pruning holds while it collects the pins, so
            // that no image is pruned in between.
            let state = generation.state();
            let end = which(&state);
            let handle = generation.pins.add(end.version, kind);
            (end, handle)
        };
        Self {
            generation,
            end,
            handle,
        }
    }

    /// Returns the pinned applied state.
    #[must_use]
    pub fn end(&self) -> &Arc<EntryEnd> {
        &self.end
    }

    /// Returns the page size.
    #[must_use]
    pub fn page_size(&self) -> PageSize {
        self.generation.page_size
    }

    /// Returns whether the pin was revoked to free space. Every read then fails.
    #[must_use]
    pub fn is_revoked(&self) -> bool {
        self.handle.revoked.load(Ordering::Acquire)
    }

    /// Copies part of a page, which must be within the pinned size.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::PinEnded`] if the pin was revoked. Also fails if the page is corrupt,
    /// or on a disk error.
    pub fn read(&self, page: PageNumber, offset: usize, into: &mut [u8]) -> Result<(), StoreError> {
        assert!(
            self.end.pages.contains(page),
            "page {page} is beyond the pinned size"
        );
        let read = self.generation.read(page, self.end.version, offset, into);
        // Check after the read: if the pin was revoked during it, the result is unreliable.
        if self.is_revoked() {
            Err(StoreError::PinEnded)
        } else {
            read
        }
    }

    /// Returns the hash of a page without reading its image. The page must be within the pinned
    /// size and must not be the lock page.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::PinEnded`] if the pin was revoked.
    pub fn hash(&self, page: PageNumber) -> Result<u64, StoreError> {
        let hash = self.generation.known_hash(page, self.end.version);
        // Check after the lookup, as in `read`.
        if self.is_revoked() {
            return Err(StoreError::PinEnded);
        }
        Ok(hash.expect("a page within a pinned size has an image"))
    }

    /// Returns the hashes of at most `count_max` pages from `first` on, as far as they are within
    /// the pinned size. The value for the lock page is meaningless.
    pub fn hashes(&self, first: PageNumber, count_max: usize) -> Result<Vec<u64>, StoreError> {
        let count = count_max.min((self.end.pages.0 as usize).saturating_sub(first.index()));
        let hashes = self.generation.known_hashes(first, count, self.end.version);
        // Check after the lookup, as in `read`.
        if self.is_revoked() {
            return Err(StoreError::PinEnded);
        }
        Ok(hashes)
    }

    /// Opens the base file read-only, if another process can use it. Any of its pages may belong to
    /// another state, so the reader must compare each with its [hash](Self::hashes).
    pub fn share_base(&self) -> Result<Option<sqlrep_disk::SharedFile>, StoreError> {
        Ok(self.generation.base.share()?)
    }

    /// Returns the pages of this applied state that were written or added since `earlier`, in
    /// ascending order and without the lock page.
    ///
    /// Returns `None` if `earlier` is newer or belongs to another generation, or if either pin was
    /// revoked.
    #[must_use]
    pub fn changed_since(&self, earlier: &Self) -> Option<Vec<PageNumber>> {
        let is_earlier = earlier.end.version <= self.end.version;
        if !(is_earlier && Arc::ptr_eq(&self.generation, &earlier.generation)) {
            return None;
        }
        // The images that the earlier pin sees are retained, and so are the newer images of the
        // same pages. Pages beyond the earlier size may exist only in the base file.
        let mut pages = self.generation.above_base(&self.end, earlier.end.version);
        pages.retain(|page| earlier.end.pages.contains(*page));
        let grown = numbers(earlier.end.pages.0 + 1, self.end.pages.0);
        let lock_page = self.generation.page_size.lock_page();
        pages.extend(grown.filter(|page| *page != lock_page));
        (!self.is_revoked() && !earlier.is_revoked()).then_some(pages)
    }

    /// Like [`changed_since`](Self::changed_since), for the earlier state with this log index and
    /// checksum, which doesn't have to be pinned. The time depends only on the number of changes.
    ///
    /// Returns `None` if that state isn't among the recent states of this generation.
    #[must_use]
    pub fn changed_after(&self, index: u64, checksum: Checksum) -> Option<Vec<PageNumber>> {
        let (from, to) = ((index, checksum), self.end.position?.index);
        let mut pages = self.generation.state().history.changed(from, to)?;
        pages.retain(|page| self.end.pages.contains(*page));
        pages.sort_unstable();
        pages.dedup();
        Some(pages)
    }

    /// Returns the number of the pinned generation.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation.number
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        self.generation.pins.remove(self.handle.number);
    }
}

impl std::fmt::Debug for Pin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Pin({:?})", self.end.position)
    }
}
