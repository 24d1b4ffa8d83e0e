//! Checkpoints, which write an applied state to the base file.
//!
//! ```text
//!   allocate … ─► table … ─► journal … ─► journal synced (commit point)
//!                                           ─► base … ─► sums … ─► position ─► journal removed
//! ```
//!
//! **Crash safety.** The existing pages of the base file are untouched until the journal is
//! complete and synced. Before that point, a restart finds a torn journal, discards it and starts
//! from the old position. After that point, the journal contains everything about the new position,
//! so a restart replays it no matter how far the checkpoint got; every step is idempotent. Once the
//! new position is recorded, the journal is redundant and is removed.
//!
//! A checkpoint writes slices of at most [`SLICE_BYTES_MAX`] and syncs each before its step
//! returns. A log sync therefore never waits for more than one slice, and the caller can give the
//! log priority between steps (safety rule 12: paced checkpoints). No lock is held between steps:
//! readers, pins and the writer continue, and an install abandons the checkpoint in progress.
//!
//! A checkpoint may advance past a pin. Before it overwrites a page that a pin still reads from the
//! base file, it copies the old image to the spill file (safety rule 11: pins and spilling), which
//! is temporary and never synced.
//!
//! If a checkpoint is dropped after its journal is complete, the next checkpoint resumes it instead
//! of starting over. Until then the base file is between two positions, and only that journal can
//! recover it.

use crate::chain::{Link, Location};
use crate::generation::{Generation, numbers};
use crate::journal::{JournalHeader, JournalWriter, journal_page_bytes};
use crate::pin_registry::PinKind;
use crate::table::{self, TableFile, TableWriter};
use crate::{EntryEnd, Image, PageNumber, StoreError, Version};
use sqlrep_disk::{Disk, File, OpenMode};
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, PoisonError};

/// Maximum number of bytes written between two syncs.
pub(crate) const SLICE_BYTES_MAX: usize = 1 << 20;
/// Size of a hash in `main.sums`.
const SUM_BYTES: usize = 8;

/// The checkpoint status of a generation.
pub(crate) enum CheckpointStatus {
    /// No checkpoint is in progress.
    Free,
    /// A checkpoint is in progress.
    InProgress,
    /// A checkpoint was dropped after completing its journal, and must be finished first.
    Unfinished(Box<CheckpointState>),
}

/// The state of a checkpoint in progress.
pub(crate) struct CheckpointState {
    end: Arc<EntryEnd>,
    pages: Vec<PageNumber>,
    /// The table file of the new position, once it is written.
    table: Option<TableFile>,
    phase: Phase,
    /// Number of dirty bytes when the checkpoint started.
    dirty_bytes: u64,
    /// Number of applied states after the durable position when the checkpoint started.
    entries: u64,
    slice_bytes: usize,
    written: Written,
}

enum Phase {
    Allocate,
    Table(Box<TableWriter>),
    Journal {
        writer: Box<JournalWriter>,
        next: usize,
    },
    Base {
        next: usize,
    },
    /// Writing hashes. `next` is the index in `pages` of the next page to process.
    Sums {
        next: usize,
    },
    Position,
    Drop,
}

/// The result of one checkpoint step.
#[derive(Clone, Debug)]
pub enum Progress {
    /// More steps are needed.
    More,
    /// The checkpoint is complete, and this applied state is the durable position.
    Done(Arc<EntryEnd>),
}

/// The amount of data that a checkpoint has written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Written {
    /// Number of pages written to the base file.
    pub pages: u64,
    /// Number of bytes written to the journal, base file, sums and position together.
    pub bytes: u64,
}

/// A checkpoint in progress.
pub struct Checkpoint {
    generation: Arc<Generation>,
    disk: Arc<dyn Disk>,
    /// `None` once the checkpoint is complete.
    work: Option<Box<CheckpointState>>,
    written: Written,
}

pub(crate) fn journal_path(directory: &str) -> String {
    format!("{directory}/main.journal")
}

fn status(generation: &Generation) -> MutexGuard<'_, CheckpointStatus> {
    generation
        .checkpoint
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
}

