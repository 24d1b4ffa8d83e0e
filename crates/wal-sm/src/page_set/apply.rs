//! Reconstructs page images from the changes in a page set, and verifies that they match the
//! leader's.
//!
//! ```text
//!  Tail::accepts ─► begin (base checksum) ─► each part (page bases) ─► end (growth, post checksum)
//! ```
//!
//! This module never decides whether a set is accepted. Every error and checksum mismatch means
//! that either this node or the leader has diverged (safety rules 22 (page set order) and 31
//! (divergence)). After a mere checksum mismatch the images are still used: all nodes with the same
//! prior state compute the same images, and the divergence check determines which node is wrong.
//! The caller must not expose the images before [`PageSetApplier::end`] has returned.

use super::{Base, PageChange, PageSet, PageSetHeader, Part, page_bytes};
use crate::PageModeError;
use sqlrep_store::{
    Change, Checksum, Image, PageCount, PageNumber, PageSize, StoreError, page_hash,
};
use std::collections::BTreeMap;

/// The database that a page set is applied to. It must keep presenting the state before the set
/// until the whole set is applied.
pub trait PageSource {
    /// Returns the page size.
    fn page_size(&self) -> PageSize;

    /// Returns the number of pages in the database.
    fn count(&self) -> PageCount;

    /// Returns the database checksum.
    fn checksum(&self) -> Checksum;

    /// Returns the image of `page`, which is within the database and is not the lock page.
    ///
    /// # Errors
    ///
    /// Returns the store's error.
    fn image(&self, page: PageNumber) -> Result<Image, StoreError>;

    /// Returns the recorded hash of `page`, which is part of the database checksum, without reading
    /// its image.
    ///
    /// # Errors
    ///
    /// Returns the store's error.
    fn hash(&self, page: PageNumber) -> Result<u64, StoreError>;
}

/// The result of applying all parts of a page set.
#[derive(Debug)]
pub struct AppliedPageSet {
    /// The new size of the database in pages.
    pub count: PageCount,
    /// [`PageModeError::Base`] or [`PageModeError::Post`] if the database differs from the
    /// leader's.
    pub differs: Option<PageModeError>,
}

/// Applies a page set part by part. It keeps no images, so its memory use does not depend on the
/// size of the set.
#[derive(Clone, Debug)]
pub struct PageSetApplier {
    header: PageSetHeader,
    /// The database checksum before the set.
    base: Checksum,
    parts: u32,
    /// The number of the next expected part.
    next: u32,
    last: Option<PageNumber>,
    /// Number of pages received so far that are beyond the previous end of the database.
    new_pages: u32,
    checksum: Checksum,
}

impl PageSetApplier {
    /// Starts applying a page set, given any of its parts.
    ///
    /// # Errors
    ///
    /// Fails if the set's page size differs from the database's.
    pub fn begin(set: &PageSet, source: &impl PageSource) -> Result<Self, PageModeError> {
        let (header, base) = (set.header, source.checksum());
        let (found, size) = (header.page_size, source.page_size());
        if found != size {
            return Err(PageModeError::PageSize { found, ours: size });
        }
        Ok(Self {
            header,
            base,
            parts: set.part.of,
            next: 1,
            last: None,
            new_pages: 0,
            checksum: base,
        })
    }

    /// Applies the next part and returns the new images of its pages.
    ///
    /// # Errors
    ///
    /// Fails if the part is out of order, a base page is missing or does not match its recorded
    /// hash, a change is invalid for its base, or the store fails. The set cannot be continued
    /// after an error.
    pub fn part(
        &mut self,
        set: &PageSet,
        source: &impl PageSource,
    ) -> Result<BTreeMap<PageNumber, Image>, PageModeError> {
        self.advance(set)?;
        let mut images = BTreeMap::new();
        for change in &set.changes {
            images.insert(change.page, self.change(change, source)?);
        }
        Ok(images)
    }

    fn advance(&mut self, set: &PageSet) -> Result<(), PageModeError> {
        let first = set.changes.first().map(|change| change.page);
        let ascends = first.is_none_or(|first| self.last.is_none_or(|last| last < first));
        let due = set.part.number == self.next && set.part.of == self.parts;
        if !due || set.header != self.header || !ascends {
            return Err(PageModeError::Parts {
                found: set.part.number,
                parts: set.part.of,
                next: self.next,
            });
        }
        self.next = set.part.number.saturating_add(1);
        self.last = set.changes.last().map_or(self.last, |last| Some(last.page));
        Ok(())
    }

