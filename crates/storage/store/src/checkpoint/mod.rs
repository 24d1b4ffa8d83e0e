//! Checkpoints, which write an applied state to the base file.
//!
//! ```text
//!   append … ─► allocate … ─► tables … ─► journal … ─► journal synced (commit point)
//!                                            ─► base, sums … ─► position ─► journal removed
//! ```
//!
//! A checkpoint has a *part* for the default database and for each changed tenant. All parts share
//! the journal and the position record.
//!
//! **Crash safety.** The existing pages of the base file are untouched until the journal is
//! complete and synced. Before that point, a restart finds a torn journal, discards it and starts
//! from the old position. After that point, the journal contains everything about the new position
//! that isn't durable yet, so a restart replays it no matter how far the checkpoint got; every step
//! is idempotent. Once the new position is recorded, the journal is redundant and is removed.
//!
//! The default database's pages beyond its durable size overwrite nothing, so they and their hashes
//! are appended to the files, and synced, before the journal begins. A restart from the old
//! position cuts them off.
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

mod part;

use crate::generation::Generation;
use crate::journal::{JournalHeader, JournalWriter, journal_page_bytes};
use crate::table::{self, TableFile, TableWriter};
use crate::tenants::{self, Due, Rows, Tenants, manifest};
use crate::{EntryEnd, StoreError};
use part::{Part, Slice};
use sqlrep_disk::{Disk, OpenMode};
use sqlrep_env::DatabaseId;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};

/// Maximum number of bytes written between two syncs.
pub(crate) const SLICE_BYTES_MAX: usize = 1 << 20;

/// Maximum number of databases in one step. Each of them has two files open until it is synced.
const PARTS_PER_STEP: usize = 32;

/// The table files that a position record can refer to.
const KINDS: [table::Kind; 3] = [table::KEYS, table::TAIL, table::MANIFEST];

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
    /// The default database, and then the changed tenants in the order of their IDs.
    parts: Vec<Part>,
    /// All tenants at the new position, or `None` if none has changed.
    rows: Option<Rows>,
    /// The new position's file of each of [`KINDS`], once it is written.
    files: [Option<TableFile>; 3],
    phase: Phase,
    /// Number of dirty bytes when the checkpoint started.
    dirty_bytes: u64,
    /// Number of applied states after the durable position when the checkpoint started.
    entries: u64,
    slice_bytes: usize,
    written: Written,
}

/// `next` is an index in `parts`, and for the journal also an index in that part's pages. For an
/// append, it is an index in the default database's appended pages.
enum Phase {
    Clear,
    Append {
        next: usize,
    },
    AppendSums {
        next: usize,
    },
    Allocate {
        next: usize,
    },
    Table {
        which: usize,
        writer: Box<TableWriter>,
    },
    Journal {
        writer: Box<JournalWriter>,
        next: (usize, usize),
    },
    Files {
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
    tenants: Arc<Tenants>,
    /// `None` once the checkpoint is complete.
    work: Option<Box<CheckpointState>>,
    written: Written,
}

pub(crate) fn journal_path(directory: &str) -> String {
    format!("{directory}/main.journal")
}

fn status(generation: &Generation) -> MutexGuard<'_, CheckpointStatus> {
    generation.directory().checkpoint.lock()
}

