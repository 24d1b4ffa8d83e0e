//! The meaning of reads and writes of a view's files.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

use sqlrep_extension::Error;
use sqlrep_extension::direct::Scratch;
use sqlrep_file_format::header::{
    CHANGE_COUNTER, FORMAT_VERSIONS, HEADER_BYTES, PAGE_COUNT, VERSION_VALID_FOR,
};
use sqlrep_file_format::page::{set_u32, u32_at};
use sqlrep_pages_wire::State;

use super::line::Phase;
use super::wal::Commit;
use super::{Index, Lock, Result, View, unknown};
use crate::names::Kind;

/// The fields of page 1 in which SQLite's image may differ from the cluster's.
const PRIVATE_FIELDS: [Range<usize>; 3] = [
    FORMAT_VERSIONS,
    CHANGE_COUNTER..PAGE_COUNT,
    VERSION_VALID_FOR..HEADER_BYTES,
];

/// Returns how many of `length` bytes at `offset` a file of `size` bytes has.
pub(crate) fn available(size: u64, offset: u64, length: usize) -> usize {
    usize::try_from(size.saturating_sub(offset)).map_or(length, |left| left.min(length))
}

/// Returns the size of the database file, which has a page even if the database is empty.
pub(crate) fn bytes(state: &State) -> u64 {
    u64::from(state.pages.max(1)) * u64::from(state.page_size)
}

impl<I: Index> View<I> {
    /// Returns the size of a file, if the file exists.
    pub(crate) fn size(&mut self, kind: Kind) -> Option<u64> {
        match kind {
            Kind::Database => Some(self.database_size()),
            Kind::Wal => (!self.is_wal_hidden).then(|| self.wal.len()),
            _ => self.journal.as_ref().map(Scratch::len),
        }
    }

    pub(crate) fn read(&mut self, kind: Kind, offset: u64, length: usize) -> Result<Vec<u8>> {
        if self.held.database != Lock::None {
            self.blank = None;
        }
        self.pages.note_read()?;
        if kind == Kind::Database {
            return self.read_database(offset, length);
        }
        let mut data = vec![0; available(self.size(kind).unwrap_or(0), offset, length)];
        match kind {
            Kind::Wal => self.wal.read(offset, &mut data)?,
            _ => drop(
                self.journal
                    .get_or_insert_default()
                    .read(offset, &mut data)?,
            ),
        }
        Ok(data)
    }

    pub(crate) fn write(&mut self, kind: Kind, offset: u64, data: &[u8]) -> Result<()> {
        match kind {
            Kind::Database => self.write_database(offset, data),
            Kind::Wal => self.write_wal(offset, data),
            _ => self.journal.get_or_insert_default().write(offset, data),
        }
    }

    pub(crate) fn truncate(&mut self, kind: Kind, size: u64) -> Result<()> {
        match kind {
            Kind::Database if self.held.database == Lock::Exclusive && size >= self.bytes() => {
                Ok(())
            }
            // SQLite only removes frames that it no longer reads.
            Kind::Wal => Ok(()),
            Kind::Journal => self.journal.get_or_insert_default().truncate(size),
            _ => Err(unknown(&format!("a truncation of the {kind:?} file"))),
        }
    }

    /// Creates or deletes a file.
    pub(crate) fn set_exists(&mut self, kind: Kind, exists: bool) -> Result<()> {
        match kind {
            Kind::Wal if exists || self.held.database == Lock::Exclusive => {
                self.is_wal_hidden = !exists;
                self.reset();
            }
            Kind::Journal => self.journal = exists.then(Scratch::default),
            Kind::Index => {}
            _ => return Err(unknown(&format!("a deletion of the {kind:?} file"))),
        }
        Ok(())
    }

    fn bytes(&self) -> u64 {
        bytes(&self.shape)
    }

    /// Returns the size of the database file, and pins it if the program may rely on it.
    pub(super) fn database_size(&mut self) -> u64 {
        let needs_pin = match self.held.database {
            // SQLite's first `fstat` must not wait, because it holds a mutex of its whole process.
            Lock::None => self.is_read_only || self.peeked.is_some(),
            Lock::Shared => self.is_wal_hidden,
            Lock::Exclusive => true,
        };
        if !needs_pin {
            self.told.get_or_insert(bytes(&self.shape));
        } else if !(self.pages.is_pinned() || self.has_failed || self.size_error.is_some()) {
            self.size_error = self.pin(None).err();
        }
        self.bytes()
    }

    fn read_database(&mut self, offset: u64, length: usize) -> Result<Vec<u8>> {
        self.check_usable()?;
        self.size_error.take().map_or(Ok(()), Err)?;
        if !self.pages.is_pinned() {
            // The kernel may keep pages of this state, so the next transaction must reset.
            self.cached = None;
            self.pin(None)?;
        }
        if self.held.database == Lock::None {
            return self.read_unlocked(offset, length);
        }
        // SQLite before 3.10 doesn't resolve links, and would commit to a local WAL.
        if length >= self.page_size() && !self.has_opened_wal && !self.is_wal_hidden {
            return Err(unknown("a locked read without the WAL"));
        }
        if self.has_kept_lock() {
            self.exclude_for_kept_lock()?;
        }
        self.read_pinned(offset, length)
    }