impl Checkpoint {
    /// Starts a checkpoint of `end`, or resumes an unfinished checkpoint. Returns `None` if another
    /// checkpoint is in progress or there is nothing to do.
    pub(crate) fn begin(
        generation: Arc<Generation>,
        disk: Arc<dyn Disk>,
        end: Option<Arc<EntryEnd>>,
        slice_bytes: usize,
    ) -> Option<Self> {
        let mut status = status(&generation);
        let mut work = match std::mem::replace(&mut *status, CheckpointStatus::InProgress) {
            CheckpointStatus::InProgress => return None,
            CheckpointStatus::Unfinished(work) => work,
            CheckpointStatus::Free => match end {
                Some(end) => Box::new(CheckpointState::new(&generation, end)),
                None => {
                    *status = CheckpointStatus::Free;
                    return None;
                }
            },
        };
        drop(status);
        work.slice_bytes = slice_bytes.min(SLICE_BYTES_MAX);
        work.written = Written::default();
        Some(Self {
            generation,
            disk,
            work: Some(work),
            written: Written::default(),
        })
    }

    /// Returns the amount of data written through this handle so far.
    #[must_use]
    pub fn written(&self) -> Written {
        self.written
    }

    /// Writes one slice and syncs it.
    ///
    /// # Errors
    ///
    /// Fails on a disk error. The caller can then drop the checkpoint; after a full disk, a later
    /// checkpoint retries.
    pub fn step(&mut self) -> Result<Progress, StoreError> {
        let work = self
            .work
            .as_mut()
            .expect("step must not be called on a finished checkpoint");
        let done = work.step(&self.generation, &*self.disk);
        self.written = work.written;
        if done? {
            let work = self
                .work
                .take()
                .expect("the work was present at the start of this step");
            *status(&self.generation) = CheckpointStatus::Free;
            return Ok(Progress::Done(work.end));
        }
        Ok(Progress::More)
    }
}

impl Drop for Checkpoint {
    fn drop(&mut self) {
        let Some(work) = self.work.take() else { return };
        let begun = matches!(
            work.phase,
            Phase::Base { .. } | Phase::Sums { .. } | Phase::Position | Phase::Drop
        );
        if !begun {
            self.generation.state().target = None;
        }
        *status(&self.generation) = if begun {
            CheckpointStatus::Unfinished(work)
        } else {
            CheckpointStatus::Free
        };
    }
}

impl CheckpointState {
    fn new(generation: &Generation, end: Arc<EntryEnd>) -> Self {
        let (base, entries) = {
            let mut state = generation.state();
            state.target = Some(end.version);
            (state.durable.version, state.entries)
        };
        let pages = generation.above_base(&end, base);
        let dirty_bytes = generation.dirty_bytes.load(Ordering::Relaxed);
        Self {
            end,
            pages,
            table: None,
            phase: Phase::Allocate,
            dirty_bytes,
            entries,
            slice_bytes: SLICE_BYTES_MAX,
            written: Written::default(),
        }
    }