impl Checkpoint {
    /// Resumes an unfinished checkpoint, or else starts the one that `new` returns. Returns `None`
    /// if another checkpoint is in progress or there is nothing to do.
    pub(crate) fn begin(
        generation: Arc<Generation>,
        tenants: Arc<Tenants>,
        slice_bytes: usize,
        new: impl FnOnce() -> Option<CheckpointState>,
    ) -> Option<Self> {
        let mut status = status(&generation);
        let mut work = match std::mem::replace(&mut *status, CheckpointStatus::InProgress) {
            CheckpointStatus::InProgress => return None,
            CheckpointStatus::Unfinished(work) => work,
            CheckpointStatus::Free => match new() {
                Some(work) => Box::new(work),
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
            tenants,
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
        let done = work.step(&self.generation, &self.tenants);
        self.written = work.written;
        if done? {
            let work = self
                .work
                .take()
                .expect("the work was present at the start of this step");
            *status(&self.generation) = CheckpointStatus::Free;
            return Ok(Progress::Done(work.end().clone()));
        }
        Ok(Progress::More)
    }

    /// Writes the journal and the position record of a generation that isn't live yet. The switch
    /// to that generation then commits the checkpoint, and the next checkpoint resumes it.
    pub(crate) fn prepare_for_switch(&mut self) -> Result<(), StoreError> {
        let work = self.work.as_mut().expect("the checkpoint has just begun");
        while !work.is_committed() {
            work.step(&self.generation, &self.tenants)?;
        }
        work.record_position(&self.generation)
    }
}

impl Drop for Checkpoint {
    fn drop(&mut self) {
        let Some(work) = self.work.take() else { return };
        let begun = work.is_committed();
        if !begun {
            work.release(&self.generation);
        }
        *status(&self.generation) = if begun {
            CheckpointStatus::Unfinished(work)
        } else {
            CheckpointStatus::Free
        };
    }
}

impl CheckpointState {
    /// Prepares a checkpoint of the default database's state `end` and of `tenants`. No anchor may
    /// advance during this call.
    pub(crate) fn new(root: &Generation, end: Arc<EntryEnd>, tenants: Option<Due>) -> Self {
        let mut parts = vec![Part::new(root, None, end)];
        let (rows, changed) = tenants.map(|due| (due.rows, due.changed)).unzip();
        let part =
            |(tenant, end): (Arc<Generation>, _)| Part::new(&tenant, Some(tenant.clone()), end);
        parts.extend(changed.into_iter().flatten().map(part));
        debug_assert!(
            parts.iter().all(|part| part.end.anchor),
            "only anchors are checkpointed"
        );
        debug_assert!(
            parts
                .iter()
                .all(|part| part.end.position <= parts[0].end.position),
            "no database is ahead of its checkpoint"
        );
        Self {
            parts,
            rows,
            files: [None; 3],
            phase: Phase::Clear,
            dirty_bytes: root.memory.dirty_bytes.load(Ordering::Relaxed),
            entries: root.state().entries,
            slice_bytes: SLICE_BYTES_MAX,
            written: Written::default(),
        }
    }

    fn end(&self) -> &Arc<EntryEnd> {
        &self.parts[0].end
    }

    fn is_committed(&self) -> bool {
        matches!(
            self.phase,
            Phase::Files { .. } | Phase::Position | Phase::Drop
        )
    }

    /// Writes one slice. Returns whether the checkpoint is complete.
    fn step(&mut self, root: &Generation, tenants: &Tenants) -> Result<bool, StoreError> {
        let (disk, directory) = (tenants.disk(), &root.directory().path);
        match self.phase {
            Phase::Clear => self.start(root, disk)?,
            Phase::Append { next } => self.append(root, next)?,
            Phase::AppendSums { next } => self.append_sums(root, next)?,
            Phase::Allocate { next } => self.allocate(root, disk, next)?,
            Phase::Table { .. } => self.table(root, disk)?,
            Phase::Journal { .. } => self.journal(root, disk)?,
            Phase::Files { next } => self.write_files(root, disk, next)?,
            Phase::Position => self.position(root, tenants)?,
            Phase::Drop => {
                clear(disk, directory, self.files)?;
                self.release(root);
                let dirty = std::mem::take(&mut self.dirty_bytes);
                let saturating = |bytes: u64| Some(bytes.saturating_sub(dirty));
                let (all, order) = (&root.memory.dirty_bytes, Ordering::Relaxed);
                let updated = all.try_update(order, order, saturating);
                updated.expect("the update closure never returns None");
                root.memory.prune()?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Lets the images of the checkpointed states be pruned.
    fn release(&self, root: &Generation) {
        for part in &self.parts {
            part.generation(root).state().target = None;
        }
    }

    /// Removes the leftovers of a failed checkpoint, and writes the first slice. Its journal may be
    /// complete, and rely on the pages that it appended (safety rule 2: stale journals).
    fn start(&mut self, root: &Generation, disk: &dyn Disk) -> Result<(), StoreError> {
        self.files = {
            let state = root.state();
            [state.table, state.tail, state.manifest]
        };
        clear(disk, &root.directory().path, self.files)?;
        match self.parts[0].appended() {
            0 => self.allocate(root, disk, 0),
            _ => self.append(root, 0),
        }
    }

    fn append(&mut self, root: &Generation, from: usize) -> Result<(), StoreError> {
        let mut slice = Slice::new(self.slice_bytes, &mut self.written);
        let next = self.parts[0].append(root, from, &mut slice)?;
        self.phase = match next < self.parts[0].appended() {
            true => Phase::Append { next },
            false => Phase::AppendSums { next: 0 },
        };
        Ok(())
    }

    fn append_sums(&mut self, root: &Generation, from: usize) -> Result<(), StoreError> {
        let mut slice = Slice::new(self.slice_bytes, &mut self.written);
        let next = self.parts[0].append_sums(root, from, &mut slice)?;
        self.phase = match next < self.parts[0].appended() {
            true => Phase::AppendSums { next },
            false => Phase::Allocate { next: 0 },
        };
        Ok(())
    }

    /// Preallocates the base files and the page hash files, so that a full disk is detected before
    /// the commit point. Then starts writing the tables that have changed, or else the journal.
    fn allocate(
        &mut self,
        root: &Generation,
        disk: &dyn Disk,
        from: usize,
    ) -> Result<(), StoreError> {
        let mut left = self.slice_bytes as u64;
        if from == 0 && self.rows.is_some() {
            tenants::create_directory(disk)?;
        }
        for (next, part) in self.parts.iter().enumerate().skip(from) {
            self.phase = Phase::Allocate { next };
            if left == 0 || next == from + PARTS_PER_STEP {
                return Ok(());
            }
            let before = left;
            let is_done = part.allocate(root, &mut left)?;
            self.written.bytes += before - left;
            if !is_done {
                return Ok(());
            }
        }
        self.phase = Phase::Allocate {
            next: self.parts.len(),
        };
        if left < self.slice_bytes as u64 {
            return Ok(());
        }
        self.begin_table(root, disk, 0)
    }

    /// Starts writing the first table from `files[from]` on that has changed, or else the journal.
    fn begin_table(
        &mut self,
        root: &Generation,
        disk: &dyn Disk,
        from: usize,
    ) -> Result<(), StoreError> {
        for (which, kind) in KINDS.into_iter().enumerate().skip(from) {
            let stored = root.state().durable.side.table.parts();
            let changed = match self.end().side.table.parts().get(which) {
                Some(part) => (!part.is(&stored[which])).then(|| part.clone()),
                None => (self.rows.as_ref()).map(|rows| manifest::encode(rows, self.journaled())),
            };
            let Some(new) = changed else { continue };
            self.files[which] = None;
            if new.encoder().is_some() {
                let position = self.end().position;
                let index = position.expect("a state with a table has a position").index;
                let writer = TableWriter::begin(disk, &root.directory().path, kind, index, &new)?;
                self.phase = Phase::Table {
                    which,
                    writer: Box::new(writer),
                };
                return Ok(());
            }
        }
        self.begin_journal(root, disk)
    }

    /// Returns the number of pages that each tenant has in the journal.
    fn journaled(&self) -> BTreeMap<DatabaseId, u32> {
        let count = |part: &Part| Some((part.tenant_id()?, page_count([part])));
        self.parts.iter().filter_map(count).collect()
    }

    /// Writes a slice of a table file. The file and its name must be durable before the journal
    /// refers to it.
    fn table(&mut self, root: &Generation, disk: &dyn Disk) -> Result<(), StoreError> {
        let Phase::Table {
            which,
            ref mut writer,
        } = self.phase
        else {
            unreachable!("the checkpoint must be in the table phase")
        };
        let Some(file) = writer.step()? else {
            return Ok(());
        };
        disk.sync_dir(&root.directory().path)?;
        self.files[which] = Some(file);
        self.begin_table(root, disk, which + 1)
    }

    /// Writes the journal's header and its first pages.
    fn begin_journal(&mut self, root: &Generation, disk: &dyn Disk) -> Result<(), StoreError> {
        let header = JournalHeader {
            from: root.state().durable.position,
            record: root.record(self.end(), self.files),
            pages: page_count(&self.parts),
            tenant_pages: page_count(&self.parts[1..]),
        };
        let file = disk.open(&journal_path(&root.directory().path), OpenMode::New)?;
        let writer = Box::new(JournalWriter::begin(file, &header)?);
        self.phase = Phase::Journal {
            writer,
            next: (0, 0),
        };
        self.journal(root, disk)
    }

    fn journal(&mut self, root: &Generation, disk: &dyn Disk) -> Result<(), StoreError> {
        let Phase::Journal {
            mut writer,
            mut next,
        } = std::mem::replace(&mut self.phase, Phase::Clear)
        else {
            unreachable!("the checkpoint must be in the journal phase")
        };
        let available_bytes = self.slice_bytes.saturating_sub(writer.unsynced_bytes());
        let most = (available_bytes / journal_page_bytes(root.page_size)).max(1);
        let mut slice = Vec::new();
        while let Some(part) = self.parts.get(next.0) {
            let images = part.images(root, next.1, most - slice.len())?;
            next.1 += images.len();
            slice.extend(images);
            if next.1 < part.journaled() {
                break;
            }
            next = (next.0 + 1, 0);
        }
        writer.pages(&slice)?;
        if next.0 < self.parts.len() {
            writer.sync()?;
            self.phase = Phase::Journal { writer, next };
            return Ok(());
        }
        self.written.bytes += writer.complete()?;
        disk.sync_dir(&root.directory().path)?;
        self.phase = Phase::Files { next: 0 };
        Ok(())
    }

    /// Updates the files of the parts from `from` on, until a slice is full. Their syncs come last,
    /// so that a journaling file system can serve all of them with one commit.
    fn write_files(
        &mut self,
        root: &Generation,
        disk: &dyn Disk,
        from: usize,
    ) -> Result<(), StoreError> {
        let until = self.parts.len().min(from + PARTS_PER_STEP);
        let mut slice = Slice::new(self.slice_bytes, &mut self.written);
        let mut updates = Vec::new();
        for part in &self.parts[from..until] {
            let update = part.write(root, &mut slice)?;
            updates.push(update);
            if !update.is_done() {
                break;
            }
        }
        // A part advances only with its sync, so a step that fails repeats its writes.
        for (part, update) in self.parts[from..].iter_mut().zip(&updates) {
            part.sync(root, *update)?;
        }
        let next = from + updates.iter().filter(|update| update.is_done()).count();
        if next < self.parts.len() {
            self.phase = Phase::Files { next };
            return Ok(());
        }
        if self.parts.len() > 1 {
            disk.sync_dir(tenants::DIRECTORY)?;
        }
        self.phase = Phase::Position;
        Ok(())
    }

    fn record_position(&mut self, root: &Generation) -> Result<(), StoreError> {
        debug_assert!(self.is_committed(), "the journal precedes the position");
        let record = root.record(self.end(), self.files).encode();
        self.written.bytes += root.directory().slots.lock().record(&record)?;
        Ok(())
    }

    fn position(&mut self, root: &Generation, tenants: &Tenants) -> Result<(), StoreError> {
        self.record_position(root)?;
        if let Some(rows) = self.rows.take() {
            let parts = self.parts[1..].iter();
            tenants.record_durable(rows, parts.map(|part| (part.generation(root), &part.end)));
        }
        let mut state = root.state();
        debug_assert!(
            state.durable.position <= self.end().position,
            "the durable position never decreases"
        );
        state.durable = self.end().clone();
        [state.table, state.tail, state.manifest] = self.files;
        state.entries = state.entries.saturating_sub(self.entries);
        self.phase = Phase::Drop;
        Ok(())
    }
}

fn page_count<'a>(parts: impl IntoIterator<Item = &'a Part>) -> u32 {
    let pages: usize = parts.into_iter().map(Part::journaled).sum();
    u32::try_from(pages).expect("memory and the spill file hold fewer than 2^32 pages")
}

/// Durably removes the journal, and then all table files except `kept`. A journal that reappeared
/// after a crash would need its tables, whereas a table that reappears is removed again.
fn clear(disk: &dyn Disk, directory: &str, kept: [Option<TableFile>; 3]) -> Result<(), StoreError> {
    disk.remove(&journal_path(directory))?;
    disk.sync_dir(directory)?;
    for (kind, file) in KINDS.into_iter().zip(kept) {
        table::remove_others(disk, directory, kind, file)?;
    }
    Ok(())
}
