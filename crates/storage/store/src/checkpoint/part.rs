//! The share of one database in a checkpoint: its changed pages, and the update of its two files.

use super::Written;
use crate::chain::{Link, Location};
use crate::generation::Generation;
use crate::pin_registry::PinKind;
use crate::{EntryEnd, Image, PageNumber, StoreError, Version};
use sqlrep_disk::File;
use sqlrep_env::DatabaseId;
use std::sync::{Arc, PoisonError};

/// Size of a hash in `main.sums`.
const SUM_BYTES: usize = 8;

/// The bytes that the current step may still write.
pub(super) struct Slice<'a> {
    bytes_max: usize,
    used_bytes: usize,
    written: &'a mut Written,
}

impl<'a> Slice<'a> {
    pub(super) fn new(bytes_max: usize, written: &'a mut Written) -> Self {
        Self {
            bytes_max,
            used_bytes: 0,
            written,
        }
    }

    /// Returns how many items of this size fit. An empty slice has room for at least one.
    fn room(&self, item_bytes: usize) -> usize {
        let fit = self.bytes_max.saturating_sub(self.used_bytes) / item_bytes;
        fit.max(usize::from(self.used_bytes == 0))
    }

    fn write(&mut self, file: &dyn File, offset: u64, bytes: &[u8]) -> Result<(), StoreError> {
        file.write_at(offset, bytes)?;
        self.used_bytes += bytes.len();
        self.written.bytes += bytes.len() as u64;
        Ok(())
    }
}

/// `next` is the index in `pages` of the next page to process.
#[derive(Clone, Copy)]
enum Phase {
    Base { next: usize },
    Sums { next: usize },
    Done,
}

/// The progress that a part makes once its writes are synced.
#[derive(Clone, Copy)]
pub(super) struct Update {
    phase: Phase,
    /// Whether the base file and the file of hashes have changed.
    unsynced: [bool; 2],
}

impl Update {
    pub(super) fn is_done(self) -> bool {
        matches!(self.phase, Phase::Done)
    }
}

pub(super) struct Part {
    /// `None` for the default database, whose generation stores an unfinished checkpoint.
    tenant: Option<Arc<Generation>>,
    pub(super) end: Arc<EntryEnd>,
    pages: Vec<PageNumber>,
    /// Number of `pages` that need the journal. The others are [appended](Self::append).
    journaled: usize,
    phase: Phase,
}

impl Part {
    /// Collects the changes of `generation` up to `end`, and keeps their images from being pruned.
    pub(super) fn new(
        generation: &Generation,
        tenant: Option<Arc<Generation>>,
        end: Arc<EntryEnd>,
    ) -> Self {
        let durable = {
            let mut state = generation.state();
            state.target = Some(end.version);
            state.durable.clone()
        };
        let pages = generation.above_base(&end, durable.version);
        // An older pin may still read pages beyond the durable size, which then have their hashes.
        let is_end_unused = || {
            let sums = generation.sums.read();
            sums.unwrap_or_else(PoisonError::into_inner).len() == durable.pages.0 as usize
        };
        // Recovery creates and cuts the files of a tenant only if the journal has pages for it.
        let journaled = match tenant.is_none() && is_end_unused() {
            true => pages.partition_point(|page| durable.pages.contains(*page)),
            false => pages.len(),
        };
        // A tenant without pages may have no files. Files that are too long are cut when opened.
        let phase = match tenant.is_some() && pages.is_empty() {
            true => Phase::Done,
            false => Phase::Base { next: 0 },
        };
        Self {
            tenant,
            end,
            pages,
            journaled,
            phase,
        }
    }

    /// Returns the number of pages that the journal needs.
    pub(super) const fn journaled(&self) -> usize {
        self.journaled
    }

    /// Returns the number of pages beyond the durable size that bypass the journal.
    pub(super) const fn appended(&self) -> usize {
        self.pages.len() - self.journaled
    }

    /// Writes and syncs a slice of the appended pages, starting with the one at index `from` among
    /// them. Returns the index of the next one.
    pub(super) fn append(
        &self,
        root: &Generation,
        from: usize,
        slice: &mut Slice<'_>,
    ) -> Result<usize, StoreError> {
        let most = slice.room(root.page_size.bytes() as usize);
        let images = self.images_of(root, &self.pages[self.journaled + from..], most)?;
        write_runs(root, &images, slice)?;
        root.base.sync()?;
        slice.written.pages += images.len() as u64;
        Ok(from + images.len())
    }