    fn change(
        &mut self,
        change: &PageChange,
        source: &impl PageSource,
    ) -> Result<Image, PageModeError> {
        let page = change.page;
        if source.count().contains(page) {
            self.checksum.0 ^= source.hash(page)?;
        } else {
            self.new_pages += 1;
            self.check_next(page, source)?;
        }
        let previous = match change.base {
            Base::Previous => Some(read_previous(page, source)?),
            Base::Zeros | Base::Whole => None,
        };
        let donors = change
            .delta
            .donors()
            .map(|donor| read_previous(donor, source));
        let donors: Vec<Image> = donors.collect::<Result<_, _>>()?;
        let page_bytes = page_bytes(self.header.page_size);
        let image = change
            .delta
            .image(previous.as_deref(), &donors, page_bytes)?;
        self.checksum.0 ^= page_hash(page, &image);
        Ok(image)
    }

    /// Checks that new pages are contiguous. Otherwise a part could contain a very high page number
    /// and make this node allocate all pages up to it.
    fn check_next(&self, page: PageNumber, source: &impl PageSource) -> Result<(), PageModeError> {
        let (before, lock) = (source.count(), self.header.page_size.lock_page());
        let has_lock = u32::from(lock < page && !before.contains(lock));
        let grown = page.get() - before.0 - has_lock;
        let held = self.new_pages;
        if grown == held {
            Ok(())
        } else {
            Err(PageModeError::Growth { grown, held })
        }
    }

    /// Finishes the page set and compares the checksums.
    ///
    /// # Errors
    ///
    /// Fails if parts or new pages are missing, or if the store fails.
    pub fn end(mut self, source: &impl PageSource) -> Result<AppliedPageSet, PageModeError> {
        if u64::from(self.next) != u64::from(self.parts) + 1 {
            return Err(PageModeError::Parts {
                found: 0,
                parts: self.parts,
                next: self.next,
            });
        }
        self.check_growth(source.count())?;
        self.drop_pages(source)?;
        let count = self.header.count;
        let differs = self.find_mismatch();
        Ok(AppliedPageSet { count, differs })
    }

    fn find_mismatch(&self) -> Option<PageModeError> {
        let (ours, recorded) = (self.base, self.header.base);
        if ours != recorded {
            return Some(PageModeError::Base { ours, recorded });
        }
        let (ours, recorded) = (self.checksum, self.header.post);
        (ours != recorded).then_some(PageModeError::Post { ours, recorded })
    }

    /// Returns the header of the set.
    #[must_use]
    pub fn header(&self) -> &PageSetHeader {
        &self.header
    }

    /// Returns the next expected part.
    #[must_use]
    pub fn due(&self) -> Part {
        Part {
            number: self.next,
            of: self.parts,
        }
    }

    /// Checks that the set contains every new page. Pages that SQLite never wrote are included as
    /// zeros.
    fn check_growth(&self, before: PageCount) -> Result<(), PageModeError> {
        let (lock, after) = (self.header.page_size.lock_page(), self.header.count);
        let has_lock = u32::from(after.contains(lock) && !before.contains(lock));
        let grown = after.0.saturating_sub(before.0) - has_lock;
        let held = self.new_pages;
        if held == grown {
            Ok(())
        } else {
            Err(PageModeError::Growth { grown, held })
        }
    }

    fn drop_pages(&mut self, source: &impl PageSource) -> Result<(), PageModeError> {
        let dropped = self.header.count.0.saturating_add(1)..=source.count().0;
        for page in dropped.filter_map(PageNumber::new) {
            if page != self.header.page_size.lock_page() && !self.header.count.contains(page) {
                self.checksum.0 ^= source.hash(page)?;
            }
        }
        Ok(())
    }
}

/// Returns the image of `page` before the set, after verifying it against its recorded hash.
fn read_previous(page: PageNumber, source: &impl PageSource) -> Result<Image, PageModeError> {
    if !source.count().contains(page) || page == source.page_size().lock_page() {
        return Err(PageModeError::NoPrevious { page });
    }
    let image = source.image(page)?;
    let fits = image.len() == page_bytes(source.page_size());
    if fits && page_hash(page, &image) == source.hash(page)? {
        Ok(image)
    } else {
        Err(PageModeError::DamagedPrevious { page })
    }
}

/// Applies a single-part page set, verifies the result against the leader's checksums, and returns
/// the change to the database.
///
/// # Errors
///
/// Returns the errors of [`PageSetApplier`], [`PageModeError::Parts`] if the set has several parts,
/// or a checksum mismatch.
pub fn apply(set: &PageSet, source: &impl PageSource) -> Result<Change, PageModeError> {
    let mut applier = PageSetApplier::begin(set, source)?;
    let pages = applier.part(set, source)?;
    let AppliedPageSet { count, differs } = applier.end(source)?;
    differs.map_or(Ok(Change { pages, count }), Err)
}
