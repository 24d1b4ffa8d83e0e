//! One version of a database file: its pages and its header.

use crate::error::{ReadError, Result, RowDiffError, corrupt};
use bytes::Bytes;
use sqlrep_file_format::page::{self, is_page_size, next_page, u32_at};
use sqlrep_file_format::record::Encoding;
use sqlrep_file_format::{btree, header};
use std::borrow::Cow;
use std::cell::Cell;
use std::ops::Deref;

/// Number of times that one comparison may follow a pointer to each page, on average. A valid file
/// stays well below this limit, and a cycle reaches it.
const VISITS_PER_PAGE: u64 = 16;

/// The bytes of a page. A page store can share its own image, so that the page isn't copied.
#[derive(Clone, Debug)]
pub enum Page<'a> {
    /// Bytes that the file lends.
    Borrowed(&'a [u8]),
    /// Reference-counted bytes.
    Shared(Bytes),
}

impl Deref for Page<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Borrowed(bytes) => bytes,
            Self::Shared(bytes) => bytes,
        }
    }
}

/// One version of a database file.
pub trait Pages {
    /// Returns the size of a page in bytes.
    fn page_size(&self) -> u32;

    /// Returns the number of pages, which is 0 for an empty file.
    fn page_count(&self) -> u32;

    /// Returns a whole page. `page` is in `1..=page_count()`, and is never the lock-byte page.
    ///
    /// # Errors
    ///
    /// The error is returned to the caller as the source of [`RowDiffError::Read`].
    fn read(&self, page: u32) -> Result<Page<'_>, ReadError>;
}

/// A database file in memory.
#[derive(Clone, Copy, Debug)]
pub struct Image<'a> {
    bytes: &'a [u8],
    page_size: u32,
}

impl<'a> Image<'a> {
    /// Wraps the bytes of a file. The page size is taken from the file's header.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        let size = header::page_size(bytes);
        let page_size = if is_page_size(size) { size } else { 4096 };
        Self { bytes, page_size }
    }
}

impl Pages for Image<'_> {
    fn page_size(&self) -> u32 {
        self.page_size
    }

    fn page_count(&self) -> u32 {
        u32::try_from(self.bytes.len().div_ceil(self.page_size as usize)).unwrap_or(u32::MAX)
    }

    fn read(&self, page: u32) -> Result<Page<'_>, ReadError> {
        let index = page.checked_sub(1).ok_or("page numbers start at 1")?;
        let image = self
            .bytes
            .chunks(self.page_size as usize)
            .nth(index as usize);
        let image = image.ok_or("the page is beyond the end of the file")?;
        Ok(Page::Borrowed(image))
    }
}

/// A version whose header has been validated.
pub(crate) struct File<'a> {
    pages: &'a dyn Pages,
    first_page: Page<'a>,
    page_size: u32,
    pub(crate) page_count: u32,
    /// The page size without the reserved bytes at the end of each page.
    pub(crate) usable: usize,
    pub(crate) encoding: Encoding,
    visits_left: Cell<u64>,
}

impl<'a> File<'a> {
    pub(crate) fn open(pages: &'a dyn Pages) -> Result<Self> {
        let mut file = Self {
            pages,
            first_page: Page::Borrowed(&[]),
            page_size: pages.page_size(),
            page_count: pages.page_count(),
            usable: 0,
            encoding: Encoding::Utf8,
            visits_left: Cell::new(0),
        };
        if file.page_count == 0 {
            return Ok(file);
        }
        let first = file.fetch(1)?;
        let size = header::page_size(&first);
        if !first.starts_with(header::MAGIC) || size != file.page_size || !is_page_size(size) {
            return Err(corrupt("the header is invalid"));
        }
        file.usable = header::usable_bytes(&first);
        if file.usable < page::USABLE_BYTES_MIN {
            return Err(corrupt("too many bytes of each page are reserved"));
        }
        file.encoding = Encoding::of(&first);
        if let Some(declared) = header::valid_page_count(&first) {
            file.page_count = file.page_count.min(declared);
        }
        file.visits_left = Cell::new(VISITS_PER_PAGE * u64::from(file.page_count));
        file.first_page = first;
        Ok(file)
    }

    /// Returns whether equal pages have the same meaning in both files.
    pub(crate) fn has_format_of(&self, other: &File<'_>) -> bool {
        let format = |file: &File<'_>| (file.page_size, file.usable, file.encoding);
        self.page_count > 0 && format(self) == format(other)
    }

    fn fetch(&self, page: u32) -> Result<Page<'a>> {
        let read = self.pages.read(page);
        let bytes = read.map_err(|source| RowDiffError::Read { page, source })?;
        if bytes.len() != self.page_size as usize {
            return Err(corrupt(format!("page {page} has {} bytes", bytes.len())));
        }
        Ok(bytes)
    }

    pub(crate) fn read(&self, page: u32) -> Result<Page<'_>> {
        if !self.has_page(page) {
            Err(corrupt(format!("invalid page number {page}")))
        } else if page == 1 {
            Ok(Page::Borrowed(&self.first_page))
        } else {
            self.fetch(page)
        }
    }

    /// Returns whether `page` can belong to a b-tree, an overflow chain or the freelist.
    pub(crate) fn has_page(&self, page: u32) -> bool {
        let has_auto_vacuum = u32_at(&self.first_page, header::LARGEST_ROOT) != 0;
        (1..=self.page_count).contains(&page)
            && page != page::lock_page(self.page_size)
            && !(has_auto_vacuum && page::is_pointer_map(page, self.page_size, self.usable))
    }

    /// Returns the whole payload of a cell, including the part on overflow pages.
    pub(crate) fn payload<'c>(&self, cell: &btree::Cell<'c>) -> Result<Cow<'c, [u8]>> {
        let Some(mut next) = cell.overflow else {
            return Ok(cell.local.into());
        };
        let pages = (cell.payload_bytes - cell.local.len()).div_ceil(self.usable - 4);
        if pages > self.page_count as usize {
            return Err(corrupt("a record is larger than the file"));
        }
        self.visit(pages)?;
        let mut payload = Vec::with_capacity(cell.payload_bytes);
        payload.extend_from_slice(cell.local);
        for _ in 0..pages {
            let page = self.read(next)?;
            let length = (cell.payload_bytes - payload.len()).min(self.usable - 4);
            payload.extend_from_slice(&page[4..4 + length]);
            next = next_page(&page);
        }
        if next != 0 {
            return Err(corrupt("an overflow chain is longer than its record"));
        }
        Ok(payload.into())
    }

    /// Returns the first trunk page of the freelist, or 0.
    pub(crate) fn first_trunk(&self) -> u32 {
        u32_at(&self.first_page, header::FREELIST_TRUNK)
    }

    pub(crate) fn schema_cookie(&self) -> u32 {
        u32_at(&self.first_page, header::SCHEMA_COOKIE)
    }

    /// Accounts for following `pointers` pointers, which bounds the work on a cyclic file.
    pub(crate) fn visit(&self, pointers: usize) -> Result<()> {
        let left = self.visits_left.get().checked_sub(pointers as u64);
        let left = left.ok_or_else(|| corrupt("pages are referenced more than once"))?;
        self.visits_left.set(left);
        Ok(())
    }
}