    /// Like [`append`](Self::append), for the hashes of those pages.
    pub(super) fn append_sums(
        &self,
        root: &Generation,
        from: usize,
        slice: &mut Slice<'_>,
    ) -> Result<usize, StoreError> {
        let rest = &self.pages[self.journaled + from..];
        let pages = &rest[..rest.len().min(slice.room(SUM_BYTES))];
        for run in pages.chunk_by(|page, next| page.get() + 1 == next.get()) {
            let hash = |page: &PageNumber| root.hash_above_base(*page, self.end.version);
            let bytes = Vec::from_iter(run.iter().map(hash).flat_map(u64::to_le_bytes));
            let offset = (run[0].index() * SUM_BYTES) as u64;
            slice.write(&*root.sums_file, offset, &bytes)?;
        }
        root.sums_file.sync()?;
        Ok(from + pages.len())
    }

    pub(super) fn generation<'a>(&'a self, root: &'a Generation) -> &'a Generation {
        self.tenant.as_deref().unwrap_or(root)
    }

    pub(super) fn tenant_id(&self) -> Option<DatabaseId> {
        Some(self.tenant.as_ref()?.tenant()?.name.id)
    }

    fn sums_bytes(&self) -> u64 {
        u64::from(self.end.pages.0) * SUM_BYTES as u64
    }

