//! SQLite's access to a database file that the kernel [caches](super::cache).
//!
//! SQLite reads the header when it opens the file, and must not find that page again later. The
//! kernel asks for the whole page, but gets only the header. It takes that for the end of the file,
//! and asks for the size before it reads further, which lets the view drop the page.
//!
//! # Memory mapping
//!
//! A cached file can be mapped, and a failed read of a mapped page kills the program with SIGBUS.
//! SQLite maps as many bytes as `fstat` reports, and in WAL mode takes the database's size from the
//! index instead. Once it could map the file, `fstat` therefore reports [`MAPPED_BYTES`]. SQLite
//! touches those only after it has read the first page, and unmaps them after every reset. The view
//! keeps that page until the next reset, in case the kernel evicts it.
//!
//! In exclusive locking mode, SQLite needs the true size and may map the whole file. A read fails
//! there only if the lock can't be confirmed either, so the program is stopped before the reply.

use std::ops::Range;
use std::sync::Arc;

use sqlrep_extension::Error;
use sqlrep_extension::direct::Scans;
use sqlrep_file_format::header::HEADER_BYTES;

use super::cache::{Cache, Caches, Notice, WINDOW_BYTES};
use super::{Index, Lock, Result, View};
use crate::names::Kind;

/// The length of the format's name, with which the header starts. SQLite takes 1 for an empty file,
/// and after 0 it would ask again for every page.
pub(super) const MAPPED_BYTES: u64 = 16;

/// How far a program has got with its file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Opened,
    /// It has compared the file with its path, as SQLite does before it reads the header.
    Checked,
    /// SQLite has read the header, and may still need the size.
    Peeked,
    /// SQLite has begun to read pages, so it may map the file.
    Reading,
    /// It has read without that comparison, so it isn't SQLite.
    Copying,
}

pub(super) struct CachedFile {
    cache: Cache,
    stage: Stage,
    scans: Scans,
    /// The kernel's first page, if it was read since the last reset.
    first_page: Option<Vec<u8>>,
    /// Whether SQLite has learned the true size at a time when it may have mapped that much.
    may_be_mapped: bool,
    /// The offset and the reason of a failed read. The kernel repeats such a read once.
    failure: Option<(u64, String)>,
    /// Whether the kernel has rejected a notice, and may have stale pages.
    is_lost: bool,
}

impl CachedFile {
    pub(super) fn new(caches: Arc<Caches>) -> Self {
        Self {
            cache: Cache::new(caches),
            stage: Stage::Opened,
            scans: Scans::default(),
            first_page: None,
            may_be_mapped: false,
            failure: None,
            is_lost: false,
        }
    }

    fn clear(&mut self) {
        self.cache.clear();
        self.scans = Scans::default();
        self.first_page = None;
    }

    /// Records the start of a transaction. Returns whether that must make SQLite unmap the file.
    pub(super) fn begin(&mut self) -> bool {
        self.stage = Stage::Reading;
        self.failure = None;
        std::mem::take(&mut self.may_be_mapped)
    }

    /// Records that the view has obtained the writer.
    pub(super) fn shrink_for_writer(&mut self) {
        if self.cache.is_full(0, true) {
            self.cache.clear();
        }
    }
}

/// The request that asks for the size of the database file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SizeUse {
    /// A program calls `stat`.
    Stat,
    /// The kernel needs the size, as for a read beyond the end that it knows.
    Kernel,
}

impl<I: Index> View<I> {
    pub(crate) fn take_notices(&mut self) -> Vec<Notice> {
        (self.file.as_mut()).map_or_default(|file| file.cache.take_notices())
    }

    /// Records that a program has resolved the name of the open file.
    pub(crate) fn note_path_check(&mut self) {
        if let Some(file) = self.file.as_mut().filter(|it| it.stage == Stage::Opened) {
            file.stage = Stage::Checked;
        }
    }

