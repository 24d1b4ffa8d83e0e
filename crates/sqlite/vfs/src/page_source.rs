//! A fixed state of a database, on which a reader or a private writer can be opened.

use crate::code::Code;
use sqlrep_store::{PageCount, PageNumber, Pin, StoreError};

/// The pages of a database that doesn't change while a connection is open on it. They have the
/// page size of the connection's store, but needn't be in that store.
pub trait PageSource: Send + Sync {
    /// Returns the size of the database.
    fn page_count(&self) -> PageCount;

    /// Fills `buf` with the bytes at `offset` of a page that is within the database.
    ///
    /// # Errors
    ///
    /// Fails if the page is corrupt or can't be read.
    fn read_page(&self, page: PageNumber, offset: usize, buf: &mut [u8]) -> Result<(), StoreError>;
}

impl PageSource for Pin {
    fn page_count(&self) -> PageCount {
        self.end().pages
    }

    fn read_page(&self, page: PageNumber, offset: usize, buf: &mut [u8]) -> Result<(), StoreError> {
        self.read(page, offset, buf)
    }
}

/// An empty database, which keeps no version of the store alive.
pub(crate) struct NoPages;

impl PageSource for NoPages {
    fn page_count(&self) -> PageCount {
        PageCount(0)
    }

    fn read_page(&self, page: PageNumber, _: usize, _: &mut [u8]) -> Result<(), StoreError> {
        unreachable!("page {page} is not within an empty database")
    }
}

/// Reads a page for SQLite. A page past the end is a short read.
pub(crate) fn read_from(
    source: &dyn PageSource,
    page: PageNumber,
    offset: usize,
    buf: &mut [u8],
) -> Result<Result<(), StoreError>, Code> {
    if page.get() > source.page_count().0 {
        buf.fill(0);
        return Err(Code::SHORT_READ);
    }
    Ok(source.read_page(page, offset, buf))
}
