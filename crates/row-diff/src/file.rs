//! One version of a database file: its pages and its header.

use crate::error::{ReadError, Result, RowDiffError, corrupt};
use crate::record::Encoding;
use bytes::Bytes;
use std::cell::Cell;
use std::ops::Deref;

/// Size of the database header at the start of page 1.
pub(crate) const HEADER_BYTES: usize = 100;

/// Offset of the byte that SQLite's file locks use. The page that contains it holds no data.
const LOCK_BYTE: u32 = 1 << 30;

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
        let page_size = declared_page_size(bytes).unwrap_or(4096);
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

fn declared_page_size(header: &[u8]) -> Option<u32> {
    let size = match u16::from_be_bytes(*header.get(16..)?.first_chunk()?) {
        1 => 65536,
        size => u32::from(size),
    };
    (size >= 512 && size.is_power_of_two()).then_some(size)
}

/// Returns the big-endian integer at `offset`, or 0 if it is out of bounds. No page has that
/// number.
#[inline]
pub(crate) fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    let field = bytes.get(offset..).and_then(<[u8]>::first_chunk);
    field.map_or(0, |field| u32::from_be_bytes(*field))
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
        let header = file.fetch(1)?;
        if !header.starts_with(b"SQLite format 3\0")
            || declared_page_size(&header) != Some(file.page_size)
        {
            return Err(corrupt("the header is invalid"));
        }
        file.usable = header.len() - usize::from(header[20]);
        if file.usable < 480 {
            return Err(corrupt("too many bytes of each page are reserved"));
        }
        file.encoding = match u32_at(&header, 56) & 3 {
            2 => Encoding::Utf16Le,
            3 => Encoding::Utf16Be,
            _ => Encoding::Utf8,
        };
        // The size in the header is valid only if the two change counters agree.
        let declared = u32_at(&header, 28);
        if declared != 0 && u32_at(&header, 24) == u32_at(&header, 92) {
            file.page_count = file.page_count.min(declared);
        }
        file.visits_left = Cell::new(VISITS_PER_PAGE * u64::from(file.page_count));
        file.first_page = header;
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
        (1..=self.page_count).contains(&page)
            && page != self.lock_page()
            && !self.is_pointer_map(page)
    }

    fn lock_page(&self) -> u32 {
        LOCK_BYTE / self.page_size + 1
    }

    fn is_pointer_map(&self, page: u32) -> bool {
        let has_auto_vacuum = u32_at(&self.first_page, 52) != 0;
        if !has_auto_vacuum || page < 2 {
            return false;
        }
        let interval = self.usable as u64 / 5 + 1;
        let map = (u64::from(page) - 2) / interval * interval + 2;
        u64::from(page) == map + u64::from(map == u64::from(self.lock_page()))
    }

    /// Returns the first trunk page of the freelist, or 0.
    pub(crate) fn first_trunk(&self) -> u32 {
        u32_at(&self.first_page, 32)
    }

    pub(crate) fn schema_cookie(&self) -> u32 {
        u32_at(&self.first_page, 40)
    }

    /// Accounts for following `pointers` pointers, which bounds the work on a cyclic file.
    pub(crate) fn visit(&self, pointers: usize) -> Result<()> {
        let left = self.visits_left.get().checked_sub(pointers as u64);
        let left = left.ok_or_else(|| corrupt("pages are referenced more than once"))?;
        self.visits_left.set(left);
        Ok(())
    }
}
