//! The database file as SQLite sees it. This module translates locks, byte offsets and file
//! controls into page operations. It is safe code, called from `file`.

use crate::code::Code;
use crate::context::Context;
use crate::file::OpenFile;
use crate::page_source::PageSource;
use crate::reader::Reader;
use crate::writer::Writer;
use rusqlite::ffi;
use sqlrep_store::{PageCount, PageNumber, PageSize};
use std::ffi::c_int;
use std::sync::Arc;

/// The access that a connection has to the file.
pub(crate) enum Role {
    /// Reads a version.
    Reader(Reader),
    /// Creates versions, which are either published or private.
    Writer(Writer),
}

/// An open main file. Its lock is invisible to other connections and only tracks SQLite's state,
/// because versions provide the isolation.
pub(crate) struct MainFile {
    context: Arc<Context>,
    /// The lock level, from `SQLITE_LOCK_NONE` to `SQLITE_LOCK_EXCLUSIVE`. Stronger locks have
    /// higher values.
    lock: c_int,
    role: Role,
}

impl MainFile {
    pub(crate) fn new(context: Arc<Context>, role: Role) -> Self {
        Self {
            context,
            lock: ffi::SQLITE_LOCK_NONE,
            role,
        }
    }

    fn is_read_only(&self) -> bool {
        matches!(self.role, Role::Reader(_))
    }

    pub(crate) fn page_size(&self) -> PageSize {
        self.context.page_size()
    }

    fn count(&self) -> PageCount {
        match &self.role {
            Role::Reader(reader) => reader.count(&self.context),
            Role::Writer(writer) => writer.count(&self.context),
        }
    }

    fn locate(&self, offset: u64) -> Option<(PageNumber, usize)> {
        let page_bytes = self.context.page_bytes_u64();
        let index = u32::try_from(offset / page_bytes).ok()?;
        let page = PageNumber::new(index.checked_add(1)?)?;
        Some((page, usize::try_from(offset % page_bytes).ok()?))
    }

    /// See [`Connection::rebase`](crate::Connection::rebase).
    pub(crate) fn rebase(&mut self, pages: Arc<dyn PageSource>) -> bool {
        match &mut self.role {
            Role::Writer(writer) if self.lock == ffi::SQLITE_LOCK_NONE => writer.rebase(pages),
            _ => false,
        }
    }

    /// Handles `FCNTL_SYNC`: all pages are written, but the file is not truncated yet.
    pub(crate) fn check_page_limit(&self) -> Result<(), Code> {
        match &self.role {
            Role::Reader(_) => Ok(()),
            Role::Writer(writer) => writer.check_page_limit(&self.context),
        }
    }

    /// Handles `FCNTL_COMMIT_PHASETWO`: the file is truncated and the transaction is complete.
    pub(crate) fn commit(&mut self) -> Result<(), Code> {
        match &mut self.role {
            Role::Reader(_) => Ok(()),
            Role::Writer(writer) => writer.commit(&self.context),
        }
    }
}

impl OpenFile for MainFile {
    fn context(&self) -> &Context {
        &self.context
    }

    fn shared_context(&self) -> Arc<Context> {
        self.context.clone()
    }

    fn size_bytes(&self) -> u64 {
        u64::from(self.count().0) * self.context.page_bytes_u64()
    }

    /// Reads any range within one page. SQLite reads 16 bytes of page 1 to validate its cache, and
    /// reads parts of overflow pages.
    fn read(&self, offset: u64, buf: &mut [u8]) -> Result<(), Code> {
        let (page, within) = self.locate(offset).ok_or(Code::READ)?;
        if within + buf.len() > self.context.page_bytes() {
            return Err(Code::READ);
        }
        match &self.role {
            Role::Reader(reader) => reader.read(&self.context, page, within, buf),
            Role::Writer(writer) => writer.read(&self.context, page, within, buf),
        }
    }

    /// Writes a whole page under the EXCLUSIVE lock. The pager makes no other kind of write.
    fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), Code> {
        let (page, within) = self.locate(offset).ok_or(Code::WRITE)?;
        let Role::Writer(writer) = &mut self.role else {
            return Err(Code::READ_ONLY);
        };
        let whole = within == 0 && bytes.len() == self.context.page_bytes();
        if !whole || self.lock != ffi::SQLITE_LOCK_EXCLUSIVE {
            return Err(Code::WRITE);
        }
        writer.write(&self.context, page, bytes)
    }

    fn truncate(&mut self, size_bytes: u64) -> Result<(), Code> {
        let page_bytes = self.context.page_bytes_u64();
        let count = u32::try_from(size_bytes / page_bytes).map_err(|_| Code::TRUNCATE)?;
        let Role::Writer(writer) = &mut self.role else {
            return Err(Code::READ_ONLY);
        };
        if !size_bytes.is_multiple_of(page_bytes) || self.lock != ffi::SQLITE_LOCK_EXCLUSIVE {
            return Err(Code::TRUNCATE);
        }
        writer.resize(&self.context, PageCount(count));
        Ok(())
    }

    /// Acquires a lock of at least `level`.
    fn lock(&mut self, level: c_int) -> Result<(), Code> {
        if level <= self.lock {
            return Ok(());
        }
        if level > ffi::SQLITE_LOCK_SHARED && self.is_read_only() {
            return Err(Code::READ_ONLY);
        }
        if self.lock == ffi::SQLITE_LOCK_NONE {
            match &mut self.role {
                Role::Reader(reader) => reader.lock_shared(&self.context),
                Role::Writer(writer) => writer.lock_shared(&self.context),
            }
        }
        if self.lock <= ffi::SQLITE_LOCK_SHARED && level > ffi::SQLITE_LOCK_SHARED {
            self.context.begin_transaction();
        }
        self.lock = level;
        Ok(())
    }

    /// Downgrades the lock to `level`, which is SHARED or NONE.
    fn unlock(&mut self, level: c_int) {
        if level >= self.lock {
            return;
        }
        self.lock = level;
        match &mut self.role {
            Role::Reader(reader) => reader.release(&self.context),
            Role::Writer(writer) => {
                writer.roll_back();
                if level == ffi::SQLITE_LOCK_NONE {
                    writer.release();
                }
            }
        }
    }

    fn closed(context: &Context) {
        context.set_open(false);
    }
}