    pub(crate) fn clear_cache(&mut self) {
        if let Some(file) = &mut self.file {
            file.clear();
        }
    }

    /// Ends the use of a cache that the daemon can't control, and prevents new ones.
    pub(crate) fn lose_cache(&mut self, error: &std::io::Error) {
        tracing::error!(
            %error,
            "failed to update the kernel's cache; the connection now fails, and new connections \
             don't use that cache"
        );
        self.shared.caches.disable();
        if let Some(file) = &mut self.file {
            file.is_lost = true;
        }
        match self.pages.is_exclusive() {
            true => self.stop_program("its cache can't be updated"),
            false => self.end(),
        }
    }

    /// Fails if the cache is lost. Only a failed lock keeps SQLite from reading it.
    pub(super) fn check_cache(&self) -> Result<()> {
        match self.file.as_ref().is_some_and(|file| file.is_lost) {
            true => Err(Error::Rejected(
                "the kernel's cache of this connection may be stale; open a new connection".into(),
            )),
            false => Ok(()),
        }
    }

    /// Returns the size of the database file.
    pub(crate) fn report_size(&mut self, purpose: SizeUse) -> Result<u64> {
        let size = self.database_size();
        if self.file.is_some() && self.held.has_left_wal && self.has_kept_lock() {
            // SQLite may be about to map the file, and couldn't report the failure of a read.
            self.exclude_for_kept_lock()?;
        }
        // A VFS with an index of its own finds no size in it.
        let has_own_index = self.held.has_wal && self.held.user.is_none();
        let needs_size =
            self.held.database == Lock::Exclusive || self.is_wal_hidden || has_own_index;
        let Some(file) = &mut self.file else {
            return Ok(size);
        };
        if purpose == SizeUse::Stat && file.stage == Stage::Reading {
            if !needs_size {
                // Any process can ask, and a smaller size would cut a concurrent read short.
                file.cache.notify(Notice::IgnoreReply);
                return Ok(MAPPED_BYTES);
            }
            file.may_be_mapped = true;
        }
        if file.stage == Stage::Peeked {
            file.clear();
        }
        // A VFS that finds the size with `lseek` gets the kernel's, so that must be exact. While
        // SQLite needs the size, only this view's own notices can overtake the reply.
        let may_be_ignored = !needs_size || file.cache.has_notices();
        let is_read_by_sqlite = matches!(file.stage, Stage::Peeked | Stage::Reading);
        if purpose == SizeUse::Kernel && is_read_by_sqlite && may_be_ignored {
            // The kernel ignores the reply if any notice overtakes it, and SQLite would take the
            // missing end of the file for zeros.
            file.cache.notify(Notice::Extend(size));
        }
        Ok(size)
    }

    /// Serves the kernel's read of the database file. Unless `may_notify`, it adds no notices.
    pub(crate) fn read_for_cache(
        &mut self,
        offset: u64,
        length: usize,
        may_notify: bool,
    ) -> Result<Vec<u8>> {
        let Some(file) = &mut self.file else {
            return self.read(Kind::Database, offset, length);
        };
        if let Some((_, reason)) = file.failure.take().filter(|(failed, _)| *failed == offset) {
            return Err(Error::Unavailable(reason));
        }
        // With a request for several pages, the kernel may have locked the following ones too.
        let may_notify = may_notify && length as u64 <= file.cache.page_bytes();
        let mut result = self.fill_cache(offset, length, may_notify);
        if self.pages.is_exclusive() && matches!(result, Err(Error::SnapshotLost(_))) {
            // The node has restarted since the last check, which is no reason to stop the program.
            self.check_exclusion();
            result = self.fill_cache(offset, length, may_notify);
        }
        result.or_else(|error| self.fail_read(offset, length, error))
    }