    /// Serves SQLite's first look at the header, a connection with `immutable=1`, or a copy.
    fn read_unlocked(&mut self, offset: u64, length: usize) -> Result<Vec<u8>> {
        if (offset, length) == (0, HEADER_BYTES) {
            let header = self.read_pinned(offset, length);
            (self.peeked, self.told) = (Some(self.shape), None);
            self.end();
            return header;
        }
        if offset == 0 {
            self.peeked = None;
        }
        let has_changed = self
            .peeked
            .is_some_and(|it| !it.has_same_pages(&self.shape));
        if has_changed || self.told.is_some_and(|told| told < self.bytes()) {
            return Err(Error::Rejected(
                "the database changed after a program began to copy it; use `sqlrep backup` (with \
                 --database for a named database)"
                    .into(),
            ));
        }
        self.read_pinned(offset, length)
    }

    pub(super) fn read_pinned(&mut self, offset: u64, length: usize) -> Result<Vec<u8>> {
        let (length, page_size) = (available(self.bytes(), offset, length), self.page_size());
        let (first, skipped) = self.locate(offset);
        if length == 0 {
            return Ok(Vec::new());
        }
        // A retry that has waited for the writer would have requested it by now.
        let only_reads = first > 1 && self.held.is_reading && !self.held.is_writing;
        if only_reads && self.pages.holds_writer() {
            self.release_writer();
        }
        let mut data = vec![0; (skipped + length).next_multiple_of(page_size)];
        for (number, image) in (first..).zip(data.chunks_mut(page_size)) {
            self.pages.read(number, image)?;
            if number == 1 {
                self.show_header(image);
            }
        }
        data.truncate(skipped + length);
        data.drain(..skipped);
        Ok(data)
    }

    /// Gives page 1 the values that SQLite must see.
    fn show_header(&self, image: &mut [u8]) {
        image[FORMAT_VERSIONS].fill(2);
        if self.is_wal_hidden {
            // Without a WAL, another change counter makes SQLite drop its cache. A connection that
            // keeps its lock then has to read again.
            for field in [CHANGE_COUNTER, VERSION_VALID_FOR] {
                set_u32(image, field, !u32_at(image, field));
            }
        }
    }

    fn page_size(&self) -> usize {
        self.shape.page_size as usize
    }

    /// Returns the page that contains `offset`, and the offset within it.
    fn locate(&self, offset: u64) -> (u32, usize) {
        let (offset, size) = (offset.min(self.bytes()), u64::from(self.shape.page_size));
        let number = u32::try_from(offset / size + 1).unwrap_or(u32::MAX - 1);
        (number, usize::try_from(offset % size).unwrap_or_default())
    }

    /// Accepts only a write that changes nothing: that of a checkpoint in exclusive locking mode,
    /// or the header with which SQLite leaves WAL mode.
    fn write_database(&mut self, offset: u64, data: &[u8]) -> Result<()> {
        self.check_usable()?;
        let rejected = || unknown("a change of the database file that bypasses the WAL");
        let is_page = self.locate(offset).1 == 0 && data.len() == self.page_size();
        if !is_page || self.held.database != Lock::Exclusive {
            return Err(rejected());
        }
        let mut image = self.read_pinned(offset, data.len())?;
        for field in PRIVATE_FIELDS.into_iter().filter(|_| offset == 0) {
            image[field.clone()].copy_from_slice(&data[field]);
        }
        if image != data {
            return Err(rejected());
        }
        self.is_checkpointed = true;
        self.held.has_left_wal |= self.is_wal_hidden;
        Ok(())
    }

    fn write_wal(&mut self, offset: u64, data: &[u8]) -> Result<()> {
        self.check_usable()?;
        if !self.held.is_writing && self.held.database != Lock::Exclusive {
            return Err(unknown("a write to the WAL without a lock"));
        }
        if offset == 0 && (self.wal.committed() == 0 || self.is_checkpointed) {
            return self.wal.restart(data);
        }
        let written = self.wal.write(offset, data);
        let result = written.and_then(|commit| match commit {
            Some(commit) => self.commit(commit),
            // SQLite keeps one frame for each page, except that the commit frame may repeat one.
            None => self
                .pages
                .note_write(self.wal.uncommitted().saturating_sub(1)),
        });
        // SQLite rolls back the whole transaction, and in exclusive mode no unlock follows.
        result.or_else(|error| self.wal.discard().and(Err(error)))
    }

    fn commit(&mut self, commit: Commit) -> Result<()> {
        self.cached = None;
        let mut frames = self.wal.committed()..commit.end;
        let next = |image: &mut [u8]| {
            let frame = frames.next();
            frame.map(|it| self.wal.read_frame(it, image)).transpose()
        };
        if self.pages.holds_writer() {
            self.seat.lead(Phase::Committing);
        }
        let committed = self.pages.commit(commit.size, next);
        self.seat.leave();
        if committed.is_err() || self.pages.needs_exclusion() {
            self.check_exclusion();
        }
        committed?;
        if let Some(state) = self.pages.base() {
            self.shared.committed.fetch_max(state.index, Relaxed);
        }
        self.wal.confirm(commit);
        (self.cached, self.shape.pages) = (self.pages.base(), commit.size);
        (self.change, self.is_checkpointed) = (self.change.wrapping_add(1), false);
        Ok(())
    }
}
