//! Newtypes for page numbers, sizes, versions, log positions and checksums.

use sqlrep_file_format::page::{is_page_size, lock_page};
use std::fmt;
use std::num::NonZeroU32;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The contents of one page.
pub type Image = bytes::Bytes;

/// A page number; SQLite counts pages from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PageNumber(NonZeroU32);

impl PageNumber {
    /// Creates a page number. Returns `None` if `number` is 0.
    #[must_use]
    pub const fn new(number: u32) -> Option<Self> {
        match NonZeroU32::new(number) {
            Some(number) => Some(Self(number)),
            None => None,
        }
    }

    /// Returns the page number as an integer.
    #[must_use]
    pub const fn get(self) -> u32 {
        self.0.get()
    }

    /// Returns the zero-based index of the page.
    pub(crate) fn index(self) -> usize {
        self.get() as usize - 1
    }

    /// Returns the byte offset of the page in a database file.
    pub(crate) fn offset(self, size: PageSize) -> u64 {
        (u64::from(self.get()) - 1) * u64::from(size.bytes())
    }
}

impl fmt::Display for PageNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}

/// A page size in bytes: a power of two from 512 to 65536 (<https://sqlite.org/fileformat2.html>,
/// section 1.3.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageSize(u32);

impl PageSize {
    /// SQLite's default page size, 4096 bytes.
    pub const DEFAULT: Self = Self(4096);

    /// Creates a page size. Returns `None` if SQLite doesn't support that size.
    #[must_use]
    pub const fn new(bytes: u32) -> Option<Self> {
        if is_page_size(bytes) {
            Some(Self(bytes))
        } else {
            None
        }
    }

    /// Returns the size in bytes.
    #[must_use]
    pub const fn bytes(self) -> u32 {
        self.0
    }

    /// Returns the lock page, which is never written, included in checksums or sent.
    #[must_use]
    pub const fn lock_page(self) -> PageNumber {
        PageNumber::new(lock_page(self.0)).expect("the lock page number is at least 1")
    }
}

/// A database's size in pages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PageCount(pub u32);

impl PageCount {
    /// Returns whether `page` exists in a database of this size.
    #[must_use]
    pub const fn contains(self, page: PageNumber) -> bool {
        page.get() <= self.0
    }

    /// Returns the length in bytes of a file with this many pages.
    pub(crate) fn file_bytes(self, size: PageSize) -> u64 {
        u64::from(self.0) * u64::from(size.bytes())
    }
}

/// A version of the pages, counted since the store was opened. Version numbers are local and not
/// replicated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(pub u64);

/// The position of an entry in the Raft log. Positions compare in log order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// Term of the entry.
    pub term: u64,
    /// Index in the log.
    pub index: u64,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.term, self.index)
    }
}

/// The checksum of a database: the XOR of the hashes of all pages except the lock page, and 0 for
/// an empty database.
///
/// Equal databases have equal checksums. A page can be added or removed without reading the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checksum(pub u64);

impl Checksum {
    /// Adds a page's hash, or removes it if it was already included.
    pub fn toggle(&mut self, hash: u64) {
        self.0 ^= hash;
    }
}

impl fmt::Display for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Returns the hash of one page. The page number seeds the xxh3 hash, so equal contents on
/// different pages hash differently.
#[must_use]
pub fn page_hash(page: PageNumber, image: &[u8]) -> u64 {
    xxh3_64_with_seed(image, u64::from(page.get()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_page_sizes_match_sqlite() {
        let good: Vec<u32> = (0..=70_000)
            .filter(|bytes| PageSize::new(*bytes).is_some())
            .collect();
        assert_eq!(good, [512, 1024, 2048, 4096, 8192, 16384, 32768, 65536]);
        assert_eq!(PageSize::DEFAULT.lock_page().get(), 262_145);
        assert_eq!(PageSize::new(65536).unwrap().lock_page().get(), 16_385);
    }

    #[test]
    fn equal_contents_on_different_pages_have_different_hashes() {
        let (one, two) = (PageNumber::new(1).unwrap(), PageNumber::new(2).unwrap());
        assert_ne!(page_hash(one, &[0; 512]), page_hash(two, &[0; 512]));
    }

    /// Checks that the hashes are stable. Every `main.sums` depends on them.
    #[test]
    fn page_hashes_are_stable() {
        let hash = |page| page_hash(PageNumber::new(page).unwrap(), &[0; 512]);
        assert_eq!(
            [hash(1), hash(2)],
            [0x8a3b_1157_7f6f_69db, 0xbf6e_aa6c_73c0_f547]
        );
    }
}