    fn fill_cache(&mut self, offset: u64, length: usize, may_notify: bool) -> Result<Vec<u8>> {
        let range = offset..offset + length as u64;
        let is_checked = (self.file.as_ref()).is_some_and(|file| file.stage == Stage::Checked);
        let is_peek = is_checked && offset == 0 && self.held.database == Lock::None;
        let length = if is_peek { HEADER_BYTES } else { length };
        let data = self.read(Kind::Database, offset, length)?;
        let ahead = match may_notify && !is_peek {
            true => self.read_ahead(&range)?,
            false => Vec::new(),
        };
        self.make_room(&range, ahead.len() as u64, may_notify);
        let Some(file) = &mut self.file else {
            return Ok(data);
        };
        file.stage = match file.stage {
            _ if is_peek => Stage::Peeked,
            Stage::Opened | Stage::Checked | Stage::Copying => Stage::Copying,
            Stage::Peeked | Stage::Reading => Stage::Reading,
        };
        if offset == 0 && !is_peek {
            let page = usize::try_from(file.cache.page_bytes()).unwrap_or(usize::MAX);
            file.first_page = Some(data[..data.len().min(page)].to_vec());
        }
        if !ahead.is_empty() {
            file.cache.add(&(range.end..range.end + ahead.len() as u64));
            file.cache.notify(Notice::Store(range.end, ahead));
        }
        Ok(data)
    }

    /// Reads the rest of the last page in `range`, and further pages if it continues a scan.
    fn read_ahead(&mut self, range: &Range<u64>) -> Result<Vec<u8>> {
        let Some(file) = &mut self.file else {
            return Ok(Vec::new());
        };
        let page_bytes = u64::from(self.shape.page_size);
        let first = range.start / page_bytes;
        let count_max = match self.is_wal_hidden {
            // The next read of another page may show that SQLite has kept its lock.
            true => 1,
            false => u32::try_from(WINDOW_BYTES / page_bytes).unwrap_or(1),
        };
        let count = match u32::try_from(first) {
            // Every transaction reads page 1, whatever it reads next.
            Ok(0) | Err(_) => 1,
            Ok(first) => file.scans.read_size(first, count_max),
        };
        let length = ((first + u64::from(count)) * page_bytes).saturating_sub(range.end);
        self.read_pinned(range.end, usize::try_from(length).unwrap_or_default())
    }

    /// Accounts for the pages of a request, after it has dropped all others if `more` won't fit.
    fn make_room(&mut self, range: &Range<u64>, more: u64, may_notify: bool) {
        let Some(file) = &mut self.file else {
            return;
        };
        let more = more + (range.end - range.start);
        if may_notify && file.cache.is_full(more, self.pages.holds_writer()) {
            file.cache.clear_around(range);
        }
        file.cache.add(range);
    }

    /// Makes sure that a failed read waits only once, and causes no SIGBUS.
    fn fail_read(&mut self, offset: u64, length: usize, error: Error) -> Result<Vec<u8>> {
        let Some(file) = &mut self.file else {
            return Err(error);
        };
        if self.pages.is_exclusive() {
            if file.may_be_mapped {
                self.stop_program(&format!("the database may have changed ({error})"));
                return Err(error);
            }
        } else {
            // SQLite ends the transaction after this error, or after the next.
            self.has_failed |= self.held.is_reading;
        }
        let is_first_page = offset == 0 && length as u64 <= file.cache.page_bytes();
        if let Some(page) = file.first_page.clone().filter(|_| is_first_page) {
            tracing::warn!(%error, "failed to read the first page again; using its copy");
            file.cache.add(&(0..length as u64));
            return Ok(page);
        }
        file.failure = Some((offset, error.to_string()));
        Err(error)
    }

    /// Serves a write of the database file, whose pages the kernel keeps.
    pub(crate) fn write_from_cache(
        &mut self,
        offset: u64,
        data: &[u8],
        may_notify: bool,
    ) -> Result<()> {
        self.make_room(&(offset..offset + data.len() as u64), 0, may_notify);
        if let Some(file) = &mut self.file {
            file.first_page = None;
        }
        self.write(Kind::Database, offset, data)
    }
}