    /// Writes one slice. Returns whether the checkpoint is complete.
    fn step(&mut self, generation: &Generation, disk: &dyn Disk) -> Result<bool, StoreError> {
        match &mut self.phase {
            Phase::Allocate => self.allocate(generation, disk)?,
            Phase::Table(_) => self.table(generation, disk)?,
            Phase::Journal { .. } => self.journal(generation, disk)?,
            Phase::Base { next } => {
                let next = *next;
                self.base(generation, next)?;
            }
            Phase::Sums { next } => {
                let next = *next;
                self.sums(generation, next)?;
            }
            Phase::Position => self.position(generation)?,
            Phase::Drop => {
                disk.remove(&journal_path(&generation.directory))?;
                table::remove_others(disk, &generation.directory, self.table)?;
                disk.sync_dir(&generation.directory)?;
                self.done(generation);
                generation.spill.truncate_if_empty()?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Preallocates the base file and the page hash file, so that a full disk is detected before
    /// the commit point. Then starts writing the key table if it has changed, and the journal
    /// otherwise.
    fn allocate(&mut self, generation: &Generation, disk: &dyn Disk) -> Result<(), StoreError> {
        let base_bytes = self.end.pages.file_bytes(generation.page_size);
        let sums_bytes = u64::from(self.end.pages.0) * SUM_BYTES as u64;
        for (file, bytes) in [
            (&generation.base, base_bytes),
            (&generation.sums_file, sums_bytes),
        ] {
            let grown = grow(&**file, bytes, self.slice_bytes as u64)?;
            self.written.bytes += grown;
            if grown > 0 {
                return Ok(());
            }
        }
        self.clear(generation, disk)?;
        let (durable, file) = {
            let state = generation.state();
            (state.durable.clone(), state.table)
        };
        let new = &self.end.side.table;
        if new.is(&durable.side.table) {
            self.table = file;
            return self.begin_journal(generation, disk);
        }
        if new.encoder().is_none() {
            self.table = None;
            return self.begin_journal(generation, disk);
        }
        let index = self
            .end
            .position
            .expect("an applied state with a table has a position")
            .index;
        let writer = TableWriter::begin(disk, &generation.directory, index, new)?;
        self.phase = Phase::Table(Box::new(writer));
        Ok(())
    }

    /// Durably removes the leftovers of an earlier checkpoint before a new journal is created
    /// (safety rule 2: stale journals).
    fn clear(&self, generation: &Generation, disk: &dyn Disk) -> Result<(), StoreError> {
        disk.remove(&journal_path(&generation.directory))?;
        let file = generation.state().table;
        table::remove_others(disk, &generation.directory, file)?;
        Ok(disk.sync_dir(&generation.directory)?)
    }

    /// Writes a slice of the table file. The file and its name must be durable before the journal
    /// refers to it.
    fn table(&mut self, generation: &Generation, disk: &dyn Disk) -> Result<(), StoreError> {
        let Phase::Table(writer) = &mut self.phase else {
            unreachable!("the checkpoint must be in the table phase")
        };
        let Some(file) = writer.step()? else {
            return Ok(());
        };
        disk.sync_dir(&generation.directory)?;
        self.table = Some(file);
        self.begin_journal(generation, disk)
    }

    /// Writes the journal's header and its first pages.
    fn begin_journal(
        &mut self,
        generation: &Generation,
        disk: &dyn Disk,
    ) -> Result<(), StoreError> {
        let path = journal_path(&generation.directory);
        let from = generation.state().durable.position;
        let pages = u32::try_from(self.pages.len()).expect("SQLite has at most 2^32 pages");
        let header = JournalHeader {
            from,
            record: generation.record(&self.end, self.table),
            pages,
        };
        let file = disk.open(&path, OpenMode::New)?;
        let writer = Box::new(JournalWriter::begin(file, &header)?);
        self.phase = Phase::Journal { writer, next: 0 };
        self.journal(generation, disk)
    }

    /// Returns the next pages to write, starting at index `from`. It returns as many as fit in
    /// `available_bytes`, counting `page_bytes` for each. Returns at least one page if any remain.
    fn slice(
        &self,
        generation: &Generation,
        from: usize,
        (available_bytes, page_bytes): (usize, usize),
    ) -> Result<Vec<(PageNumber, Image)>, StoreError> {
        let most = (available_bytes / page_bytes).max(1);
        let pages = &self.pages[from..self.pages.len().min(from + most)];
        pages
            .iter()
            .map(|page| Ok((*page, generation.image(*page, self.end.version)?)))
            .collect()
    }

    fn journal(&mut self, generation: &Generation, disk: &dyn Disk) -> Result<(), StoreError> {
        let Phase::Journal { mut writer, next } =
            std::mem::replace(&mut self.phase, Phase::Allocate)
        else {
            unreachable!("the checkpoint must be in the journal phase")
        };
        let available_bytes = self.slice_bytes.saturating_sub(writer.unsynced_bytes());
        let page_bytes = journal_page_bytes(generation.page_size);
        let slice = self.slice(generation, next, (available_bytes, page_bytes))?;
        writer.pages(&slice)?;
        let next = next + slice.len();
        if next < self.pages.len() {
            writer.sync()?;
            self.phase = Phase::Journal { writer, next };
            return Ok(());
        }
        self.written.bytes += writer.complete()?;
        disk.sync_dir(&generation.directory)?;
        self.phase = Phase::Base { next: 0 };
        Ok(())
    }

    fn base(&mut self, generation: &Generation, from: usize) -> Result<(), StoreError> {
        if from == self.pages.len() {
            // An older pin may still read pages beyond the new size. In that case the file is
            // truncated the next time it is opened.
            if !self.has_older_pin(generation) {
                generation
                    .base
                    .set_len(self.end.pages.file_bytes(generation.page_size))?;
            }
            generation.base.sync()?;
            self.update_sums(generation);
            self.phase = Phase::Sums { next: 0 };
            return Ok(());
        }
        let page_bytes = generation.page_size.bytes() as usize;
        let slice = self.slice(generation, from, (self.slice_bytes, page_bytes))?;
        for run in slice.chunk_by(|(page, _), (next, _)| page.get() + 1 == next.get()) {
            let mut bytes = Vec::with_capacity(run.len() * page_bytes);
            for (page, image) in run {
                shield(generation, *page, self.end.version)?;
                bytes.extend_from_slice(image);
            }
            let offset = run[0].0.offset(generation.page_size);
            generation.base.write_at(offset, &bytes)?;
        }
        generation.base.sync()?;
        self.written.pages += slice.len() as u64;
        self.written.bytes += (slice.len() * page_bytes) as u64;
        self.phase = Phase::Base {
            next: from + slice.len(),
        };
        Ok(())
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

    /// Writes one slice of hashes, starting with the page at index `from`. The hashes between two
    /// changed pages are rewritten with their existing values.
    fn sums(&mut self, generation: &Generation, from: usize) -> Result<(), StoreError> {
        let most = (self.slice_bytes / SUM_BYTES).max(1);
        let fits = |page: &PageNumber| page.index() < self.pages[from].index() + most;
        let count = self.pages[from..].partition_point(fits);
        let next = from + count;
        if count > 0 {
            let (first, last) = (self.pages[from].index(), self.pages[next - 1].index());
            let bytes = generation.sums_bytes(first..last + 1);
            let offset = (first * SUM_BYTES) as u64;
            generation.sums_file.write_at(offset, &bytes)?;
            self.written.bytes += bytes.len() as u64;
        }
        let mut phase = Phase::Sums { next };
        if next == self.pages.len() {
            let length = u64::from(self.end.pages.0) * SUM_BYTES as u64;
            generation.sums_file.set_len(length)?;
            phase = Phase::Position;
        }
        generation.sums_file.sync()?;
        self.phase = phase;
        Ok(())
    }

    fn position(&mut self, generation: &Generation) -> Result<(), StoreError> {
        let record = generation.record(&self.end, self.table).encode();
        let bytes = generation
            .slots
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .record(&record)?;
        self.written.bytes += bytes;
        let mut state = generation.state();
        state.durable = self.end.clone();
        state.table = self.table;
        state.entries = state.entries.saturating_sub(self.entries);
        self.phase = Phase::Drop;
        Ok(())
    }

    fn done(&mut self, generation: &Generation) {
        generation.state().target = None;
        let dirty = std::mem::take(&mut self.dirty_bytes);
        let saturating = |bytes: u64| Some(bytes.saturating_sub(dirty));
        let updated =
            generation
                .dirty_bytes
                .fetch_update(Ordering::Relaxed, Ordering::Relaxed, saturating);
        updated.expect("the update closure never returns None");
        generation.prune_all();
    }
}

/// Durably extends a file towards `length` by at most one slice. Returns the number of bytes added,
/// which is 0 if the file is already long enough.
fn grow(file: &dyn File, length: u64, slice_bytes: u64) -> Result<u64, StoreError> {
    let size = file.size()?;
    let grown = length.saturating_sub(size).min(slice_bytes);
    if grown > 0 {
        file.preallocate(size + grown)?;
        file.sync()?;
    }
    Ok(grown)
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
        if let Some(at) = generation.spill.keep(&image)? {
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

/// Returns the page numbers from 1 to `count`, without the lock page.
pub(crate) fn base_pages(generation: &Generation, count: u32) -> impl Iterator<Item = PageNumber> {
    let lock_page = generation.page_size.lock_page();
    numbers(1, count).filter(move |page| *page != lock_page)
}