    /// Extends the files by at most `left` bytes, and subtracts that growth. Returns whether they
    /// are long enough.
    pub(super) fn allocate(&self, root: &Generation, left: &mut u64) -> Result<bool, StoreError> {
        let generation = self.generation(root);
        if generation.tenant().is_some() && self.end.pages <= generation.state().durable.pages {
            return Ok(true);
        }
        let base_bytes = self.end.pages.file_bytes(generation.page_size);
        for (file, extension, length) in [
            (&generation.base, "db", base_bytes),
            (&generation.sums_file, "sums", self.sums_bytes()),
        ] {
            let file = match generation.tenant() {
                Some(files) => files.create(extension)?,
                None => file.clone(),
            };
            let size = file.size()?;
            let missing = length.saturating_sub(size);
            let grown = missing.min(*left);
            if grown > 0 {
                file.preallocate(size + grown)?;
                // The sync only paces the writes, because recovery extends the files itself. One
                // for each small tenant would double the syncs of a checkpoint.
                if self.tenant.is_none() || grown < missing {
                    file.sync()?;
                }
            }
            *left -= grown;
            if grown < missing {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns up to `most` of the pages that need the journal, starting at index `from`.
    pub(super) fn images(
        &self,
        root: &Generation,
        from: usize,
        most: usize,
    ) -> Result<Vec<(PageNumber, Image)>, StoreError> {
        self.images_of(root, &self.pages[from..self.journaled], most)
    }

    fn images_of(
        &self,
        root: &Generation,
        pages: &[PageNumber],
        most: usize,
    ) -> Result<Vec<(PageNumber, Image)>, StoreError> {
        let generation = self.generation(root);
        let image = |page: &PageNumber| Ok((*page, generation.image(*page, self.end.version)?));
        pages.iter().take(most).map(image).collect()
    }

    /// Updates the files as far as `slice` allows.
    pub(super) fn write(
        &self,
        root: &Generation,
        slice: &mut Slice<'_>,
    ) -> Result<Update, StoreError> {
        let (mut phase, mut unsynced) = (self.phase, [false; 2]);
        if let Phase::Base { next } = phase {
            (phase, unsynced[0]) = (self.write_base(root, next, slice)?, true);
        }
        if let Phase::Sums { next } = phase {
            (phase, unsynced[1]) = (self.write_sums(self.generation(root), next, slice)?, true);
        }
        Ok(Update { phase, unsynced })
    }

    pub(super) fn sync(&mut self, root: &Generation, update: Update) -> Result<(), StoreError> {
        let generation = self.generation(root);
        let files = [&generation.base, &generation.sums_file];
        for (file, is_unsynced) in files.into_iter().zip(update.unsynced) {
            if is_unsynced {
                file.sync()?;
            }
        }
        self.phase = update.phase;
        Ok(())
    }

    fn write_base(
        &self,
        root: &Generation,
        from: usize,
        slice: &mut Slice<'_>,
    ) -> Result<Phase, StoreError> {
        let (generation, page_size) = (self.generation(root), root.page_size);
        let page_bytes = page_size.bytes() as usize;
        let images = self.images(root, from, slice.room(page_bytes))?;
        for (page, _) in &images {
            shield(generation, *page, self.end.version)?;
        }
        write_runs(generation, &images, slice)?;
        slice.written.pages += images.len() as u64;
        let next = from + images.len();
        if next < self.journaled {
            return Ok(Phase::Base { next });
        }
        // An appended page has no old image in the file, but its chain may have one for a pin.
        for page in &self.pages[self.journaled..] {
            shield(generation, *page, self.end.version)?;
        }
        // An older pin may still read pages beyond the new size. In that case the file is truncated
        // the next time it is opened.
        if !self.has_older_pin(generation) {
            (generation.base).set_len(self.end.pages.file_bytes(page_size))?;
        }
        self.update_sums(generation);
        Ok(Phase::Sums { next: 0 })
    }

    /// Returns whether any pin is older than the version being checkpointed.
    fn has_older_pin(&self, generation: &Generation) -> bool {
        let oldest = generation.pins.oldest();
        oldest.is_some_and(|oldest| oldest < self.end.version)
    }

    /// Updates the hashes in memory. Readers of these pages use the version chains until the
    /// checkpoint is complete, so no reader compares an old page with a new hash.
    fn update_sums(&self, generation: &Generation) {
        let hash = |page| generation.hash_above_base(page, self.end.version);
        let new: Vec<u64> = self.pages.iter().map(|page| hash(*page)).collect();
        let length = self.end.pages.0 as usize;
        let mut sums = generation
            .sums
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        let longest = sums.len().max(length);
        sums.resize(longest, 0);
        for (page, hash) in self.pages.iter().zip(new) {
            sums[page.index()] = hash;
        }
        if !self.has_older_pin(generation) {
            sums.truncate(length);
        }
    }

    /// Writes hashes, starting with the page at index `from`. The hashes between two changed pages
    /// are rewritten with their existing values.
    fn write_sums(
        &self,
        generation: &Generation,
        from: usize,
        slice: &mut Slice<'_>,
    ) -> Result<Phase, StoreError> {
        let most = slice.room(SUM_BYTES);
        let fits = |page: &PageNumber| page.index() < self.pages[from].index() + most;
        let next = from + self.pages[from..].partition_point(fits);
        if next > from {
            let (first, last) = (self.pages[from].index(), self.pages[next - 1].index());
            let bytes = generation.sums_bytes(first..last + 1);
            slice.write(&*generation.sums_file, (first * SUM_BYTES) as u64, &bytes)?;
        }
        if next < self.pages.len() {
            return Ok(Phase::Sums { next });
        }
        generation.sums_file.set_len(self.sums_bytes())?;
        Ok(Phase::Done)
    }
}

/// Writes pages to the base file, with one call for each run of consecutive ones.
fn write_runs(
    generation: &Generation,
    images: &[(PageNumber, Image)],
    slice: &mut Slice<'_>,
) -> Result<(), StoreError> {
    let page_size = generation.page_size;
    for run in images.chunk_by(|(page, _), (next, _)| page.get() + 1 == next.get()) {
        let mut bytes = Vec::with_capacity(run.len() * page_size.bytes() as usize);
        for (_, image) in run {
            bytes.extend_from_slice(image);
        }
        slice.write(&*generation.base, run[0].0.offset(page_size), &bytes)?;
    }
    Ok(())
}

/// Saves the base file's image of `page` before it is overwritten, for the pins that still read
/// that image. The image becomes the oldest in the page's chain. If the spill file is full, pins
/// are revoked instead (safety rule 11: pins and spilling).
fn shield(generation: &Generation, page: PageNumber, target: Version) -> Result<(), StoreError> {
    let base = generation.state().durable.version;
    let mut shard = generation.write_shard(page);
    let chain = shard
        .get_mut(&page)
        .expect("a checkpointed page has a version chain");
    let oldest_link = chain
        .oldest()
        .expect("a version chain is never empty")
        .version;
    chain.shield_base(base);
    loop {
        let is_pinned = generation
            .pins
            .oldest()
            .is_some_and(|pin| pin < oldest_link && pin < target);
        let Some(hash) = generation.base_hash(page).filter(|_| is_pinned) else {
            return Ok(());
        };
        let image = generation.read_base(page)?;
        if let Some(at) = generation.memory.spill.keep(&image)? {
            let location = Location::Spilled(at);
            chain.push_base(Link {
                version: Version(0),
                shield: true,
                hash,
                location,
            });
            return Ok(());
        }
        // If there is no pin to revoke, the blocking pin was released concurrently.
        generation.pins.revoke_one(PinKind::Backup);
    }
}
