//! The checksum of the replicated database, which proves that a backup's history is this database's
//! history.
//!
//! Every uploaded file records the checksum of the state that it produces. WAL salts and offsets
//! prove nothing: they repeat after a power loss or when files are replaced by older copies, and
//! they are independent of the database file's contents.

use crate::recorded_checksum::STANDALONE as MARK;
pub(super) use crate::recorded_checksum::hash_standalone_page as hash_page;
use crate::writer::PageSource;
use sqlrep_ltx::{Header, PageSize};
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

type Failure = Box<dyn Error + Send + Sync>;

/// Encodes a database checksum for the reserved bytes of a header.
pub(super) fn encode(checksum: u64) -> [u8; 20] {
    let mut reserved = [0; 20];
    reserved[..4].copy_from_slice(&MARK);
    reserved[4..12].copy_from_slice(&checksum.to_be_bytes());
    reserved
}

/// Returns the checksum that a file records; `None` if another program or release wrote the file.
pub(super) fn decode(header: &Header) -> Option<u64> {
    let checksum = header.reserved.strip_prefix(&MARK)?.first_chunk()?;
    Some(u64::from_be_bytes(*checksum))
}

/// Adds the id of the writer to the result of [`encode`].
pub(super) fn set_writer(reserved: &mut [u8; 20], writer: u64) {
    reserved[12..].copy_from_slice(&writer.to_be_bytes());
}

/// Returns the id of a file's writer; `None` if another program or release wrote the file.
pub(super) fn writer(header: &Header) -> Option<u64> {
    let writer = header.reserved.strip_prefix(&MARK)?.last_chunk()?;
    Some(u64::from_be_bytes(*writer)).filter(|writer| *writer != 0)
}

/// The hash of every page of one state of the database: 8 bytes of memory per page.
#[derive(Default)]
pub(super) struct PageHashes {
    /// Hashes indexed by page number minus one; 0 for SQLite's lock page.
    hashes: Vec<u64>,
    checksum: u64,
}

impl PageHashes {
    /// Reads and hashes all pages of `source`. This call blocks.
    pub(super) fn read(source: &mut dyn PageSource) -> Result<Self, Failure> {
        let mut hashes = vec![0; source.pages() as usize];
        let (mut page, mut checksum) = (vec![0; source.page_size().length()], 0);
        while let Some(number) = source.next(&mut page)? {
            let hash = hash_page(number, &page);
            hashes[number as usize - 1] = hash;
            checksum ^= hash;
        }
        Ok(Self { hashes, checksum })
    }

    /// Returns the XOR of all page hashes.
    pub(super) const fn checksum(&self) -> u64 {
        self.checksum
    }

    /// Returns the checksum after the database is resized to `pages` and the `changed` pages get
    /// new hashes.
    pub(super) fn checksum_after(
        &self,
        pages: u32,
        changed: impl Iterator<Item = (u32, u64)>,
    ) -> u64 {
        let removed = self.hashes.iter().skip(pages as usize);
        let checksum = removed.fold(self.checksum, |checksum, hash| checksum ^ hash);
        changed.fold(checksum, |checksum, (number, hash)| {
            checksum ^ hash ^ self.hashes.get(number as usize - 1).unwrap_or(&0)
        })
    }

    /// Resizes the database to `pages` and gives `changed` pages their new hashes.
    pub(super) fn apply(&mut self, pages: u32, changed: impl Iterator<Item = (u32, u64)> + Clone) {
        self.checksum = self.checksum_after(pages, changed.clone());
        self.hashes.resize(pages as usize, 0);
        for (number, hash) in changed {
            self.hashes[number as usize - 1] = hash;
        }
    }
}

/// A flag that is set when the database's files no longer match the captured state.
#[derive(Clone, Default)]
pub(super) struct Diverged(Arc<AtomicBool>);

impl Diverged {
    pub(super) fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// A page source that fails after its last page unless the pages have the expected checksum, so
/// that a file with wrong pages is never completed.
pub(super) struct Verified<S> {
    source: S,
    /// XOR of the expected checksum and the hashes of the pages read so far.
    remainder: u64,
    diverged: Diverged,
}

impl<S> Verified<S> {
    pub(super) const fn new(source: S, checksum: u64, diverged: Diverged) -> Self {
        Self {
            source,
            remainder: checksum,
            diverged,
        }
    }
}

impl<S: PageSource> PageSource for Verified<S> {
    fn page_size(&self) -> PageSize {
        self.source.page_size()
    }

    fn pages(&self) -> u32 {
        self.source.pages()
    }

    fn next(&mut self, page: &mut [u8]) -> Result<Option<u32>, Failure> {
        let number = self.source.next(page)?;
        match number {
            Some(number) => self.remainder ^= hash_page(number, page),
            None if self.remainder == 0 => {}
            None => {
                self.diverged.set();
                return Err("the database files were overwritten during replication".into());
            }
        }
        Ok(number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_ltx::Txid;

    /// Checks that the byte layout is stable.
    #[test]
    fn a_checksum_round_trips_through_a_header() {
        let mut header = Header::new(PageSize::new(512).unwrap(), 1, Txid(1), Txid(1), 0);
        assert_eq!(decode(&header), None);
        header.reserved = encode(0x0102);
        assert_eq!(
            &header.reserved,
            b"sqd1\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\0"
        );
        assert_eq!(decode(&header), Some(0x0102));
        assert_eq!(writer(&header), None);
        set_writer(&mut header.reserved, 0x0304);
        assert_eq!(
            &header.reserved,
            b"sqd1\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\x03\x04"
        );
        assert_eq!(writer(&header), Some(0x0304));
    }

    #[test]
    fn the_same_change_to_two_pages_changes_the_checksum() {
        let checksum = |byte| hash_page(2, &[byte; 512]) ^ hash_page(3, &[byte; 512]);
        assert_ne!(checksum(1), checksum(2));
    }
}
